//! Streams in a local folder. Feature `disk`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{
    Disk, Error, ErrorKind, Result,
    rusqlite_0_39::rusqlite::{self, Connection, params},
};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Ask, Attempts, BoxFuture, Capability, Entry, Fetched, Hold, Member, Place, Record, Share, Stream,
    algorithm::progress::Progress,
    dead::check_name,
    groups::{self, CAPACITY, in_use, removed},
    notifier::Notifier,
    record::headers::{decode, encode},
    store::{closed, fail_all},
    telemetry,
};

mod ledger;
mod lock;

pub use ledger::DiskLedger;
use lock::Lock;

const BACKEND: &str = "disk";

/// The name of a row that belongs to no group. It keeps the end of a stream whose groups were all removed.
const END: &str = "";

const STEPS: &[&str] = &[
    "CREATE TABLE streams_entry (
        stream TEXT NOT NULL, position INTEGER NOT NULL, key BLOB NOT NULL, payload BLOB NOT NULL, headers BLOB NOT NULL,
        PRIMARY KEY (stream, position)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE streams_group (
        stream TEXT NOT NULL, name TEXT NOT NULL, progress BLOB NOT NULL, PRIMARY KEY (stream, name)
    ) STRICT, WITHOUT ROWID;",
    "CREATE TABLE streams_handled (
        place INTEGER PRIMARY KEY, inbox TEXT NOT NULL, publisher INTEGER NOT NULL, sequence INTEGER NOT NULL
    ) STRICT;
    CREATE UNIQUE INDEX streams_handled_id ON streams_handled (inbox, publisher, sequence);",
];

/// A stream in a local folder. Appended records survive `kill -9` and a power cut.
///
/// It belongs to one process at a time. Another process that opens it waits for up to 10 s until the first
/// one has ended. It has one partition: of several members of a group, one works and the others stand by. A
/// clone is the same stream.
///
/// ```no_run
/// # async fn f() -> streams::Result<()> {
/// let disk = backends::Disk::open("/var/lib/shop").await?;
/// let orders = streams::DiskStream::open(disk, "orders").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct DiskStream(Arc<Inner>);

struct Inner {
    disk: Disk,
    name: Box<str>,
    /// The position of the next record.
    next: AtomicU64,
    groups: Mutex<Vec<Group>>,
    members: AtomicU64,
    notifier: Notifier,
    origin: Instant,
    is_closed: AtomicBool,
    _lock: Arc<Lock>,
}

struct Group {
    name: Box<str>,
    share: Share,
    progress: Progress,
    /// The next position that the owner of the partition reads.
    next: u64,
    owner: u64,
    is_removed: bool,
}

impl DiskStream {
    /// Opens the stream of this name, or creates it. If this process has already opened it, the result is
    /// another handle on the same stream.
    ///
    /// # Errors
    ///
    /// The errors of the disk; `Unavailable` if another process uses the stream and does not end; `Invalid`
    /// if the name has characters other than letters, digits, dots, dashes, colons and underscores.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(disk: Disk, name: &str) -> Result<Self> {
        check_name(BACKEND, "stream", name)?;
        let lock = Lock::take(disk.folder(), name).await?;
        if let Some(opened) = lock.opened().await {
            return Ok(Self(opened));
        }

        disk.migrate("streams", STEPS).await?;
        let stream = name.to_owned();

        let (mut end, stored) = disk
            .read("open", move |connection| {
                let end: Option<i64> = connection.query_row(
                    "SELECT max(position) FROM streams_entry WHERE stream = ?1",
                    [&stream],
                    |row| row.get(0),
                )?;

                let mut groups =
                    connection.prepare("SELECT name, progress FROM streams_group WHERE stream = ?1")?;
                let groups = groups.query_map([&stream], |row| Ok((row.get(0)?, row.get(1)?)))?;
                let groups: Vec<(String, Vec<u8>)> = groups.collect::<rusqlite::Result<_>>()?;
                Ok((end.map_or(0, |end| number(end) + 1), groups))
            })
            .await?;

        let mut groups = Vec::new();
        for (name, progress) in stored {
            let progress = Progress::decode(&progress).ok_or_else(|| {
                let text = format!("the progress of the group {name} cannot be read");
                Error::new(ErrorKind::Corrupt, BACKEND, "open", text)
            })?;

            // Records that all groups have handled are deleted, and their positions are not reused.
            end = end.max(progress.low());
            if name != END {
                groups.push(Group::new(&name, progress));
            }
        }

        groups
            .iter_mut()
            .for_each(|group| group.progress.limit_suspects(end));

        let new = Arc::new(Inner {
            disk,
            name: name.into(),
            next: AtomicU64::new(end),
            groups: Mutex::new(groups),
            members: AtomicU64::new(0),
            notifier: Notifier::default(),
            origin: Instant::now(),
            is_closed: AtomicBool::new(false),
            _lock: Arc::clone(&lock),
        });

        Ok(Self(lock.keep(new).await))
    }

    /// Deletes the stream with all its groups.
    ///
    /// # Errors
    ///
    /// The errors of the disk.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have deleted it.
    pub async fn remove(&self) -> Result<()> {
        self.0
            .groups
            .lock()
            .iter_mut()
            .for_each(|group| group.is_removed = true);

        let stream = self.0.name.to_string();
        let remove = move |connection: &Connection| {
            connection.execute("DELETE FROM streams_group WHERE stream = ?1", [&stream])?;
            connection
                .execute("DELETE FROM streams_entry WHERE stream = ?1", [&stream])
                .map(drop)
        };

        self.0.disk.write("remove", remove).await
    }
}

impl Group {
    fn new(name: &str, progress: Progress) -> Self {
        let next = progress.low();
        Self {
            name: name.into(),
            share: Share::new(1),
            progress,
            next,
            owner: 0,
            is_removed: false,
        }
    }
}

impl Inner {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Acquire) {
            Err(closed(BACKEND, op))
        } else {
            Ok(())
        }
    }

    fn now(&self) -> u64 {
        self.origin.elapsed().as_nanos() as u64
    }

    /// The position of the oldest record, or of the next one if there are none.
    async fn first(&self, op: &'static str) -> Result<u64> {
        let stream = self.name.to_string();
        let first = self.disk.read(op, move |connection| {
            let query = "SELECT min(position) FROM streams_entry WHERE stream = ?1";
            connection.query_row(query, [&stream], |row| row.get::<_, Option<i64>>(0))
        });

        Ok(first
            .await?
            .map_or_else(|| self.next.load(Ordering::Acquire), number))
    }

    /// Stores the progress of a group, and deletes records that all groups have handled.
    async fn save(&self, group: usize) -> Result<()> {
        let (name, progress, low) = {
            let groups = self.groups.lock();
            if groups[group].is_removed {
                return Err(removed(BACKEND, "ack"));
            }

            (
                groups[group].name.to_string(),
                groups[group].progress.encode(),
                low(&groups),
            )
        };

        let stream = self.name.to_string();
        let write = move |connection: &Connection| {
            connection
                .prepare_cached(
                    "INSERT OR REPLACE INTO streams_group (stream, name, progress) VALUES (?1, ?2, ?3)",
                )?
                .execute(params![stream, name, progress])?;

            connection
                .prepare_cached("DELETE FROM streams_entry WHERE stream = ?1 AND position < ?2")?
                .execute(params![stream, signed(low)])
                .map(drop)
        };

        self.disk.write("ack", write).await
    }
}

/// The position before which all groups have handled everything.
fn low(groups: &[Group]) -> u64 {
    let groups = groups.iter().filter(|group| !group.is_removed);
    groups.map(|group| group.progress.low()).min().unwrap_or(0)
}

fn place_of(groups: &[Group], name: &str) -> Option<usize> {
    groups
        .iter()
        .position(|group| !group.is_removed && *group.name == *name)
}

impl Stream for DiskStream {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND, 1).durable().leases()
    }

    fn name(&self) -> &str {
        &self.0.name
    }

    async fn append(&self, records: Vec<Record>) -> Vec<Result<Place>> {
        let count = records.len();
        if let Err(error) = self.0.open("append") {
            return fail_all(&error, count);
        }

        let shared = Arc::clone(&self.0);
        let write = move |connection: &Connection| {
            let mut insert = connection.prepare_cached(
                "INSERT INTO streams_entry (stream, position, key, payload, headers) VALUES (?1, ?2, ?3, ?4, ?5)",
            )?;

            // Positions follow the order of the writes, so no reader sees a later record first.
            let first = shared.next.fetch_add(count as u64, Ordering::AcqRel);
            for (position, record) in (first..).zip(&records) {
                let key: &[u8] = record.key().map_or(&[], |key| key);
                let payload = &record.payload()[..];
                let headers = encode(record);
                insert.execute(params![&*shared.name, signed(position), key, payload, headers])?;
            }

            Ok(first)
        };

        match self.0.disk.write("append", write).await {
            Ok(first) => {
                self.0.notifier.notify();
                telemetry::appended(BACKEND, &self.0.name, count);
                (first..)
                    .take(count)
                    .map(|position| Ok(Place::numbered(0, position)))
                    .collect()
            }
            Err(error) => fail_all(&error, count),
        }
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        self.0.open("join")?;
        let place = |name: &str| place_of(&self.0.groups.lock(), name);
        let place = match place(group) {
            Some(place) => place,
            None => {
                let first = self.0.first("join").await?;
                // Another call may have created the group meanwhile.
                let place = place(group).unwrap_or_else(|| {
                    let mut groups = self.0.groups.lock();
                    groups.push(Group::new(group, Progress::new(first)));
                    groups.len() - 1
                });

                self.0.save(place).await?;
                place
            }
        };

        Ok(Box::new(DiskMember {
            group: place,
            id: self.0.members.fetch_add(1, Ordering::Relaxed) + 1,
            lease,
            seen: 0,
            is_owner: false,
            is_dirty: false,
            shared: Arc::clone(&self.0),
        }))
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.0.open("waiting")?;
        let end = || self.0.next.load(Ordering::Acquire);

        let open = {
            let groups = self.0.groups.lock();
            place_of(&groups, group).map(|place| groups[place].progress.open(end()))
        };

        let open = match open {
            Some(open) => open,
            None => end().saturating_sub(self.0.first("waiting").await?),
        };
        Ok(telemetry::waiting(BACKEND, &self.0.name, group, open))
    }

    async fn groups(&self) -> Result<Vec<crate::Group>> {
        self.0.open("groups")?;
        let now = self.0.now();
        let end = self.0.next.load(Ordering::Acquire);
        let groups = self.0.groups.lock();

        let there = groups.iter().filter(|group| !group.is_removed);
        let mut all: Vec<_> = there
            .map(
                |Group {
                     name,
                     progress,
                     share,
                     ..
                 }| {
                    crate::Group::new(&**name, progress.open(end), share.count_members(now))
                },
            )
            .collect();

        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    async fn remove_group(&self, name: &str) -> Result<bool> {
        self.0.open("remove_group")?;

        let (place, low, is_last) = {
            let mut groups = self.0.groups.lock();
            let Some(place) = place_of(&groups, name) else {
                return Ok(false);
            };

            if groups[place].share.count_members(self.0.now()) > 0 {
                return Err(in_use(BACKEND, name));
            }

            groups[place].is_removed = true;
            (place, low(&groups), groups.iter().all(|group| group.is_removed))
        };

        let end = Progress::new(self.0.next.load(Ordering::Acquire)).encode();
        let stream = self.0.name.to_string();
        let group = name.to_owned();

        let remove = move |connection: &Connection| {
            connection.execute(
                "DELETE FROM streams_group WHERE stream = ?1 AND name = ?2",
                [&stream, &group],
            )?;

            if is_last {
                let keep =
                    "INSERT OR REPLACE INTO streams_group (stream, name, progress) VALUES (?1, ?2, ?3)";
                connection.execute(keep, params![stream, END, end])?;
            }

            let handled = "DELETE FROM streams_entry WHERE stream = ?1 AND position < ?2";
            connection
                .execute(handled, params![stream, signed(low)])
                .map(drop)
        };

        let removed = self.0.disk.write("remove_group", remove).await;
        if removed.is_err() {
            self.0.groups.lock()[place].is_removed = false;
        }
        removed.map(|()| true)
    }

    async fn health(&self) -> Result<()> {
        self.0.open("health")?;
        self.0.disk.health().await?;
        groups::check(self, CAPACITY).await
    }

    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.notifier.notify();
        Ok(())
    }
}

struct DiskMember {
    shared: Arc<Inner>,
    group: usize,
    id: u64,
    lease: Duration,
    seen: u64,
    /// This member owns the partition.
    is_owner: bool,
    /// The progress has changed since it was stored.
    is_dirty: bool,
}

impl DiskMember {
    /// Stores the progress if it has changed.
    async fn save(&mut self) -> Result<()> {
        if self.is_dirty {
            self.shared.save(self.group).await?;
            self.is_dirty = false;
        }
        Ok(())
    }

    /// Returns the fetched entries to the group, if this member still owns them.
    async fn give_back(&mut self) -> Result<()> {
        {
            let group = &mut self.shared.groups.lock()[self.group];
            if group.owner == self.id && !group.is_removed {
                group.progress.give_back();
                group.owner = 0;
                self.is_dirty = true;
            }
        }

        self.save().await
    }

    /// Reads the next entries, if there are any.
    async fn fetch(&self, room: usize) -> Result<Vec<Entry>> {
        loop {
            let from = {
                let group = &self.shared.groups.lock()[self.group];
                if group.owner != self.id || group.next >= self.shared.next.load(Ordering::Acquire) {
                    return Ok(Vec::new());
                }
                group.next
            };

            let stream = self.shared.name.to_string();
            let read = move |connection: &Connection| {
                let mut select = connection.prepare_cached(
                    "SELECT position, key, payload, headers FROM streams_entry
                     WHERE stream = ?1 AND position >= ?2 ORDER BY position LIMIT ?3",
                )?;

                let rows = select.query_map(params![stream, signed(from), signed(room as u64)], |row| {
                    let key: Vec<u8> = row.get(1)?;
                    let payload: Vec<u8> = row.get(2)?;
                    let record = Record::new(payload).with_key(key);
                    Ok((
                        number(row.get(0)?),
                        decode(record, &Bytes::from(row.get::<_, Vec<u8>>(3)?)),
                    ))
                })?;

                rows.collect::<rusqlite::Result<Vec<_>>>()
            };

            let rows = self.shared.disk.read("take", read).await?;
            let mut groups = self.shared.groups.lock();

            let group = &mut groups[self.group];
            if group.owner != self.id || group.next != from || rows.is_empty() {
                return Ok(Vec::new());
            }

            let mut entries = Vec::with_capacity(rows.len());
            for (position, record) in rows {
                // Missing positions belong to appends that failed.
                group.progress.skip(group.next, position);
                group.next = position + 1;

                if !group.progress.is_done(position) {
                    let tries = group.progress.tries(position);
                    entries.push(Entry {
                        place: Place::numbered(0, position),
                        record,
                        tries,
                    });
                }
            }

            group.progress.hand_out(group.next);
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
    }
}

impl Member for DiskMember {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Hold>> {
        Box::pin(async move {
            self.shared.open("beat")?;
            if !given_up.is_empty() {
                self.give_back().await?;
            }

            let now = self.shared.now();
            let mut groups = self.shared.groups.lock();

            let group = &mut groups[self.group];
            if group.is_removed {
                return Err(removed(BACKEND, "beat"));
            }

            let was_member = group.share.has(self.id);
            let mut hold = group
                .share
                .beat(now, self.id, self.lease.as_nanos() as u64, given_up);

            if !was_member && self.is_owner {
                // Another member may have had the partition. The next answer returns it as a new one.
                hold = Hold::default();
            }

            let is_owner = !hold.partitions.is_empty();
            if is_owner && !self.is_owner {
                (group.owner, group.next) = (self.id, group.progress.low());
                group.progress.take_over();
                // Stored before the first entry is read: if an entry ends the process, the next one has to
                // count that attempt.
                group.progress.attend();
                self.is_dirty = true;
            }

            self.is_owner = is_owner;
            Ok(hold)
        })
    }

    fn exchange<'a>(&'a mut self, ask: &'a Ask) -> BoxFuture<'a, Result<Fetched>> {
        Box::pin(async move {
            {
                let progress = &mut self.shared.groups.lock()[self.group].progress;
                ask.done
                    .iter()
                    .for_each(|place| _ = progress.finish(place.position.1));
                ask.again
                    .iter()
                    .for_each(|(place, tries)| progress.try_again(place.position.1, *tries));
            }

            self.is_dirty |= !ask.done.is_empty() || !ask.again.is_empty();
            self.save().await?;
            self.shared.open("take")?;
            self.seen = self.shared.notifier.count();

            let room = if ask.leaving.is_empty() { ask.room } else { 0 };
            let entries = if room > 0 {
                self.fetch(room).await?
            } else {
                Vec::new()
            };

            Ok(Fetched {
                entries,
                ..Fetched::default()
            })
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.notifier.wait(self.seen))
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let saved = self.give_back().await;
            self.shared.groups.lock()[self.group].share.leave(self.id);
            saved
        })
    }

    fn save_attempts(&mut self, attempts: &[(Place, Attempts)]) {
        let group = &mut self.shared.groups.lock()[self.group];
        if group.owner == self.id {
            attempts
                .iter()
                .for_each(|(place, attempts)| group.progress.set_attempts(place.position.1, *attempts));
            self.is_dirty = true;
        }
    }

    fn attempts(&self, place: Place) -> Option<Attempts> {
        self.shared.groups.lock()[self.group]
            .progress
            .attempts(place.position.1)
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn number(signed: i64) -> u64 {
    u64::try_from(signed).unwrap_or(0)
}

backends::impl_debug!(DiskMember { id });

backends::impl_debug!(DiskStream {
    name: 0.name,
    disk: 0.disk
});
