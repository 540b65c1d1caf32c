//! A queue whose changes are stored, on disk or on a server.

use std::{
    fmt,
    future::{Future, pending},
    panic::resume_unwind,
    sync::Arc,
};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time};

#[cfg(feature = "disk")]
use super::Disk;
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
use super::ServerQueue;
use super::{
    delivery_queue::{Change, Delivery, DeliveryQueue, Entry},
    memory::SharedQueue,
    notice::{Channel, Channels, Notice},
    provider::{BoxFuture, Letter},
    queue::{Counts, DeadLetter, Queue, Receipt, Recurring, Settings, Settled, Status, Verdict, full},
};

/// Stores the changes of a queue.
///
/// Each call begins at once, under the lock of the queue. So a journal that writes in the order of the calls
/// writes in the order in which things happened. The future completes when the changes are stored.
pub(super) trait Journal: fmt::Debug + Send + Sync + 'static {
    fn backend(&self) -> &'static str;

    /// Stores new notices, except those whose keys are known. Returns all of them with their receipts.
    fn insert(&self, new: Vec<(Entry, Notice)>, now: Time, settings: &Settings) -> Written<Inserted>;

    /// Stores changes. The future does not complete as long as another attempt may succeed.
    fn record(&self, op: &'static str, changes: Vec<Change>) -> Written<()>;

    /// Stores `changes`, and then `entry`, which was made of `notice`, in place of the one with its id.
    fn replace(&self, changes: Vec<Change>, entry: Entry, notice: Notice) -> Written<()>;

    /// Fails if another process owns the queue.
    fn check_held(&self, _op: &'static str) -> Result<()> {
        Ok(())
    }

    /// Fails if another process owns the queue, or if nothing can be written now.
    fn check_ready(&self, _op: &'static str) -> Result<()> {
        Ok(())
    }

    /// Completes when nothing can be written, which may be temporary.
    fn failure(&self, _op: &'static str) -> impl Future<Output = Error> + Send {
        pending()
    }

    /// Whether no other process can own the queue.
    fn is_held(&self) -> bool {
        true
    }
}

pub(super) type Written<T> = BoxFuture<'static, Result<T>>;
pub(super) type Inserted = (Vec<Receipt>, Vec<(Entry, Notice)>);
pub(super) type Dead = (u64, Channel, Time, Box<str>);

/// What earlier processes have stored.
#[derive(Debug, Default)]
pub(super) struct StoredQueue {
    /// The last id that was assigned.
    pub(super) last: u64,
    /// The notices that were in progress, ordered by when they are due.
    pub(super) entries: Vec<Entry>,
    pub(super) dead: Vec<Dead>,
    /// The last states of notices that have ended, the oldest first.
    pub(super) ended: Vec<(u64, [Delivery; 3])>,
}

/// A queue that has its notices in memory and in a journal. Clones share one queue.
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
        let queue = SharedQueue::new(settings, clock, journal.backend(), stored.last, true);
        queue.with(|queue, now| {
            stored
                .entries
                .into_iter()
                .for_each(|entry| queue.admit(now, entry));
            stored
                .dead
                .into_iter()
                .for_each(|(id, channel, at, why)| queue.admit_dead(id, channel, at, why));

            // All of this is stored already.
            queue.changes();
            // Statuses for which there is no room any more are removed with the next change.
            stored
                .ended
                .into_iter()
                .for_each(|(id, deliveries)| queue.admit_ended(id, deliveries));
        });

        Self(Arc::new(Inner { queue, journal }))
    }

    /// Returns a function that closes the queue if it still exists.
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(super) fn closing(&self) -> impl FnOnce() + Send + 'static {
        let inner = Arc::downgrade(&self.0);
        move || {
            if let Some(inner) = inner.upgrade() {
                inner.queue.close();
            }
        }
    }

    /// Runs `work` to its end even if the caller is dropped, so that memory and journal stay consistent.
    fn run_detached<'a, T: Send + 'static>(
        &'a self,
        op: &'static str,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            self.journal.check_ready(op)?;
            let work = tokio::spawn(Box::pin(work) as BoxFuture<'static, Result<T>>);

            let ended = tokio::select! {
                biased;
                ended = work => ended,
                error = self.journal.failure(op) => return Err(error),
            };

            ended.unwrap_or_else(|error| match error.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                Err(_) => Err(Error::new(
                    ErrorKind::Closed,
                    self.journal.backend(),
                    "run",
                    "the runtime ended",
                )),
            })
        })
    }

    /// Changes the queue, and returns when the changes are stored.
    async fn change<T>(
        &self,
        op: &'static str,
        work: impl FnOnce(&mut DeliveryQueue, Time) -> T,
    ) -> Result<T> {
        let (result, written) = self.queue.with(|queue, now| {
            let result = work(queue, now);
            (result, self.journal.record(op, queue.changes()))
        });
        written.await?;
        Ok(result)
    }

    fn read<T>(&self, op: &'static str, work: impl FnOnce(&DeliveryQueue) -> T) -> Result<T> {
        self.journal.check_held(op)?;
        Ok(self.queue.with(|queue, _| work(queue)))
    }

    async fn accept(&self, notices: Vec<Notice>) -> Result<Vec<Receipt>> {
        let Inner { queue, journal } = &**self;
        queue.check_open("put")?;

        // Calls that are writing now may be admitted, too, so the capacity can be exceeded for a moment.
        let (settings, now, new) = queue.with(|queue, now| {
            if !queue.has_room(notices.len()) {
                return Err(full(journal.backend(), queue.settings.capacity));
            }

            let first = queue.reserve_ids(notices.len());
            let entry = |(id, notice): (u64, Notice)| (queue.prepare(now, id, &notice), notice);
            let new = (first..).zip(notices).map(entry).collect();
            Ok((queue.settings, now, new))
        })?;

        let (receipts, new) = journal.insert(new, now, &settings).await?;
        queue.with(|queue, now| {
            for ((entry, _), receipt) in new.into_iter().zip(&receipts) {
                if !receipt.known {
                    queue.admit_new(now, entry);
                }
            }
        });

        Ok(receipts)
    }

    async fn take_batch(&self, channel: Channel, reserved: bool, most: usize) -> Result<Vec<Letter>> {
        let record = |changes| self.journal.record("take", changes);
        let (batch, written) = self.queue.take(channel, reserved, most, record).await?;
        let mut taken = TakenLetters {
            queue: &self.queue,
            letters: batch,
        };

        written.await?;
        Ok(std::mem::take(&mut taken.letters))
    }

    async fn replace_notice(&self, id: u64, notice: Notice) -> Result<bool> {
        let written = self.queue.with(|queue, now| {
            let entry = queue.replace(now, id, &notice);
            let changes = queue.changes();
            let is_there = entry.is_some();

            let written = match entry {
                Some(entry) => self.journal.replace(changes, entry, notice),
                None => self.journal.record("replace", changes),
            };
            async move { written.await.map(|()| is_there) }
        });

        written.await
    }
}

/// A batch that no worker has yet. It goes back into its lane if it cannot be stored, or if the call is
/// dropped.
struct TakenLetters<'a> {
    queue: &'a SharedQueue,
    letters: Vec<Letter>,
}

impl Drop for TakenLetters<'_> {
    fn drop(&mut self) {
        if self.letters.is_empty() {
            return;
        }

        let back = |letter: &Letter| {
            let verdict = Verdict::Again {
                at: Time::ZERO,
                failed: false,
                doubt: false,
            };

            Settled {
                handle: letter.handle,
                channel: letter.channel,
                verdict,
            }
        };

        // This is stored with the next change.
        self.queue
            .with(|queue, now| queue.settle(now, self.letters.iter().map(back).collect()));
    }
}

impl<J: Journal> Queue for JournaledQueue<J> {
    fn put<'a>(&'a self, notices: &'a [Notice]) -> BoxFuture<'a, Result<Vec<Receipt>>> {
        let queue = self.clone();
        let notices = notices.to_vec();
        self.run_detached("put", async move { queue.accept(notices).await })
    }

    fn room(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.room())
    }

    fn take(&self, channel: Channel, reserved: bool, most: usize) -> BoxFuture<'_, Result<Vec<Letter>>> {
        Box::pin(self.take_batch(channel, reserved, most))
    }

    fn may_send(&self) -> bool {
        self.journal.is_held()
    }

    fn settle(&self, batch: Vec<Settled>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.change("settle", |queue, now| queue.settle(now, batch)))
    }

    fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
        let queue = self.clone();
        let work = async move { queue.change("cancel", |queue, _| queue.cancel(id)).await };
        self.run_detached("cancel", work)
    }

    fn replace<'a>(&'a self, id: u64, notice: &'a Notice) -> BoxFuture<'a, Result<bool>> {
        let queue = self.clone();
        let notice = notice.clone();
        self.run_detached("replace", async move { queue.replace_notice(id, notice).await })
    }

    fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
        Box::pin(async move { self.read("status", |queue| queue.status(id)) })
    }

    fn dead_letters(&self, most: usize) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
        Box::pin(async move { self.read("dead letters", |queue| queue.dead_letters(most)) })
    }

    fn recurring(&self, most: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
        Box::pin(async move { self.read("recurring", |queue| queue.recurring(most)) })
    }

    fn send_again(&self, id: u64, channel: Channel) -> BoxFuture<'_, Result<bool>> {
        let queue = self.clone();
        let work = async move {
            queue
                .change("send again", |queue, now| queue.send_again(now, id, channel))
                .await
        };

        self.run_detached("send again", work)
    }

    fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
        Box::pin(async { self.read("counts", DeliveryQueue::counts) })
    }

    fn tend(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.queue.tend())
    }

    fn close(&self) {
        self.queue.close();
    }
}

/// Implements [`Queue`] for types whose only field is a [`JournaledQueue`].
macro_rules! kept {
    ($($name:ident)+) => {$(
        impl Queue for $name {
            fn put<'a>(&'a self, notices: &'a [Notice]) -> BoxFuture<'a, Result<Vec<Receipt>>> {
                self.0.put(notices)
            }

            fn room(&self) -> BoxFuture<'_, ()> {
                self.0.room()
            }

            fn take(&self, channel: Channel, reserved: bool, most: usize) -> BoxFuture<'_, Result<Vec<Letter>>> {
                self.0.take(channel, reserved, most)
            }

            fn may_send(&self) -> bool {
                self.0.may_send()
            }

            fn settle(&self, batch: Vec<Settled>) -> BoxFuture<'_, Result<()>> {
                self.0.settle(batch)
            }

            fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>> {
                self.0.cancel(id)
            }

            fn replace<'a>(&'a self, id: u64, notice: &'a Notice) -> BoxFuture<'a, Result<bool>> {
                self.0.replace(id, notice)
            }

            fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>> {
                self.0.status(id)
            }

            fn dead_letters(&self, most: usize) -> BoxFuture<'_, Result<Vec<DeadLetter>>> {
                self.0.dead_letters(most)
            }

            fn recurring(&self, most: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
                self.0.recurring(most)
            }

            fn send_again(&self, id: u64, channel: Channel) -> BoxFuture<'_, Result<bool>> {
                self.0.send_again(id, channel)
            }

            fn counts(&self) -> BoxFuture<'_, Result<Counts>> {
                self.0.counts()
            }

            fn tend(&self) -> BoxFuture<'_, ()> {
                self.0.tend()
            }

            fn close(&self) {
                self.0.close();
            }
        }
    )+};
}

#[cfg(feature = "disk")]
kept!(Disk);
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
kept!(ServerQueue);
