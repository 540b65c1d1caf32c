//! A member of a group.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use backends::{
    Error, ErrorKind, Result,
    tokio_postgres_0_7::{Value, column, tokio_postgres::types::Type},
};
use bytes::Bytes;
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{
    BACKEND, Inner, number, progress, signed,
    watch::{SERVER, ServerWatch},
};
use crate::{
    Ask, Attempts, BoxFuture, Entry, Fetched, Hold, Member, Place, Record, algorithm::progress::Progress,
    groups::removed, record::headers,
};

/// How often a member looks for records of other processes, which do not announce them.
const OTHERS: Duration = Duration::from_millis(50);
const TRIM_EVERY: Duration = Duration::from_secs(1);
/// The most entries of one call.
const MOST_READ: usize = 4_096;

pub(super) struct PostgresMember {
    shared: Arc<Inner>,
    group: Box<str>,
    id: u64,
    lease: Duration,
    assigned: BTreeMap<u32, AssignedPartition>,
    /// Entries of a call that failed later.
    spare: Vec<Entry>,
    /// The count of the notifier before the last look.
    seen: u64,
    next_trim: Instant,
    /// The partition that is read first. It rotates.
    turn: usize,
    watch: ServerWatch,
}

/// A partition that the member owns.
struct AssignedPartition {
    progress: Progress,
    next: u64,
    /// The progress has changed since it was stored.
    is_dirty: bool,
    /// The table says that no entry is being handled.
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
            spare: Vec::new(),
            seen: 0,
            next_trim: Instant::now() + TRIM_EVERY,
            turn: 0,
            watch: ServerWatch::default(),
        }
    }

    /// Renews the lease, or ends the membership with a lease of zero. Returns the partitions, and whether the
    /// group still knew the member.
    async fn share(&self, op: &'static str, lease: Duration, given_up: &[u32]) -> Result<(Hold, bool)> {
        loop {
            let found = self.shared.members(op, &self.group).await?;
            let (mut share, revision, now) = found.ok_or_else(|| removed(BACKEND, op))?;
            let was_member = share.has(self.id);

            let hold = if lease.is_zero() {
                share.leave(self.id);
                Hold::default()
            } else {
                share.beat(now, self.id, lease.as_millis() as u64, given_up)
            };

            let update = "UPDATE patterns.stream_groups1 SET revision = revision + 1, members = $4
                 WHERE stream = $1 AND name = $2 AND revision = $3 RETURNING 1";

            let values: [Value<'_>; 3] = [
                (&&*self.group, Type::TEXT),
                (&revision, Type::INT8),
                (&share.encode(), Type::BYTEA),
            ];

            // Otherwise another member was faster.
            if !self.shared.query(op, update, &values).await?.is_empty() {
                return Ok((hold, was_member));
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

            let next = progress.low();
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

    /// Stores the changed progress, and reads up to `room` entries of the partitions `read`.
    async fn exchange_with(&mut self, read: &[u32], room: usize) -> Result<Vec<Entry>> {
        let mut saved = Vec::new();
        let mut lows = Vec::new();

        let mut stored = Vec::new();
        for (partition, held) in self.assigned.iter().filter(|(_, held)| held.is_dirty) {
            saved.push(partition.cast_signed());
            lows.push(signed(held.progress.low()));
            stored.push(held.progress.encode());
        }

        if saved.is_empty() && read.is_empty() {
            return Ok(Vec::new());
        }

        let next: Vec<i64> = read
            .iter()
            .map(|partition| signed(self.assigned[partition].next))
            .collect();
        let read: Vec<i32> = read.iter().map(|partition| partition.cast_signed()).collect();
        let room = room.min(MOST_READ);
        let each = room.div_ceil(read.len().max(1));

        // On another server, the function is not called.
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
            (&(each as i32), Type::INT4),
            (&(room as i32), Type::INT4),
            (&self.watch.server(), Type::INT8),
        ];

        let rows = self
            .shared
            .query("take", &sql, &values)
            .await
            .map_err(Error::of_read)?;

        let mut entries = Vec::new();
        let mut confirmed = Vec::new();
        for row in &rows {
            let partition = column::<i32>("take", row, 0)?;
            let Ok(position) = u64::try_from(column::<i64>("take", row, 1)?) else {
                confirmed.push(partition);
                continue;
            };

            let payload = Bytes::copy_from_slice(column("take", row, 3)?);
            let mut record = Record::new(payload);
            if let Some(key) = column::<Option<&[u8]>>("take", row, 2)? {
                record = record.with_key(Bytes::copy_from_slice(key));
            }

            if let Some(stored) = column::<Option<&[u8]>>("take", row, 4)? {
                record = headers::decode(record, &Bytes::copy_from_slice(stored));
            }
            entries.push((Place::numbered(partition.cast_unsigned(), position), record));
        }

        entries.sort_by_key(|(place, _)| *place);

        for partition in saved {
            if confirmed.contains(&partition) {
                if let Some(held) = self.assigned.get_mut(&partition.cast_unsigned()) {
                    held.is_dirty = false;
                    held.is_clean = held.progress.is_idle();
                }
            } else {
                // Another member has the partition by now.
                self.assigned.remove(&partition.cast_unsigned());
            }
        }

        Ok(entries
            .into_iter()
            .filter_map(|(place, record)| self.accept(place, record))
            .collect())
    }

    /// Makes an entry of a record, unless it is handled.
    fn accept(&mut self, place: Place, record: Record) -> Option<Entry> {
        let held = self.assigned.get_mut(&place.partition)?;
        let position = place.position.1;

        // Records that all groups have handled are deleted.
        held.progress.skip(held.next, position);
        held.next = position + 1;

        if held.progress.is_done(position) {
            return None;
        }

        let tries = held.progress.tries(position);
        held.progress.hand_out(held.next);

        // If this member dies with these entries, the next one has to know that they were delivered.
        held.is_dirty |= held.is_clean;
        Some(Entry { place, record, tries })
    }

    /// Deletes what all groups have handled. A crash without `synchronous_commit` may have lost records: then
    /// others get their positions.
    async fn trim(&mut self) -> Result<()> {
        self.next_trim = Instant::now() + TRIM_EVERY;

        let partitions: Vec<i32> = self
            .assigned
            .keys()
            .map(|partition| partition.cast_signed())
            .collect();

        let mut lost = None;
        for (partition, last) in self.shared.trim("beat", &partitions).await? {
            let end = number(last + 1);
            if let Some(held) = self.assigned.get_mut(&partition.cast_unsigned())
                && held.next > end
            {
                lost = Some(format!(
                    "the server has lost records {end} to {} of partition {partition}: the group continues with the next ones",
                    held.next - 1
                ));
                held.progress.cut(end);
                held.next = end;
                held.is_dirty = true;
            }
        }

        self.watch.vacuum(&self.shared);
        lost.map_or(Ok(()), |text| {
            Err(Error::new(ErrorKind::Corrupt, BACKEND, "beat", text))
        })
    }
}

impl Member for PostgresMember {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Hold>> {
        Box::pin(async move {
            self.shared.open("beat")?;
            let mut is_any = false;
            for partition in given_up {
                if let Some(held) = self.assigned.get_mut(partition) {
                    held.progress.give_back();
                    held.is_dirty = true;
                    is_any = true;
                }
            }

            if is_any {
                self.exchange_with(&[], 0).await?;
                self.assigned.retain(|partition, _| !given_up.contains(partition));
            }

            let (hold, was_member) = self.share("beat", self.lease, given_up).await?;
            if self.watch.has_changed(&self.shared).await? || !was_member && !self.assigned.is_empty() {
                // Other members may have had the partitions, or the server has other records. The next answer
                // returns them as new ones.
                self.assigned.clear();
                self.spare.clear();
                return Ok(Hold::default());
            }

            self.assigned
                .retain(|partition, _| hold.partitions.contains(partition));
            let new = hold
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
            Ok(hold)
        })
    }

    fn exchange<'a>(&'a mut self, ask: &'a Ask) -> BoxFuture<'a, Result<Fetched>> {
        Box::pin(async move {
            self.shared.open("take")?;
            self.watch.report()?;

            for place in &ask.done {
                if let Some(held) = self.assigned.get_mut(&place.partition)
                    // A position that was not read yet is that of a record which a failover has lost.
                    && place.position.1 < held.next
                {
                    held.is_dirty |= held.progress.finish(place.position.1);
                }
            }

            for (place, tries) in &ask.again {
                if let Some(held) = self.assigned.get_mut(&place.partition) {
                    held.progress.try_again(place.position.1, *tries);
                    held.is_dirty = true;
                }
            }

            self.seen = self.shared.notifier.count();
            let room = ask.room.saturating_sub(self.spare.len());

            let mut read: Vec<u32> = self
                .assigned
                .keys()
                .copied()
                .filter(|partition| !ask.leaving.contains(partition))
                .collect();

            if room == 0 {
                read.clear();
            } else if !read.is_empty() {
                self.turn += 1;
                let first = self.turn % read.len();
                read.rotate_left(first);
            }

            let fetched = self.exchange_with(&read, room).await?;
            self.spare.extend(fetched);

            if !self.spare.is_empty() {
                // Only partitions in which nothing was being handled have something to store.
                self.exchange_with(&[], 0).await?;
            }

            let mut entries = if ask.room > 0 {
                mem::take(&mut self.spare)
            } else {
                Vec::new()
            };

            entries.retain(|entry| self.assigned.contains_key(&entry.place.partition));
            Ok(Fetched {
                entries,
                ..Fetched::default()
            })
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            select! {
                () = self.shared.notifier.wait(self.seen) => {}
                () = sleep(OTHERS) => {}
            }
        })
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for held in self.assigned.values_mut() {
                held.progress.give_back();
                held.is_dirty |= !held.is_clean;
            }

            let stored = self.exchange_with(&[], 0).await;
            self.assigned.clear();

            let left = match self.share("leave", Duration::ZERO, &[]).await {
                // The group was removed.
                Err(error) if error.kind() == ErrorKind::Closed => Ok(()),
                left => left.map(drop),
            };

            stored.and(left)
        })
    }

    fn save_attempts(&mut self, attempts: &[(Place, Attempts)]) {
        for (place, attempts) in attempts {
            if let Some(held) = self.assigned.get_mut(&place.partition) {
                held.progress.set_attempts(place.position.1, *attempts);
                held.is_dirty = true;
            }
        }
    }

    fn attempts(&self, place: Place) -> Option<Attempts> {
        self.assigned
            .get(&place.partition)?
            .progress
            .attempts(place.position.1)
    }
}

backends::impl_debug!(PostgresMember { group, id });
