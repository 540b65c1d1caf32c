//! What a group has left to do, and for how long.
//!
//! Not every backend stores the time of a record. So the age of the oldest unhandled one is derived from
//! *sightings*: if a partition ended behind that record at some time, the record is at least that old.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use tokio::time::Instant;

use crate::Position;

/// Beyond this many sightings in a partition, every second one is forgotten.
const MAX_SIGHTINGS: usize = 1_024;

/// The records that a group has not handled.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) records: u64,
    /// For each partition with such records, the range from the first of them to the end of the partition.
    pub(crate) spans: BTreeMap<u32, Range<Position>>,
}

/// For each partition with a backlog, the ends that were seen and when, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Sightings(BTreeMap<u32, Vec<(Position, Instant)>>);

impl Backlog {
    /// A backlog whose positions are unknown, such as that of a group that does not exist yet.
    pub(crate) fn of(records: u64) -> Self {
        Self {
            records,
            spans: BTreeMap::new(),
        }
    }

    /// Adds the unhandled records of a partition, which lie within `offsets`.
    pub(crate) fn add(&mut self, partition: u32, records: u64, offsets: Range<u64>) {
        if records > 0 {
            self.records += records;
            self.spans
                .insert(partition, Position(0, offsets.start)..Position(0, offsets.end));
        }
    }
}

impl Sightings {
    /// Notes the current backlog, and returns how long ago its oldest record was first seen.
    pub(crate) fn observe(&mut self, backlog: &Backlog, now: Instant) -> Duration {
        self.0
            .retain(|partition, _| backlog.spans.contains_key(partition));

        for (partition, span) in &backlog.spans {
            let sightings = self.0.entry(*partition).or_default();
            // An end beyond the current one is from before a restore.
            sightings.retain(|(end, _)| span.start < *end && *end <= span.end);

            if sightings.len() >= MAX_SIGHTINGS {
                *sightings = sightings.iter().step_by(2).copied().collect();
            }
            if sightings.last().is_none_or(|(end, _)| *end < span.end) {
                sightings.push((span.end, now));
            }
        }

        let oldest = self.0.values().filter_map(|sightings| sightings.first());
        oldest.map(|(_, at)| now - *at).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes one partition at each of these seconds, and returns the last age in seconds.
    fn age(observations: impl IntoIterator<Item = (u64, Range<u64>)>) -> Option<u64> {
        let start = Instant::now();
        let mut sightings = Sightings::default();

        let mut age = None;
        for (second, offsets) in observations {
            let mut backlog = Backlog::default();
            backlog.add(0, offsets.end - offsets.start, offsets);
            age = Some(sightings.observe(&backlog, start + Duration::from_secs(second)));
            assert!(sightings.0.values().all(|list| list.len() <= MAX_SIGHTINGS));
        }
        age.map(|age| age.as_secs())
    }

    #[test]
    fn a_record_that_is_stuck_keeps_its_age_however_many_follow() {
        assert_eq!(
            age((0..=3_000).map(|second| (second, 0..second + 1))),
            Some(3_000)
        );
    }

    #[test]
    fn a_group_that_keeps_up_stays_young_although_records_always_wait() {
        assert_eq!(age((0..100).map(|second| (second, second..second + 3))), Some(2));
    }

    #[test]
    fn records_that_replace_lost_ones_do_not_inherit_their_age() {
        assert_eq!(age([(0, 5..100), (60, 5..10), (70, 5..200)]), Some(10));
    }
}
