//! A member of a consumer group in PostgreSQL.
//!
//! The members of a group and their leases are one row, which a heartbeat changes by compare-and-set. The
//! owner of a partition has its [`Progress`] in memory: which positions are handled, and the attempts of the
//! others. One call of the function `stream_take1` stores the changed progress, and reads the next records.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use backends::{
    Error, ErrorKind, Result,
    tokio_postgres_0_7::{
        Value, column,
        tokio_postgres::{Row, types::Type},
    },
};
use bytes::Bytes;
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{
    BACKEND, Inner, from_sql_int, progress, to_sql_int,
    watch::{SERVER, ServerWatch},
};
use crate::{
    EntryId, Record,
    algorithm::progress::Progress,
    backend::{Assignment, Attempts, BoxFuture, Entry, FetchRequest, FetchResponse, Member},
    groups::removed,
    record::headers,
};

/// How often a member looks for records of other processes, which do not announce them.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of entries of one call.
const MAX_FETCH: usize = 4_096;

pub(super) struct PostgresMember {
    shared: Arc<Inner>,
    group: Box<str>,
    id: u64,
    lease: Duration,
    assigned: BTreeMap<u32, AssignedPartition>,
    /// Entries of a call that failed later.
    buffered: Vec<Entry>,
    /// The count of the notifier before the last fetch.
    seen_notifications: u64,
    next_trim: Instant,
    /// The partition that is read first. It rotates.
    rotation: usize,
    watch: ServerWatch,
}

/// A partition that the member owns.
struct AssignedPartition {
    progress: Progress,
    /// The position of the next record to read.
    next: u64,
    /// The progress has changed since it was stored.
    is_dirty: bool,
    /// The stored progress says that no entry is being handled. The next delivery has to change that.
    is_clean: bool,
}

impl PostgresMember {
    pub(super) fn new(shared: Arc<Inner>, group: &str, id: u64, lease: Duration) -> Self {
        Self {
            shared,
            group: group.into(),
            id,
            lease,
            assigned: BTreeMap::new(),
            buffered: Vec::new(),
            seen_notifications: 0,
            next_trim: Instant::now() + TRIM_INTERVAL,
            rotation: 0,
            watch: ServerWatch::default(),
        }
    }

    /// Renews the lease, or ends the membership with a lease of zero. Returns the partitions, and whether the
    /// group still knew the member.
    async fn renew_lease(
        &self,
        op: &'static str,
        lease: Duration,
        given_up: &[u32],
    ) -> Result<(Assignment, bool)> {
        loop {
            let found = self.shared.members(op, &self.group).await?;
            let (mut assignor, revision, now) = found.ok_or_else(|| removed(BACKEND, op))?;
            let was_member = assignor.contains(self.id);

            let assignment = if lease.is_zero() {
                assignor.leave(self.id);
                Assignment::default()
            } else {
                assignor.heartbeat(now, self.id, lease.as_millis() as u64, given_up)
            };

            let update = "UPDATE patterns.stream_groups1 SET revision = revision + 1, members = $4
                 WHERE stream = $1 AND name = $2 AND revision = $3 RETURNING 1";

            let values: [Value<'_>; 3] = [
                (&&*self.group, Type::TEXT),
                (&revision, Type::INT8),
                (&assignor.encode(), Type::BYTEA),
            ];

            // No updated row means that another member has changed the revision first. Then try again.
            if !self.shared.query(op, update, &values).await?.is_empty() {
                return Ok((assignment, was_member));
            }
        }
    }

    /// Takes over new partitions. From then on, their former owner can store nothing.
    async fn take_over(&mut self, partitions: &[i32]) -> Result<()> {
        let update = "UPDATE patterns.stream_progress1 SET owner = $3
             WHERE stream = $1 AND name = $2 AND partition = ANY ($4) RETURNING partition, low, progress";

        let values: [Value<'_>; 3] = [
            (&&*self.group, Type::TEXT),
            (&self.id.cast_signed(), Type::INT8),
            (&partitions, Type::INT4_ARRAY),
        ];

        let rows = self.shared.query("beat", update, &values).await?;
        let ends = self.shared.ends("beat").await?;

        for row in rows {
            let mut progress = progress("beat", &row, 1)?;
            let is_dirty = progress.has_suspects();
            progress.limit_suspects(ends.get(&column("beat", &row, 0)?).copied().unwrap_or(0));

            let next = progress.low_watermark();
            let assigned = AssignedPartition {
                progress,
                next,
                is_dirty,
                is_clean: true,
            };

            self.assigned
                .insert(column::<i32>("beat", &row, 0)?.cast_unsigned(), assigned);
        }

        Ok(())
    }

    /// Stores the changed progress, and reads up to `max_entries` entries of the partitions `read`.
    async fn store_and_read(&mut self, read: &[u32], max_entries: usize) -> Result<Vec<Entry>> {
        // Three parallel arrays for the changed partitions: number, low watermark, and encoded progress.
        let mut saved = Vec::new();
        let mut lows = Vec::new();
        let mut stored = Vec::new();
        for (partition, state) in self.assigned.iter().filter(|(_, state)| state.is_dirty) {
            saved.push(partition.cast_signed());
            lows.push(to_sql_int(state.progress.low_watermark()));
            stored.push(state.progress.encode());
        }

        if saved.is_empty() && read.is_empty() {
            return Ok(Vec::new());
        }

        let next: Vec<i64> = read
            .iter()
            .map(|partition| to_sql_int(self.assigned[partition].next))
            .collect();
        let read: Vec<i32> = read.iter().map(|partition| partition.cast_signed()).collect();
        let max_entries = max_entries.min(MAX_FETCH);
        let max_per_partition = max_entries.div_ceil(read.len().max(1));

        // `SERVER` identifies the running server. After a restart or a failover the condition is false, so
        // nothing is stored or read. `query` adds the stream as `$1`.
        let sql = format!(
            "SELECT * FROM patterns.stream_take1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10) WHERE {SERVER} = $11"
        );

        let values: [Value<'_>; 10] = [
            (&&*self.group, Type::TEXT),
            (&self.id.cast_signed(), Type::INT8),
            (&saved, Type::INT4_ARRAY),
            (&lows, Type::INT8_ARRAY),
            (&stored, Type::BYTEA_ARRAY),
            (&read, Type::INT4_ARRAY),
            (&next, Type::INT8_ARRAY),
            (&(max_per_partition as i32), Type::INT4),
            (&(max_entries as i32), Type::INT4),
            (&self.watch.server(), Type::INT8),
        ];

        let rows = self
            .shared
            .query("take", &sql, &values)
            .await
            .map_err(Error::mark_idempotent)?;

        let mut entries = Vec::new();
        let mut confirmed = Vec::new();
        for row in &rows {
            let partition = column::<i32>("take", row, 0)?;
            // A row with a negative position confirms that the progress of its partition was stored.
            let Ok(position) = u64::try_from(column::<i64>("take", row, 1)?) else {
                confirmed.push(partition);
                continue;
            };

            entries.push((
                EntryId::at_offset(partition.cast_unsigned(), position),
                parse_record(row)?,
            ));
        }

        entries.sort_by_key(|(id, _)| *id);

        for partition in saved {
            if confirmed.contains(&partition) {
                if let Some(state) = self.assigned.get_mut(&partition.cast_unsigned()) {
                    state.is_dirty = false;
                    state.is_clean = state.progress.is_idle();
                }
            } else {
                // Another member has the partition by now, or the server has changed.
                self.assigned.remove(&partition.cast_unsigned());
            }
        }

        Ok(entries
            .into_iter()
            .filter_map(|(id, record)| self.accept(id, record))
            .collect())
    }

    /// Makes an entry of a record, unless it is handled.
    fn accept(&mut self, id: EntryId, record: Record) -> Option<Entry> {
        let state = self.assigned.get_mut(&id.partition)?;
        let position = id.offset();

        // Positions that were skipped belong to records that all groups had handled, and that are deleted.
        state.progress.skip(state.next, position);
        state.next = position + 1;

        if state.progress.is_done(position) {
            return None;
        }

        let tries = state.progress.tries(position);
        state.progress.mark_delivered(state.next);

        // If this member dies with these entries, the next one has to know that they were delivered.
        state.is_dirty |= state.is_clean;
        Some(Entry {
            place: id,
            record,
            tries,
        })
    }

    /// Deletes what all groups have handled. Returns an error if a partition now ends before the position
    /// that was read: a crash without `synchronous_commit` can lose records, and new ones then get their
    /// positions.
    async fn trim(&mut self) -> Result<()> {
        self.next_trim = Instant::now() + TRIM_INTERVAL;

        let partitions: Vec<i32> = self
            .assigned
            .keys()
            .map(|partition| partition.cast_signed())
            .collect();

        let mut lost = None;
        for (partition, last) in self.shared.trim("beat", &partitions).await? {
            let end = from_sql_int(last + 1);
            if let Some(state) = self.assigned.get_mut(&partition.cast_unsigned())
                && state.next > end
            {
                lost = Some(format!(
                    "the server has lost records {end} to {} of partition {partition}: the group continues with the next ones",
                    state.next - 1
                ));
                state.progress.truncate(end);
                state.next = end;
                state.is_dirty = true;
            }
        }

        self.watch.vacuum(&self.shared);
        lost.map_or(Ok(()), |text| {
            Err(Error::new(ErrorKind::Corrupt, BACKEND, "beat", text))
        })
    }
}

impl Member for PostgresMember {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        Box::pin(async move {
            self.shared.check_open("beat")?;
            let mut has_released = false;
            for partition in given_up {
                if let Some(state) = self.assigned.get_mut(partition) {
                    state.progress.release();
                    state.is_dirty = true;
                    has_released = true;
                }
            }

            if has_released {
                self.store_and_read(&[], 0).await?;
                self.assigned.retain(|partition, _| !given_up.contains(partition));
            }

            let (assignment, was_member) = self.renew_lease("beat", self.lease, given_up).await?;
            let has_lease_ended = !was_member && !self.assigned.is_empty();
            if self.watch.has_changed(&self.shared).await? || has_lease_ended {
                // Other members may have had the partitions, or the server has other records. Report all
                // partitions as lost. The next heartbeat returns them as new ones.
                self.assigned.clear();
                self.buffered.clear();
                return Ok(Assignment::default());
            }

            self.assigned
                .retain(|partition, _| assignment.partitions.contains(partition));
            let new = assignment
                .partitions
                .iter()
                .filter(|partition| !self.assigned.contains_key(partition));

            let new: Vec<i32> = new.map(|partition| partition.cast_signed()).collect();
            if !new.is_empty() {
                self.take_over(&new).await?;
            }

            if Instant::now() >= self.next_trim {
                self.trim().await?;
            }
            Ok(assignment)
        })
    }

    fn exchange<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        Box::pin(async move {
            self.shared.check_open("take")?;
            self.watch.report()?;

            for id in &request.done {
                if let Some(state) = self.assigned.get_mut(&id.partition)
                    // A position that was not read yet is that of a record which a failover has lost.
                    && id.offset() < state.next
                {
                    state.is_dirty |= state.progress.mark_done(id.offset());
                }
            }

            for (id, tries) in &request.again {
                if let Some(state) = self.assigned.get_mut(&id.partition) {
                    state.progress.record_redelivery(id.offset(), *tries);
                    state.is_dirty = true;
                }
            }

            self.seen_notifications = self.shared.notifier.count();
            let max_entries = request.room.saturating_sub(self.buffered.len());

            let mut read: Vec<u32> = self
                .assigned
                .keys()
                .copied()
                .filter(|partition| !request.leaving.contains(partition))
                .collect();

            if max_entries == 0 {
                read.clear();
            } else if !read.is_empty() {
                self.rotation += 1;
                let first = self.rotation % read.len();
                read.rotate_left(first);
            }

            let fetched = self.store_and_read(&read, max_entries).await?;
            self.buffered.extend(fetched);

            if !self.buffered.is_empty() {
                // Before the entries are returned, store that their partitions are in use. This makes a call
                // only for partitions whose stored progress still says that nothing is being handled.
                self.store_and_read(&[], 0).await?;
            }

            let mut entries = if request.room > 0 {
                mem::take(&mut self.buffered)
            } else {
                Vec::new()
            };

            entries.retain(|entry| self.assigned.contains_key(&entry.place.partition));
            Ok(FetchResponse {
                entries,
                ..FetchResponse::default()
            })
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            select! {
                () = self.shared.notifier.wait(self.seen_notifications) => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        })
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for state in self.assigned.values_mut() {
                state.progress.release();
                state.is_dirty |= !state.is_clean;
            }

            let stored = self.store_and_read(&[], 0).await;
            self.assigned.clear();

            let left = match self.renew_lease("leave", Duration::ZERO, &[]).await {
                // The group was removed.
                Err(error) if error.kind() == ErrorKind::Closed => Ok(()),
                left => left.map(drop),
            };

            stored.and(left)
        })
    }

    fn save_attempts(&mut self, attempts: &[(EntryId, Attempts)]) {
        for (id, attempts) in attempts {
            if let Some(state) = self.assigned.get_mut(&id.partition) {
                state.progress.set_attempts(id.offset(), *attempts);
                state.is_dirty = true;
            }
        }
    }

    fn attempts(&self, id: EntryId) -> Option<Attempts> {
        self.assigned.get(&id.partition)?.progress.attempts(id.offset())
    }
}

/// The record in a row of `stream_take1`, whose columns are partition, position, key, payload and headers.
fn parse_record(row: &Row) -> Result<Record> {
    let key: Option<&[u8]> = column("take", row, 2)?;
    let payload: &[u8] = column("take", row, 3)?;
    let encoded_headers: Option<&[u8]> = column("take", row, 4)?;

    let mut record = Record::new(Bytes::copy_from_slice(payload));
    if let Some(key) = key {
        record = record.with_key(Bytes::copy_from_slice(key));
    }
    if let Some(encoded) = encoded_headers {
        record = headers::decode(record, &Bytes::copy_from_slice(encoded));
    }

    Ok(record)
}

backends::impl_debug!(PostgresMember { group, id });
