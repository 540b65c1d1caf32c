//! Records the confirmed version of each key, and checks every read against it.
//!
//! A write is *confirmed* once it has completed and its entry is invalidated. A read that begins later must
//! return that version or a higher one. Existing rows begin at version 1, and 0 stands for an absent row.

use std::sync::atomic::{AtomicU64, Ordering};

use bench::{Check, Label};
use binkit::count_or_no;
use cachekit::Bits;

use crate::row::Value;

/// The most rows of a run. It bounds the memory of the checks, which take eight bytes and a bit per row.
pub(crate) const MAX_ROWS: u64 = 200_000_000;

/// The highest version of each row whose write has completed.
pub(crate) struct VersionTracker {
    confirmed: Box<[AtomicU64]>,
    /// The rows that the run tried to write.
    written: Bits,
    /// Reads that returned an older version than a write that had completed before they began.
    stale_reads: AtomicU64,
    /// Reads that returned the value of another row, a damaged value, or a value for an absent row.
    wrong_values: AtomicU64,
}

impl VersionTracker {
    /// All rows exist with their initial version.
    pub(crate) fn new(rows: u64) -> Self {
        let confirmed = (0..rows).map(|_| AtomicU64::new(1)).collect();
        Self {
            confirmed,
            written: Bits::new(rows),
            stale_reads: AtomicU64::new(0),
            wrong_values: AtomicU64::new(0),
        }
    }

    /// The lowest version that a read that begins now may return; zero for an absent row.
    #[inline]
    pub(crate) fn min_version(&self, key: u64) -> u64 {
        self.counter(key)
            .map_or(0, |confirmed| confirmed.load(Ordering::Acquire))
    }

    /// Records the start of a write.
    pub(crate) fn begin_write(&self, key: u64) {
        self.written.set(key);
    }

    /// Records that a write has completed, and that its entry is invalidated.
    pub(crate) fn confirm(&self, key: u64, version: u64) {
        if let Some(confirmed) = self.counter(key) {
            confirmed.fetch_max(version, Ordering::AcqRel);
        }
    }

    /// Checks a read that began when `min_version` was the confirmed version.
    pub(crate) fn check_read(&self, key: u64, min_version: u64, value: Option<&Value>) {
        let version = value.map_or(0, |value| value.version);
        let row_exists = min_version > 0;
        let is_wrong = value.is_some_and(|value| !value.belongs_to(key) || !row_exists);

        if is_wrong {
            self.wrong_values.fetch_add(1, Ordering::Relaxed);
        } else if version < min_version {
            self.stale_reads.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The rows that the run tried to write, in order.
    pub(crate) fn written_keys(&self) -> impl Iterator<Item = u64> {
        let rows = self.confirmed.len() as u64;
        (0..rows).filter(|key| self.written.has(*key))
    }

    /// The number of reads that returned an older version.
    pub(crate) fn stale_reads(&self) -> u64 {
        self.stale_reads.load(Ordering::Relaxed)
    }

    pub(crate) fn no_wrong_values(&self) -> Check {
        let wrong_values = self.wrong_values.load(Ordering::Relaxed);
        Check::new(
            Label::new("values_intact", "every value is complete and belongs to its row"),
            wrong_values == 0,
            format!(
                "{} reads returned a corrupt or wrong row",
                count_or_no(wrong_values)
            ),
        )
    }

    pub(crate) fn no_stale_reads(&self) -> Check {
        let stale_reads = self.stale_reads();
        Check::new(
            Label::new(
                "no_stale_read",
                "no read returned a row older than a completed write",
            ),
            stale_reads == 0,
            format!("{} reads returned an older row", count_or_no(stale_reads)),
        )
    }

    fn counter(&self, key: u64) -> Option<&AtomicU64> {
        self.confirmed.get(usize::try_from(key).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether there was no stale read, and whether there was no wrong value.
    fn held(versions: &VersionTracker) -> (bool, bool) {
        (versions.no_stale_reads().held, versions.no_wrong_values().held)
    }

    #[test]
    fn a_read_older_than_a_confirmed_write_counts_as_stale() {
        let versions = VersionTracker::new(100);
        let version = |version| Value::new(70, version, 16, version);
        versions.begin_write(70);

        let before = versions.min_version(70);
        versions.confirm(70, 2);
        versions.check_read(70, before, Some(&version(1)));
        versions.check_read(70, versions.min_version(70), Some(&version(2)));

        assert_eq!(
            held(&versions),
            (true, true),
            "one began before, the other is the latest"
        );

        versions.check_read(70, versions.min_version(70), Some(&version(1)));
        assert_eq!(held(&versions), (false, true));
        assert_eq!(versions.written_keys().collect::<Vec<_>>(), [70]);
    }

    #[test]
    fn missing_rows_count_as_stale_and_foreign_values_as_wrong() {
        let read = |key: u64, value: Option<&Value>| {
            let versions = VersionTracker::new(100);
            versions.check_read(key, versions.min_version(key), value);
            held(&versions)
        };

        // The arguments are the key, a sequence number, the size and the version. The rows 0 to 99 exist.
        let row = Value::new(3, 1, 16, 1);
        assert_eq!(read(3, Some(&row)), (true, true));
        assert_eq!(read(3, None), (false, true));
        assert_eq!(read(4, Some(&row)), (true, false));
        assert_eq!(read(100, None), (true, true));
        assert_eq!(read(100, Some(&Value::new(100, 1, 16, 1))), (true, false));
    }
}
