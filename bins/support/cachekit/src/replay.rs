//! A cache for the replay of a trace: the store in memory, on the clock of the trace.

use std::time::Duration;

use anyhow::Context;
use cache::{Memory, Policy, Version, backend::Fill};
use clock::{ManualClock, Time};
use tracekit::Request;

/// Answers for each request whether it is a hit. It stores no values, and its loads take no time.
#[derive(Debug)]
pub struct ReplayCache {
    store: Memory<u32, (), ManualClock>,
    clock: ManualClock,
}

impl ReplayCache {
    /// Creates an empty cache for this number of entries.
    ///
    /// # Errors
    ///
    /// Returns an error if the store would be too large.
    pub fn new(policy: Policy, entries: u64) -> anyhow::Result<Self> {
        let clock = ManualClock::new();
        // Keys fall into shards at random. With one, the result is the same on each machine.
        let store = Memory::builder()
            .max_capacity(entries.try_into().context("too many entries for this machine")?)
            .policy(policy)
            .shards(1)
            .clock(clock.clone())
            .build()?;

        Ok(Self { store, clock })
    }

    /// Returns whether the key has an entry. After a miss it gets one for `ttl`, where `None` is for ever.
    pub fn read(&self, request: Request, ttl: Option<Duration>) -> bool {
        self.clock
            .set(Time::from_nanos(request.micros.saturating_mul(1_000)));
        if self.store.get_now(&request.key).is_some() {
            return true;
        }

        let ttl = ttl.unwrap_or(Duration::MAX);
        if !ttl.is_zero() {
            let fill = Fill {
                value: Some(()),
                version: Version::MAX,
                fresh: ttl,
                keep: ttl,
                load_time: Duration::ZERO,
            };
            self.store.put_now(&request.key, fill);
        }
        false
    }
}
