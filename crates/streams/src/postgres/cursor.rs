//! Remembers where the search for *pending* records can start.
//!
//! A record is deleted from `stream_pending2` when it gets its position. While an old snapshot is open, as during
//! `pg_dump`, the server keeps those rows, and a search from the lowest id would read all of them again. The same goes
//! for the uncommitted rows of a stalled transaction. But ids do not become visible in their order, so a search cannot
//! simply continue after the last one.
//!
//! # Why no record is skipped
//!
//! A *writer* is a transaction that inserts pending records, by any SQL. A [`Cursor`] keeps two invariants:
//!
//! 1. A writer that can still commit an id below the *horizon* is *watched*. None of its ids is below its *floor*.
//! 2. The *start* of a partition is at most the horizon, and any record below it is from a watched writer.
//!
//! To raise the horizon, a fetch reads the last id of the sequence, and then lists who holds the table's lock for
//! writing. An insert takes that lock before it draws an id, and keeps it until its rows are committed or rolled back.
//! So whoever is not listed has ended, or will draw only higher ids. A snapshot could not tell that, because a
//! transaction may draw an id before it has a transaction id. The horizon moves past the id that was read once each
//! listed writer has left the list or is watched, with the old horizon as its floor.
//!
//! A writer is watched by the id of its top-level transaction, which also covers its subtransactions, and outlasts
//! `PREPARE TRANSACTION`. A search begins no later than the floors of the watched writers that have ended, and only then
//! are those forgotten. The statement that moves records checks in its own snapshot whether more have ended. So it finds
//! the same records as a search from the lowest id, and moves them in the same order. A start rises only as far as the
//! search and the move have left no record.
//!
//! This needs ids that are drawn in increasing order. With a sequence that caches ids, the horizon stays at 0. After a
//! restart, a crash, a failover, a restore or a change of the sequence, or if its last id has fallen, the fetch ignores
//! the cursor, and the cursor begins anew. Nothing is stored, so other members and releases are not affected.
//!
//! That leaves rows that somebody inserts with ids of their choice, and a sequence that is set back and catches up
//! between two fetches. Such records are found late, by a search from the lowest id every ten minutes.
//!
//! # If the horizon cannot rise
//!
//! A search takes steps, and stops after a second, so that the next fetch continues it. That works only below the
//! horizon, which stays where it is if the role may not read `pg_locks`, or if a writer stalls before it has a
//! transaction id. The search then takes a single step without that limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use tokio::time::Instant;

/// The writers are listed after this time or this many fetched records, because a list briefly locks all of the server's
/// locks. A search reads about twice as many deleted rows again.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
const LIST_AFTER_RECORDS: usize = 1_024;
const FULL_SEARCH_INTERVAL: Duration = Duration::from_mins(10);
/// A horizon rises with the second list at the latest, unless it is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// What one reader knows about the pending records of a stream. The default knows nothing.
#[derive(Default)]
pub(super) struct Cursor {
    /// Identifies the server's run and the sequence, to which all else refers.
    run: Option<Vec<u8>>,
    last_id: i64,
    horizon: i64,
    /// The start of each partition; 0 if it is missing.
    starts: BTreeMap<i32, i64>,
    /// The floor of each watched writer, by its transaction id.
    watched: BTreeMap<i64, i64>,
    next_horizon: Option<NextHorizon>,
    listed_at: Option<Instant>,
    records_since_list: usize,
    full_search_at: Option<Instant>,
    /// Since when the horizon has not risen, although higher ids were drawn.
    behind_since: Option<Instant>,
    /// Applies only to the next search. If that times out, the one after it gets a reply, which may raise the horizon.
    is_one_step: bool,
}

/// A horizon that waits for the writers of one list. Most of them end before the next list, and need no watching.
struct NextHorizon {
    id: i64,
    writers: BTreeSet<Vec<u8>>,
}

/// The arguments of the SQL function `stream_fetch3` that come from a cursor.
pub(super) struct Search {
    pub(super) starts: Vec<i64>,
    pub(super) horizon: i64,
    pub(super) watched: Vec<i64>,
    pub(super) floors: Vec<i64>,
    pub(super) run: Option<Vec<u8>>,
    pub(super) last_id: i64,
    pub(super) lists_writers: bool,
    pub(super) is_one_step: bool,
}

/// What a committed call of `stream_fetch3` has found.
#[derive(Default)]
pub(super) struct Report {
    /// Set if the call has ignored the cursor.
    pub(super) new_run: Option<Vec<u8>>,
    pub(super) last_id: Option<i64>,
    /// The writers, if they were listed.
    pub(super) writers: Option<Vec<Writer>>,
    /// The watched writers that had ended before the search.
    pub(super) ended: Vec<i64>,
    pub(super) starts: Vec<(i32, i64)>,
    /// The number of records that were fetched.
    pub(super) records: usize,
}

pub(super) struct Writer {
    /// Its virtual transaction id; `None` once it is prepared.
    pub(super) name: Option<Vec<u8>>,
    /// Its transaction id, if it has one yet.
    pub(super) xid: Option<i64>,
}

impl Cursor {
    /// Returns the arguments for a search in `partitions`.
    pub(super) fn search(&mut self, partitions: &[i32], now: Instant) -> Search {
        if self
            .full_search_at
            .is_none_or(|at| now >= at + FULL_SEARCH_INTERVAL)
        {
            self.starts.clear();
            self.full_search_at = Some(now);
        }

        let start_of = |partition| self.starts.get(partition).copied().unwrap_or(0);
        Search {
            starts: partitions.iter().map(start_of).collect(),
            horizon: self.horizon,
            watched: self.watched.keys().copied().collect(),
            floors: self.watched.values().copied().collect(),
            run: self.run.clone(),
            last_id: self.last_id,
            lists_writers: self.records_since_list >= LIST_AFTER_RECORDS
                || self.listed_at.is_none_or(|at| now >= at + LIST_INTERVAL),
            is_one_step: mem::take(&mut self.is_one_step),
        }
    }

    /// Makes the next search find the oldest record of each partition, however long that takes.
    pub(super) const fn search_in_one_step(&mut self) {
        self.is_one_step = true;
    }

    /// Notes the result of the latest search. If that was lost, the cursor is still valid without it.
    pub(super) fn advance(&mut self, report: Report, now: Instant) {
        if report.new_run.is_some() {
            *self = Self {
                run: report.new_run,
                full_search_at: Some(now),
                ..Self::default()
            };
        }
        self.last_id = report.last_id.unwrap_or(self.last_id);

        // These writers may also have records in partitions that were not searched.
        let floors = report.ended.iter().filter_map(|xid| self.watched.remove(xid));
        if let Some(floor) = floors.min() {
            for start in self.starts.values_mut() {
                *start = floor.min(*start);
            }
        }
        self.starts.extend(report.starts);

        self.records_since_list = self.records_since_list.saturating_add(report.records);
        let old_horizon = self.horizon;
        if let Some(writers) = report.writers {
            self.raise_horizon(writers);
            self.listed_at = Some(now);
            self.records_since_list = 0;
        }

        let is_behind = self.horizon == old_horizon && self.last_id >= self.horizon.max(1);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        self.is_one_step = self.behind_since.is_some_and(|since| now >= since + STUCK_AFTER);
    }

    /// `writers` were listed after `last_id` was read.
    fn raise_horizon(&mut self, mut writers: Vec<Writer>) {
        let id = self.last_id.saturating_add(1);
        writers.retain(|writer| writer.xid.is_none_or(|xid| !self.watched.contains_key(&xid)));
        if writers.is_empty() {
            self.horizon = id;
            self.next_horizon = None;
            return;
        }

        if let Some(next) = &self.next_horizon {
            // A prepared transaction may have been in the earlier list, under its former name.
            let remaining = writers.iter().filter(|writer| {
                writer
                    .name
                    .as_ref()
                    .is_none_or(|name| next.writers.contains(name))
            });
            let Some(xids) = remaining.map(|writer| writer.xid).collect::<Option<Vec<_>>>() else {
                return;
            };

            self.watched
                .extend(xids.into_iter().map(|xid| (xid, self.horizon)));
            self.horizon = next.id;
        }

        let writers = writers.into_iter().filter_map(|writer| writer.name).collect();
        self.next_horizon = Some(NextHorizon { id, writers });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(last_id: i64, writers: &[(Option<&str>, Option<i64>)]) -> Report {
        let writers = writers.iter().map(|&(name, xid)| Writer {
            name: name.map(Vec::from),
            xid,
        });
        Report {
            last_id: Some(last_id),
            writers: Some(writers.collect()),
            ..Report::default()
        }
    }

    #[test]
    fn the_end_of_a_writer_sets_back_the_partitions_that_were_not_searched() {
        let (mut cursor, now) = (Cursor::default(), Instant::now());
        cursor.search(&[], now);
        cursor.advance(listed(9, &[]), now);
        cursor.advance(listed(19, &[(Some("a"), Some(7))]), now);
        // The writer has lost its name, because it was prepared.
        cursor.advance(listed(29, &[(None, Some(7))]), now);

        let search = cursor.search(&[], now);
        assert_eq!(
            (search.horizon, search.watched, search.floors),
            (20, vec![7], vec![10])
        );

        for (ended, starts) in [(vec![], vec![(0, 20), (1, 20), (2, 5)]), (vec![7], vec![(0, 20)])] {
            let report = Report {
                ended,
                starts,
                ..Report::default()
            };
            cursor.advance(report, now);
        }
        assert_eq!(cursor.search(&[0, 1, 2], now).starts, [20, 10, 5]);
    }

    #[test]
    fn a_search_takes_one_step_only_while_the_horizon_is_stuck() {
        let (mut cursor, start) = (Cursor::default(), Instant::now());
        let later = start + STUCK_AFTER;
        let stalled = [(Some("a"), None)];

        cursor.advance(listed(9, &stalled), start);
        assert!(!cursor.search(&[], start).is_one_step);

        cursor.advance(listed(19, &stalled), later);
        assert!(cursor.search(&[], later).is_one_step);
        // That search got no reply.
        assert!(!cursor.search(&[], later).is_one_step);

        // An idle stream is not stuck.
        for now in [later, later, later + STUCK_AFTER] {
            cursor.advance(listed(19, &[]), now);
            assert!(!cursor.search(&[], now).is_one_step);
        }
    }

    #[test]
    fn a_search_starts_from_the_lowest_id_now_and_then() {
        let (mut cursor, now) = (Cursor::default(), Instant::now());
        cursor.search(&[0], now);
        cursor.starts.insert(0, 10);

        assert_eq!(cursor.search(&[0], now + FULL_SEARCH_INTERVAL / 2).starts, [10]);
        assert_eq!(cursor.search(&[0], now + FULL_SEARCH_INTERVAL).starts, [0]);
    }
}
