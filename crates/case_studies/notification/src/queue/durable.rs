//! Keeps the state machine of a durable queue consistent with its *journal*, which stores its changes.
//!
//! A new notification is stored first, and then enters the state machine. Everything else happens in memory
//! first, and the call returns once the change is stored. So a worker gets a message only after the journal
//! says that it is being sent.

use std::{panic::resume_unwind, sync::Arc};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time};

use super::{Inner, ProviderKind, Queue, Receipt, Settings, Settled, Storage, Throttle, Verdict};
use crate::{
    delivery_queue::DeliveryQueue,
    journal::{Inserted, Journal, NewEntry, StoredQueue},
    notification::{Channel, Notification},
    provider::{BoxFuture, OutgoingMessage},
    shared_queue::SharedQueue,
};

impl Queue {
    /// A queue that begins with what is `stored`, and stores its changes in `journal`.
    pub(crate) fn durable(
        journal: Arc<dyn Journal>,
        settings: Settings,
        clock: Arc<dyn Clock>,
        stored: StoredQueue,
    ) -> Self {
        let shared = SharedQueue::durable(settings, clock, journal.backend(), stored.last_id);
        shared.with(|queue, now| {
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

        let storage = Storage::Journal(journal);
        Self(Arc::new(Inner { shared, storage }))
    }

    /// Returns a function that closes the queue if it still exists.
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) fn closer(&self) -> impl FnOnce() + Send + 'static {
        let inner = Arc::downgrade(&self.0);
        move || {
            if let Some(inner) = inner.upgrade() {
                inner.shared.close();
            }
        }
    }
}

/// Runs `work` to its end even if the caller is dropped, so that memory and journal stay consistent.
/// If the journal cannot write, the caller gets an error at once, while `work` goes on waiting.
pub(super) fn run_detached<'a, T: Send + 'static>(
    journal: &'a dyn Journal,
    op: &'static str,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> BoxFuture<'a, Result<T>> {
    Box::pin(async move {
        journal.check_writable(op)?;
        let task = tokio::spawn(Box::pin(work) as BoxFuture<'static, Result<T>>);

        let joined = tokio::select! {
            biased;
            joined = task => joined,
            error = journal.failure(op) => return Err(error),
        };

        joined.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            Err(_) => Err(Error::new(
                ErrorKind::Closed,
                journal.backend(),
                "run",
                "the runtime has shut down",
            )),
        })
    })
}

/// Stores new notifications, and then admits those that are no duplicates to the queue in memory.
pub(super) async fn accept(
    shared: &SharedQueue,
    journal: &dyn Journal,
    notifications: Vec<Notification>,
    fingerprints: Vec<u64>,
) -> Result<Vec<Receipt>> {
    shared.check_open("put")?;

    // The check does not count the notifications that other calls are storing right now, so the capacity
    // can be exceeded for a moment.
    let (mut entries, now, settings) = shared.with(|queue, now| {
        queue.check_capacity(journal.backend(), &notifications)?;
        Ok::<_, Error>((prepare_entries(queue, now, notifications), now, queue.settings))
    })?;
    for (new, fingerprint) in entries.iter_mut().zip(fingerprints) {
        new.fingerprint = Some(fingerprint);
    }

    let Inserted { entries, receipts } = journal.insert(entries, now, &settings).await?;

    shared.with(|queue, now| {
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
pub(super) async fn take(
    shared: &SharedQueue,
    journal: &dyn Journal,
    channel: Channel,
    reserved: bool,
    max: usize,
    throttle: Option<&dyn Throttle>,
) -> Result<Vec<OutgoingMessage>> {
    let store = |changes| journal.store("take", changes);
    let (batch, written) = shared.take(channel, reserved, max, throttle, store).await?;
    // If the write fails or this call is dropped, dropping `taken` returns the messages to the queue.
    let mut taken = TakenMessages {
        queue: shared,
        messages: batch,
    };

    written.await?;
    // This leaves `taken` empty, so it returns nothing.
    Ok(std::mem::take(&mut taken.messages))
}

/// Replaces the notification `id`, and returns whether the queue has accepted that.
pub(super) async fn replace(
    shared: &SharedQueue,
    journal: &dyn Journal,
    id: u64,
    notification: &Notification,
) -> Result<bool> {
    let (is_replaced, written) = shared.with(|queue, now| {
        let entry = queue.replace(now, id, notification);
        let changes = queue.take_changes();
        match entry {
            Some(entry) => (true, journal.replace(changes, entry)),
            None => (false, journal.store("replace", changes)),
        }
    });

    written.await?;
    Ok(is_replaced)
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
