//! The flags that `cache` and `cache-filter` share.
//!
//! Both programs benchmark a cache. Its *store* holds *entries*, which are copies of the *rows* of a
//! database.

use std::{str::FromStr, sync::Arc, time::Duration};

use anyhow::Context;
use bench::{
    __private::format::{parse_count, parse_duration, parse_share, seconds},
    Fact, Label, Report,
};
use binkit::{Backend, count_in};
use cache::{Builder, Cache, Memory, MemoryStats, Policy};
use clap::Args;

/// Enough for the writes during a restart of a server.
const MAX_PENDING_INVALIDATIONS: usize = 1 << 16;
const MAX_PAYLOAD: usize = 1 << 20;

/// How long entries last, and how many there can be in memory.
#[derive(Args, Clone, Debug)]
pub struct EntryArgs {
    /// Size of the cache in memory: a number of entries, or a share of the rows [default: 10%]
    #[arg(long, value_name = "SHARE|N")]
    pub capacity: Option<Capacity>,
    /// Eviction policy in memory: lru or s3-fifo [default: s3-fifo]
    #[arg(long, value_parser = parse_policy)]
    pub policy: Option<Policy>,
    /// Time to live of an entry
    #[arg(long, value_name = "TIME", default_value = "5min", value_parser = parse_positive)]
    pub ttl: Duration,
    /// Time to live of an entry for an absent row; 0s stores none
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub negative_ttl: Duration,
}

/// The sizes of operations and of rows.
#[derive(Args, Clone, Debug)]
pub struct SizeArgs {
    /// Read this many keys at once; --requests is rounded up to whole batches
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = count_in::<usize>(1..=10_000))]
    pub batch: usize,
    /// Size of a row in bytes
    #[arg(long, default_value_t = 100, value_name = "BYTES")]
    pub payload: usize,
}

impl EntryArgs {
    /// The number of entries that a cache in memory holds for this many rows.
    #[must_use]
    pub fn capacity(&self, rows: u64) -> u64 {
        self.capacity.unwrap_or(Capacity::DEFAULT).of(rows)
    }

    /// Creates a store in memory for this many rows.
    ///
    /// # Errors
    ///
    /// Returns an error if the store would be too large.
    pub fn memory<V: Clone + Send + Sync + 'static>(&self, rows: u64) -> anyhow::Result<Arc<Memory<u64, V>>> {
        let capacity = usize::try_from(self.capacity(rows)).context("too many entries for this machine")?;
        Ok(Arc::new(
            Memory::builder()
                .max_capacity(capacity)
                .policy(self.policy.unwrap_or_default())
                .build()?,
        ))
    }

    /// Returns a line for the report with the `stats` of a store that [`memory`](Self::memory) has created for
    /// this many rows.
    #[must_use]
    pub fn fact(&self, rows: u64, stats: &MemoryStats) -> Fact {
        let capacity = self.capacity(rows);
        let value = format!(
            "{} of {capacity}; {} evicted, {} expired",
            stats.entries, stats.evicted, stats.expired
        );

        Fact::new(Label::new("entries_in_memory", "entries in memory"), value)
    }

    /// Configures a cache between a database and a store.
    pub fn cache<S, T>(&self, source: S, store: T, seed: u64) -> Builder<S, T> {
        let negative_ttl = if self.negative_ttl.is_zero() {
            None
        } else {
            Some(self.negative_ttl)
        };

        Cache::builder(source, store)
            .time_to_live(self.ttl)
            .negative_ttl(negative_ttl)
            .max_pending(MAX_PENDING_INVALIDATIONS)
            .seed(seed)
    }

    /// Adds the lifetimes to the report.
    pub fn describe(&self, report: &mut Report) {
        report.add_flag("ttl", seconds(self.ttl));
        report.add_flag("negative-ttl", seconds(self.negative_ttl));
    }

    /// The name of the eviction policy.
    #[must_use]
    pub fn policy_name(&self) -> &'static str {
        if self.policy == Some(Policy::Lru) {
            "lru"
        } else {
            "s3-fifo"
        }
    }
}

impl SizeArgs {
    /// Checks that a row has at least `min_payload` bytes.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    pub fn check(&self, min_payload: usize) -> Result<(), String> {
        if !(min_payload..=MAX_PAYLOAD).contains(&self.payload) {
            return Err(format!(
                "--payload: from {min_payload} bytes, for the key, to 1,048,576"
            ));
        }

        Ok(())
    }

    /// Adds the sizes to the report.
    pub fn describe(&self, report: &mut Report) {
        report.add_flag("batch", self.batch);
        report.add_flag("payload", self.payload);
    }

    /// The number of keys a second, if an operation has several.
    #[must_use]
    pub fn keys_per_second(&self, report: &Report) -> Option<Fact> {
        if self.batch == 1 || report.summary.operations == 0 {
            return None;
        }
        let keys = report.summary.operations as f64 * self.batch as f64;
        let value = format!("{:.0}, {} at a time", keys / report.summary.elapsed_s, self.batch);
        Some(Fact::new(Label::new("keys_per_s", "keys a second"), value))
    }
}

/// Why a load test of a cache cannot run in virtual time.
pub const NEEDS_REAL_TIME: Option<&str> = Some("loads and leases take the time of a real clock");

/// The default number of workers, which suits the slower of the store and the database.
#[must_use]
pub fn workers(store: Backend, db: Backend) -> usize {
    match (store, db) {
        (Backend::Memory, Backend::Memory) => bench::cpus(),
        (_, Backend::Memory) => 1_024,
        _ => 256,
    }
}

/// The capacity of a cache, as given by a flag.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Capacity {
    /// A share of the rows.
    Share(f64),
    /// A number of entries.
    Entries(u64),
}

impl Capacity {
    /// A tenth of the rows.
    pub const DEFAULT: Self = Self::Share(0.1);

    /// The number of entries for this many rows.
    #[must_use]
    pub fn of(self, rows: u64) -> u64 {
        match self {
            Self::Share(share) => ((rows as f64 * share).round() as u64).max(1),
            Self::Entries(entries) => entries,
        }
    }
}

impl FromStr for Capacity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.ends_with('%') {
            return Ok(Self::Share(parse_share(text)?));
        }

        match parse_count(text)? {
            0 => Err("the capacity must be at least one entry".to_owned()),
            entries => Ok(Self::Entries(entries)),
        }
    }
}

/// Parses the eviction policy of a cache in memory.
fn parse_policy(text: &str) -> Result<Policy, String> {
    text.parse().map_err(|_| "use lru or s3-fifo".to_owned())
}

/// Parses a lifetime or an interval.
///
/// # Errors
///
/// Returns an error if the text is not a duration, or if it is shorter than a millisecond.
pub fn parse_positive(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        duration if duration < Duration::from_millis(1) => Err("at least a millisecond".to_owned()),
        duration => Ok(duration),
    }
}
