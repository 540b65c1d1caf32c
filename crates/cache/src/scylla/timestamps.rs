//! Timestamps for writes to CQL, which are also the versions of the rows.
//!
//! A write leaves a *floor* in the cache: the highest version that is now stale or in doubt. The cache
//! refuses rows up to that version for a while. If another write may have the same timestamp, it is unknown
//! which of the two won, so the floor is *at* the timestamp. If timestamps are unique, the floor is *below*
//! it, and the written row can be cached at once.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{SystemTime, UNIX_EPOCH},
};

use backends::{Error, ErrorKind, Result};

use super::BACKEND;
use crate::{Floor, Version};

/// Generates increasing write timestamps, in microseconds since the Unix epoch. Each timestamp is the current time,
/// or slightly higher than the previous one if the clock has not advanced or was set back.
pub struct Timestamps {
    last: AtomicU64,
    clock: Box<dyn Fn() -> u64 + Send + Sync>,
    /// `None` if other writers may use the same timestamps.
    reserved: Option<Reserved>,
}

/// The timestamps that only one writer uses: those that equal `index` modulo `writers`.
#[derive(Clone, Copy, Debug)]
struct Reserved {
    index: u64,
    writers: u64,
}

impl Timestamps {
    /// Creates a generator that is safe to use even if another writer picks the same timestamp for a row. After a
    /// write, the cache assumes that a loaded row may be stale even if it has that write's timestamp (see
    /// [`Floor::at`]).
    #[must_use]
    pub fn new() -> Self {
        Self {
            last: AtomicU64::new(0),
            clock: Box::new(wall_clock_micros),
            reserved: None,
        }
    }

    /// Creates a generator for rows that have a single writer, so that no two writes of a row have the same
    /// timestamp. After a write, the cache treats only older timestamps as stale (see [`Floor::below`]).
    ///
    /// All writes of a row must use this generator. The clock must not be set back between two runs of the process,
    /// because a new generator could then repeat a timestamp.
    #[must_use]
    pub fn unique() -> Self {
        Self {
            reserved: Some(Reserved { index: 0, writers: 1 }),
            ..Self::new()
        }
    }

    /// Creates a generator for one of several writers. Its timestamps never collide with those of the other
    /// writers.
    ///
    /// It generates only timestamps for which `timestamp % writers == index`, so it rounds the current time up by
    /// at most `writers` microseconds. Every other writer must use the same `writers` and a different `index`.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) if `index` is not below `writers`.
    pub fn of_writer(index: u16, writers: u16) -> Result<Self> {
        if index >= writers {
            let message = "the writer index must be less than the number of writers";
            return Err(Error::new(ErrorKind::Config, BACKEND, "create", message));
        }

        Ok(Self {
            reserved: Some(Reserved {
                index: index.into(),
                writers: writers.into(),
            }),
            ..Self::new()
        })
    }

    /// Replaces the clock, for example in tests. `time` must return microseconds since the Unix epoch.
    #[must_use]
    pub fn time(mut self, time: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.clock = Box::new(time);
        self
    }

    /// Returns a timestamp that is higher than all previous ones.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the timestamp would exceed [`Version::MAX`].
    pub fn next(&self) -> Result<Version> {
        let now = (self.clock)();

        // No other data depends on this number, so relaxed ordering is enough.
        let mut last = self.last.load(Ordering::Relaxed);
        loop {
            let earliest = now.max(last + 1);
            let next = Version::new(self.at_or_after(earliest)).ok_or_else(|| {
                Error::new(
                    ErrorKind::Invalid,
                    BACKEND,
                    "store",
                    "cannot generate a write timestamp: it would exceed Version::MAX; check the clock",
                )
            })?;

            match self
                .last
                .compare_exchange_weak(last, next.get(), Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return Ok(next),
                Err(other) => last = other,
            }
        }
    }

    /// Returns the floor (the highest version that may be stale) after a write with the timestamp `version`.
    #[must_use]
    pub const fn floor(&self, version: Version) -> Floor {
        match self.reserved {
            None => Floor::at(version),
            Some(_) => Floor::below(version),
        }
    }

    /// Returns the first timestamp from `time` on that this writer may use.
    fn at_or_after(&self, time: u64) -> u64 {
        let Some(Reserved { index, writers }) = self.reserved else {
            return time;
        };

        let distance_to_next = (index + writers - time % writers) % writers;
        time.saturating_add(distance_to_next)
    }
}

impl Default for Timestamps {
    fn default() -> Self {
        Self::new()
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "writers in several processes must use the wall clock"
)]
fn wall_clock_micros() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX)
}

backends::impl_debug!(Timestamps { last, reserved });

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::AtomicUsize};

    use super::*;

    /// A clock that returns these times in turn, and then repeats the last one.
    fn times(times: &'static [u64]) -> impl Fn() -> u64 + Send + Sync {
        let calls = AtomicUsize::new(0);
        move || times[calls.fetch_add(1, Ordering::Relaxed).min(times.len() - 1)]
    }

    fn next_timestamps(timestamps: &Timestamps, count: usize) -> Vec<u64> {
        (0..count).map(|_| timestamps.next().unwrap().get()).collect()
    }

    #[test]
    fn timestamps_grow_while_the_clock_stands_still_or_goes_back() {
        let timestamps = Timestamps::new().time(times(&[100, 100, 200, 50, 202, 300]));
        assert_eq!(next_timestamps(&timestamps, 6), [100, 101, 200, 201, 202, 300]);
        assert_eq!(next_timestamps(&Timestamps::new().time(|| 0), 2), [1, 2]);
    }

    #[test]
    fn timestamps_of_different_writers_never_collide() {
        let writer = |index| {
            Timestamps::of_writer(index, 3)
                .unwrap()
                .time(times(&[100, 100, 107]))
        };

        // Each writer gets the next timestamps that equal its index modulo 3.
        assert_eq!(next_timestamps(&writer(0), 3), [102, 105, 108]);
        assert_eq!(next_timestamps(&writer(1), 3), [100, 103, 109]);
        assert_eq!(next_timestamps(&writer(2), 3), [101, 104, 107]);

        let version = |version| Version::new(version).unwrap();
        // The floor below 103 is the same as the floor at 102.
        assert_eq!(writer(1).floor(version(103)), Floor::at(version(102)));
        assert_eq!(next_timestamps(&Timestamps::unique().time(|| 5), 3), [5, 6, 7]);

        for (index, writers) in [(0, 0), (3, 3), (4, 3)] {
            assert_eq!(
                Timestamps::of_writer(index, writers).unwrap_err().kind(),
                ErrorKind::Config
            );
        }
    }

    #[test]
    fn a_timestamp_beyond_the_highest_version_is_refused() {
        for time in [Version::MAX.get() + 1, u64::MAX] {
            let timestamps = Timestamps::of_writer(1, 2).unwrap().time(move || time);
            assert_eq!(timestamps.next().unwrap_err().kind(), ErrorKind::Invalid);
            assert_eq!(timestamps.last.into_inner(), 0);
        }

        let timestamps = Timestamps::new().time(|| Version::MAX.get());
        assert_eq!(timestamps.next().unwrap(), Version::MAX);
        assert!(timestamps.next().is_err());
    }

    #[test]
    fn timestamps_differ_between_threads() {
        let timestamps = Arc::new(Timestamps::new().time(|| 7));
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let timestamps = Arc::clone(&timestamps);
                std::thread::spawn(move || next_timestamps(&timestamps, 1_000))
            })
            .collect();

        let mut all: Vec<u64> = threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect();
        all.sort_unstable();
        assert_eq!(all, (7..4_007).collect::<Vec<_>>());
    }

    #[test]
    fn timestamps_are_microseconds_of_the_wall_clock() {
        let now = Timestamps::new().next().unwrap().get();

        // Between the years 2025 and 2255.
        assert!(
            (1_735_689_600_000_000..Version::MAX.get()).contains(&now),
            "{now}"
        );
    }
}
