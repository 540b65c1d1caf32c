//! [`Store`]: the jobs of one kind on a backend, with its requests and replies.
//!
//! Each call is one atomic step of the [rule](super::rule). Times are microseconds since 1970 by the server's clock, and
//! the numbers of the enums are arguments of the scripts.

use std::{sync::Arc, time::Duration};

use backends::{BoxFuture, Result};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{JobId, import::Legacy, status::Stored};
use crate::{Record, delivery::DUE};

/// The most jobs that one step claims, admits, expires or deletes.
pub(crate) const BATCH: usize = 1_000;
pub(crate) const DEFAULT_PRIORITY: u8 = 5;

/// The jobs of one kind. If a call is dropped, it may still take effect.
pub(crate) trait Store: Send + Sync {
    /// Adds jobs, and returns their ids in order.
    fn push(&self, jobs: Vec<NewJob>) -> BoxFuture<'_, Result<Vec<u64>>>;

    /// The one call of a worker. It applies reports, expires leases, admits due jobs, claims jobs and deletes old ones.
    fn exchange<'a>(&'a self, request: &'a Exchange) -> BoxFuture<'a, Result<Reply>>;

    /// Returns whether the command has changed anything.
    fn command(&self, command: Command) -> BoxFuture<'_, Result<bool>>;

    /// Applies offers in order. Returns the time, and the state of each offer's schedule afterwards.
    fn offer(&self, offers: Vec<Offer>) -> BoxFuture<'_, Result<(u64, Vec<Times>)>>;

    /// Returns the time, and the jobs that match.
    fn read(&self, query: Query) -> BoxFuture<'_, Result<(u64, Vec<Stored>)>>;

    /// Describes the lanes, apart from those of finished jobs. A count may stop at `limit`.
    fn summary(&self, limit: u64) -> BoxFuture<'_, Result<Summary>>;

    /// Rings `bells` whenever `worker` may have something to do, until the result is dropped.
    fn subscribe(&self, worker: u64, bells: Arc<Bells>) -> Result<Box<dyn Subscription>>;

    /// Checks that the backend would accept and keep jobs.
    fn health(&self) -> BoxFuture<'_, Result<()>>;

    /// Deletes everything that is stored for the kind.
    fn remove(&self) -> BoxFuture<'_, Result<()>>;

    /// The stream and the timers in which 0.2 keeps the kind. `None` in memory.
    fn legacy(&self) -> Option<&dyn Legacy>;

    /// Whether the jobs end with this process. Such a store follows Tokio's clock, and its calls never wait.
    fn is_in_memory(&self) -> bool {
        false
    }
}

/// Wakes the tasks of one worker for one kind.
#[derive(Default)]
pub(crate) struct Bells {
    /// A job may be ready, or due sooner than the last reply said.
    pub(crate) jobs: Notify,
    /// The kind's stream should be checked for records.
    pub(crate) import: Notify,
}

pub(crate) trait Subscription: Send + Sync {
    /// How long an idle worker can rely on its bell at the moment. A ring can be lost on a server.
    fn poll_interval(&self) -> Duration;
}

/// A job on its way into a store.
#[derive(Clone, Debug)]
pub(crate) struct NewJob {
    pub(crate) origin: Origin,
    /// The payload, the headers, and the key of an ordered or unique job.
    pub(crate) record: Record,
    pub(crate) priority: u8,
    /// Empty for none.
    pub(crate) tenant: String,
    /// The earliest time and the shortest delay. For a dead letter, `time` is when it was given up.
    pub(crate) time: u64,
    pub(crate) delay: u64,
    /// What an imported job has used up, and why a dead letter was given up.
    pub(crate) attempts: u32,
    pub(crate) failures: u32,
    pub(crate) error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Push = 0,
    /// A push with `after` or `at`.
    TimedPush = 1,
    UniquePush = 2,
    /// An imported record. Its time is its turn, which lies in the past.
    Record = 3,
    /// An imported dead letter.
    Letter = 4,
    /// An imported timer or the run of a schedule, whose time may lie in the past.
    Timer = 5,
    #[cfg_attr(
        not(any(feature = "disk", feature = "redis")),
        allow(dead_code, reason = "only SQL makes it")
    )]
    UniqueTimer = 6,
}

/// The argument of [`Store::exchange`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Exchange {
    #[cfg_attr(
        not(any(feature = "postgres", feature = "redis")),
        expect(dead_code, reason = "only servers ring a certain worker")
    )]
    pub(crate) worker: u64,
    /// A random number that marks the jobs which this call claims. A report counts only if it names their latest token.
    pub(crate) token: u64,
    /// How many jobs would start at once, and how many more the worker takes ahead of its handlers.
    pub(crate) free: usize,
    pub(crate) ahead: usize,
    /// A worker runs one last chance at a time, so that a crash makes at most one job dead.
    pub(crate) takes_last_chance: bool,
    pub(crate) lease: u64,
    pub(crate) max_crashes: u32,
    /// How long finished jobs stay.
    pub(crate) keep: u64,
    /// All records that the kind's stream got before this time are imported. Pending jobs are admitted only up to it.
    pub(crate) horizon: u64,
    /// The tokens of the jobs that the worker still has. If this call arrives after their leases have ended, it leaves them
    /// alone, and the next one renews them.
    pub(crate) held: Vec<u64>,
    pub(crate) reports: Vec<Report>,
}

/// What has become of a claimed job.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// 0 gives back all running jobs with the token, after the reply that had them was lost.
    pub(crate) id: u64,
    pub(crate) token: u64,
    pub(crate) outcome: Outcome,
    /// The time until the next attempt.
    pub(crate) delay: u64,
    /// These replace the stored ones unless they are empty.
    pub(crate) error: String,
    pub(crate) output: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It is still running, and needs a new lease.
    Running = 0,
    Done = 1,
    Failed = 2,
    /// It has failed for the last time.
    Dead = 3,
    Postponed = 4,
    /// The worker cannot parse it.
    Unreadable = 5,
    NotStarted = 6,
    /// The worker has stopped its handler, which is not the job's fault.
    Interrupted = 7,
    Crashed = 8,
}

/// The result of [`Store::exchange`].
#[derive(Debug, Default)]
pub(crate) struct Reply {
    pub(crate) now: u64,
    /// In the order in which they should start.
    pub(crate) claims: Vec<Claim>,
    /// Of the jobs that were reported as running, those that may go on.
    pub(crate) renewed: Vec<u64>,
    /// The jobs that have crashed for the last time.
    pub(crate) died: Vec<u64>,
    /// When a worker with a free slot should ask again.
    pub(crate) next_due: u64,
    /// Whether the step has left work that needs no free slot, such as due jobs that it has not admitted.
    pub(crate) has_more: bool,
    /// Whether due jobs wait for a later horizon.
    pub(crate) needs_horizon: bool,
}

#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) id: u64,
    pub(crate) record: Record,
    /// This includes the attempt that is about to start.
    pub(crate) attempts: u32,
    pub(crate) failures: u32,
    pub(crate) postponements: u32,
    /// How often a worker could not parse it.
    pub(crate) misreads: u32,
    pub(crate) is_last_chance: bool,
}

/// A change to a job or to its kind.
#[derive(Clone, Debug)]
pub enum Command {
    /// See [`JobHandle::cancel`](super::JobHandle::cancel).
    Cancel(JobId),
    /// See [`Jobs::cancel`](super::Jobs::cancel).
    CancelKey(Bytes),
    /// See [`JobHandle::retry`](super::JobHandle::retry).
    Retry(JobId),
    /// See [`JobHandle::discard`](super::JobHandle::discard).
    Discard(JobId),
    /// See [`Jobs::pause`](super::Jobs::pause).
    Pause,
    /// See [`Jobs::resume`](super::Jobs::resume).
    Resume,
}

/// A change to the schedule whose runs have the key of `job`.
#[derive(Clone, Debug)]
pub(crate) struct Offer {
    pub(crate) action: Action,
    /// The time of the run, and that of the one after it.
    pub(crate) time: u64,
    pub(crate) next: u64,
    pub(crate) job: NewJob,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A worker has this schedule.
    Declare = 0,
    /// Adds the job, unless its time has had a run, or an earlier run has not started.
    Run = 1,
    /// A timer of 0.2 shows that no run before `next` is missing.
    Resume = 2,
    /// Adds a run that 0.2 has queued, unless its time has had one.
    Import = 3,
}

/// The state of a schedule. No job is stored for a future time, so a schedule that no worker declares never runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    /// The latest time that has had its run.
    pub(crate) last: u64,
    /// The time that was expected after it. If that has passed, a run was missed.
    pub(crate) next: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Query {
    Job(u64),
    /// Up to `limit` jobs of each lane: the last ones if its jobs have ended, and otherwise the first. In the lanes that
    /// have scheduled jobs, `is_scheduled` selects either those or the others.
    Lanes {
        lanes: Vec<u8>,
        is_scheduled: bool,
        limit: usize,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) now: u64,
    pub(crate) is_paused: bool,
    /// When a worker last claimed or reported a job, and when a pause has last ended.
    pub(crate) active_at: u64,
    pub(crate) resumed_at: u64,
    pub(crate) lanes: Vec<LaneSummary>,
}

#[derive(Debug)]
pub(crate) struct LaneSummary {
    pub(crate) lane: u8,
    /// The jobs whose turn has passed, and the others.
    pub(crate) passed: u64,
    pub(crate) future: u64,
    /// The turn of its first job, and the later of that job's push and due time.
    pub(crate) first_turn: u64,
    pub(crate) first_due: u64,
}

/// How a running job was claimed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    #[default]
    Start,
    /// It may not have started, so a crash does not count against it.
    Ahead,
    LastChance,
}

impl NewJob {
    pub(crate) const fn new(origin: Origin, record: Record) -> Self {
        Self {
            origin,
            record,
            priority: DEFAULT_PRIORITY,
            tenant: String::new(),
            time: 0,
            delay: 0,
            attempts: 0,
            failures: 0,
            error: String::new(),
        }
    }

    /// Empty for none.
    pub(crate) fn key(&self) -> Bytes {
        self.record.key().cloned().unwrap_or_default()
    }
}

impl Origin {
    pub(crate) const fn is_pushed(self) -> bool {
        matches!(self, Self::Push | Self::TimedPush | Self::UniquePush)
    }
}

#[cfg(any(feature = "postgres", feature = "redis"))]
impl Command {
    /// The name, the id and the key, as the scripts take them.
    pub(crate) fn parts(&self) -> (&'static str, u64, &[u8]) {
        match self {
            Self::Cancel(id) => ("cancel", id.0, b""),
            Self::CancelKey(key) => ("cancel_key", 0, key),
            Self::Retry(id) => ("retry", id.0, b""),
            Self::Discard(id) => ("discard", id.0, b""),
            Self::Pause => ("pause", 0, b""),
            Self::Resume => ("resume", 0, b""),
        }
    }
}

/// Adds the header that [`Delivery::due`](crate::Delivery::due) reads, unless `due` is 0.
pub(crate) fn with_due(record: Record, due: u64) -> Record {
    match due {
        0 => record,
        due => record.with_header(DUE, (due / 1_000).to_string()),
    }
}
