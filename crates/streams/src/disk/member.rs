//! A member of a group of a stream on disk.
//!
//! The stream has one partition, so one member of a group owns it, and the others stand by. The group's
//! progress, which says what is handled, is in memory. The owner changes it there, and writes it to SQLite
//! before it reads further records.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::{
    __private::disk::rusqlite::{self, Connection, Row, params},
    Error, Result,
};
use bytes::Bytes;
use clock::{Clock as _, Time, WallClock};

use super::{BACKEND, Inner, from_sql_int, to_sql_int};
use crate::{
    EntryId, Record,
    backend::{
        Assignment, Attempts, BoxFuture, Entry, Expiring, FetchRequest, FetchResponse, Member, Reread,
        Watchlist,
    },
    groups::removed,
    record::headers,
};

/// A read ends once it has this many bytes.
const MAX_READ_BYTES: usize = 8 << 20;

pub(super) struct DiskMember {
    shared: Arc<Inner>,
    /// The index of its group.
    group: usize,
    id: u64,
    lease: Duration,
    /// The count of the stream's notifier before the last read. `wait` returns once it has grown, so a record
    /// that is appended during a read is not missed.
    seen_notifications: u64,
    /// This member owns the partition.
    is_owner: bool,
    /// The progress has changed since it was stored.
    is_dirty: bool,
    cleanup_error: Option<Error>,
}

impl DiskMember {
    pub(super) fn new(shared: Arc<Inner>, group: usize, lease: Duration) -> Self {
        Self {
            group,
            id: shared.last_member_id.fetch_add(1, Ordering::Relaxed) + 1,
            lease,
            seen_notifications: 0,
            is_owner: false,
            is_dirty: false,
            cleanup_error: None,
            shared,
        }
    }

    /// Stores the progress if it has changed.
    async fn save(&mut self) -> Result<()> {
        if self.is_dirty {
            self.shared.save(self.group).await?;
            self.is_dirty = false;
        }
        Ok(())
    }

    /// Deletes handled records behind one that waits. The next call repeats what has failed.
    async fn reclaim(&mut self) {
        if self.is_owner {
            self.cleanup_error = self.shared.reclaim().await.err();
        }
    }

    /// Returns the fetched entries to the group, if this member still owns them.
    async fn release_partitions(&mut self) -> Result<()> {
        {
            let group = &mut self.shared.groups.lock()[self.group];
            if group.owner == self.id && !group.is_removed {
                group.progress.release();
                // The ids of members count from 1, so 0 stands for no owner.
                group.owner = 0;
                self.is_dirty = true;
            }
        }

        self.save().await
    }

    /// Reads the next entries, if there are any.
    async fn read_entries(&self, max_entries: usize) -> Result<Vec<Entry>> {
        // Repeats while all records of a read turn out to be done already.
        loop {
            let from = {
                let group = &self.shared.groups.lock()[self.group];
                let end = self.shared.next_position.load(Ordering::Acquire);
                if group.owner != self.id || group.next_position >= end {
                    return Ok(Vec::new());
                }
                group.next_position
            };

            let stream = self.shared.name.to_string();
            let read = move |connection: &Connection| read_records(connection, &stream, from, max_entries);

            let rows = self.shared.disk.read("take", read).await?;
            let mut groups = self.shared.groups.lock();

            let group = &mut groups[self.group];
            // Another member may have taken the partition over during the read.
            let was_taken_over = group.owner != self.id || group.next_position != from;
            if was_taken_over || rows.is_empty() {
                return Ok(Vec::new());
            }

            let mut entries = Vec::with_capacity(rows.len());
            for (position, record) in rows {
                // Missing positions belong to appends that failed, or to records that all groups have handled.
                group.progress.skip(group.next_position, position);
                group.next_position = position + 1;

                if !group.progress.is_done(position) {
                    let deliveries = group.progress.deliveries(position);
                    entries.push(Entry {
                        id: EntryId::at_offset(0, position),
                        record,
                        deliveries,
                    });
                }
            }

            group.progress.mark_delivered(group.next_position);
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
    }
}

impl Member for DiskMember {
    /// Renews the lease, and returns the partitions of this member. `given_up` are those that it has stopped
    /// reading.
    fn heartbeat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        Box::pin(async move {
            self.shared.check_open("beat")?;
            self.reclaim().await;
            if !given_up.is_empty() {
                self.release_partitions().await?;
            }

            let now = self.shared.now();
            let mut groups = self.shared.groups.lock();

            let group = &mut groups[self.group];
            if group.is_removed {
                return Err(removed(BACKEND, "beat"));
            }

            // The assignor keeps the members and their leases, and decides who owns the partition.
            let was_member = group.assignor.contains(self.id);
            let mut assignment =
                group
                    .assignor
                    .heartbeat(now, self.id, self.lease.as_nanos() as u64, given_up);

            if !was_member && self.is_owner {
                // The lease had ended, so another member may have had the partition meanwhile. Report it as
                // lost. The next heartbeat returns it as a new one.
                assignment = Assignment::default();
            }

            let is_owner = !assignment.partitions.is_empty();
            if is_owner && !self.is_owner {
                group.owner = self.id;
                // A new owner reads from the first entry that is not done.
                group.next_position = group.progress.low_watermark();
                // Entries that the previous owner did not give back may have reached a handler.
                group.progress.take_over();
                // The next exchange stores this mark before it reads an entry. If an entry then crashes the
                // process, the mark makes the next process count that attempt.
                group.progress.mark_active();
                self.is_dirty = true;
            }

            self.is_owner = is_owner;
            Ok(assignment)
        })
    }

    /// Stores the acknowledgements and retries of `request`, and then fetches new entries.
    fn fetch<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        Box::pin(async move {
            {
                let progress = &mut self.shared.groups.lock()[self.group].progress;
                for id in &request.acks {
                    progress.mark_done(id.offset());
                }
                for (id, deliveries) in &request.retries {
                    progress.record_redelivery(id.offset(), *deliveries);
                }
            }

            // The progress is stored before the check for a closed stream, so that these acknowledgements are
            // kept.
            self.is_dirty |= !request.acks.is_empty() || !request.retries.is_empty();
            self.save().await?;
            self.shared.check_open("take")?;
            self.seen_notifications = self.shared.notifier.count();

            // The stream has one partition, so any revoked partition is that one.
            let is_revoked = !request.revoked.is_empty();
            let max_entries = request.max_entries;
            let entries = if max_entries > 0 && !is_revoked {
                self.read_entries(max_entries).await?
            } else {
                Vec::new()
            };

            Ok(FetchResponse {
                entries,
                ..FetchResponse::default()
            })
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.notifier.wait(self.seen_notifications))
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // The member leaves even if the progress cannot be stored.
            let saved = self.release_partitions().await;
            self.reclaim().await;
            self.shared.groups.lock()[self.group].assignor.leave(self.id);
            saved
        })
    }

    fn save_attempts(&mut self, attempts: &[(EntryId, Attempts)]) {
        let group = &mut self.shared.groups.lock()[self.group];
        if group.owner == self.id {
            for (id, attempts) in attempts {
                group.progress.set_attempts(id.offset(), *attempts);
            }
            self.is_dirty = true;
        }
    }

    fn attempts(&self, id: EntryId) -> Option<Attempts> {
        self.shared.groups.lock()[self.group]
            .progress
            .attempts(id.offset())
    }

    fn take_cleanup_error(&mut self) -> Option<Error> {
        self.cleanup_error.take()
    }

    fn set_ack_timeout(&mut self, _timeout: Duration) {}

    fn set_idle_poll_interval(&mut self, _interval: Duration) {}

    fn now(&self) -> Time {
        WallClock.now()
    }

    fn fetch_error(&self) -> Option<Error> {
        None
    }

    fn has_unstored_attempts(&self) -> bool {
        false
    }

    fn expiring(&mut self) -> Option<Expiring> {
        None
    }

    fn rereader(&self) -> &dyn Reread {
        &*self.shared
    }

    fn watchlist(&self) -> &Watchlist {
        &self.shared.watchlist
    }
}

impl Reread for Inner {
    fn reread<'a>(&'a self, ids: &'a [EntryId]) -> BoxFuture<'a, Result<Vec<(EntryId, Option<Record>)>>> {
        let stream = self.name.to_string();
        let ids = ids.to_vec();

        Box::pin(self.disk.read("take", move |connection| {
            let mut records = Vec::with_capacity(ids.len());
            let mut bytes = 0;
            for id in ids {
                let next = read_records(connection, &stream, id.offset(), 1)?.pop();
                let record = next.and_then(|(position, record)| (position == id.offset()).then_some(record));
                bytes += record.as_ref().map_or(0, Record::size);
                records.push((id, record));

                if bytes >= MAX_READ_BYTES {
                    break;
                }
            }
            Ok(records)
        }))
    }
}

/// Reads up to `max` records of a stream from the position `from` on, each with its position.
fn read_records(
    connection: &Connection,
    stream: &str,
    from: u64,
    max: usize,
) -> rusqlite::Result<Vec<(u64, Record)>> {
    let mut select = connection.prepare_cached(
        "SELECT position, key, payload, headers FROM streams_entry
         WHERE stream = ?1 AND position >= ?2 ORDER BY position LIMIT ?3",
    )?;

    let mut records = Vec::new();
    let mut bytes = 0;
    for row in select.query_map(
        params![stream, to_sql_int(from), to_sql_int(max as u64)],
        parse_row,
    )? {
        let (position, record) = row?;
        bytes += record.size();
        records.push((position, record));

        if bytes >= MAX_READ_BYTES {
            break;
        }
    }

    Ok(records)
}

fn parse_row(row: &Row<'_>) -> rusqlite::Result<(u64, Record)> {
    let position = from_sql_int(row.get(0)?);
    let key: Vec<u8> = row.get(1)?;
    let payload: Vec<u8> = row.get(2)?;
    let encoded_headers: Vec<u8> = row.get(3)?;

    let record = Record::new(payload).with_key(key);
    Ok((position, headers::decode(record, &Bytes::from(encoded_headers))))
}

backends::impl_debug!(DiskMember { id });
