//! The names of earlier releases, which keep working. Each forwards to its replacement.

use std::{fmt::Display, future::pending, time::Duration};

use crate::{
    Consumer, Delivery, EntryId, Error, ErrorKind, Handoff, Inbox, Memory, Options,
    backend::{Assignment, Assignor, FetchRequest, FetchResponse},
    handoff::{HandoffBuilder, Target},
    inbox::{InboxStats, InboxStore},
};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::FetchRequest`")]
pub type Ask = FetchRequest;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::FetchResponse`")]
pub type Fetched = FetchResponse;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::Assignment`")]
pub type Hold = Assignment;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `EntryId`")]
pub type Place = EntryId;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::Assignor`")]
pub type Share = Assignor;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `InboxStats`")]
pub type Seen = InboxStats;

/// The loop for handlers with any error that can be displayed. Such an error has no type to ask, so its meaning
/// is found while it is displayed. `process` and `process_until` replace these.
impl Consumer {
    #[doc(hidden)]
    #[deprecated(
        since = "0.1.3",
        note = "use `process`, whose handler returns a `HandlerResult`. It classifies an error by its \
                sources, not by what it displays, so wrap errors with `#[source]` instead of \
                `#[error(transparent)]`, which hides their class and delay"
    )]
    #[expect(deprecated, reason = "it forwards to the other old signature")]
    pub async fn run<Fut, E>(&self, handle: impl Fn(Delivery) -> Fut) -> crate::Result<()>
    where
        Fut: Future<Output = Result<(), E>>,
        E: Display,
    {
        self.run_until(pending::<()>(), handle).await
    }

    #[doc(hidden)]
    #[deprecated(
        since = "0.1.3",
        note = "use `process_until`, whose handler returns a `HandlerResult`. It classifies an error by its \
                sources, not by what it displays, so wrap errors with `#[source]` instead of \
                `#[error(transparent)]`, which hides their class and delay"
    )]
    pub async fn run_until<Fut, E>(
        &self,
        stop: impl Future,
        handle: impl Fn(Delivery) -> Fut,
    ) -> crate::Result<()>
    where
        Fut: Future<Output = Result<(), E>>,
        E: Display,
    {
        self.run_loop(stop, handle, Self::report_displayed_error).await
    }

    fn report_displayed_error<E: Display>(&self, delivery: &Delivery, error: &E) {
        // `describe` also finds the kind and the retry delay of an `Error` that is wrapped in `error`.
        let (reason, kind_and_delay) = Error::describe(error);

        match kind_and_delay {
            Some((_, Some(delay))) => self.postpone(delivery, delay, &reason),
            Some((ErrorKind::Invalid, None)) => self.reject(delivery, &reason),
            _ => self.fail(delivery, &reason),
        };
    }
}

impl Options {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `prefetch`")]
    pub fn ahead(self, entries: usize) -> Self {
        self.prefetch(entries)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_buffered`")]
    pub fn most(self, entries: usize) -> Self {
        self.max_buffered(entries)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `retry_backoff`")]
    pub fn pauses(self, first: Duration, max: Duration) -> Self {
        self.retry_backoff(first, max)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `ack_timeout`")]
    pub fn handling(self, timeout: Duration) -> Self {
        self.ack_timeout(timeout)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_in_flight_per_key`")]
    pub fn together(self, entries: usize) -> Self {
        self.max_in_flight_per_key(entries)
    }
}

impl EntryId {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `at_offset`")]
    #[must_use]
    pub const fn numbered(partition: u32, offset: u64) -> Self {
        Self::at_offset(partition, offset)
    }
}

impl Delivery {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `id`")]
    #[must_use]
    pub fn place(&self) -> EntryId {
        self.id()
    }
}

impl Assignor {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `contains`")]
    #[must_use]
    pub fn has(&self, member: u64) -> bool {
        self.contains(member)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `heartbeat`")]
    pub fn beat(&mut self, now: u64, member: u64, lease: u64, released: &[u32]) -> Assignment {
        self.heartbeat(now, member, lease, released)
    }
}

impl Memory {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `with_capacity`")]
    #[must_use]
    pub fn sized(name: &str, partitions: u32, capacity: usize) -> Self {
        Self::with_capacity(name, partitions, capacity)
    }
}

impl<H: InboxStore> Inbox<H> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `stats`")]
    #[must_use]
    pub fn seen(&self) -> InboxStats {
        self.stats()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `store`")]
    pub fn handled(&self) -> &H {
        self.store()
    }
}

impl HandoffBuilder {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_bytes`")]
    pub fn bytes(self, bytes: u64) -> Self {
        self.max_bytes(bytes)
    }
}

impl<T: Target> Handoff<T> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `is_target_down`")]
    #[must_use]
    pub fn is_away(&self) -> bool {
        self.is_target_down()
    }
}

#[cfg(feature = "kafka")]
impl crate::KafkaBuilder {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `session_timeout`")]
    pub fn session(self, timeout: Duration) -> Self {
        self.session_timeout(timeout)
    }
}

#[cfg(feature = "redis")]
impl crate::RedisStream {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `open_with_partitions`")]
    pub async fn sized(
        redis: impl Into<std::sync::Arc<backends::Redis>>,
        name: &str,
        partitions: u32,
    ) -> crate::Result<Self> {
        Self::open_with_partitions(redis, name, partitions).await
    }
}

#[cfg(feature = "postgres")]
impl crate::PostgresStream {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `open_with_partitions`")]
    pub async fn sized(postgres: backends::Postgres, name: &str, partitions: u32) -> crate::Result<Self> {
        Self::open_with_partitions(postgres, name, partitions).await
    }
}
