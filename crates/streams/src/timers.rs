//! Timers, on which [`jobs`](crate::jobs) are built. Feature `jobs`.
//!
//! A *timer* is a record that is not in its stream yet. It is stored on the stream's own backend, so one atomic step,
//! the *move*, deletes it and appends it. That needs no leader and no lease, and consumers see ordinary records.
//!
//! A stream has at most one timer with each *id*. Timers are moved in the order of their due times, and then of their
//! ids. Times are microseconds since 1970, by the clock of the server.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use backends::{Error, Result};
use clock::{Clock as _, WallClock};

use crate::{Record, backend::BoxFuture, delivery::DUE, notifier::Notifier};

mod mover;
mod stream;

pub(crate) use mover::{Mover, Repeat};
pub(crate) use stream::TimedStream;

/// The latest time, in the year 2255. Larger numbers are not exact in Redis.
pub(crate) const MAX_TIME: u64 = (1 << 53) - 1;
/// The maximum number of timers in one move.
pub(crate) const MAX_MOVED: usize = 1_000;

// The first byte of an id keeps the three kinds of id apart.
const RANDOM: u8 = b'r';
pub(crate) const SCHEDULE: u8 = b's';
pub(crate) const UNIQUE: u8 = b'u';

/// The timers of one stream. If a call is dropped, it may still take effect.
pub(crate) trait Timers: Send + Sync {
    /// Stores a timer as [`Request::decide`] says, in place of the one with its id. Returns the due time of the timer
    /// that has this id afterwards, if there is one.
    fn set(&self, request: Request) -> BoxFuture<'_, Result<Option<u64>>>;

    /// Deletes the timer with the [`unique_id`] of `key`. If this returns `true`, its record is never appended.
    fn cancel<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>>;

    /// Moves one batch of the timers that are due.
    fn move_due(&self) -> BoxFuture<'_, Result<Moved>>;

    /// Counts the timers.
    fn count(&self) -> BoxFuture<'_, Result<TimerCounts>>;

    /// Returns the time, and up to `limit` timers in the order of their moves.
    fn list(&self, limit: usize) -> BoxFuture<'_, Result<(u64, Vec<Timer>)>>;

    /// Returns a notifier that signals when a timer may be due sooner than the last move said, and how long a mover
    /// may rely on it. A signal can be lost, or be left out for a timer that is further away than that.
    fn changes(&self) -> Result<(Arc<Notifier>, Duration)>;
}

/// A timer. Its record has no headers.
#[derive(Clone, Debug)]
pub(crate) struct Timer {
    pub(crate) id: Vec<u8>,
    pub(crate) due: u64,
    pub(crate) record: Record,
}

/// The argument of [`Timers::set`].
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) timer: Timer,
    /// The timer is due no sooner than this many microseconds from now.
    pub(crate) delay: u64,
    pub(crate) condition: Condition,
}

/// When a [`Request`] stores its timer. The numbers are arguments of the scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Always = 0,
    /// If a timer is due that a record appended now could overtake.
    IfOverdue = 1,
    /// If its time is in the future, and before that of the timer with its id. So however many processes offer the next
    /// run of a schedule, each time is moved at most once.
    IfEarlier = 2,
}

/// The result of [`Timers::move_due`].
#[derive(Debug)]
pub(crate) struct Moved {
    pub(crate) count: u64,
    pub(crate) now: u64,
    /// The due time of the first timer that is left.
    pub(crate) next_due: Option<u64>,
    /// Why some timers could not be moved, although others may have been.
    pub(crate) failure: Option<Error>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimerCounts {
    pub(crate) all: u64,
    pub(crate) due: u64,
}

impl Request {
    /// Returns the due time with which to store the timer, or `None` to leave it out. `first_due` belongs to the first
    /// timer of the stream, and `waiting_due` to the one with the same id. The scripts mirror this.
    pub(crate) fn decide(&self, now: u64, first_due: Option<u64>, waiting_due: Option<u64>) -> Option<u64> {
        let due = self.timer.due.max(now.saturating_add(self.delay)).min(MAX_TIME);
        let is_stored = match self.condition {
            Condition::Always => true,
            Condition::IfOverdue => first_due.is_some_and(|first| first <= now),
            Condition::IfEarlier => due > now && waiting_due.is_none_or(|waiting| due < waiting),
        };
        is_stored.then_some(due)
    }
}

impl Timer {
    /// The record that a move appends.
    pub(crate) fn to_appended(&self) -> Record {
        self.record
            .clone()
            .with_header(DUE, (self.due / 1_000).to_string())
    }
}

/// Returns a new id. Those of one process ascend, so its timers with the same due time keep their order.
pub(crate) fn random_id() -> Vec<u8> {
    static LAST: AtomicU64 = AtomicU64::new(0);

    LAST.fetch_max(wall_time(), Ordering::Relaxed);
    let number = LAST.fetch_add(1, Ordering::Relaxed);
    // Each `RandomState` has different keys.
    let random = RandomState::new().hash_one(number);
    [&[RANDOM][..], &number.to_be_bytes(), &random.to_be_bytes()].concat()
}

pub(crate) fn unique_id(key: &str) -> Vec<u8> {
    [&[UNIQUE], key.as_bytes()].concat()
}

/// The time by the clock of this machine.
pub(crate) fn wall_time() -> u64 {
    WallClock.now().as_nanos() / 1_000
}

/// Converts to microseconds. It rounds up, so that no timer is early.
pub(crate) fn to_micros(duration: Duration) -> u64 {
    duration.as_nanos().div_ceil(1_000).min(MAX_TIME.into()) as u64
}

pub(crate) fn to_system_time(time: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(time.min(MAX_TIME))
}
