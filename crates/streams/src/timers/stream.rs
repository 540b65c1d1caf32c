//! [`TimedStream`]: a stream together with its timers, on any backend.

use std::{sync::Arc, time::Duration};

use backends::{__private::excerpt, Backend, Error, ErrorKind, Result};

use super::{TimerCounts, Timers};
#[cfg(feature = "disk")]
use crate::disk::DiskTimers;
#[cfg(feature = "postgres")]
use crate::postgres::PostgresTimers;
#[cfg(feature = "redis")]
use crate::redis::RedisTimers;
use crate::{
    SharedStream, Stream,
    memory::MemoryTimers,
    open::{Opened, choose_and_open, remember_name},
    telemetry,
};

/// The health check fails once a timer is overdue for this long.
const MAX_OVERDUE: Duration = Duration::from_mins(1);

pub(crate) struct TimedStream {
    pub(crate) stream: SharedStream,
    /// `None` on Kafka.
    pub(crate) timers: Option<Arc<dyn Timers>>,
    /// The same timers, for what only PostgreSQL has.
    #[cfg(feature = "postgres")]
    pub(crate) postgres: Option<Arc<PostgresTimers>>,
}

impl TimedStream {
    /// Opens or creates the stream `name`.
    pub(crate) async fn open(backend: &Backend, name: &str) -> Result<Self> {
        let mut opened = Self::new(backend, choose_and_open(backend, name).await?).await?;
        opened.stream = remember_name(opened.stream, backend, name);
        Ok(opened)
    }

    /// Adds the timers to a stream. This does not create their tables.
    pub(crate) async fn new(backend: &Backend, opened: Opened) -> Result<Self> {
        #[cfg(feature = "postgres")]
        let mut postgres = None;

        let timers: Option<Arc<dyn Timers>> = match &opened {
            Opened::Memory(stream) => Some(Arc::new(MemoryTimers::open(backend, stream).await?)),
            #[cfg(feature = "disk")]
            Opened::Disk(stream) => Some(Arc::new(DiskTimers::new(stream))),
            #[cfg(feature = "redis")]
            Opened::Redis(stream) => Some(Arc::new(RedisTimers::new(stream))),
            #[cfg(feature = "kafka")]
            Opened::Kafka(_) => None,
            #[cfg(feature = "postgres")]
            Opened::Postgres(stream) => Some(postgres.insert(Arc::new(PostgresTimers::new(stream))).clone()),
        };

        Ok(Self {
            stream: opened.into_shared(),
            timers,
            #[cfg(feature = "postgres")]
            postgres,
        })
    }

    /// Returns the timers, or an error that says what to use instead.
    pub(crate) fn timers(&self, op: &'static str) -> Result<&Arc<dyn Timers>> {
        self.timers.as_ref().ok_or_else(|| {
            let text = "jobs on Kafka cannot be delayed, repeated, unique or cancelled: open these jobs on PostgreSQL or Redis";
            self.error(ErrorKind::Unsupported, op, text)
        })
    }

    pub(crate) async fn count_timers(&self) -> Result<TimerCounts> {
        match &self.timers {
            Some(timers) => timers.count().await,
            None => Ok(TimerCounts::default()),
        }
    }

    /// Fails if a timer is long overdue. Also sets the gauge for that.
    pub(crate) async fn check_overdue(&self) -> Result<()> {
        let Some(timers) = &self.timers else { return Ok(()) };
        let (now, first) = timers.list(1).await?;
        let overdue = self.report_overdue(now, first.first().map(|timer| timer.due));
        if overdue < MAX_OVERDUE {
            return Ok(());
        }

        let text = format!(
            "a scheduled job of {} has been due for {} s, and is not queued yet: start a worker for its kind, or see the workers' logs",
            excerpt(self.stream.name()),
            overdue.as_secs()
        );
        Err(self.error(ErrorKind::Unavailable, "health", text))
    }

    /// Sets the gauge to the time for which the first timer has been due, and returns that time.
    pub(super) fn report_overdue(&self, now: u64, first_due: Option<u64>) -> Duration {
        let overdue = Duration::from_micros(first_due.map_or(0, |due| now.saturating_sub(due)));
        telemetry::overdue(self.stream.capability().backend, self.stream.name(), overdue);
        overdue
    }

    pub(crate) fn error(&self, kind: ErrorKind, op: &'static str, text: impl Into<Box<str>>) -> Error {
        Error::new(kind, self.stream.capability().backend, op, text)
    }
}
