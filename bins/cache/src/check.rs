//! Compares the entries of the store with the rows of the database after the run.
//!
//! Each write gives its row a higher version, and an absent row counts as version 0. An entry is *stale* if
//! its version is below that of its row.

use std::{sync::Arc, time::Duration};

use bench::{__private::format::grouped, Check, Label};
use cache::{Cache, DynStore, Result, Retry, Store};
use cachekit::{TimedStore, settled};
use clock::{Clock, PreciseClock};

use crate::{
    database::{Database, Rows},
    row::Value,
};

/// The number of rows that are checked in addition to the written ones, evenly spread over all rows.
const SAMPLE_ROWS: u64 = 100_000;
/// The number of keys that are read from a server at once.
const BATCH_SIZE: usize = 256;
/// How long to wait for the store to respond.
const STORE_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// The number of stale keys that are kept, and the number that are named in a message.
const MAX_EXAMPLES: usize = 100;
const SHOWN_EXAMPLES: usize = 3;

/// The results of the check.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalCheck {
    /// The number of keys that were checked.
    pub(crate) keys: u64,
    /// How many of them the run has written.
    pub(crate) written: u64,
    /// The number of entries found in the store.
    pub(crate) entries: u64,
    /// Entries that are older than their row.
    pub(crate) stale: u64,
    /// Stale entries that are no failure: each write that they missed had reported that its invalidation was
    /// less durable than requested.
    pub(crate) unacknowledged: u64,
    /// Descriptions of the first `MAX_EXAMPLES` stale entries.
    pub(crate) examples: Vec<String>,
    /// The reason why the check could not be completed.
    pub(crate) error: Option<String>,
    /// Whether another run may have written the rows, without invalidating the entries of this one.
    pub(crate) is_table_shared: bool,
}

impl FinalCheck {
    pub(crate) fn summary(&self) -> String {
        let mut details = String::new();
        if self.unacknowledged > 0 {
            details = format!(
                "; {} of them by writes that reported less durability than requested",
                grouped(self.unacknowledged)
            );
        }

        if !self.examples.is_empty() {
            let shown = self.examples.len().min(SHOWN_EXAMPLES);
            details = format!("{details}; among them {}", self.examples[..shown].join(", "));
        }

        format!(
            "{} of {} cached entries are stale ({} keys checked, {} of them written){details}",
            grouped(self.stale),
            grouped(self.entries),
            grouped(self.keys),
            grouped(self.written)
        )
    }

    pub(crate) fn no_stale_entries(&self) -> Check {
        // Stale entries are permitted only after writes that were not acknowledged.
        let held = self.stale == self.unacknowledged;
        let name = match self.unacknowledged {
            0 => Label::new("no_stale_entry", "no stale key is left"),
            _ => Label::new(
                "no_stale_entry",
                "no stale key is left by a write that was acknowledged",
            ),
        };
        let detail = match self.stale {
            0 => format!(
                "no stale entry among {} keys ({} cached, {} written)",
                grouped(self.keys),
                grouped(self.entries),
                grouped(self.written)
            ),
            _ if self.is_table_shared && !held => format!(
                "{}; a concurrent run in this keyspace causes that too, so give each its own with --db-url",
                self.summary()
            ),
            _ => self.summary(),
        };
        Check::new(name, held, detail)
    }

    /// Lists the stale keys.
    pub(crate) fn list_stale(&self) -> String {
        let listed = self.examples.join(", ");
        match self.stale.saturating_sub(self.examples.len() as u64) {
            0 => listed,
            unlisted => format!("{listed}, and {} more", grouped(unlisted)),
        }
    }

    pub(crate) fn completion(&self) -> Check {
        let held = self.error.is_none();
        let detail = self
            .error
            .clone()
            .unwrap_or_else(|| format!("{} keys", grouped(self.keys)));
        Check::new(
            Label::new(
                "final_check_complete",
                "store and database were read after the run",
            ),
            held,
            detail,
        )
    }
}

/// Waits until no operation is in progress, and then compares entries and rows for all keys of `written` and
/// a sample of all `rows`. If the store keeps local copies, the `shared_store` behind it is compared as well.
///
/// `min_version` returns the version of a key's last acknowledged write. A stale entry that has at least this
/// version is counted as `unacknowledged`, which is no failure. With [`u64::MAX`], every stale entry is a
/// failure.
pub(crate) async fn check<T: Store<u64, Value>>(
    cache: &Cache<u64, Value, Database, TimedStore<T>>,
    shared_store: Option<&Arc<dyn DynStore<u64, Value>>>,
    written: impl Iterator<Item = u64>,
    rows: u64,
    min_version: impl Fn(u64) -> u64,
) -> FinalCheck {
    let mut keys: Vec<u64> = written.collect();
    let mut result = FinalCheck {
        written: keys.len() as u64,
        is_table_shared: matches!(&cache.source().inner, Rows::Server(rows) if rows.serves_other_runs()),
        ..FinalCheck::default()
    };
    // Add an evenly spread sample of all rows.
    let step = rows.div_ceil(SAMPLE_ROWS).max(1);
    keys.extend((0..rows).step_by(usize::try_from(step).unwrap_or(usize::MAX)));
    keys.sort_unstable();
    keys.dedup();

    if let Err(error) = settled(cache).await {
        result.error = Some(error);
        return result;
    }

    // Read past the wrappers that time the calls, so that the check is not measured.
    let store = &cache.store().inner;
    let database = &cache.source().inner;
    let clock = PreciseClock::new();
    let began = clock.now();

    for batch in keys.chunks(BATCH_SIZE) {
        loop {
            // Count in a copy, so that a batch that is retried counts once.
            let mut attempt = result.clone();
            let mut outcome = compare(store, database, batch, &min_version, &mut attempt).await;
            if let (Ok(()), Some(shared_store)) = (&outcome, shared_store) {
                outcome = compare(shared_store, database, batch, &min_version, &mut attempt).await;
            }

            let Err(error) = outcome else {
                result = attempt;
                result.keys += batch.len() as u64;
                break;
            };

            // Some clients may not have noticed yet that a server has gone.
            let may_retry = error.retry() != Retry::Never && clock.now().since(began) < STORE_TIMEOUT;
            if !may_retry {
                result.error = Some(error.to_string());
                return result;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    result
}

/// Counts the entries that `store` has for `keys`, and those that are older than their row.
async fn compare<T: Store<u64, Value>>(
    store: &T,
    database: &Rows,
    keys: &[u64],
    min_version: &impl Fn(u64) -> u64,
    result: &mut FinalCheck,
) -> Result<()> {
    let mut cached_keys = Vec::new();
    let mut cached_versions = Vec::new();
    for (key, response) in keys.iter().zip(store.get_many(keys).await) {
        if let Some(entry) = response? {
            cached_keys.push(*key);
            cached_versions.push(version_of(entry.value));
        }
    }
    result.entries += cached_keys.len() as u64;

    let rows = database.latest_rows(&cached_keys).await?;
    for ((key, cached), row) in cached_keys.into_iter().zip(cached_versions).zip(rows) {
        let latest = version_of(row.value);
        if cached >= latest {
            continue;
        }

        result.stale += 1;
        // The entry is as new as the last acknowledged write, so it missed only unacknowledged ones.
        if cached >= min_version(key) {
            result.unacknowledged += 1;
        }
        if result.examples.len() < MAX_EXAMPLES {
            result
                .examples
                .push(format!("key {key} at version {cached} of {latest}"));
        }
    }

    Ok(())
}

/// An absent row has version 0.
fn version_of(value: Option<Value>) -> u64 {
    value.map_or(0, |value| value.version)
}

#[test]
fn only_stale_entries_of_a_shared_table_point_to_other_runs() {
    for (stale, is_table_shared, expected) in [(1, true, true), (1, false, false), (0, true, false)] {
        let result = FinalCheck {
            stale,
            is_table_shared,
            ..FinalCheck::default()
        };
        let check = result.no_stale_entries();
        assert_eq!(check.detail.contains("a concurrent run"), expected, "{check:?}");
        assert_eq!(check.held, stale == 0);
    }
}
