//! A center and its workers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use circuit_breaker::CircuitBreaker;
use clock::{Clock, ManualClock};
use notification::{
    AttemptCallback, Backoff, Center,
    Channel::{Email, Push, Sms},
    Channels, DropReason, Faults, Guard, Notification, Outcome, OutgoingMessage, Priority, Profile, Provider,
    Queue, Quiet, RecipientId, Recording, Route, Schedule, Settings, State, WorkerConfig, Zone,
};
use rate_limiter::{Direct, Limit};

use crate::world::{ADA, LONG, SECOND, Scripted, later, look, noon, recipients, until};

mod expiry;
mod log;
mod outcomes;
mod resending;
mod skipped;
mod waiting;

fn only(channel: notification::Channel) -> Notification {
    Notification::new(ADA).route(Route::all(channel.into()))
}

/// Lets `time` pass on a paused clock.
async fn pass(time: Duration) {
    tokio::time::timeout(time, std::future::pending::<()>())
        .await
        .unwrap_err();
}

/// Short pauses between attempts.
const SOON: Backoff = Backoff::forever()
    .first(Duration::from_millis(1))
    .max_delay(Duration::from_millis(50));

fn with(provider: &Arc<Scripted>) -> Center {
    let center =
        Center::builder(recipients()).provider(Email, Arc::clone(provider) as Arc<dyn Provider>, vec![]);
    center
        .backoff(SOON)
        .timeout(Duration::from_millis(100))
        .start()
        .unwrap()
}

async fn state(center: &Center, id: u64) -> State {
    center.queue().status(id).await.unwrap().unwrap().states[Email as usize]
}

/// Waits until a notification has ended, and returns its state on the first channel.
async fn end(center: &Center, id: u64) -> State {
    let over = async {
        loop {
            let state = state(center, id).await;
            if !state.is_open() {
                return state;
            }
            tokio::task::yield_now().await;
        }
    };

    tokio::time::timeout(LONG, over).await.unwrap()
}

/// A center on a clock that the test moves.
fn on(clock: &ManualClock, provider: &Arc<Scripted>) -> Center {
    let queue = Queue::in_memory(Settings::default(), Arc::new(clock.clone()));
    let center = Center::builder(recipients())
        .queue(queue)
        .clock(Arc::new(clock.clone()));
    center
        .provider(Email, Arc::clone(provider) as Arc<dyn Provider>, vec![])
        .start()
        .unwrap()
}

#[tokio::test]
async fn an_opt_out_stops_scheduled_messages_of_any_priority() {
    let clock = noon();
    let provider = Scripted::new(|_| Some(Outcome::Sent));
    let center = on(&clock, &provider);
    let notification = only(Email)
        .priority(Priority::Critical)
        .at(Schedule::at(clock.now() + SECOND));
    let id = center.send(notification).await.unwrap();

    center.recipients().opt_out(ADA, 0, Email.into()).await.unwrap();
    clock.advance(SECOND);
    look(center.queue()).await;
    assert_eq!(end(&center, id).await, State::OptedOut);

    // Recipients cannot opt out of a binding category.
    assert!(center.recipients().opt_out(ADA, 1, Email.into()).await.is_err());
    let id = center.send(only(Email).category(1)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);
    center.recipients().opt_in(ADA, 0, Email.into()).await.unwrap();

    let id = center.send(only(Email)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);
    assert_eq!(provider.count(), 2);
}

/// Counts messages that left after an opt-out had been confirmed.
#[derive(Debug, Default)]
struct Watch {
    out: [AtomicBool; 8],
    wrong: AtomicU64,
    sent: AtomicU64,
}

impl Provider for Watch {
    fn name(&self) -> &str {
        "watch"
    }

    fn workers(&self) -> WorkerConfig {
        WorkerConfig {
            general: 2,
            reserved: 0,
            batch_size: 64,
        }
    }

    fn try_send(&self, message: &OutgoingMessage) -> Option<Outcome> {
        let is_out = self.out[message.to.0 as usize].load(Ordering::SeqCst);
        self.wrong.fetch_add(is_out.into(), Ordering::Relaxed);
        self.sent.fetch_add(1, Ordering::Relaxed);
        Some(Outcome::Sent)
    }

    fn send<'a>(&'a self, _: &'a OutgoingMessage) -> notification::BoxFuture<'a, Outcome> {
        unreachable!("all is sent at once")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn once_an_opt_out_is_confirmed_nothing_leaves_any_more() {
    const BATCHES: u64 = 400;

    let watch = Arc::new(Watch::default());
    let mut center = Center::builder(recipients());
    for channel in [Email, Sms, Push] {
        center = center.provider(channel, Arc::clone(&watch) as Arc<dyn Provider>, vec![]);
    }

    let center = center.start().unwrap();
    let sender = center.clone();

    let sending = tokio::spawn(async move {
        let notifications: Vec<Notification> = (0..100)
            .map(|index| Notification::new(RecipientId(index % 8)))
            .collect();
        for _ in 0..BATCHES {
            sender.send_all(&notifications).await.unwrap();
            tokio::task::yield_now().await;
        }
    });

    let mut flips = 0;
    while !sending.is_finished() {
        let recipient = RecipientId(flips % 8);
        center
            .recipients()
            .opt_out(recipient, 0, Channels::ALL)
            .await
            .unwrap();
        watch.out[recipient.0 as usize].store(true, Ordering::SeqCst);
        tokio::task::yield_now().await;
        watch.out[recipient.0 as usize].store(false, Ordering::SeqCst);
        center
            .recipients()
            .opt_in(recipient, 0, Channels::ALL)
            .await
            .unwrap();
        flips += 1;
    }

    sending.await.unwrap();
    let mut counts = center.queue().counts().await.unwrap();
    while counts.open > 0 {
        tokio::task::yield_now().await;
        counts = center.queue().counts().await.unwrap();
    }

    let dropped: u64 = counts
        .dropped
        .iter()
        .map(|dropped| dropped[DropReason::OptedOut as usize])
        .sum();

    assert_eq!(watch.wrong.load(Ordering::Relaxed), 0, "after {flips} flips");
    assert_eq!(watch.sent.load(Ordering::Relaxed) + dropped, BATCHES * 100 * 3);
    assert!(flips > 10 && dropped > 0, "{flips} flips, {dropped} dropped");
}

#[tokio::test]
async fn quiet_hours_put_off_everything_but_what_is_critical() {
    let clock = noon();
    let provider = Scripted::new(|_| Some(Outcome::Sent));
    let center = on(&clock, &provider);

    // Noon in UTC is 21:00 in Tokyo.
    let quiet = Quiet::new("21:00", "07:00", Zone::named("Asia/Tokyo").unwrap()).unwrap();
    center.recipients().preferences().set_quiet(ADA, quiet).unwrap();
    let normal = center.send(only(Email)).await.unwrap();
    let critical = center
        .send(only(Email).priority(Priority::Critical))
        .await
        .unwrap();

    assert_eq!(end(&center, critical).await, State::Sent);
    while state(&center, normal).await != State::Waiting {
        tokio::task::yield_now().await;
    }

    clock.advance(10 * 3_600 * SECOND - SECOND);
    look(center.queue()).await;
    assert_eq!(state(&center, normal).await, State::Waiting);
    clock.advance(SECOND);
    look(center.queue()).await;
    assert_eq!(end(&center, normal).await, State::Sent);

    assert_eq!(
        provider.messages.lock().unwrap()[1].attempt,
        1,
        "nothing has failed"
    );
}

#[tokio::test]
async fn what_comes_too_late_is_not_sent() {
    let clock = noon();
    let provider = Scripted::new(|_| Some(Outcome::Sent));
    let center = on(&clock, &provider);
    let at = Schedule::at(clock.now() + SECOND);
    let id = center
        .send(only(Email).at(at).within(300 * SECOND))
        .await
        .unwrap();

    clock.advance(301 * SECOND);
    look(center.queue()).await;
    assert_eq!(end(&center, id).await, State::Expired);
    assert_eq!(provider.count(), 0);
}

#[tokio::test]
async fn critical_does_not_wait_for_workers_inside_slow_calls() {
    let provider = Scripted::new(|message| (message.priority == Priority::Critical).then_some(Outcome::Sent));
    let center =
        Center::builder(recipients()).provider(Email, Arc::clone(&provider) as Arc<dyn Provider>, vec![]);
    let center = center.start().unwrap();
    center.send_all(&vec![only(Email); 100]).await.unwrap();
    until("all general workers are busy", || provider.count() == 4).await;

    let id = center
        .send(only(Email).priority(Priority::Critical))
        .await
        .unwrap();
    assert_eq!(end(&center, id).await, State::Sent);
}

#[tokio::test]
async fn with_errors_and_hangs_everything_ends_without_needless_attempts() {
    const COUNT: usize = 3_000;

    let faults: Faults = "later 30%, hang 5%, refused 1%".parse().unwrap();
    let faults = Recording::new().failing(faults.seeded(7));

    let provider = Scripted::with(
        WorkerConfig {
            general: 64,
            reserved: 1,
            batch_size: 1,
        },
        move |message| faults.try_send(message),
    );

    let center = with(&provider);
    center.send_all(&vec![only(Email); COUNT]).await.unwrap();

    let mut counts = center.queue().counts().await.unwrap();
    while counts.open > 0 {
        tokio::time::timeout(LONG, tokio::task::yield_now())
            .await
            .unwrap();
        counts = center.queue().counts().await.unwrap();
    }

    assert_eq!(counts.sent[0] + counts.dead, COUNT as u64);
    assert!(counts.dead > 0 && counts.sent[0] > counts.dead * 20);

    // Each attempt is followed by another with a probability of 35 %.
    let expected = COUNT as f64 / (1.0 - 0.35);
    let attempts = provider.count() as f64;
    assert!(
        (0.9..1.1).contains(&(attempts / expected)),
        "{attempts} attempts, {expected} expected"
    );
}

#[tokio::test]
async fn a_provider_that_cannot_is_left_for_the_next_but_not_one_that_may_have() {
    let first = Scripted::new(|message| if message.id % 2 == 0 { Some(later()) } else { None });
    let second = Scripted::new(|_| Some(Outcome::Sent));

    let center = Center::builder(recipients())
        .provider(Email, Arc::clone(&first) as Arc<dyn Provider>, vec![])
        .provider(Email, Arc::clone(&second) as Arc<dyn Provider>, vec![])
        .backoff(Backoff::forever().first(LONG).max_delay(LONG))
        .timeout(Duration::from_millis(50))
        .start()
        .unwrap();

    let receipts = center.send_all(&[only(Email), only(Email)]).await.unwrap();
    let (even, odd) = if receipts[0].id % 2 == 0 { (0, 1) } else { (1, 0) };
    assert_eq!(end(&center, receipts[even].id).await, State::Sent);

    while state(&center, receipts[odd].id).await != State::Waiting {
        tokio::task::yield_now().await;
    }
    assert_eq!((first.count(), second.count()), (2, 1));
}

#[tokio::test]
async fn where_one_channel_sends_people_are_unreachable_on_those_without_a_provider() {
    let provider = Scripted::new(|_| Some(Outcome::Sent));
    let center = with(&provider);
    let id = center
        .send(Notification::new(ADA).route(Route::first(&[Push, Email], LONG)))
        .await
        .unwrap();

    assert_eq!(end(&center, id).await, State::Sent);
    let states = center.queue().status(id).await.unwrap().unwrap().states;
    assert_eq!(states, [State::Sent, State::Unasked, State::Unreachable]);
    assert!(!center.is_recording(Email) && !center.is_recording(Push));

    // If no channel has a provider that sends, messages are recorded on all of them.
    let center = Center::builder(recipients())
        .provider(Sms, Arc::new(Recording::new()), vec![])
        .start()
        .unwrap();
    let id = center.send(only(Email)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);
    assert!(center.is_recording(Email) && center.is_recording(Sms));
}

#[tokio::test]
async fn an_attempt_of_unknown_end_is_repeated_under_the_same_name_and_marked() {
    let provider = Scripted::new(|message| match message.attempt {
        1 => Some(later()),
        2 => Some(Outcome::Unknown {
            after: None,
            why: "the connection broke after DATA".into(),
        }),
        _ => Some(Outcome::Sent),
    });

    let center = with(&provider);
    let id = center.send(only(Email)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);

    let messages = provider.messages.lock().unwrap().clone();
    assert_eq!(
        messages.iter().map(|message| message.repeat).collect::<Vec<_>>(),
        [false, false, true]
    );
    assert!(
        messages
            .iter()
            .all(|message| message.name() == messages[0].name())
    );
    assert_eq!(center.queue().counts().await.unwrap().repeated[0], 1);
}

#[tokio::test]
async fn a_dead_address_gets_nothing_until_there_is_another() {
    let provider = Scripted::new(|message| match message.attempt {
        1 if message.tenant == 0 => Some(Outcome::Gone {
            why: "550 5.1.1".into(),
        }),
        _ => Some(Outcome::Sent),
    });

    let center = with(&provider);
    let ada = center.recipients().find_or_add("ada").await.unwrap();
    assert_eq!(ada, ADA);

    for expected in [1, 1] {
        let id = center
            .send(only(Email).priority(Priority::Critical))
            .await
            .unwrap();
        assert_eq!(end(&center, id).await, State::Unreachable);
        assert_eq!(provider.count(), expected);
    }

    let profile = Profile {
        email: Some("new@example.com".into()),
        ..Profile::default()
    };
    center.recipients().update(ada, profile.clone()).await.unwrap();

    let id = center.send(only(Email).tenant(1)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);

    // The same address works again, too, once it is saved.
    let id = center.send(only(Email)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Unreachable);
    center.recipients().update(ada, profile).await.unwrap();

    let id = center.send(only(Email).tenant(1)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);
}

#[cfg(feature = "metrics-0_25")]
#[tokio::test]
async fn messages_are_counted_by_outcome() {
    use backends::telemetry::metrics_0_25::set_default_local_recorder;

    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    // All workers run on this thread.
    let _counting = set_default_local_recorder(&recorder);

    let provider = Scripted::new(|message| {
        let why = "no".into();
        Some(match (message.priority, message.attempt) {
            (Priority::Low, 1) => Outcome::Later { after: None, why },
            (Priority::Low, _) => Outcome::Refused { why },
            _ => Outcome::Sent,
        })
    });

    let center = with(&provider);
    for (priority, state) in [
        (Priority::High, State::Sent),
        (Priority::High, State::Sent),
        (Priority::Low, State::Dead),
    ] {
        let id = center.send(only(Email).priority(priority)).await.unwrap();
        assert_eq!(end(&center, id).await, state);
    }

    let metrics = recorder.handle().render();
    for (outcome, count) in [
        ("sent", 2),
        ("failed", 1),
        ("dead", 1),
        ("unreachable", 0),
        ("expired", 0),
    ] {
        let labels = format!("op=\"send\",outcome=\"{outcome}\",channel=\"email\"");
        let line = format!("patterns_notification_messages{{{labels}}} {count}");
        assert!(metrics.lines().any(|other| other == line), "{line}\n{metrics}");
    }

    assert!(
        metrics.contains("# HELP patterns_notification_messages "),
        "{metrics}"
    );
}

#[cfg(feature = "metrics-0_25")]
#[tokio::test]
async fn a_worker_that_is_aborted_within_a_batch_counts_what_it_has_sent() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _counting = backends::telemetry::metrics_0_25::set_default_local_recorder(&recorder);

    // The third call never ends.
    let calls = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&calls);
    let provider =
        Scripted::new(move |_| (counted.fetch_add(1, Ordering::SeqCst) < 2).then_some(Outcome::Sent));
    let workers = WorkerConfig {
        general: 1,
        reserved: 0,
        batch_size: 3,
    };
    let builder = Center::builder(recipients()).provider(Email, provider, vec![]);
    let center = builder.workers(Email, workers).start().unwrap();

    center.send_all(&vec![only(Email); 3]).await.unwrap();
    until("the third call begins", || calls.load(Ordering::SeqCst) >= 3).await;
    center.close(Duration::ZERO).await;

    let sent = "outcome=\"sent\",channel=\"email\"} 2";
    until("two messages are counted", || {
        recorder.handle().render().contains(sent)
    })
    .await;
}

#[tokio::test]
async fn a_center_that_is_dropped_ends_its_workers_and_leaves_the_queue_to_the_next() {
    let provider = Scripted::new(|message| (message.priority != Priority::Low).then_some(Outcome::Sent));
    let recipients = recipients();
    let queue = Queue::default();

    let start = || {
        let center = Center::builder(Arc::clone(&recipients)).queue(queue.clone());
        let center = center.provider(Email, Arc::clone(&provider) as Arc<dyn Provider>, vec![]);
        center
            .timeout(Duration::from_millis(50))
            .backoff(SOON)
            .start()
            .unwrap()
    };

    // More rounds than there would be gates for if the workers kept them.
    for round in 1..=32 {
        let center = start();
        let id = center.send(only(Email)).await.unwrap();
        assert_eq!(end(&center, id).await, State::Sent);

        // A message that is being handed over is finished.
        center.send(only(Email).priority(Priority::Low)).await.unwrap();
        until("it is being sent", || provider.count() >= 2 * round).await;
        drop(center);
        until("the workers have ended", || Arc::strong_count(&provider) == 1).await;

        let counts = queue.counts().await.unwrap();
        assert_eq!((counts.sending[0], counts.sent[0]), (0, round as u64));
        assert!(queue.cancel(id + 1).await.unwrap().contains(Email));
    }
}

#[tokio::test]
async fn a_panicking_provider_does_not_affect_others() {
    let provider = Scripted::new(|message| {
        assert!(message.attempt > 1, "as the test wants it");
        Some(Outcome::Sent)
    });
    let center = with(&provider);

    // More messages than there are workers.
    for _ in 0..8 {
        let id = center.send(only(Email)).await.unwrap();
        assert_eq!(end(&center, id).await, State::Sent);
    }
}

/// Panics on the first call.
#[derive(Debug, Default)]
struct Panicking(AtomicBool);

impl Guard for Panicking {
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration> {
        assert!(self.0.swap(true, Ordering::SeqCst), "as the test wants it");
        Ok(None)
    }
}

#[tokio::test]
async fn a_guard_that_panics_leaves_no_message_with_a_worker() {
    let provider = Scripted::with(
        WorkerConfig {
            general: 1,
            reserved: 0,
            batch_size: 1,
        },
        |_| Some(Outcome::Sent),
    );

    let center = Center::builder(recipients()).backoff(SOON);
    let center = center
        .provider(Email, provider, vec![Arc::new(Panicking::default())])
        .start()
        .unwrap();
    let id = center.send(only(Email)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Sent);
}

/// Admits no message until the test opens it.
#[derive(Debug, Default)]
struct Closed {
    is_open: AtomicBool,
    failures: Arc<AtomicU64>,
}

impl Guard for Closed {
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration> {
        if !self.is_open.load(Ordering::SeqCst) {
            return Err(Duration::from_millis(5));
        }

        let failures = Arc::clone(&self.failures);
        Ok(Some(Box::new(move |works: bool| {
            failures.fetch_add((!works).into(), Ordering::SeqCst);
        })))
    }
}

#[tokio::test]
async fn guards_stand_before_a_provider_and_hear_how_it_does() {
    let provider = Scripted::new(|message| {
        Some(if message.attempt == 1 {
            later()
        } else {
            Outcome::Sent
        })
    });

    let guard = Arc::new(Closed::default());
    let limit = Arc::new(Direct::new(
        Limit::token_bucket("1000/s burst 1".parse().unwrap()).unwrap(),
    ));

    let center = Center::builder(recipients())
        .provider(
            Email,
            Arc::clone(&provider) as Arc<dyn Provider>,
            vec![Arc::clone(&guard) as Arc<dyn Guard>, limit],
        )
        .backoff(SOON)
        .start()
        .unwrap();

    let receipts = center.send_all(&vec![only(Email); 20]).await.unwrap();
    assert_eq!(state(&center, receipts[19].id).await, State::Queued);
    assert_eq!(provider.count(), 0);
    guard.is_open.store(true, Ordering::SeqCst);

    for receipt in receipts {
        assert_eq!(end(&center, receipt.id).await, State::Sent);
    }

    assert_eq!(
        (provider.count(), guard.failures.load(Ordering::SeqCst)),
        (40, 20)
    );
}

#[tokio::test]
async fn a_provider_that_is_down_is_left_alone_until_it_is_up() {
    const FAILURES: u64 = 5;

    let calls = AtomicU64::new(0);
    let provider = Scripted::with(
        WorkerConfig {
            general: 1,
            reserved: 0,
            batch_size: 8,
        },
        move |_| {
            Some(if calls.fetch_add(1, Ordering::SeqCst) < FAILURES {
                later()
            } else {
                Outcome::Sent
            })
        },
    );

    let breaker = CircuitBreaker::new(FAILURES as u32, Duration::from_millis(100));
    let center = Center::builder(recipients())
        .provider(
            Email,
            Arc::clone(&provider) as Arc<dyn Provider>,
            vec![Arc::new(breaker)],
        )
        .backoff(SOON)
        .start()
        .unwrap();

    for receipt in center.send_all(&vec![only(Email); 20]).await.unwrap() {
        assert_eq!(end(&center, receipt.id).await, State::Sent);
    }

    assert_eq!(
        provider.count() as u64,
        20 + FAILURES,
        "the provider got no request while it was down"
    );
}

#[tokio::test]
async fn what_cannot_work_is_refused() {
    let without_provider = Center::builder(recipients()).start().unwrap_err();
    assert!(without_provider.to_string().contains("no channel has a provider"));

    let workers = |general, batch_size| {
        Center::builder(recipients())
            .provider(Sms, Arc::new(Recording::new()), vec![])
            .workers(
                Sms,
                WorkerConfig {
                    general,
                    reserved: 0,
                    batch_size,
                },
            )
            .start()
    };

    assert!(workers(0, 1).is_err() && workers(1, 0).is_err() && workers(300, 1).is_err());
    let center = workers(1, 1).unwrap();
    assert!(center.send(only(Email).category(2)).await.is_err());
    center.close(LONG).await;
    assert!(center.send(only(Email)).await.is_err());
}
