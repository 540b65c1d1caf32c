//! What callers learn about a job: [`JobId`], [`State`] and [`Status`].

use std::{fmt, str::FromStr, time::SystemTime};

use backends::{__private::quote, Error};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    lane::{self, BLOCKED, CANCELLED, CRASHED, DEAD, DEFERRED, DONE, LAST_CHANCE, PENDING, RUNNING},
    time::to_system_time,
};
use crate::{EntryId, Position};

/// A status leaves out a larger payload, so that a list stays small.
pub(crate) const MAX_SHOWN_BYTES: usize = 16 << 10;

/// The id of a job, which is unique within its kind.
///
/// It is a number in text and in JSON, and converts to and from the `bigint` of the view `patterns.jobs`.
///
/// ```
/// let id: streams::jobs::JobId = "17".parse()?;
/// assert_eq!(i64::from(id), 17);
/// # Ok::<_, streams::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub(crate) u64);

/// Where a job is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It is not due yet.
    Scheduled,
    /// It waits for a free slot, for an earlier job of its key, or for a retry.
    Waiting,
    /// A worker has claimed it. If that worker has died, the state changes once another one has noticed.
    Running,
    /// Its handler has succeeded.
    Done,
    /// It has failed for good, and stays until you retry or discard it.
    Dead,
    /// It was cancelled, or replaced by a unique job.
    Cancelled,
}

/// A snapshot of a job. Its times are those of the server's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Its id.
    pub id: JobId,
    /// Its state.
    pub state: State,
    /// How many attempts it has used, including one that is running.
    pub attempts: u32,
    /// The first 1,000 bytes of the reason why its last attempt did not succeed. A success clears it.
    pub error: Option<String>,
    /// The last value that a handler has passed to [`set_output`](crate::Delivery::set_output).
    pub output: Option<Value>,
    /// The job itself. `None` if it has more than 16 KiB or is no JSON, if it was replaced, and on Redis and in memory once
    /// it is done.
    pub payload: Option<Value>,
    /// Its priority, from 1 to 9.
    pub priority: u8,
    /// Its `ordered_by` or `unique` key.
    pub key: Option<String>,
    /// Its [tenant](super::Push::fair_by).
    pub tenant: Option<String>,
    /// When it was pushed or imported.
    pub pushed_at: SystemTime,
    /// When it is or was due. While it waits for a retry, that is the time of the retry.
    pub due_at: SystemTime,
    /// When its last attempt was claimed.
    pub started_at: Option<SystemTime>,
    /// When it became done, dead or cancelled.
    pub ended_at: Option<SystemTime>,
}

/// A job as a store reads it. 0 and an empty text stand for none.
pub(crate) struct Stored {
    pub(crate) id: u64,
    pub(crate) lane: u8,
    pub(crate) turn: u64,
    pub(crate) priority: u8,
    pub(crate) attempts: u32,
    pub(crate) pushed_at: u64,
    pub(crate) due: u64,
    pub(crate) started_at: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) tenant: Vec<u8>,
    pub(crate) payload: Vec<u8>,
    pub(crate) error: Vec<u8>,
    pub(crate) output: Vec<u8>,
}

impl JobId {
    /// On Kafka, the partition takes the highest bits, and the offset the others.
    pub(crate) fn of_entry(id: EntryId) -> Self {
        Self(u64::from(id.partition) << 48 ^ id.offset())
    }

    /// No record of a stream has such an id, so an inbox cannot take a job for one that 0.2 has handled.
    pub(crate) const fn to_entry(self) -> EntryId {
        EntryId {
            partition: 0,
            position: Position(1, self.0),
        }
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for JobId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |_| {
            Error::permanent(format_args!(
                "{} is not the id of a job: expected a number",
                quote(text)
            ))
        };
        text.trim().parse().map(Self).map_err(invalid)
    }
}

impl From<JobId> for i64 {
    fn from(id: JobId) -> Self {
        id.0.cast_signed()
    }
}

impl From<i64> for JobId {
    fn from(id: i64) -> Self {
        Self(id.cast_unsigned())
    }
}

impl State {
    /// The lanes that can have jobs in this state.
    pub(super) fn lanes(self) -> Vec<u8> {
        let timed = lane::PRIORITIES.chain([PENDING]);
        match self {
            Self::Scheduled => timed.collect(),
            Self::Waiting => timed
                .chain(lane::FAIR)
                .chain([DEFERRED, CRASHED, LAST_CHANCE, BLOCKED])
                .collect(),
            Self::Running => vec![RUNNING],
            Self::Done => vec![DONE],
            Self::Dead => vec![DEAD],
            Self::Cancelled => vec![CANCELLED],
        }
    }
}

/// Writes the name in lower case, as JSON and the view `patterns.jobs` have it.
impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
        })
    }
}

impl Stored {
    /// Takes the numbers and the texts in the order of the fields.
    #[cfg(any(feature = "postgres", feature = "redis"))]
    pub(crate) fn from_columns(numbers: [u64; 8], texts: [Vec<u8>; 5]) -> Self {
        let [id, lane, turn, priority, attempts, pushed_at, due, started_at] = numbers;
        let [key, tenant, payload, error, output] = texts;

        Self {
            id,
            lane: lane as u8,
            turn,
            priority: priority as u8,
            attempts: attempts as u32,
            pushed_at,
            due,
            started_at,
            key,
            tenant,
            payload,
            error,
            output,
        }
    }

    pub(super) fn to_status(&self, now: u64) -> Status {
        let text = |bytes: &[u8]| (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into_owned());

        Status {
            id: JobId(self.id),
            state: match self.lane {
                RUNNING => State::Running,
                DONE => State::Done,
                DEAD => State::Dead,
                CANCELLED => State::Cancelled,
                lane if lane::has_scheduled(lane) && self.turn > now => State::Scheduled,
                _ => State::Waiting,
            },
            attempts: self.attempts,
            error: text(&self.error),
            output: serde_json::from_slice(&self.output).ok(),
            payload: serde_json::from_slice(&self.payload).ok(),
            priority: self.priority,
            key: text(&self.key),
            tenant: text(&self.tenant),
            pushed_at: to_system_time(self.pushed_at),
            due_at: to_system_time(if self.lane == DEFERRED {
                self.turn
            } else {
                self.due
            }),
            started_at: (self.started_at > 0).then(|| to_system_time(self.started_at)),
            ended_at: lane::has_ended(self.lane).then(|| to_system_time(self.turn)),
        }
    }
}
