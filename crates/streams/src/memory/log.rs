//! A partition of a stream in memory: its records, and the progress of each group in it.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use crate::{
    EntryId, Record,
    algorithm::{progress::Progress, reclaim},
    backend::Entry,
};

/// A partition. Records have consecutive offsets, and are dropped once all groups have handled them.
#[derive(Default)]
pub(super) struct Log {
    /// The offset of the first of `records`.
    first_offset: u64,
    records: VecDeque<Record>,
    /// Records before `first_offset` that some group has not handled, although later ones are gone.
    stragglers: BTreeMap<u64, Record>,
    /// One cursor for each group, at the index of the group.
    pub(super) cursors: Vec<Cursor>,
    /// Acknowledgements since the last [`reclaim`](Self::reclaim) that have freed no record.
    pub(super) idle_acks: usize,
}

/// The progress of a group in a partition.
pub(super) struct Cursor {
    pub(super) progress: Progress,
    /// The next record that the owner of the partition reads.
    pub(super) next_offset: u64,
    /// The id of the member that owns the partition; 0 for none.
    pub(super) owner: u64,
    pub(super) is_removed: bool,
}

impl Log {
    /// Appends a record, and returns its offset.
    pub(super) fn push(&mut self, record: Record) -> u64 {
        self.records.push_back(record);
        self.end() - 1
    }

    pub(super) fn end(&self) -> u64 {
        self.first_offset + self.records.len() as u64
    }

    pub(super) fn get(&self, offset: u64) -> Option<&Record> {
        match offset.checked_sub(self.first_offset) {
            Some(index) => self.records.get(index as usize),
            None => self.stragglers.get(&offset),
        }
    }

    /// The number of stored records.
    pub(super) fn len(&self) -> usize {
        self.stragglers.len() + self.records.len()
    }

    /// The progress of a new group that has to handle the stored records.
    pub(super) fn progress_at_start(&self) -> Progress {
        let oldest = self
            .stragglers
            .keys()
            .next()
            .map_or(self.first_offset, |offset| *offset);
        let mut progress = Progress::new(oldest);

        let stragglers = self.stragglers.keys().map(|offset| *offset..offset + 1);
        for gap in reclaim::gaps(oldest..self.first_offset, stragglers) {
            progress.mark_range_done(gap);
        }
        progress
    }

    /// Adds the cursor of a new group.
    pub(super) fn add_cursor(&mut self, progress: Progress) {
        self.cursors.push(Cursor {
            progress,
            // This is set when a member gets the partition.
            next_offset: 0,
            owner: 0,
            is_removed: false,
        });
    }

    /// Reads the next records for the owner of the partition.
    pub(super) fn read(&mut self, group: usize, partition: u32, max: usize, entries: &mut Vec<Entry>) {
        let cursor = &mut self.cursors[group];

        let start = cursor.next_offset.max(self.first_offset);
        let recent = (start..).zip(self.records.range((start - self.first_offset) as usize..));
        let stragglers = self.stragglers.range(cursor.next_offset..);
        let stored = stragglers.map(|(offset, record)| (*offset, record)).chain(recent);

        let max_len = entries.len() + max;
        for (offset, record) in stored {
            if entries.len() >= max_len {
                break;
            }
            cursor.next_offset = offset + 1;

            if !cursor.progress.is_done(offset) {
                entries.push(Entry {
                    id: EntryId::at_offset(partition, offset),
                    record: record.clone(),
                    deliveries: cursor.progress.deliveries(offset),
                });
            }
        }

        cursor.progress.mark_delivered(cursor.next_offset);
    }

    /// Drops the records before the first one that some group has not handled. Returns their number.
    pub(super) fn trim(&mut self) -> usize {
        let Some(low_watermark) = self.progresses().map(Progress::low_watermark).min() else {
            return 0;
        };

        let count = self.remove(0..low_watermark);
        self.idle_acks = self.idle_acks.saturating_sub(count);
        count
    }

    /// Drops all records that all groups have handled. Returns their number.
    pub(super) fn reclaim(&mut self) -> usize {
        self.idle_acks = 0;
        let finished = reclaim::finished(self.progresses().map(Progress::done_ranges));
        finished.into_iter().map(|offsets| self.remove(offsets)).sum()
    }

    fn progresses(&self) -> impl Iterator<Item = &Progress> {
        let cursors = self.cursors.iter().filter(|cursor| !cursor.is_removed);
        cursors.map(|cursor| &cursor.progress)
    }

    /// Drops the records at these offsets, and returns their number. Earlier ones become stragglers.
    fn remove(&mut self, offsets: Range<u64>) -> usize {
        let len_before = self.len();

        while let Some((&offset, _)) = self.stragglers.range(offsets.clone()).next() {
            self.stragglers.remove(&offset);
        }

        let count = offsets.end.min(self.end()).saturating_sub(self.first_offset);
        let passed = (self.first_offset..).zip(self.records.drain(..count as usize));
        self.stragglers
            .extend(passed.take_while(|(offset, _)| *offset < offsets.start));
        self.first_offset += count;

        len_before - self.len()
    }
}
