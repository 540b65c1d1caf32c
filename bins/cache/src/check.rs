//! Compares the entries of the store with the rows of the database after the run.
//!
//! Each write gives its row a higher version, and an absent row counts as version 0. An entry is *stale* if
//! its version is below that of its row.

use std::{sync::Arc, time::Duration};

use bench::{Invariant, format::grouped};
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
const BATCH: usize = 256;
/// How long to wait for the store to respond.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// The number of stale keys that are kept, and the number that are named in a message.
const MAX_EXAMPLES: usize = 100;
const SHOWN_EXAMPLES: usize = 3;

/// The results of the check.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalCheck {
    /// The number of keys checked, and how many of them were written.
    pub(crate) keys: u64,
    pub(crate) written: u64,
    /// The number of entries found in the store.
    pub(crate) entries: u64,
    /// Entries that are older than their row.
    pub(crate) stale: u64,
    /// Stale entries that missed only writes whose invalidation was not acknowledged as requested.
    pub(crate) unacknowledged: u64,
    pub(crate) examples: Vec<String>,
    /// The reason why the check could not be completed.
    pub(crate) failed: Option<String>,
}

impl FinalCheck {
    pub(crate) fn summary(&self) -> String {
        let mut more = String::new();
        if self.unacknowledged > 0 {
            more = format!(
                "; {} of them by writes that reported less durability than requested",
                grouped(self.unacknowledged)
            );
        }

        if !self.examples.is_empty() {
            let named = self.examples.len().min(SHOWN_EXAMPLES);
            more = format!("{more}; among them {}", self.examples[..named].join(", "));
        }

        format!(
            "{} of {} entries, under {} keys, of which {} were written{more}",
            grouped(self.stale),
            grouped(self.entries),
            grouped(self.keys),
            grouped(self.written)
        )
    }

    pub(crate) fn none_stale(&self) -> Invariant {
        let held = self.stale == self.unacknowledged;
        let name = match self.unacknowledged {
            0 => "no stale key is left",
            _ => "no stale key is left by a write that was acknowledged",
        };
        Invariant::new(name, held, self.summary())
    }

    /// Lists the stale keys.
    pub(crate) fn list_stale(&self) -> String {
        let more = self.stale.saturating_sub(self.examples.len() as u64);
        let more = if more > 0 {
            format!(", and {} more", grouped(more))
        } else {
            String::new()
        };

        format!("{}{more}", self.examples.join(", "))
    }

    pub(crate) fn complete(&self) -> Invariant {
        let held = self.failed.is_none();
        let detail = self
            .failed
            .clone()
            .unwrap_or_else(|| format!("{} keys", grouped(self.keys)));
        Invariant::new("store and database were read after the run", held, detail)
    }
}

/// Waits until no operation is in progress, and then compares entries and rows for all keys of `written` and
/// a sample of all `rows`. If the store keeps local copies, the store `behind` it is compared as well.
///
/// `min_version` returns the version of a key's last acknowledged write. A stale entry that has at least this
/// version is counted as `unacknowledged`, which is no failure. With [`u64::MAX`], every stale entry is one.
pub(crate) async fn check<T: Store<u64, Value>>(
    cache: &Cache<u64, Value, Database, TimedStore<T>>,
    behind: Option<&Arc<dyn DynStore<u64, Value>>>,
    written: impl Iterator<Item = u64>,
    rows: u64,
    min_version: impl Fn(u64) -> u64,
) -> FinalCheck {
    let mut keys: Vec<u64> = written.collect();
    let mut checked = FinalCheck {
        written: keys.len() as u64,
        ..FinalCheck::default()
    };
    let step = rows.div_ceil(SAMPLE_ROWS).max(1);
    keys.extend((0..rows).step_by(usize::try_from(step).unwrap_or(usize::MAX)));
    keys.sort_unstable();
    keys.dedup();

    if let Err(error) = settled(cache).await {
        checked.failed = Some(error);
        return checked;
    }

    let clock = PreciseClock::new();
    let began = clock.now();
    let mut chunks = keys.chunks(BATCH);
    let mut next = chunks.next();

    while let Some(keys) = next {
        // Count in a copy, so that a batch that is retried counts once.
        let mut seen = checked.clone();
        let compared = async {
            compare(
                &cache.store().inner,
                &cache.source().inner,
                keys,
                &min_version,
                &mut seen,
            )
            .await?;

            match behind {
                Some(behind) => compare(behind, &cache.source().inner, keys, &min_version, &mut seen).await,
                None => Ok(()),
            }
        };

        match compared.await {
            Ok(()) => {
                seen.keys += keys.len() as u64;
                checked = seen;
                next = chunks.next();
            }
            // Some clients may not have noticed yet that a server has gone.
            Err(error) if error.retry() != Retry::Never && clock.now().since(began) < STORE_TIMEOUT => {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(error) => {
                checked.failed = Some(error.to_string());
                break;
            }
        }
    }

    checked
}

/// Counts the entries that `store` has for `keys`, and those that are older than their row.
async fn compare<T: Store<u64, Value>>(
    store: &T,
    database: &Rows,
    keys: &[u64],
    min_version: &impl Fn(u64) -> u64,
    checked: &mut FinalCheck,
) -> Result<()> {
    let mut entries = Vec::new();
    for (key, entry) in keys.iter().zip(store.get_many(keys).await) {
        entries.extend(entry?.map(|entry| (*key, entry.value.map_or(0, |value| value.version))));
    }

    checked.entries += entries.len() as u64;
    let keys: Vec<u64> = entries.iter().map(|(key, _)| *key).collect();

    let rows = database.latest_rows(&keys).await?;
    for ((key, cached), row) in entries.into_iter().zip(rows) {
        let version = row.value.map_or(0, |value| value.version);
        if cached < version {
            checked.stale += 1;
            checked.unacknowledged += u64::from(cached >= min_version(key));

            if checked.examples.len() < MAX_EXAMPLES {
                checked
                    .examples
                    .push(format!("key {key} at version {cached} of {version}"));
            }
        }
    }

    Ok(())
}
