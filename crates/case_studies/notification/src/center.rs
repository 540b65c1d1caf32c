//! Accepts notifications, and runs the workers that send them.
//!
//! A notification becomes one *message* for each of its channels. Messages wait in a `Queue`. Workers take
//! them from there, and hand them to *providers*, such as a mail server. A *digest* merges several
//! notifications, its *items*, into one.

use std::{borrow::Cow, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::Clock;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet, time::timeout};

use crate::{
    content::Content,
    invalid,
    notification::{Channel, Notification, Priority, RecipientId},
    preferences::MAX_WORKERS,
    provider::{Outcome, OutgoingMessage},
    queue::{DropReason, Queue, Receipt, Verdict},
    recipients::Recipients,
};

mod builder;
mod dispatcher;
mod recent;
#[cfg(test)]
mod slow_writes;
mod throttle;
mod worker;

pub use builder::Builder;
use dispatcher::{Attempt, Dispatcher, ReservedGate};
pub use recent::Event;

/// A notification center: accepts notifications and sends each over its channels.
///
/// Clones share one center. Its workers run on the runtime on which it was started, until it is
/// [closed](Self::close) or the last clone is dropped. They then finish the messages that they are sending
/// and release the queue, where the others stay.
///
/// ```
/// use std::sync::Arc;
/// use notification::{Category, Center, Channel, Content, Notification, Recipients, Recording};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> backends::Result<()> {
/// let recipients = Arc::new(Recipients::new([Category::new("news")])?);
/// let center = Center::builder(recipients).provider(Channel::Email, Arc::new(Recording::new()), vec![]).start()?;
/// let ada = center.recipients().find_or_add("ada").await?;
///
/// let id = center.send(Notification::new(ada).content(Content::message("Hello", "Welcome!"))).await?;
/// assert!(center.queue().status(id).await?.is_some());
/// # Ok(())
/// # }
/// ```
///
/// # Waiting and retries
///
/// A failed message is retried after the pause that [`Backoff`](crate::Backoff) sets. It becomes a dead
/// letter when it expires, even if the circuit is open at that time. So does a message with a lifetime of an hour
/// or more that expires behind a rate limit or a backlog, or while no center runs. A notification that was under
/// way at a restart counts as having the default lifetime.
///
/// Under a rate limit, the channel's most urgent message goes next. The priorities take turns to probe an
/// open circuit, each with the message that has failed least often. A message that has failed once can
/// therefore wait behind later ones that always fail. You can cancel a message that waits for the limit, the
/// circuit or a connection.
///
/// A message that is dropped (no address, an opt-out, expiry, cancellation) uses neither the rate limit nor a
/// circuit's probe. The exception is a recipient for whom no [`Profile`](crate::Profile) was ever stored.
///
/// Once any channel has a provider, the channels without one reach nobody, so a notification falls back to
/// the next channel of its route.
#[derive(Clone, Debug)]
pub struct Center(Arc<Running>);

/// Owned by the clones of a center, but not by its workers, which end when this is dropped.
#[derive(Debug)]
struct Running {
    dispatcher: Arc<Dispatcher>,
    workers: Mutex<JoinSet<()>>,
    /// Carries no value: its receivers see when it is dropped.
    _running: watch::Sender<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Dropping the set would abort the workers, and what they are sending would be sent again.
        self.workers.get_mut().detach_all();
    }
}

impl Center {
    /// Configures a center for `recipients`.
    #[must_use]
    pub fn builder(recipients: Arc<Recipients>) -> Builder {
        Builder::new(recipients)
    }

    /// Accepts a notification, and returns its id.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for what [`send_all`](Self::send_all) refuses;
    /// [`Overloaded`](ErrorKind::Overloaded) if the queue [is full](Queue::put); errors of the backend.
    ///
    /// # Cancel safety
    ///
    /// A dropped call has accepted everything or nothing. It is safe to repeat with a
    /// [key](Notification::key).
    pub async fn send(&self, notification: Notification) -> Result<u64> {
        let receipts = self.send_all(&[notification]).await?;
        // There is one receipt for each notification.
        Ok(receipts.first().map_or(0, |receipt| receipt.id))
    }

    /// Accepts all of `notifications` or none of them.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for an unknown category, for more notifications than the capacity
    /// of the queue, and for a notification of a [digest](crate::Schedule::digest) that is not made by
    /// [`Content::message`]; [`Overloaded`](ErrorKind::Overloaded) if the queue [is full](Queue::put); errors of the
    /// backend.
    ///
    /// # Cancel safety
    ///
    /// A dropped call has accepted everything or nothing. It is safe to repeat with a
    /// [key](Notification::key).
    pub async fn send_all(&self, notifications: &[Notification]) -> Result<Vec<Receipt>> {
        self.send_with_fingerprints(notifications, &[]).await
    }

    /// Accepts notifications with the fingerprints of their requests; see [`Queue::put`].
    pub(crate) async fn send_with_fingerprints(
        &self,
        notifications: &[Notification],
        fingerprints: &[u64],
    ) -> Result<Vec<Receipt>> {
        let prepared = self.prepare(notifications)?;
        self.queue().put(&prepared, fingerprints).await
    }

    /// Checks new notifications, and returns them as they go into the queue.
    fn prepare<'a>(&self, notifications: &'a [Notification]) -> Result<Cow<'a, [Notification]>> {
        // Only items of digests are changed, so other batches are not copied.
        let mut adjusted = Cow::Borrowed(notifications);

        for (index, notification) in notifications.iter().enumerate() {
            self.check_category("send", notification.category)?;
            if let Some(period) = notification.digest_period() {
                self.prepare_digest_item(&mut adjusted.to_mut()[index], period)?;
            }
        }

        Ok(adjusted)
    }

    /// Replaces a notification as [`Queue::replace`] does, after the same preparation as for a new one.
    #[cfg(feature = "http")]
    pub(crate) async fn replace(&self, id: u64, mut notification: Notification) -> Result<bool> {
        if let Some(period) = notification.digest_period() {
            self.prepare_digest_item(&mut notification, period)?;
        }
        self.queue().replace(id, &notification).await
    }

    fn check_category(&self, op: &'static str, category: u8) -> Result<()> {
        if usize::from(category) < self.recipients().categories().len() {
            return Ok(());
        }
        Err(invalid(op, format!("there is no category {category}")))
    }

    /// Checks an item of a digest. If the digest would be due within the recipient's quiet hours, the item is
    /// scheduled for their end. Otherwise several digests would pile up during those hours, and all leave at
    /// once.
    fn prepare_digest_item(&self, item: &mut Notification, period: Duration) -> Result<()> {
        let template = item.content.as_ref().map(|content| &*content.template);
        if template != Some(Content::MESSAGE) {
            return Err(invalid(
                "send",
                "a digest accepts only notifications with a subject and text, not templates",
            ));
        }

        // Quiet hours do not hold for critical notifications.
        if item.priority == Priority::Critical {
            return Ok(());
        }

        let due = self.clock().now() + period;
        let quiet_end = self.recipients().preferences().quiet_until(item.to, due);
        if let (Some(quiet_end), Some(schedule)) = (quiet_end, &mut item.at) {
            schedule.at = quiet_end;
        }
        Ok(())
    }

    /// Sends a message over `channel` at once, past the queue, and returns the outcome: whether the mail
    /// server takes the login, for instance. Nothing is sent to a recipient who has opted out of `category`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for an unknown category; [`Closed`](ErrorKind::Closed) if another
    /// process may own the queue; [`Overloaded`](ErrorKind::Overloaded) if the maximum number of workers is
    /// running.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have sent the message.
    pub async fn send_test(
        &self,
        channel: Channel,
        to: RecipientId,
        category: u8,
        content: Content,
    ) -> Result<Outcome> {
        let dispatcher = &self.0.dispatcher;
        self.check_category("test", category)?;

        if !dispatcher.queue.may_send() {
            let text = "cannot send the test message because another process may own the notification queue";
            return Err(Error::new(ErrorKind::Closed, "notification", "test", text));
        }

        // An opt-out must not return while a message that ignores it is about to leave. For that purpose each
        // worker has a *gate*. The worker is inside it from checking the opt-outs until it has handed the
        // message over, and an opt-out waits for all gates. The test takes a gate like one more worker.
        let Some(gate) = ReservedGate::reserve(&dispatcher.recipients, 1).and_then(|mut gates| gates.pop())
        else {
            let text = format!("too many workers are configured; the maximum is {MAX_WORKERS}");
            return Err(Error::new(ErrorKind::Overloaded, "notification", "test", text));
        };

        let mut now = dispatcher.clock.now();
        let message = OutgoingMessage {
            // Ids of notifications are microseconds, so one in nanoseconds differs from all of them.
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
            first_queued: now,
            expires: now + 2 * dispatcher.timeout,
            content: Some(content.into()),
            // The message is in no queue, so nothing reads its handle.
            handle: 0,
        };

        // This outcome stays if the channel has no provider.
        let mut outcome = Outcome::NoAddress;
        for provider in &dispatcher.providers[channel as usize] {
            outcome = test_outcome(
                dispatcher
                    .attempt(provider, &message, &mut now, gate.get(), None)
                    .await,
            );

            // The next provider is tried only if this one cannot take the message now.
            if !matches!(outcome, Outcome::Later { .. } | Outcome::RecipientDeferred { .. }) {
                break;
            }
        }
        Ok(outcome)
    }

    /// The queue, for everything that is done with a notification after it was accepted.
    #[must_use]
    pub fn queue(&self) -> &Queue {
        &self.0.dispatcher.queue
    }

    /// The recipients.
    #[must_use]
    pub fn recipients(&self) -> &Arc<Recipients> {
        &self.0.dispatcher.recipients
    }

    /// The clock, which counts from 1970.
    #[must_use]
    pub fn clock(&self) -> &dyn Clock {
        &*self.0.dispatcher.clock
    }

    /// The last events, the newest first. Of a large batch, only the last few are there. A channel without a
    /// provider has none.
    #[must_use]
    pub fn recent(&self) -> Vec<Event> {
        self.0.dispatcher.recent.newest_first()
    }

    /// Whether messages over `channel` are only recorded, and reach no recipient.
    #[must_use]
    pub fn is_recording(&self, channel: Channel) -> bool {
        self.0.dispatcher.is_recording(channel)
    }

    /// Whether `channel` has a provider, if only one that records.
    #[cfg(feature = "http")]
    pub(crate) fn has_provider(&self, channel: Channel) -> bool {
        self.0.dispatcher.has_provider[channel as usize]
    }

    /// Whether any provider of `channel` can reach a recipient with this profile.
    #[cfg(feature = "http")]
    pub(crate) fn can_reach(&self, channel: Channel, profile: &crate::Profile) -> bool {
        self.0.dispatcher.can_reach(channel, profile)
    }

    /// Why a dead letter would not leave if it were sent again now; `None` if nothing is in its way.
    #[cfg(feature = "http")]
    pub(crate) fn obstacle(&self, letter: &crate::DeadLetter) -> Option<&'static str> {
        self.0
            .dispatcher
            .obstacle(letter.to, letter.category, letter.channel)
    }

    /// The [sender](crate::Provider::sender) that the recipients of `channel` see.
    #[cfg(feature = "http")]
    pub(crate) fn sender(&self, channel: Channel) -> Option<String> {
        let mut providers = self.0.dispatcher.providers[channel as usize].iter();
        providers.find_map(|guarded| guarded.provider.sender())
    }

    /// Closes the queue, and waits at most `within` for workers to finish what they are sending. What is left
    /// stays in a queue that outlives the process.
    ///
    /// # Cancel safety
    ///
    /// Workers that are still sending are aborted, as they are after `within`. A queue that outlives the
    /// process sends their messages again.
    pub async fn close(&self, within: Duration) {
        self.0.dispatcher.queue.close();
        let mut workers = std::mem::take(&mut *self.0.workers.lock());
        let all_finished = async { while workers.join_next().await.is_some() {} };
        // After a timeout, dropping `workers` aborts those that are still sending.
        let _ = timeout(within, all_finished).await;
    }
}

/// Describes an attempt to the operator who has requested a test.
fn test_outcome(attempt: Attempt) -> Outcome {
    match attempt {
        Attempt::Finished(outcome) => outcome,
        Attempt::Deferred(after) => Outcome::Later {
            after: Some(after),
            why: "a rate limit, a connection limit or a circuit breaker blocks this channel for now".into(),
        },
        Attempt::Skipped(Verdict::Dropped(DropReason::OptedOut)) => Outcome::Refused {
            why: "the recipient has opted out".into(),
        },
        Attempt::Skipped(_) => Outcome::Refused {
            why: "the address is gone until it is saved again".into(),
        },
    }
}
