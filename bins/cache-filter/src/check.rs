//! Checks after the run that the filter knows every row of the database, and that the cache finds them.
//!
//! The filter *denies* a key if it answers that the key is absent, which must never happen for an existing
//! row. The filter is asked for all rows, and a sample of them is read through the cache.

use bench::{Invariant, format::grouped};
use binkit::wait_on;
use bytes::Bytes;
use cache::{Result, Store};
use cachekit::settled;
use filters::{Answer, Membership};

use crate::{
    row::{INSERTED, is_value_of},
    state::RunState,
};

/// The maximum number of initial rows, and of inserted rows, that are read through the cache. The limit is
/// lower with servers.
const SAMPLE_IN_MEMORY: u64 = 100_000;
const SAMPLE_OF_SERVERS: u64 = 10_000;
/// The number of keys read at once.
const BATCH: usize = 256;

/// The results of the check.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalCheck {
    /// The number of rows in the database, and how many of them the filter denied. `None` if they were not
    /// scanned.
    pub(crate) scanned: Option<(u64, u64)>,
    /// The number of rows read through the cache; of these, rows that the run inserted, rows that were not
    /// found, and rows with a wrong value.
    pub(crate) read: u64,
    pub(crate) inserted: u64,
    pub(crate) lost: u64,
    pub(crate) wrong: u64,
    /// Why a rebuild failed.
    pub(crate) rebuild: Option<String>,
    /// The reason why the check could not be completed.
    pub(crate) failed: Option<String>,
}

impl FinalCheck {
    pub(crate) fn invariants(&self, interrupted: bool) -> Vec<Invariant> {
        let mut invariants = Vec::new();
        let mut invariant = |name: &str, held, detail| invariants.push(Invariant::new(name, held, detail));
        if let Some((scanned, denied)) = self.scanned {
            let detail = format!("{} of {} rows denied", grouped(denied), grouped(scanned));
            invariant("the filter knows every row of the database", denied == 0, detail);
        }

        let detail = format!(
            "{} of {} rows not found, {} of another row; {} of them were inserted by this run",
            grouped(self.lost),
            grouped(self.read),
            grouped(self.wrong),
            grouped(self.inserted)
        );

        invariant(
            "rows are found after the run",
            self.lost == 0 && self.wrong == 0,
            detail,
        );

        if let Some(error) = &self.rebuild {
            invariant("every rebuild came to its end", false, error.clone());
        }

        // After an interruption, writes may still be in progress.
        if !interrupted || self.failed.is_none() {
            let detail = self.failed.clone().unwrap_or_else(|| "all of it".to_owned());
            invariant(
                "filter, cache and database were read after the run",
                self.failed.is_none(),
                detail,
            );
        }

        invariants
    }
}

impl<T: Store<u64, Bytes>> RunState<T> {
    pub(crate) fn check(&self, interrupted: bool) -> FinalCheck {
        wait_on(&self.handle, async {
            let mut checked = FinalCheck::default();
            if let Err(error) = self.run_checks(interrupted, &mut checked).await {
                checked.failed = Some(format!("{error:#}"));
            }
            checked
        })
    }

    async fn run_checks(&self, interrupted: bool, checked: &mut FinalCheck) -> anyhow::Result<()> {
        self.rebuilds.end().await;
        checked.rebuild = self.rebuilds.error();
        settled(&self.cache).await.map_err(anyhow::Error::msg)?;

        // After Ctrl-C, do not make the user wait for a server to list all its keys.
        if self.in_memory || !interrupted {
            checked.scanned = self.scan().await?;
        }

        let max_sample = if self.in_memory {
            SAMPLE_IN_MEMORY
        } else {
            SAMPLE_OF_SERVERS
        };
        let sample = |count: u64| {
            (0..count).step_by(usize::try_from(count.div_ceil(max_sample).max(1)).unwrap_or(usize::MAX))
        };

        let rows: Vec<u64> = sample(self.keys.count()).collect();
        let inserted = sample(self.inserts.begun()).filter(|number| self.inserts.is_done(*number));
        let inserted: Vec<u64> = inserted.map(|number| INSERTED + number).collect();
        checked.inserted = inserted.len() as u64;

        for keys in rows.chunks(BATCH).chain(inserted.chunks(BATCH)) {
            for (key, value) in keys.iter().zip(self.cache.get_many(keys).await) {
                checked.read += 1;
                match value? {
                    None => checked.lost += 1,
                    Some(value) if !is_value_of(&value, *key) => checked.wrong += 1,
                    Some(_) => {}
                }
            }
        }

        // A database on a server is reused by later runs, which expect only the initial rows.
        self.cache
            .source()
            .inner
            .rows
            .delete_inserted(inserted_all(self))
            .await?;
        Ok(())
    }

    /// Asks the filter for every row of the database. Returns the number of rows and of denied ones; `None`
    /// without a filter.
    async fn scan(&self) -> Result<Option<(u64, u64)>> {
        let Some(filter) = &self.filter else {
            return Ok(None);
        };

        let mut scan = self.cache.source().inner.rows.scan(self.hasher).await?;
        let mut hashes = Vec::new();
        let mut scanned = 0;
        let mut denied = 0;

        while scan.next(&mut hashes).await? {
            for hashes in hashes.chunks(4_096) {
                let answers = filter.inner.check(hashes).await?;
                denied += answers
                    .into_iter()
                    .filter(|answer| *answer == Answer::Absent)
                    .count() as u64;
            }

            scanned += hashes.len() as u64;
            hashes.clear();
        }

        Ok(Some((scanned, denied)))
    }
}

/// The keys of all rows that the run started to insert.
fn inserted_all<T: Store<u64, Bytes>>(shared: &RunState<T>) -> impl Iterator<Item = u64> + Send + use<T> {
    (0..shared.inserts.begun()).map(|number| INSERTED + number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_denied_or_not_found_breaks_the_run() {
        let held = |checked: FinalCheck| checked.invariants(false).iter().all(|invariant| invariant.held);
        let whole = FinalCheck {
            scanned: Some((10, 0)),
            read: 10,
            ..FinalCheck::default()
        };

        assert!(held(whole.clone()));
        assert!(!held(FinalCheck {
            scanned: Some((10, 1)),
            ..whole.clone()
        }));
        assert!(!held(FinalCheck {
            lost: 1,
            ..whole.clone()
        }));
        assert!(!held(FinalCheck {
            wrong: 1,
            ..whole.clone()
        }));
        assert!(!held(FinalCheck {
            failed: Some("the server is gone".to_owned()),
            ..whole.clone()
        }));

        let cut = FinalCheck {
            failed: Some("the server is gone".to_owned()),
            ..whole
        };
        assert!(
            cut.invariants(true).iter().all(|invariant| invariant.held),
            "an interrupted run has no verdict"
        );
    }
}
