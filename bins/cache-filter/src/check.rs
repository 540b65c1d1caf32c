//! Checks after the run that the filter knows every row of the database, and that the cache finds them.
//!
//! The filter *denies* a key if it answers that the key is absent, which must never happen for an existing
//! row. The filter is asked for all rows, and a sample of them is read through the cache.

use bench::{__private::format::grouped, Check, Label};
use binkit::{count_or_no, part_of, wait_on};
use bytes::Bytes;
use cache::{Result, Store};
use cachekit::settled;
use filters::{Answer, Membership};

use crate::{
    row::{FIRST_INSERTED_KEY, is_value_of},
    state::RunState,
};

/// The maximum number of initial rows, and of inserted rows, that are read through the cache. The limit is
/// lower with servers.
const MAX_SAMPLE_IN_MEMORY: u64 = 100_000;
const MAX_SAMPLE_WITH_SERVERS: u64 = 10_000;
/// The number of keys read at once.
const BATCH: usize = 256;
/// The number of keys in one query of the filter.
const FILTER_BATCH: usize = 4_096;

/// The results of the check.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalCheck {
    /// `None` if the database was not scanned.
    pub(crate) scan: Option<ScanCounts>,
    /// The number of rows that were read through the cache.
    pub(crate) read: u64,
    /// How many of these the run had inserted.
    pub(crate) inserted: u64,
    pub(crate) not_found: u64,
    pub(crate) wrong_values: u64,
    /// Why a rebuild of the filter failed.
    pub(crate) rebuild_error: Option<String>,
    /// The reason why the check could not be completed.
    pub(crate) check_error: Option<String>,
}

/// The number of rows in the database, and how many of them the filter denied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanCounts {
    pub(crate) scanned: u64,
    pub(crate) denied: u64,
}

impl FinalCheck {
    /// Turns the results into the invariants of the report. `interrupted` says whether the run was cut short.
    pub(crate) fn invariants(&self, interrupted: bool) -> Vec<Check> {
        let mut invariants = Vec::new();
        let mut invariant = |label, held, detail| invariants.push(Check::new(label, held, detail));
        if let Some(ScanCounts { scanned, denied }) = self.scan {
            let detail = format!("{} rows are missing from it", part_of(denied, scanned));
            invariant(
                Label::new("filter_complete", "the filter knows every row of the database"),
                denied == 0,
                detail,
            );
        }

        let detail = format!(
            "{} rows were found, with {} wrong values; this run inserted {} of them",
            part_of(self.read - self.not_found, self.read),
            count_or_no(self.wrong_values),
            grouped(self.inserted)
        );

        invariant(
            Label::new("rows_found", "rows are found after the run"),
            self.not_found == 0 && self.wrong_values == 0,
            detail,
        );

        if let Some(error) = &self.rebuild_error {
            invariant(
                Label::new("rebuilds_complete", "every rebuild came to its end")
                    .shown_as("every rebuild finished"),
                false,
                error.clone(),
            );
        }

        // After an interruption, writes may still be in progress, so an error of the check proves nothing.
        let is_inconclusive = interrupted && self.check_error.is_some();
        if !is_inconclusive {
            let detail = self
                .check_error
                .clone()
                .unwrap_or_else(|| "every read succeeded".to_owned());
            invariant(
                Label::new(
                    "final_check_complete",
                    "filter, cache and database were read after the run",
                ),
                self.check_error.is_none(),
                detail,
            );
        }

        invariants
    }
}

impl<T: Store<u64, Bytes>> RunState<T> {
    /// Runs the check, and blocks until it ends. After an error, the result has the counts up to that point.
    pub(crate) fn check(&self, interrupted: bool) -> FinalCheck {
        wait_on(&self.handle, async {
            let mut result = FinalCheck::default();
            if let Err(error) = self.run_checks(interrupted, &mut result).await {
                result.check_error = Some(bench::describe_error(&error));
            }
            result
        })
    }

    async fn run_checks(&self, interrupted: bool, result: &mut FinalCheck) -> anyhow::Result<()> {
        // Rebuilds, writes and invalidations must have ended, so that nothing changes during the
        // check.
        self.rebuilds.stop().await;
        result.rebuild_error = self.rebuilds.error();
        settled(&self.cache).await.map_err(anyhow::Error::msg)?;

        // After Ctrl-C, do not make the user wait for a server to list all its keys.
        if self.is_all_in_memory || !interrupted {
            result.scan = self.scan_database().await?;
        }

        let max_sample = if self.is_all_in_memory {
            MAX_SAMPLE_IN_MEMORY
        } else {
            MAX_SAMPLE_WITH_SERVERS
        };

        let rows: Vec<u64> = evenly_spaced(self.keys.count(), max_sample).collect();
        let inserted: Vec<u64> = evenly_spaced(self.inserts.started_count(), max_sample)
            // A row whose insert has not completed may be missing.
            .filter(|number| self.inserts.is_done(*number))
            .map(|number| FIRST_INSERTED_KEY + number)
            .collect();
        result.inserted = inserted.len() as u64;

        for keys in rows.chunks(BATCH).chain(inserted.chunks(BATCH)) {
            for (key, value) in keys.iter().zip(self.cache.get_many(keys).await) {
                result.read += 1;
                match value? {
                    None => result.not_found += 1,
                    Some(value) if !is_value_of(&value, *key) => result.wrong_values += 1,
                    Some(_) => {}
                }
            }
        }

        // A database on a server is reused by later runs, which expect only the initial rows.
        let inserted_keys = FIRST_INSERTED_KEY..FIRST_INSERTED_KEY + self.inserts.started_count();
        self.cache
            .source()
            .inner
            .rows
            .delete_inserted(inserted_keys)
            .await?;
        Ok(())
    }

    /// Asks the filter for every row of the database. Returns `None` without a filter.
    async fn scan_database(&self) -> Result<Option<ScanCounts>> {
        let Some(filter) = &self.filter else {
            return Ok(None);
        };

        let mut scan = self.cache.source().inner.rows.scan(self.hasher).await?;
        let mut hashes = Vec::new();
        let mut scanned = 0;
        let mut denied = 0;

        while scan.next(&mut hashes).await? {
            for batch in hashes.chunks(FILTER_BATCH) {
                let answers = filter.inner.check(batch).await?;
                denied += answers
                    .into_iter()
                    .filter(|answer| *answer == Answer::Absent)
                    .count() as u64;
            }

            scanned += hashes.len() as u64;
            // `next` appends to the buffer.
            hashes.clear();
        }

        Ok(Some(ScanCounts { scanned, denied }))
    }
}

/// Returns at most `max_len` evenly spaced numbers below `end`.
fn evenly_spaced(end: u64, max_len: u64) -> impl Iterator<Item = u64> {
    let step = end.div_ceil(max_len).max(1);
    (0..end).step_by(usize::try_from(step).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_missing_or_wrong_rows_break_an_invariant() {
        let held = |result: FinalCheck| result.invariants(false).iter().all(|invariant| invariant.held);
        let passed = FinalCheck {
            scan: Some(ScanCounts {
                scanned: 10,
                denied: 0,
            }),
            read: 10,
            ..FinalCheck::default()
        };

        assert!(held(passed.clone()));
        assert!(!held(FinalCheck {
            scan: Some(ScanCounts {
                scanned: 10,
                denied: 1
            }),
            ..passed.clone()
        }));
        assert!(!held(FinalCheck {
            not_found: 1,
            ..passed.clone()
        }));
        assert!(!held(FinalCheck {
            wrong_values: 1,
            ..passed.clone()
        }));
        assert!(!held(FinalCheck {
            check_error: Some("the server is gone".to_owned()),
            ..passed.clone()
        }));

        let incomplete = FinalCheck {
            check_error: Some("the server is gone".to_owned()),
            ..passed
        };
        assert!(
            incomplete.invariants(true).iter().all(|invariant| invariant.held),
            "an interrupted run has no verdict"
        );
    }
}
