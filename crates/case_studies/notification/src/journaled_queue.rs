//! A durable queue: the state machine in memory (`DeliveryQueue`, behind the lock of a `SharedQueue`), and a
//! *journal* that stores its changes on disk or on a server.
//!
//! A new notification is stored first, and then enters the state machine. Everything else happens in memory
//! first, and the call returns once the change is stored. So a worker gets a message only after the journal
//! says that it is being sent.

use std::{
    fmt,
    future::{Future, pending},
    panic::resume_unwind,
    sync::Arc,
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time};

use crate::{
    delivery_queue::{Change, Delivery, DeliveryQueue, Entry},
    notification::{Channel, Channels, Notification, RecipientId},
    provider::{BoxFuture, OutgoingMessage},
    queue::{
        Counts, DeadLetter, ProviderKind, Queue, Receipt, Recurring, Settings, Settled, Status, Throttle,
        Verdict,
    },
    shared_queue::SharedQueue,
    zone::Zone,
};

/// The pause before a failed write is tried again.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Stores the changes of a queue.
///
/// `op` is the name of the operation, for errors.
///
/// `store` and `replace` begin at once, under the lock of the queue. So a journal that writes in the order
/// of the calls writes in the order in which things happened. The future completes when the changes are
/// stored.
pub(super) trait Journal: fmt::Debug + Send + Sync + 'static {
    fn backend(&self) -> &'static str;

    /// Stores new notifications, except those whose keys are known. Returns all of them with their receipts.
    fn insert(&self, entries: Vec<NewEntry>, now: Time, settings: &Settings) -> PendingWrite<Inserted>;

    /// See [`Queue::fingerprints`].
    fn fingerprints<'a>(
        &'a self,
        keys: &'a [Box<str>],
        now: Time,
        settings: Settings,
    ) -> BoxFuture<'a, Result<Vec<Option<u64>>>>;

    /// Stores changes. The future does not complete as long as another attempt may succeed.
    fn store(&self, op: &'static str, changes: Vec<Change>) -> PendingWrite<()>;

    /// Stores `changes`, and then `entry` instead of the one with its id.
    fn replace(&self, changes: Vec<Change>, entry: Entry) -> PendingWrite<()>;

    /// See [`Queue::get_or_insert`].
    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>>;

    /// See [`Queue::set`].
    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>>;

    /// Fails if another process owns the queue.
    fn check_ownership(&self, _op: &'static str) -> Result<()> {
        Ok(())
    }

    /// Fails if another process owns the queue, or if nothing can be written now.
    fn check_writable(&self, _op: &'static str) -> Result<()> {
        Ok(())
    }

    /// Completes when nothing can be written, which may be temporary.
    fn failure(&self, _op: &'static str) -> impl Future<Output = Error> + Send {
        pending()
    }

    /// Whether the lease of this process is certain to be valid, so that no other one can own the queue.
    fn has_valid_lease(&self) -> bool {
        true
    }
}

/// Completes when something is stored.
pub(crate) type PendingWrite<T> = BoxFuture<'static, Result<T>>;

/// New entries, and the receipt of each.
pub(crate) struct Inserted {
    pub(crate) entries: Vec<NewEntry>,
    pub(crate) receipts: Vec<Receipt>,
}

/// A notification that is about to be stored.
#[derive(Debug)]
pub(crate) struct NewEntry {
    pub(crate) entry: Entry,
    pub(crate) idempotency_key: Option<Box<str>>,
    pub(crate) fingerprint: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct StoredDeadLetter {
    pub(crate) id: u64,
    pub(crate) channel: Channel,
    pub(crate) at: Time,
    pub(crate) reason: Box<str>,
}

/// What earlier processes have stored.
#[derive(Debug, Default)]
pub(super) struct StoredQueue {
    /// The last id that was assigned.
    pub(super) last_id: u64,
    /// The notifications that were in progress, ordered by when they are due.
    pub(super) entries: Vec<Entry>,
    pub(super) dead_letters: Vec<StoredDeadLetter>,
    /// The last states of notifications that have ended, the oldest first.
    ///
    /// Each has its id, and a `Delivery` for each channel.
    pub(super) ended: Vec<(u64, [Delivery; 3])>,
}

/// A queue that has its notifications in memory and in a journal. Clones share one queue.
#[derive(Debug)]
pub(super) struct JournaledQueue<J>(Arc<Inner<J>>);

#[derive(Debug)]
pub(super) struct Inner<J> {
    pub(super) queue: SharedQueue,
    pub(super) journal: J,
}

impl<J> Clone for JournaledQueue<J> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<J> std::ops::Deref for JournaledQueue<J> {
    type Target = Inner<J>;

    fn deref(&self) -> &Inner<J> {
        &self.0
    }
}

impl<J: Journal> JournaledQueue<J> {
    pub(super) fn new(journal: J, settings: Settings, clock: Arc<dyn Clock>, stored: StoredQueue) -> Self {
        let queue = SharedQueue::durable(settings, clock, journal.backend(), stored.last_id);
        queue.with(|queue, now| {
            for entry in stored.entries {
                queue.restore(now, entry);
            }
            for dead in stored.dead_letters {
                queue.insert_dead_letter(dead.id, dead.channel, dead.at, dead.reason);
            }

            // Restoring has recorded changes. They are discarded, since all of this is stored already.
            queue.take_changes();

            // Statuses beyond the limit are removed from the journal with the next change.
            for (id, deliveries) in &stored.ended {
                queue.restore_ended(*id, deliveries);
            }
        });

        Self(Arc::new(Inner { queue, journal }))
    }

    /// Returns a function that closes the queue if it still exists.
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(super) fn closer(&self) -> impl FnOnce() + Send + 'static {
        let inner = Arc::downgrade(&self.0);
        move || {
            if let Some(inner) = inner.upgrade() {
                inner.queue.close();
            }
        }
    }

    /// Runs `work` to its end even if the caller is dropped, so that memory and journal stay consistent.
    /// If the journal cannot write, the caller gets an error at once, while `work` goes on waiting.
    fn run_detached<'a, T: Send + 'static>(
        &'a self,
        op: &'static str,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            self.journal.check_writable(op)?;
            let task = tokio::spawn(Box::pin(work) as BoxFuture<'static, Result<T>>);

            let joined = tokio::select! {
                biased;
                joined = task => joined,
                error = self.journal.failure(op) => return Err(error),
            };

            joined.unwrap_or_else(|error| match error.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                Err(_) => Err(Error::new(
                    ErrorKind::Closed,
                    self.journal.backend(),
                    "run",
                    "the runtime has shut down",
                )),
            })
        })
    }

    /// Changes the queue, and returns when the changes are stored. The queue records each change, and
    /// `take_changes` hands these records over.
    async fn change<T>(
        &self,
        op: &'static str,
        work: impl FnOnce(&mut DeliveryQueue, Time) -> T,
    ) -> Result<T> {
        let (result, written) = self.queue.with(|queue, now| {
            let result = work(queue, now);
            (result, self.journal.store(op, queue.take_changes()))
        });
        written.await?;
        Ok(result)
    }

    fn read<T>(&self, op: &'static str, work: impl FnOnce(&DeliveryQueue) -> T) -> Result<T> {
        self.journal.check_ownership(op)?;
        Ok(self.queue.with(|queue, _| work(queue)))
    }

    /// Stores new notifications, and then admits those that are no duplicates to the queue in memory.
    async fn accept(&self, notifications: Vec<Notification>, fingerprints: Vec<u64>) -> Result<Vec<Receipt>> {
        self.queue.check_open("put")?;

        // The check does not count the notifications that other calls are storing right now, so the capacity
        // can be exceeded for a moment.
        let (mut entries, now, settings) = self.queue.with(|queue, now| {
            queue.check_capacity(self.journal.backend(), notifications.len())?;
            Ok::<_, Error>((prepare_entries(queue, now, notifications), now, queue.settings))
        })?;
        for (new, fingerprint) in entries.iter_mut().zip(fingerprints) {
            new.fingerprint = Some(fingerprint);
        }

        let Inserted { entries, receipts } = self.journal.insert(entries, now, &settings).await?;

        self.queue.with(|queue, now| {
            for (new, receipt) in entries.into_iter().zip(&receipts) {
                let is_duplicate = receipt.known;
                if !is_duplicate {
                    queue.admit_prepared(now, new.entry);
                }
            }
        });
        Ok(receipts)
    }

    /// Waits for messages, and returns them once the journal says that they are being sent. A `reserved`
    /// worker takes only critical ones.
    async fn take_batch(
        &self,
        channel: Channel,
        reserved: bool,
        max: usize,
        throttle: Option<&dyn Throttle>,
    ) -> Result<Vec<OutgoingMessage>> {
        let store = |changes| self.journal.store("take", changes);
        let (batch, written) = self.queue.take(channel, reserved, max, throttle, store).await?;
        // If the write fails or this call is dropped, dropping `taken` returns the messages to the queue.
        let mut taken = TakenMessages {
            queue: &self.queue,
            messages: batch,
        };

        written.await?;
        // This leaves `taken` empty, so it returns nothing.
        Ok(std::mem::take(&mut taken.messages))
    }

    /// Replaces the notification `id`, and returns whether the queue has accepted that.
    async fn replace_notification(&self, id: u64, notification: Notification) -> Result<bool> {
        let (is_replaced, written) = self.queue.with(|queue, now| {
            let entry = queue.replace(now, id, &notification);
            let changes = queue.take_changes();
            match entry {
                Some(entry) => (true, self.journal.replace(changes, entry)),
                None => (false, self.journal.store("replace", changes)),
            }
        });

        written.await?;
        Ok(is_replaced)
    }
}

/// Gives each notification an id, and makes its entry. The entries are not in the queue yet.
fn prepare_entries(queue: &mut DeliveryQueue, now: Time, notifications: Vec<Notification>) -> Vec<NewEntry> {
    let first_id = queue.reserve_ids(notifications.len());

    (first_id..)
        .zip(notifications)
        .map(|(id, notification)| NewEntry {
            entry: queue.prepare(now, id, &notification),
            idempotency_key: notification.key,
            fingerprint: None,
        })
        .collect()
}

/// A batch that was taken from the queue, and that no worker has yet. It goes back into the queue if that
/// cannot be stored, or if the call is dropped.
struct TakenMessages<'a> {
    queue: &'a SharedQueue,
    messages: Vec<OutgoingMessage>,
}

impl Drop for TakenMessages<'_> {
    fn drop(&mut self) {
        if self.messages.is_empty() {
            return;
        }

        let returned = self.messages.iter().map(|message| Settled {
            handle: message.handle,
            channel: message.channel,
            verdict: Verdict::postponed(Time::ZERO),
        });

        // The messages are due again at once. That is stored with the next change. The kind of provider
        // matters only for messages that were sent.
        self.queue
            .with(|queue, now| queue.settle(now, returned.collect(), ProviderKind::Sending));
    }
}

impl<J: Journal> Queue for JournaledQueue<J> {
    fn put<'a>(
        &'a self,
        notifications: &'a [Notification],
        fingerprints: &'a [u64],
    ) -> BoxFuture<'a, Result<Vec<Receipt>>> {
        let this = self.clone();
        let notifications = notifications.to_vec();
        let fingerprints = fingerprints.to_vec();
        self.run_detached(
            "put",
            async move { this.accept(notifications, fingerprints).await },
        )
    }

    fn fingerprints<'a>(&'a self, keys: &'a [Box<str>]) -> BoxFuture<'a, Result<Vec<Option<u64>>>> {
        let (now, settings) = self.queue.with(|queue, now| (now, queue.settings));
        self.journal.fingerprints(keys, now, settings)
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.wait_for_capacity())
    }

    fn take<'a>(
        &'a self,
        channel: Channel,
        reserved: bool,
        max: usize,
        throttle: Option<&'a dyn Throttle>,
    ) -> BoxFuture<'a, Result<Vec<OutgoingMessage>>> {
        Box::pin(self.take_batch(channel, reserved, max, throttle))
    }

    fn set_waiting(&self, message: &OutgoingMessage, is_waiting: bool) -> bool {
        self.queue.with(|queue, _| queue.set_waiting(message, is_waiting))
    }

    fn may_send(&self) -> bool {
        self.journal.has_valid_lease()
    }

    fn settle(&self, batch: Vec<Settled>, provider: ProviderKind) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.change("settle", move |queue, now| queue.settle(now, batch, provider)))
    }

    fn change_zone(&self, recipient: RecipientId, old: Zone, new: Zone) -> BoxFuture<'_, Result<()>> {
        const OP: &str = "change zone";

        let this = self.clone();
        let work = async move {
            this.change(OP, |queue, _| queue.change_zone(recipient, old, new))
                .await
        };
        self.run_detached(OP, work)
    }

    fn content_bytes(&self) -> usize {
        self.queue.with(|queue, _| queue.content_bytes())
    }

    fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
        let this = self.clone();
        let work = async move { this.change("cancel", |queue, _| queue.cancel(id)).await };
        self.run_detached("cancel", work)
    }

    fn replace<'a>(&'a self, id: u64, notification: &'a Notification) -> BoxFuture<'a, Result<bool>> {
        let this = self.clone();
        let notification = notification.clone();
        self.run_detached("replace", async move {
            this.replace_notification(id, notification).await
        })
    }

    fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
        Box::pin(async move { self.read("status", |queue| queue.status(id)) })
    }

    fn dead_letters(
        &self,
        after: Option<(u64, Channel)>,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
        Box::pin(async move { self.read("dead letters", |queue| queue.dead_letters(after, max)) })
    }

    fn recurring(&self, after: Option<u64>, max: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
        Box::pin(async move { self.read("recurring", |queue| queue.recurring(after, max)) })
    }

    fn send_again<'a>(&'a self, letters: &'a [(u64, Channel)]) -> BoxFuture<'a, Result<usize>> {
        let this = self.clone();
        let letters = letters.to_vec();
        let work = async move {
            this.change("send again", |queue, now| queue.send_again(now, &letters))
                .await
        };

        self.run_detached("send again", work)
    }

    fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
        Box::pin(async { self.read("counts", DeliveryQueue::counts) })
    }

    fn is_durable(&self) -> bool {
        true
    }

    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>> {
        self.journal.get_or_insert(name, new)
    }

    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        self.journal.set(name, value)
    }

    fn run_timers(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.run_timers())
    }

    fn close(&self) {
        self.queue.close();
    }
}

/// Implements [`Queue`] for a public type whose only field is a [`JournaledQueue`].
macro_rules! delegate_queue {
    ($name:ty) => {
        impl Queue for $name {
            fn put<'a>(
                &'a self,
                notifications: &'a [Notification],
                fingerprints: &'a [u64],
            ) -> BoxFuture<'a, Result<Vec<Receipt>>> {
                self.0.put(notifications, fingerprints)
            }

            fn fingerprints<'a>(&'a self, keys: &'a [Box<str>]) -> BoxFuture<'a, Result<Vec<Option<u64>>>> {
                self.0.fingerprints(keys)
            }

            fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
                self.0.wait_for_capacity()
            }

            fn take<'a>(
                &'a self,
                channel: Channel,
                reserved: bool,
                max: usize,
                throttle: Option<&'a dyn Throttle>,
            ) -> BoxFuture<'a, Result<Vec<OutgoingMessage>>> {
                self.0.take(channel, reserved, max, throttle)
            }

            fn set_waiting(&self, message: &OutgoingMessage, is_waiting: bool) -> bool {
                self.0.set_waiting(message, is_waiting)
            }

            fn may_send(&self) -> bool {
                self.0.may_send()
            }

            fn settle(&self, batch: Vec<Settled>, provider: ProviderKind) -> BoxFuture<'_, Result<()>> {
                self.0.settle(batch, provider)
            }

            fn change_zone(&self, recipient: RecipientId, old: Zone, new: Zone) -> BoxFuture<'_, Result<()>> {
                self.0.change_zone(recipient, old, new)
            }

            fn content_bytes(&self) -> usize {
                self.0.content_bytes()
            }

            fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
                self.0.cancel(id)
            }

            fn replace<'a>(&'a self, id: u64, notification: &'a Notification) -> BoxFuture<'a, Result<bool>> {
                self.0.replace(id, notification)
            }

            fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
                self.0.status(id)
            }

            fn dead_letters(
                &self,
                after: Option<(u64, Channel)>,
                max: usize,
            ) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
                self.0.dead_letters(after, max)
            }

            fn recurring(&self, after: Option<u64>, max: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
                self.0.recurring(after, max)
            }

            fn send_again<'a>(&'a self, letters: &'a [(u64, Channel)]) -> BoxFuture<'a, Result<usize>> {
                self.0.send_again(letters)
            }

            fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
                self.0.counts()
            }

            fn is_durable(&self) -> bool {
                self.0.is_durable()
            }

            fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>> {
                self.0.get_or_insert(name, new)
            }

            fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>> {
                self.0.set(name, value)
            }

            fn run_timers(&self) -> BoxFuture<'_, ()> {
                self.0.run_timers()
            }

            fn close(&self) {
                self.0.close();
            }
        }
    };
}

#[cfg(feature = "disk")]
delegate_queue!(crate::Disk);
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
delegate_queue!(crate::ServerQueue);
