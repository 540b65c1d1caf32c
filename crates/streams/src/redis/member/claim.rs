//! Claims pending entries on Redis: those that the server has delivered, and that nobody has acknowledged.
//!
//! The new owner of a partition needs the pending entries of earlier owners. A member whose reply was lost
//! needs its own. It lists them page by page (`XPENDING`), takes them over (`XCLAIM`), and reads their
//! records (`XRANGE`). On a cluster, partitions whose server fails are left for a later exchange.

use ::redis::cmd;
use backends::{Error, Result, redis_1::Batch};

use super::RedisMember;
use crate::{
    EntryId, Position, Record,
    backend::{Entry, FetchRequest},
    redis::{
        error_code,
        reply::{self, PendingEntry},
    },
};

/// Pending entries of a partition that are claimed at once.
const PAGE_ENTRIES: usize = 128;

/// One page of the pending entries of each partition.
#[derive(Default)]
struct Page {
    /// The entries to claim, each with how often it may have been delivered.
    entries: Vec<(EntryId, u32)>,
    /// Each partition, with the start of its next page if it has one.
    cursors: Vec<(u32, Option<Position>)>,
}

struct ClaimedEntry {
    id: EntryId,
    tries: u32,
    /// `None` if the entry was deleted.
    record: Option<Record>,
}

/// The partitions whose commands have failed in this exchange.
#[derive(Default)]
struct FailedPartitions {
    numbers: Vec<u32>,
    last_error: Option<Error>,
}

impl FailedPartitions {
    fn add(&mut self, partition: u32, error: Error) {
        self.numbers.push(partition);
        self.last_error = Some(error);
    }

    fn contains(&self, partition: u32) -> bool {
        self.numbers.contains(&partition)
    }
}

impl RedisMember {
    /// Adds pending entries to the response, oldest first, until it is full or all are claimed.
    pub(super) async fn claim(&mut self, request: &FetchRequest) -> Result<()> {
        let mut failed = FailedPartitions::default();
        self.load_attempts(&mut failed).await?;

        while self.response.entries.len() < request.room {
            let starts: Vec<(u32, Position)> = self
                .assigned
                .iter()
                .filter_map(|partition| Some((partition.number, partition.unclaimed?)))
                .filter(|(number, _)| !request.leaving.contains(number) && !failed.contains(*number))
                .collect();
            if starts.is_empty() {
                break;
            }

            let mut page = self.list_pending(&starts, &mut failed).await?;
            let mut claimed = self.claim_entries(page.entries, &mut failed).await?;

            // A partition with a failure repeats its whole page later, which keeps its entries in order.
            self.claiming.retain(|id| failed.contains(id.partition));
            page.cursors.retain(|(partition, _)| !failed.contains(*partition));
            claimed.retain(|entry| !failed.contains(entry.id.partition));
            self.accept_claimed(claimed, &page.cursors).await?;
        }

        let have_all_failed = self
            .assigned
            .iter()
            .all(|partition| failed.contains(partition.number));
        match failed.last_error {
            // Another program has deleted the stream or the group.
            Some(error) if error_code(&error) == Some("NOGROUP") => self.recreate_group().await,
            Some(error) if have_all_failed => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads the stored attempts of new partitions.
    async fn load_attempts(&mut self, failed: &mut FailedPartitions) -> Result<()> {
        let mut batch = Batch::default();
        for partition in self
            .assigned
            .iter()
            .filter(|partition| !partition.attempts.is_loaded())
        {
            for command in partition.attempts.load_commands(&self.name) {
                batch.push(&command);
            }
        }
        if batch.is_empty() {
            return Ok(());
        }

        let mut replies = self.shared.send("take", &batch).await?.into_iter();
        for partition in self
            .assigned
            .iter_mut()
            .filter(|partition| !partition.attempts.is_loaded())
        {
            let (Some(fields), Some(deleted)) = (replies.next(), replies.next()) else {
                break;
            };

            match deleted.and(fields).map(|fields| partition.attempts.load(&fields)) {
                Ok(Some(())) => {}
                Ok(None) => failed.add(
                    partition.number,
                    Error::unexpected_reply(self.shared.backend(), "take"),
                ),
                Err(error) => failed.add(partition.number, error),
            }
        }

        Ok(())
    }

    /// Lists a page of pending entries in each of these partitions, from the given position on.
    async fn list_pending(
        &mut self,
        starts: &[(u32, Position)],
        failed: &mut FailedPartitions,
    ) -> Result<Page> {
        let mut batch = Batch::with_capacity(starts.len());
        for (partition, start) in starts {
            batch.push(
                self.command("XPENDING", *partition)
                    .arg(start.to_string())
                    .arg("+")
                    .arg(PAGE_ENTRIES),
            );
        }
        let replies = self.shared.send("take", &batch).await?;

        let mut page = Page::default();
        for (&(partition, _), reply) in starts.iter().zip(replies) {
            let parsed =
                reply.and_then(|reply| reply::pending(&reply).ok_or_else(|| self.unexpected_reply()));
            let entries = match parsed {
                Ok(entries) => entries,
                Err(error) => {
                    failed.add(partition, error);
                    continue;
                }
            };

            // Only a full page can have a successor.
            let last_of_full_page = entries.get(PAGE_ENTRIES - 1);
            page.cursors
                .push((partition, last_of_full_page.map(|last| last.position.next())));

            for entry in entries {
                let id = EntryId {
                    partition,
                    position: entry.position,
                };
                page.entries
                    .extend(self.tries(id, &entry).map(|tries| (id, tries)));
            }
        }

        Ok(page)
    }

    /// How often a pending entry may have been delivered; `None` if this member has received it already.
    fn tries(&mut self, id: EntryId, entry: &PendingEntry) -> Option<u32> {
        let is_own = entry.consumer == self.name.as_bytes();
        let was_claim_reply_lost = is_own && self.claiming.contains(&id);
        let partition = self.partition_mut(id.partition)?;

        // An earlier `XCLAIM` took the entry, but its reply was lost. The attempts were inherited then.
        if was_claim_reply_lost {
            return Some(partition.attempts.tries(id.position));
        }
        // This member has read the entry itself. If it lies after the last one received, the reply of that
        // read was lost, and no handler has seen it.
        if is_own && !partition.attempts.is_taking_over() {
            let was_read_reply_lost = partition.last_received < Some(id.position);
            return was_read_reply_lost.then_some(0);
        }

        // The entry comes from an earlier owner.
        Some(
            partition
                .attempts
                .inherit(id.position, &entry.consumer, entry.deliveries),
        )
    }

    /// Takes entries over, and reads their records.
    async fn claim_entries(
        &mut self,
        entries: Vec<(EntryId, u32)>,
        failed: &mut FailedPartitions,
    ) -> Result<Vec<ClaimedEntry>> {
        const MIN_IDLE_MILLIS: u32 = 0;

        let mut batch = Batch::with_capacity(2 * entries.len());
        for (id, _) in &entries {
            let key = &self.shared.keys[id.partition as usize];
            let position = id.position.to_string();

            // `JUSTID` leaves the server's count of deliveries as it is.
            let mut claim = self.command("XCLAIM", id.partition);
            batch.push(
                claim
                    .arg(&self.name)
                    .arg(MIN_IDLE_MILLIS)
                    .arg(&position)
                    .arg("JUSTID"),
            );
            batch.push(cmd("XRANGE").arg(key).arg(&position).arg(&position));
        }

        self.claiming.extend(entries.iter().map(|(id, _)| *id));
        let mut replies = self.shared.send("take", &batch).await?.into_iter();

        let mut claimed = Vec::with_capacity(entries.len());
        for (id, tries) in entries {
            let (Some(claim), Some(range)) = (replies.next(), replies.next()) else {
                break;
            };

            match claim.and(range).map(reply::range) {
                Ok(Some(mut range)) => {
                    let record = range.pop().map(|(_, record)| record);
                    claimed.push(ClaimedEntry { id, tries, record });
                }
                Ok(None) => failed.add(id.partition, self.unexpected_reply()),
                Err(error) => failed.add(id.partition, error),
            }
        }

        Ok(claimed)
    }

    /// Adds claimed entries to the response, and moves the partitions to their next pages. Deleted entries
    /// are acknowledged, and count as lost.
    async fn accept_claimed(
        &mut self,
        claimed: Vec<ClaimedEntry>,
        cursors: &[(u32, Option<Position>)],
    ) -> Result<()> {
        let mut acks = Batch::default();
        for ClaimedEntry { id, tries, record } in claimed {
            match record {
                Some(record) => self.response.entries.push(Entry {
                    place: id,
                    record,
                    tries,
                }),
                None => {
                    self.response.lost += 1;
                    self.forget_attempts(&[id]);
                    acks.push(self.command("XACK", id.partition).arg(id.position.to_string()));
                }
            }

            if let Some(partition) = self.partition_mut(id.partition) {
                partition.mark_received(id.position);
            }
        }

        for &(number, cursor) in cursors {
            let Some(partition) = self.partition_mut(number) else {
                continue;
            };

            partition.unclaimed = cursor;
            // `None` would mean that nothing is known yet. After a page, it is at least the lowest position.
            partition.last_received.get_or_insert_default();
            if cursor.is_none() {
                partition.attempts.finish_takeover();
            }
        }

        if !acks.is_empty() {
            self.shared.send("ack", &acks).await?;
        }
        Ok(())
    }
}
