//! Counts the reads, the answers of the filter, and the deviations from the expected results.
//!
//! The filter *denies* a key if it answers that the key is absent. For an existing row, that is a false
//! negative. An absent key that is not denied is a false positive.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bench::{__private::format::grouped, Check, Label};
use binkit::{count_or_no, part_of};
use bytes::Bytes;
use cache::{Result, Stats};
use filters::{Answer, rate::Observed};
use parking_lot::Mutex;

use crate::row::is_value_of;

/// The state of a key at the time of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existence {
    /// The database has the row, and its write has completed.
    Present,
    /// The write of the row is in progress.
    BeingWritten,
    /// No row ever had the key.
    Absent,
}

/// Declares each counter twice: as an atomic of one worker, and as a plain sum.
macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The counts of one worker, which only that worker changes.
        #[derive(Debug, Default)]
        #[repr(align(128))]
        pub(crate) struct WorkerCounters {
            $($(#[$doc])* $name: AtomicU64,)*
        }

        /// The totals of all workers.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub(crate) struct Totals {
            $(pub(crate) $name: u64,)*
        }

        impl Totals {
            fn add(&mut self, counts: &WorkerCounters) {
                $(self.$name += counts.$name.load(Relaxed);)*
            }

            /// What was counted after `earlier`.
            pub(crate) const fn since(self, earlier: &Self) -> Self {
                Self { $($name: self.$name - earlier.$name,)* }
            }
        }
    };
}

counts! {
    /// Reads of existing rows.
    present,
    /// Reads of rows whose write was in progress.
    being_written,
    /// Reads of absent keys.
    absent,
    /// Reads that the filter denied.
    denied,
    /// Reads of existing rows that the filter denied.
    false_negatives,
    /// Reads of absent keys for which the filter gave any answer, rather than an error.
    answered_absent,
    /// Reads of absent keys that the filter did not deny.
    false_positives,
    /// Existing rows that were not found, whether denied or not.
    not_found,
    /// Reads that returned the value of another row, a damaged value, or a value for an absent key.
    wrong_values,
    /// Reads that failed.
    failed,
    /// The number of inserted rows.
    inserted,
}

/// The counts of all workers.
#[derive(Debug, Default)]
pub(crate) struct Counters(Mutex<Vec<Arc<WorkerCounters>>>);

impl Counters {
    pub(crate) fn add_worker(&self) -> Arc<WorkerCounters> {
        let counts = Arc::<WorkerCounters>::default();
        self.0.lock().push(Arc::clone(&counts));
        counts
    }

    pub(crate) fn total(&self) -> Totals {
        let mut total = Totals::default();
        for counts in &*self.0.lock() {
            total.add(counts);
        }

        total
    }
}

/// Only one worker writes a counter, so it needs no atomic addition.
fn increment(count: &AtomicU64) {
    count.store(count.load(Relaxed) + 1, Relaxed);
}

impl WorkerCounters {
    /// Counts a completed read. `answer` is that of the filter; `None` if the run has no filter, or if the
    /// filter failed.
    pub(crate) fn count_read(
        &self,
        key: u64,
        existence: Existence,
        answer: Option<Answer>,
        value: &Result<Option<Bytes>>,
    ) {
        increment(match existence {
            Existence::Present => &self.present,
            Existence::BeingWritten => &self.being_written,
            Existence::Absent => &self.absent,
        });

        if let Some(answer) = answer {
            self.count_answer(existence, answer);
        }
        self.count_value(key, existence, value);
    }

    #[inline]
    fn count_answer(&self, existence: Existence, answer: Answer) {
        let is_denied = answer == Answer::Absent;
        if is_denied {
            increment(&self.denied);
        }

        match existence {
            Existence::Present if is_denied => increment(&self.false_negatives),
            Existence::Absent => {
                increment(&self.answered_absent);
                if !is_denied {
                    increment(&self.false_positives);
                }
            }
            Existence::Present | Existence::BeingWritten => {}
        }
    }

    #[inline]
    fn count_value(&self, key: u64, existence: Existence, value: &Result<Option<Bytes>>) {
        match value {
            Err(_) => increment(&self.failed),
            Ok(None) => {
                if existence == Existence::Present {
                    increment(&self.not_found);
                }
            }
            Ok(Some(value)) => {
                if existence == Existence::Absent || !is_value_of(value, key) {
                    increment(&self.wrong_values);
                }
            }
        }
    }

    pub(crate) fn count_insert(&self) {
        increment(&self.inserted);
    }
}

impl Totals {
    pub(crate) const fn reads(&self) -> u64 {
        self.present + self.being_written + self.absent
    }

    /// Returns the observed false-positive rate.
    pub(crate) const fn observed_rate(&self) -> Observed {
        Observed {
            positives: self.false_positives,
            trials: self.answered_absent,
        }
    }

    pub(crate) fn no_row_denied(&self) -> Check {
        Check::new(
            Label::new("no_false_negative", "no existing row was denied"),
            self.false_negatives == 0 && self.not_found == 0,
            format!(
                "{} false negatives in {} reads of real rows; {} such reads found nothing",
                count_or_no(self.false_negatives),
                grouped(self.present),
                count_or_no(self.not_found)
            ),
        )
    }

    pub(crate) fn no_wrong_value(&self) -> Check {
        Check::new(
            Label::new("values_intact", "every value is that of its row")
                .shown_as("every value belongs to its row"),
            self.wrong_values == 0,
            format!(
                "{} reads returned a wrong value",
                part_of(self.wrong_values, self.reads())
            ),
        )
    }

    /// Compares the counts of the workers with those of the cache.
    pub(crate) fn counts_match(&self, stats: &Stats) -> Check {
        let counted_by_cache = stats.filtered + stats.hits + stats.misses;
        Check::new(
            Label::new("counts_add_up", "the counts add up"),
            self.reads() == counted_by_cache && self.denied == stats.filtered,
            format!(
                "{} reads = {} denied + {} hits + {} misses; {} answers were denials",
                grouped(self.reads()),
                grouped(stats.filtered),
                grouped(stats.hits),
                grouped(stats.misses),
                grouped(self.denied)
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use cache::{Error, ErrorKind};

    use super::*;
    use crate::row::{FIRST_ABSENT_KEY, value};

    fn total(reads: &[(u64, Existence, Answer, Result<Option<Bytes>>)]) -> Totals {
        let counters = Counters::default();
        let worker = counters.add_worker();
        for (key, existence, answer, value) in reads {
            worker.count_read(*key, *existence, Some(*answer), value);
        }
        counters.total()
    }

    #[test]
    fn a_denied_or_missing_row_fails_the_run() {
        let found = || Ok(Some(value(7, 20)));
        let failed = Err(Error::new(ErrorKind::Unavailable, "table", "load", "gone"));

        // None of these breaks an invariant. A row that is being written may still be denied, a read may
        // fail, and the last read is a false positive.
        let all_well = total(&[
            (7, Existence::Present, Answer::Maybe, found()),
            (7, Existence::BeingWritten, Answer::Absent, Ok(None)),
            (7, Existence::Present, Answer::Maybe, failed),
            (FIRST_ABSENT_KEY, Existence::Absent, Answer::Absent, Ok(None)),
            (FIRST_ABSENT_KEY, Existence::Absent, Answer::Maybe, Ok(None)),
        ]);

        assert!(
            all_well.no_row_denied().held && all_well.no_wrong_value().held,
            "{all_well:?}"
        );

        assert_eq!(
            all_well.observed_rate(),
            Observed {
                positives: 1,
                trials: 2
            }
        );

        assert_eq!((all_well.reads(), all_well.failed, all_well.denied), (5, 1, 2));
        // A denial of an existing row fails the run even if the read has found the row.
        assert!(
            !total(&[(7, Existence::Present, Answer::Absent, found())])
                .no_row_denied()
                .held
        );

        assert!(
            !total(&[(7, Existence::Present, Answer::Maybe, Ok(None))])
                .no_row_denied()
                .held
        );
    }

    #[test]
    fn a_read_without_an_answer_of_the_filter_is_no_false_positive() {
        let counters = Counters::default();
        counters
            .add_worker()
            .count_read(FIRST_ABSENT_KEY, Existence::Absent, None, &Ok(None));
        assert_eq!(counters.total().observed_rate(), Observed::default());
        assert_eq!((counters.total().absent, counters.total().denied), (1, 0));
    }

    #[test]
    fn a_value_of_another_row_or_for_an_absent_key_fails_the_run() {
        let own = value(7, 20);
        let other = value(FIRST_ABSENT_KEY, 20);

        assert!(
            !total(&[(8, Existence::Present, Answer::Maybe, Ok(Some(own)))])
                .no_wrong_value()
                .held
        );

        assert!(
            !total(&[(
                FIRST_ABSENT_KEY,
                Existence::Absent,
                Answer::Maybe,
                Ok(Some(other))
            )])
            .no_wrong_value()
            .held
        );
    }

    #[test]
    fn an_uncounted_read_breaks_the_run() {
        let seen = total(&[(7, Existence::BeingWritten, Answer::Absent, Ok(None))]);
        let mut stats = Stats::default();
        assert!(!seen.counts_match(&stats).held);
        stats.misses = 1;
        assert!(
            !seen.counts_match(&stats).held,
            "a denial that the cache did not count"
        );
        stats.misses = 0;
        stats.filtered = 1;
        assert!(seen.counts_match(&stats).held);
    }
}
