//! The workers, which take messages from the queue and hand them to providers.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use backends::{ErrorKind, Result};
use clock::Time;
use tokio::{
    sync::watch,
    task::{JoinSet, yield_now},
    time::{sleep, timeout},
};

use super::{Event, GuardedProvider, Inner};
use crate::{
    backoff::mix,
    choices::Gate,
    notice::{Channel, Priority},
    provider::{BoxFuture, Letter, Outcome, Staff},
    queue::{Settled, Unsent, Verdict},
    telemetry,
};

/// Starts the workers of all channels, one for each gate, and the task that tends the queue. They end when
/// the sender is dropped.
pub(super) fn start(
    center: &Arc<Inner>,
    staff: [Staff; 3],
    gates: Vec<usize>,
) -> (JoinSet<()>, watch::Sender<()>) {
    Channel::ALL.into_iter().for_each(telemetry::begin);
    let (running, is_running) = watch::channel(());
    let mut workers = JoinSet::new();
    let queue = Arc::clone(&center.queue);

    let mut end = is_running.clone();
    workers.spawn(async move {
        tokio::select! {
            () = queue.tend() => {}
            _ = end.changed() => {}
        }
    });

    let places = Channel::ALL.into_iter().zip(staff).flat_map(|(channel, staff)| {
        (0..staff.general + staff.reserved).map(move |place| (channel, place >= staff.general, staff.lot))
    });

    for ((channel, reserved, batch_size), gate) in places.zip(gates) {
        let worker = Worker {
            center: Arc::clone(center),
            channel,
            gate,
            is_running: is_running.clone(),
        };
        workers.spawn(worker.run(reserved, batch_size));
    }

    (workers, running)
}

struct Worker {
    center: Arc<Inner>,
    channel: Channel,
    gate: usize,
    /// Closed when the last clone of the center is dropped.
    is_running: watch::Receiver<()>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.center.people.choices().give_back(self.gate);
    }
}

/// The result of asking one provider.
pub(super) enum Attempt {
    /// The provider was not called, and need not be.
    Rejected(Verdict),
    /// A guard did not admit the message, and may do so after this time.
    Deferred(Duration),
    Finished(Outcome),
}

impl Worker {
    async fn run(self, reserved: bool, most: usize) {
        let Inner { queue, clock, .. } = &*self.center;
        let mut end = self.is_running.clone();

        let mut is_away = false;
        loop {
            let letters = tokio::select! {
                biased;
                _ = end.changed() => return,
                letters = queue.take(self.channel, reserved, most) => letters,
            };

            let letters = match letters {
                Ok(letters) => letters,
                Err(error) if error.kind() == ErrorKind::Closed => return,
                Err(error) => {
                    // The backend of the queue fails. What the queue gave out is given out again.
                    if !is_away {
                        telemetry::trouble("messages cannot be taken from the queue", self.channel, &error);
                    }

                    is_away = true;
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };

            is_away = false;
            let mut settled = Vec::with_capacity(letters.len());

            let mut now = clock.now();
            for letter in &letters {
                let mut delivering = std::pin::pin!(self.deliver(letter, &mut now));
                // The message gets a verdict whatever panics on the way.
                let verdict = poll_fn(|context| {
                    let polled = catch_unwind(AssertUnwindSafe(|| delivering.as_mut().poll(context)));
                    polled.unwrap_or_else(|_| Poll::Ready(self.center.after_panic(letter)))
                });
                let verdict = verdict.await;

                settled.push(Settled {
                    handle: letter.handle,
                    channel: self.channel,
                    verdict,
                });
            }

            telemetry::settled(self.channel, &settled);
            if self.center.is_watched.load(Ordering::Relaxed) {
                self.center.record_events(&letters, &settled, now);
            }

            // Messages whose verdict was not stored are sent again after a restart, marked as repeats.
            if let Err(error) = queue.settle(settled).await {
                telemetry::trouble("sent messages may be sent again", self.channel, &error);
            }
            yield_now().await;
        }
    }

    async fn deliver(&self, letter: &Letter, now: &mut Time) -> Verdict {
        /// For a longer pause, the message goes back to the queue.
        const SHORT: Duration = Duration::from_secs(1);

        /// The pause after a guard has asked for none.
        const LEAST: Duration = Duration::from_millis(1);

        let center = &*self.center;
        let gate = center.people.choices().gate(self.gate);
        let providers = &center.providers[self.channel as usize];

        loop {
            let mut pause = Duration::MAX;
            let mut failure = None;

            if self.is_running.has_changed().is_err() {
                return Verdict::Again {
                    at: *now,
                    failed: false,
                    doubt: false,
                };
            }

            for guarded in providers {
                match center.attempt(guarded, letter, now, gate).await {
                    Attempt::Rejected(verdict) => {
                        let reason = match verdict {
                            Verdict::Dropped(Unsent::Expired) => Some("it has expired"),
                            Verdict::Dropped(Unsent::Unreachable) => {
                                Some("the address is gone until it is saved again")
                            }
                            _ => None,
                        };

                        if let Some(reason) = reason {
                            telemetry::lost(&center.people, letter, reason);
                        }
                        return verdict;
                    }
                    Attempt::Deferred(wait) => pause = pause.min(wait),
                    // The provider does not have the message, so another one may get it.
                    Attempt::Finished(outcome @ Outcome::Later { .. }) => failure = Some(outcome),
                    Attempt::Finished(outcome) => return center.verdict(letter, outcome, *now).await,
                }
            }

            if let Some(outcome) = failure {
                return center.verdict(letter, outcome, *now).await;
            }

            if pause > SHORT {
                return Verdict::Again {
                    at: *now + pause,
                    failed: false,
                    doubt: false,
                };
            }

            sleep(pause.max(LEAST)).await;
            *now = center.clock.now();
        }
    }
}

impl Inner {
    pub(super) async fn attempt(
        &self,
        guarded: &GuardedProvider,
        letter: &Letter,
        now: &mut Time,
        gate: &Gate,
    ) -> Attempt {
        let passing = gate.enter();
        if let Some(verdict) = self.objection(letter, *now) {
            return Attempt::Rejected(verdict);
        }

        let callbacks = match guarded
            .guards
            .iter()
            .map(|guard| guard.admit())
            .collect::<Result<Vec<_>, _>>()
        {
            Ok(callbacks) => callbacks,
            Err(pause) => return Attempt::Deferred(pause),
        };

        let at_once = catch_unwind(AssertUnwindSafe(|| guarded.provider.try_send(letter)));
        let outcome = match at_once.unwrap_or_else(|_| Some(panicked())) {
            Some(outcome) => outcome,
            None => {
                let mut sending = guarded.provider.send(letter);
                // The first poll hands the message over, so an opt-out waits no longer.
                let first = poll_fn(|context| Poll::Ready(poll(&mut sending, context))).await;
                drop(passing);

                let outcome = match first {
                    Poll::Ready(outcome) => outcome,
                    Poll::Pending => {
                        let answer =
                            timeout(self.patience, poll_fn(|context| poll(&mut sending, context))).await;
                        let why = || format!("no answer within {:?}", self.patience).into();
                        answer.unwrap_or_else(|_| Outcome::Unknown { why: why() })
                    }
                };

                *now = self.clock.now();
                outcome
            }
        };

        let works = !matches!(outcome, Outcome::Later { .. } | Outcome::Unknown { .. });
        if !works {
            telemetry::failed(guarded.provider.name(), &self.people, letter, &outcome);
        }

        callbacks
            .into_iter()
            .flatten()
            .for_each(|callback| callback(works));
        Attempt::Finished(outcome)
    }

    /// The verdict on a message that must not be sent now.
    #[inline]
    fn objection(&self, letter: &Letter, now: Time) -> Option<Verdict> {
        if !self.queue.may_send() {
            return Some(Verdict::Again {
                at: now,
                failed: false,
                doubt: false,
            });
        }

        if now >= letter.expires {
            return Some(Verdict::Dropped(Unsent::Expired));
        }

        let choices = self.people.choices();
        if let Some(reason) = choices.refusal(letter.to, letter.category, letter.channel) {
            return Some(Verdict::Dropped(reason));
        }

        if letter.priority == Priority::Critical {
            return None;
        }

        let until = choices.quiet_until(letter.to, now)?;
        Some(Verdict::Again {
            at: until.min(letter.expires),
            failed: false,
            doubt: false,
        })
    }

    async fn verdict(&self, letter: &Letter, outcome: Outcome, now: Time) -> Verdict {
        let (asked, why, doubt) = match outcome {
            Outcome::Sent => return Verdict::Sent,
            Outcome::Refused { why } => return self.give_up(letter, why),
            Outcome::NoAddress => return Verdict::Dropped(Unsent::Unreachable),
            Outcome::Gone { why } => {
                telemetry::lost(&self.people, letter, &why);
                if let Err(error) = self.people.mark_unreachable(letter.to, letter.channel).await {
                    // The provider reports it again with the next message.
                    telemetry::trouble("an address could not be marked as gone", letter.channel, &error);
                }
                return Verdict::Dropped(Unsent::Unreachable);
            }
            Outcome::Later { after, why } => (after, why, false),
            Outcome::Unknown { why } => (None, why, true),
        };

        let seed = mix(letter.id) ^ letter.channel as u64;
        let at = now + self.backoff.pause(letter.attempt, asked, seed);
        if at < letter.expires {
            Verdict::Again {
                at,
                failed: true,
                doubt,
            }
        } else {
            self.give_up(letter, why)
        }
    }

    /// The verdict after a panic outside of a provider: in a guard, a clock, or the code around them.
    fn after_panic(&self, letter: &Letter) -> Verdict {
        const PAUSE: Duration = Duration::from_secs(60);

        telemetry::failed("none", &self.people, letter, &panicked());
        let at = self.clock.now() + self.backoff.most.min(PAUSE);

        Verdict::Again {
            at,
            failed: true,
            doubt: true,
        }
    }

    fn give_up(&self, letter: &Letter, why: Box<str>) -> Verdict {
        telemetry::dead(&self.people, letter, &why);
        Verdict::Dead(why)
    }

    fn record_events(&self, letters: &[Letter], settled: &[Settled], at: Time) {
        const KEPT: usize = 24;

        let mut recent = self.recent.lock();
        for (letter, settled) in letters.iter().zip(settled).rev().take(KEPT / 3).rev() {
            if recent.len() >= KEPT {
                recent.pop_front();
            }

            let &Letter {
                id,
                channel,
                priority,
                to,
                attempt,
                ..
            } = letter;

            recent.push_back(Event {
                id,
                channel,
                priority,
                to,
                attempt,
                at,
                verdict: settled.verdict.clone(),
            });
        }
    }
}

/// Polls a provider. If it panics, the worker continues.
fn poll(sending: &mut BoxFuture<'_, Outcome>, context: &mut Context<'_>) -> Poll<Outcome> {
    let polled = catch_unwind(AssertUnwindSafe(|| sending.as_mut().poll(context)));
    polled.unwrap_or_else(|_| Poll::Ready(panicked()))
}

fn panicked() -> Outcome {
    Outcome::Unknown {
        why: "the channel panicked while it sent the message".into(),
    }
}
