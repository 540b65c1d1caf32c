//! Accepts notices, and runs the workers that send them.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{
    backoff::Backoff,
    choices::GATES,
    content::Content,
    invalid,
    notice::{Channel, Notice, Person, Priority},
    people::People,
    provider::{Guard, Letter, Outcome, Provider},
    queue::{Queue, Receipt, Unsent, Verdict},
};

mod builder;
mod worker;

pub use builder::Builder;
use worker::Attempt;

/// A notification center: accepts notices and sends each over its channels.
///
/// Clones share one center. Its workers run on the runtime on which it was started, until it is
/// [closed](Self::close) or the last clone is dropped. They then finish the messages that they are sending
/// and release the queue, where the others stay.
#[derive(Clone, Debug)]
pub struct Center(Arc<Running>);

/// Owned by the clones of a center, but not by its workers, which end when this is dropped.
#[derive(Debug)]
struct Running {
    inner: Arc<Inner>,
    workers: Mutex<JoinSet<()>>,
    /// Carries no value: its receivers see when it is dropped.
    _running: watch::Sender<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Workers would be aborted, and what they are sending would be sent again.
        self.workers.get_mut().detach_all();
    }
}

#[derive(Debug)]
struct Inner {
    people: Arc<People>,
    queue: Arc<dyn Queue>,
    clock: Arc<dyn Clock>,
    providers: [Box<[GuardedProvider]>; 3],
    backoff: Backoff,
    patience: Duration,
    is_watched: AtomicBool,
    recent: Mutex<VecDeque<Event>>,
}

/// A provider and its guards.
#[derive(Debug)]
struct GuardedProvider {
    provider: Arc<dyn Provider>,
    guards: Vec<Arc<dyn Guard>>,
}

/// The result of sending a message, as [`Center::recent`] returns it.
#[derive(Clone, Debug)]
pub struct Event {
    /// The id of the notice.
    pub id: u64,
    /// The channel.
    pub channel: Channel,
    /// How urgent it was.
    pub priority: Priority,
    /// The recipient.
    pub to: Person,
    /// The number of the attempt.
    pub attempt: u8,
    /// When it ended.
    pub at: Time,
    /// What became of the message.
    pub verdict: Verdict,
}

impl Center {
    /// Configures a center for `people`.
    #[must_use]
    pub fn builder(people: Arc<People>) -> Builder {
        Builder::new(people)
    }

    /// Accepts a notice, and returns its id.
    ///
    /// # Errors
    ///
    /// Errors of [`send_all`](Self::send_all).
    ///
    /// # Cancel safety
    ///
    /// As [`Queue::put`].
    pub async fn send(&self, notice: Notice) -> Result<u64> {
        let receipts = self.send_all(&[notice]).await?;
        // There is one receipt for each notice.
        Ok(receipts.first().map_or(0, |receipt| receipt.id))
    }

    /// Accepts all of `notices` or none of them.
    ///
    /// # Errors
    ///
    /// `Invalid` for an unknown category, and for a notice of a [digest](super::Moment::digest) that is not
    /// made by [`Content::message`]; errors of [`Queue::put`].
    ///
    /// # Cancel safety
    ///
    /// As [`Queue::put`].
    pub async fn send_all(&self, notices: &[Notice]) -> Result<Vec<Receipt>> {
        let categories = self.people().categories().len();
        if let Some(notice) = notices
            .iter()
            .find(|notice| usize::from(notice.category) >= categories)
        {
            return Err(invalid(
                "send",
                format!("there is no category {}", notice.category),
            ));
        }

        let is_message = |notice: &Notice| {
            notice
                .content
                .as_ref()
                .is_some_and(|content| *content.template == *Content::MESSAGE)
        };

        if notices
            .iter()
            .any(|notice| notice.is_of_digest() && !is_message(notice))
        {
            return Err(invalid(
                "send",
                "a digest takes subjects and texts, and no templates",
            ));
        }

        self.queue().put(notices).await
    }

    /// Sends a message over `channel` at once, past the queue, and returns the outcome: whether the mail
    /// server takes the login, for instance. Nothing is sent to a recipient who has opted out of `category`.
    ///
    /// # Errors
    ///
    /// `Invalid` for an unknown category; `Closed` if another process may own the queue; `Overloaded` if all
    /// places for workers are taken.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have sent the message.
    pub async fn send_test(
        &self,
        channel: Channel,
        to: Person,
        category: u8,
        content: Content,
    ) -> Result<Outcome> {
        let center = &*self.0.inner;
        if usize::from(category) >= center.people.categories().len() {
            return Err(invalid("test", format!("there is no category {category}")));
        }

        if !center.queue.may_send() {
            let text = "another process may have the notifications";
            return Err(Error::new(ErrorKind::Closed, "notification", "test", text));
        }

        let gates = center
            .people
            .choices()
            .take_gates(1)
            .and_then(|gates| gates.first().copied());

        let gate = gates.ok_or_else(|| {
            Error::new(
                ErrorKind::Overloaded,
                "notification",
                "test",
                format!("the maximum is {GATES} workers"),
            )
        })?;

        let gate = TakenGate(&center.people, gate);
        let mut now = center.clock.now();
        let letter = Letter {
            // Ids of notices are microseconds, so no other message has this name.
            id: now.as_nanos(),
            channel,
            to,
            tenant: 0,
            category,
            priority: Priority::Critical,
            attempt: 1,
            round: 0,
            repeat: false,
            queued: now,
            expires: now + 2 * center.patience,
            content: Some(content.into()),
            handle: 0,
        };

        let mut last = Outcome::NoAddress;
        for guarded in &center.providers[channel as usize] {
            let choices = center.people.choices();
            last = match center
                .attempt(guarded, &letter, &mut now, choices.gate(gate.1))
                .await
            {
                Attempt::Finished(outcome @ Outcome::Later { .. }) => outcome,
                Attempt::Finished(outcome) => return Ok(outcome),
                Attempt::Deferred(after) => {
                    let why = "a rate limit or a circuit breaker does not admit it now".into();
                    Outcome::Later {
                        after: Some(after),
                        why,
                    }
                }
                Attempt::Rejected(Verdict::Dropped(Unsent::OptedOut)) => {
                    return Ok(Outcome::Refused {
                        why: "the recipient has opted out".into(),
                    });
                }
                Attempt::Rejected(_) => {
                    return Ok(Outcome::Refused {
                        why: "the address is gone until it is saved again".into(),
                    });
                }
            };
        }

        Ok(last)
    }

    /// The queue, for everything that is done with a notice after it was accepted.
    #[must_use]
    pub fn queue(&self) -> &dyn Queue {
        &*self.0.inner.queue
    }

    /// The recipients.
    #[must_use]
    pub fn people(&self) -> &Arc<People> {
        &self.0.inner.people
    }

    /// The clock, which counts from 1970.
    #[must_use]
    pub fn clock(&self) -> &dyn Clock {
        &*self.0.inner.clock
    }

    /// The last events, the newest first. The center records them from the first call on. Of a large batch,
    /// it records only the last few.
    #[must_use]
    pub fn recent(&self) -> Vec<Event> {
        self.0.inner.is_watched.store(true, Ordering::Relaxed);
        self.0.inner.recent.lock().iter().rev().cloned().collect()
    }

    /// Whether messages over `channel` are only recorded, and reach no recipient.
    #[must_use]
    pub fn is_recording(&self, channel: Channel) -> bool {
        self.0.inner.providers[channel as usize]
            .iter()
            .all(|guarded| guarded.provider.is_recording())
    }

    /// Closes the queue, and waits at most `within` for workers to finish what they are sending. What is left
    /// stays in a queue that outlives the process.
    ///
    /// # Cancel safety
    ///
    /// Workers that are still sending are aborted, as they are after `within`. A queue that outlives the
    /// process sends their messages again.
    pub async fn close(&self, within: Duration) {
        self.0.inner.queue.close();
        let mut workers = std::mem::take(&mut *self.0.workers.lock());
        let _ = timeout(within, async { while workers.join_next().await.is_some() {} }).await;
    }
}

/// The gate of a single message.
struct TakenGate<'a>(&'a People, usize);

impl Drop for TakenGate<'_> {
    fn drop(&mut self) {
        self.0.choices().give_back(self.1);
    }
}
