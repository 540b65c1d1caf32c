//! Snapshots of PostgreSQL's transactions, and the ranges of transaction ids that have ended between two of
//! them.

use std::ops::Range;

/// The transactions that had ended at some time: those below `end` that were not running. By default none.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) end: i64,
    /// In ascending order.
    running: Vec<i64>,
}

impl Snapshot {
    /// Parses a `pg_snapshot`, `xmin:xmax:running,..`. A standby does not list the running transactions, so
    /// there only those below `xmin` are known to have ended.
    pub(super) fn parse(text: &str, is_on_standby: bool) -> Option<Self> {
        let (xmin, rest) = text.split_once(':')?;
        let (xmax, running) = rest.split_once(':')?;

        if is_on_standby {
            return Some(Self {
                end: xmin.parse().ok()?,
                running: Vec::new(),
            });
        }

        let running = running
            .split_terminator(',')
            .map(|id| id.parse().ok())
            .collect::<Option<_>>()?;
        Some(Self {
            end: xmax.parse().ok()?,
            running,
        })
    }

    /// All transactions below this one have ended.
    pub(super) fn oldest_running(&self) -> i64 {
        self.running.first().copied().unwrap_or(self.end)
    }

    /// The transactions that have ended here but not in `earlier`, in ascending order.
    pub(super) fn ended_since(&self, earlier: &Self) -> Vec<Range<i64>> {
        // Those that were running earlier, and no longer are.
        let ended = earlier
            .running
            .iter()
            .filter(|id| self.running.binary_search(id).is_err());
        let mut ranges: Vec<_> = ended.map(|id| *id..id + 1).collect();

        // Those that began since, except for the ones still running.
        let mut start = earlier.end;
        for id in self.running.iter().filter(|id| **id >= earlier.end) {
            ranges.push(start..*id);
            start = id + 1;
        }

        ranges.push(start..self.end);

        ranges.retain(|range| !range.is_empty());
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transaction_is_reported_once_when_it_has_ended() {
        let snapshot = |text| Snapshot::parse(text, false).unwrap();
        let first = snapshot("5:10:5,7");

        assert_eq!(first.ended_since(&Snapshot::default()), [0..5, 6..7, 8..10]);
        assert_eq!(
            snapshot("5:14:5,10,12").ended_since(&first),
            [7..8, 11..12, 13..14]
        );
        assert_eq!(snapshot("10:10:").ended_since(&first), [5..6, 7..8]);
        assert_eq!(first.ended_since(&first), []);
        assert_eq!(Snapshot::parse("5:10:", true).unwrap().end, 5);
    }
}
