//! Lists the records that a group has not handled: [`Stream::waiting_records`] and [`Stream::oldest_records`].
//!
//! A backend reads one page of a partition at a time, through [`Unhandled`]. [`list`] decides which pages to read,
//! so that its cost depends on the limit, and not on the size of the backlog.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use backends::Result;
use clock::Time;

use crate::{
    EntryId, Record, Stream,
    algorithm::progress::Progress,
    backend::{Attempts, Reread},
    dead::for_group,
    groups,
};

/// The name of the operation in errors.
pub(crate) const OP: &str = "waiting_records";
/// Stands for a group that does not exist yet. No record is addressed to it, because the name is not valid.
const NEW_GROUP: &str = "*";
/// A list ends with the record that brings it to this size.
const MAX_BYTES: usize = 16 << 20;
/// The maximum number of records that are read at once.
const MAX_PAGE_RECORDS: usize = 128;

/// The first records of a group's backlog, as returned by [`Stream::waiting_records`] and
/// [`Stream::oldest_records`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingRecords {
    /// The records, sorted by position and then by partition.
    pub records: Vec<WaitingRecord>,
    /// Whether more records wait, which were left out because of the limit or the size of the list.
    pub has_more: bool,
}

/// A record that a group has not handled.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingRecord {
    /// The id of the record. On PostgreSQL, it can be [provisional](EntryId::is_pending).
    pub id: EntryId,
    /// The record, as a handler receives it.
    pub record: Record,
    /// How many attempts the record has used. A first attempt counts only once it has failed or was interrupted.
    pub attempts: u32,
    /// The time until a failed or postponed record is delivered again, or zero if it is already due. `None` for other
    /// records.
    pub retry_in: Option<Duration>,
}

/// Reads the entries that one group has not handled.
pub(crate) trait Unhandled: Sync {
    /// Where to start in each partition. Empty if the group does not exist.
    fn starts(&self) -> Vec<EntryId>;

    /// Reads up to `max` entries of a partition in order, starting at `from`. Returns none only at its end.
    fn read(&self, from: EntryId, max: usize) -> impl Future<Output = Result<Vec<UnhandledEntry>>> + Send;
}

/// An id, its record unless that was deleted, and its stored attempts.
pub(crate) type UnhandledEntry = (EntryId, Option<Record>, Option<Attempts>);

/// The unhandled entries on a backend that numbers the records of a partition consecutively.
pub(crate) struct Offsets<'a> {
    reader: &'a dyn Reread,
    /// For each partition, the group's progress and the offsets that may have a record.
    partitions: BTreeMap<u32, (Progress, Range<u64>)>,
}

impl WaitingRecord {
    /// Creates the description of a record. You need this only to implement [`Stream`].
    #[must_use]
    pub fn new(id: EntryId, record: Record, attempts: u32, retry_in: Option<Duration>) -> Self {
        Self {
            id,
            record,
            attempts,
            retry_in,
        }
    }
}

/// Lists up to `limit` records of a group. `now` is the time by the clock of the group.
pub(crate) async fn list(
    stream: &impl Stream,
    group: &str,
    unhandled: &impl Unhandled,
    now: Time,
    limit: usize,
) -> Result<WaitingRecords> {
    // For each partition that may have more, where to continue and how many entries were passed over.
    let mut cursors: VecDeque<_> = unhandled.starts().into_iter().map(|start| (start, 0)).collect();
    if cursors.is_empty() {
        return Err(groups::missing(stream, OP, group, &stream.groups().await?));
    }

    let mut list = WaitingRecords::default();
    let mut bytes = 0;
    let mut share = 0;
    let mut turns_left = 0;

    while !list.has_more
        && let Some((from, mut passed_over)) = cursors.pop_front()
    {
        // In each round, the partitions get equal shares of what is still missing.
        if turns_left == 0 {
            turns_left = cursors.len() + 1;
            share = ((limit - list.records.len()) / turns_left).max(1);
        }
        turns_left -= 1;

        // Pages grow while they have nothing to list, so that a long gap takes few round trips.
        let max = share.saturating_add(passed_over).min(MAX_PAGE_RECORDS);
        let page = unhandled.read(from, max).await?;
        let Some((last, ..)) = page.last() else { continue };
        let next = EntryId {
            position: last.position.next(),
            ..from
        };

        for (id, record, attempts) in page {
            // No handler gets a command, or a dead letter that was sent back to another group.
            let Some(record) = record.and_then(|record| for_group(record, stream.name(), group).ok()) else {
                passed_over += 1;
                continue;
            };
            if list.records.len() == limit || bytes >= MAX_BYTES {
                list.has_more = true;
                break;
            }

            let attempts = attempts.unwrap_or_default();
            let retry_in = attempts.is_retrying().then(|| attempts.due().since(now));
            bytes += size_of::<WaitingRecord>() + record.size();
            list.records
                .push(WaitingRecord::new(id, record, attempts.count(), retry_in));
        }
        cursors.push_back((next, passed_over));
    }

    list.records
        .sort_unstable_by_key(|waiting| (waiting.id.position, waiting.id.partition));
    Ok(list)
}

/// Lists up to `limit` records that a new group would receive. `stored` has to have all partitions, and no attempts.
pub(crate) async fn list_oldest(
    stream: &impl Stream,
    stored: &impl Unhandled,
    limit: usize,
) -> Result<WaitingRecords> {
    list(stream, NEW_GROUP, stored, Time::ZERO, limit).await
}

impl<'a> Offsets<'a> {
    /// Without a partition, this stands for a group that does not exist.
    pub(crate) fn new(reader: &'a dyn Reread) -> Self {
        Self {
            reader,
            partitions: BTreeMap::new(),
        }
    }

    /// Adds a partition whose records lie within `stored`.
    pub(crate) fn add(&mut self, partition: u32, progress: Progress, stored: Range<u64>) {
        let offsets = stored.start.max(progress.low_watermark())..stored.end;
        self.partitions.insert(partition, (progress, offsets));
    }
}

impl Unhandled for Offsets<'_> {
    fn starts(&self) -> Vec<EntryId> {
        self.partitions
            .iter()
            .map(|(partition, (_, offsets))| EntryId::at_offset(*partition, offsets.start))
            .collect()
    }

    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        let (progress, offsets) = &self.partitions[&from.partition];
        let ids: Vec<_> = (from.offset()..offsets.end)
            .filter(|offset| !progress.is_done(*offset))
            .map(|offset| EntryId::at_offset(from.partition, offset))
            .take(max)
            .collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }

        let records = self.reader.reread(&ids).await?.into_iter();
        Ok(records
            .map(|(id, record)| (id, record, progress.attempts(id.offset())))
            .collect())
    }
}
