use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use clock::Time;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Ask, Attempts, BoxFuture, Capability, Entry, Fetched, Group, Hold, Member, Place, Record, Share, Stream,
    algorithm::progress::Progress,
    groups::{self, CAPACITY, in_use, removed},
    notifier::Notifier,
    store::closed,
    telemetry,
};

const BACKEND: &str = "memory";
const PARTITIONS: u32 = 16;

/// An in-memory stream. A clone is the same stream.
///
/// It has 16 partitions and room for 1,048,576 records that some group has not handled, unless created by
/// [`sized`](Self::sized). Further records are refused as `Overloaded`.
#[derive(Clone)]
pub struct Memory(Arc<Inner>);

struct Inner {
    name: Box<str>,
    capacity: usize,
    partitions: Box<[Mutex<Log>]>,
    /// The index of a group is the same in all partitions.
    groups: Mutex<Vec<GroupMembers>>,
    /// Number of records in the stream.
    kept: AtomicUsize,
    /// Distributes records without a key over the partitions.
    rotation: AtomicU64,
    members: AtomicU64,
    notifier: Notifier,
    origin: Instant,
    is_closed: AtomicBool,
}

struct GroupMembers {
    name: Box<str>,
    share: Share,
    is_removed: bool,
}

/// A partition.
#[derive(Default)]
struct Log {
    /// The number of the oldest record.
    first: u64,
    records: VecDeque<Record>,
    groups: Vec<Cursor>,
}

/// The progress of a group in a partition.
struct Cursor {
    progress: Progress,
    /// The next record that the owner of the partition reads.
    next: u64,
    owner: u64,
    is_removed: bool,
}

impl Memory {
    /// An empty stream.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self::sized(name, PARTITIONS, CAPACITY)
    }

    /// An empty stream with this many partitions, and room for `capacity` unhandled records.
    #[must_use]
    pub fn sized(name: &str, partitions: u32, capacity: usize) -> Self {
        Self(Arc::new(Inner {
            name: name.into(),
            capacity,
            partitions: (0..partitions.max(1)).map(|_| Mutex::default()).collect(),
            groups: Mutex::default(),
            kept: AtomicUsize::new(0),
            rotation: AtomicU64::new(0),
            members: AtomicU64::new(0),
            notifier: Notifier::default(),
            origin: Instant::now(),
            is_closed: AtomicBool::new(false),
        }))
    }

    /// Appends a record without waiting.
    ///
    /// # Errors
    ///
    /// `Overloaded` if the stream is full, `Closed` after [`close`](Stream::close).
    pub fn try_append(&self, record: Record) -> Result<Place> {
        self.0.open("append")?;
        let place = self.0.append(record)?;
        self.0.notifier.notify();
        Ok(place)
    }
}

impl Inner {
    fn open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Acquire) {
            Err(closed(BACKEND, op))
        } else {
            Ok(())
        }
    }

    fn append(&self, record: Record) -> Result<Place> {
        if self.kept.fetch_add(1, Ordering::Relaxed) >= self.capacity {
            self.kept.fetch_sub(1, Ordering::Relaxed);
            let text = format!(
                "{} records wait to be handled: `groups` lists the groups that they wait for",
                self.capacity
            );
            return Err(Error::new(ErrorKind::Overloaded, BACKEND, "append", text));
        }

        let lane = match record.lane() {
            0 => self.rotation.fetch_add(1, Ordering::Relaxed),
            lane => lane,
        };

        let partition = lane % self.partitions.len() as u64;
        let mut log = self.partitions[partition as usize].lock();
        log.records.push_back(record);
        Ok(Place::numbered(partition as u32, log.end() - 1))
    }

    /// The index of a group, which is created if it is new.
    fn group(&self, name: &str) -> usize {
        let mut groups = self.groups.lock();
        if let Some(place) = place_of(&groups, name) {
            return place;
        }

        for log in &self.partitions {
            let mut log = log.lock();
            let progress = Progress::new(log.first);

            log.groups.push(Cursor {
                progress,
                next: 0,
                owner: 0,
                is_removed: false,
            });
        }

        let share = Share::new(self.partitions.len() as u32);
        groups.push(GroupMembers {
            name: name.into(),
            share,
            is_removed: false,
        });

        groups.len() - 1
    }

    /// How many records a group has not handled; all records if there is no group.
    fn open_to(&self, group: Option<usize>) -> u64 {
        let open = |log: &Mutex<Log>| {
            let log = log.lock();
            group.map_or(log.records.len() as u64, |group| {
                log.groups[group].progress.open(log.end())
            })
        };

        self.partitions.iter().map(open).sum()
    }

    fn now(&self) -> u64 {
        self.origin.elapsed().as_nanos() as u64
    }

    fn groups(&self) -> Vec<Group> {
        let now = self.now();
        let groups = self.groups.lock();

        let there = groups.iter().enumerate().filter(|(_, group)| !group.is_removed);
        let mut all: Vec<_> = there
            .map(|(place, GroupMembers { name, share, .. })| {
                Group::new(&**name, self.open_to(Some(place)), share.count_members(now))
            })
            .collect();

        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        all
    }
}

fn place_of(groups: &[GroupMembers], name: &str) -> Option<usize> {
    groups
        .iter()
        .position(|group| !group.is_removed && *group.name == *name)
}

impl Log {
    fn end(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// Reads the next records for the owner of the partition.
    fn read(&mut self, group: usize, partition: u32, most: usize, entries: &mut Vec<Entry>) {
        let end = self.end();
        let cursor = &mut self.groups[group];

        let most = entries.len() + most;
        while cursor.next < end && entries.len() < most {
            let number = cursor.next;
            cursor.next += 1;

            if !cursor.progress.is_done(number) {
                let record = self.records[(number - self.first) as usize].clone();
                let tries = cursor.progress.tries(number);

                entries.push(Entry {
                    place: Place::numbered(partition, number),
                    record,
                    tries,
                });
            }
        }

        cursor.progress.hand_out(cursor.next);
    }

    /// Deletes records that all groups have handled, and returns how many.
    fn trim(&mut self) -> usize {
        let groups = self.groups.iter().filter(|cursor| !cursor.is_removed);
        let low = groups
            .map(|cursor| cursor.progress.low())
            .min()
            .unwrap_or(self.first);
        let count = low.min(self.end()).saturating_sub(self.first) as usize;
        self.records.drain(..count);
        self.first += count as u64;
        count
    }
}

impl Stream for Memory {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND, self.0.partitions.len() as u32).leases()
    }

    fn name(&self) -> &str {
        &self.0.name
    }

    async fn append(&self, records: Vec<Record>) -> Vec<Result<Place>> {
        let append = |record| self.0.open("append").and_then(|()| self.0.append(record));
        let appended: Vec<_> = records.into_iter().map(append).collect();
        self.0.notifier.notify();
        telemetry::appended(BACKEND, &self.0.name, appended.iter().flatten().count());
        appended
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        self.0.open("join")?;

        Ok(Box::new(MemoryMember {
            group: self.0.group(group),
            id: self.0.members.fetch_add(1, Ordering::Relaxed) + 1,
            lease,
            held: Vec::new(),
            seen: 0,
            rotation: 0,
            shared: Arc::clone(&self.0),
        }))
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.0.open("waiting")?;
        let place = place_of(&self.0.groups.lock(), group);

        Ok(telemetry::waiting(
            BACKEND,
            &self.0.name,
            group,
            self.0.open_to(place),
        ))
    }

    async fn groups(&self) -> Result<Vec<Group>> {
        self.0.open("groups")?;
        Ok(self.0.groups())
    }

    async fn remove_group(&self, name: &str) -> Result<bool> {
        self.0.open("remove_group")?;
        let now = self.0.now();

        let mut groups = self.0.groups.lock();
        let Some(place) = place_of(&groups, name) else {
            return Ok(false);
        };

        if groups[place].share.count_members(now) > 0 {
            return Err(in_use(BACKEND, name));
        }

        groups[place].is_removed = true;

        for log in &self.0.partitions {
            let mut log = log.lock();
            let end = log.end();
            let cursor = &mut log.groups[place];
            cursor.is_removed = true;
            cursor.progress = Progress::new(end);
            self.0.kept.fetch_sub(log.trim(), Ordering::Relaxed);
        }

        Ok(true)
    }

    async fn health(&self) -> Result<()> {
        self.0.open("health")?;
        groups::check(self, self.0.capacity).await
    }

    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.notifier.notify();
        Ok(())
    }
}

struct MemoryMember {
    shared: Arc<Inner>,
    group: usize,
    id: u64,
    lease: Duration,
    held: Vec<u32>,
    /// The count of the notifier before the last look.
    seen: u64,
    rotation: usize,
}

impl MemoryMember {
    fn log(&self, partition: u32) -> &Mutex<Log> {
        &self.shared.partitions[partition as usize]
    }

    /// Gives up partitions of which no entries are held.
    fn give_back(&self, partitions: &[u32]) {
        for partition in partitions {
            let cursor = &mut self.log(*partition).lock().groups[self.group];
            if cursor.owner == self.id {
                cursor.progress.give_back();
            }
        }
    }

    fn heartbeat(&mut self, given_up: &[u32]) -> Result<Hold> {
        self.give_back(given_up);
        let now = self.shared.now();
        let lease = self.lease.as_nanos() as u64;

        let hold = {
            let GroupMembers {
                share, is_removed, ..
            } = &mut self.shared.groups.lock()[self.group];

            if *is_removed {
                return Err(removed(BACKEND, "beat"));
            }

            let was_member = share.has(self.id);
            let hold = share.beat(now, self.id, lease, given_up);

            // Other members may have had the partitions. The next answer returns them as new ones.
            if was_member || self.held.is_empty() {
                hold
            } else {
                Hold::default()
            }
        };

        for partition in hold
            .partitions
            .iter()
            .filter(|partition| !self.held.contains(partition))
        {
            let cursor = &mut self.log(*partition).lock().groups[self.group];
            (cursor.owner, cursor.next) = (self.id, cursor.progress.low());
            cursor.progress.take_over();
        }

        self.held.clone_from(&hold.partitions);
        Ok(hold)
    }

    fn settle(&self, ask: &Ask) {
        for place in &ask.done {
            self.log(place.partition).lock().groups[self.group]
                .progress
                .finish(place.position.1);
        }

        for (place, tries) in &ask.again {
            self.log(place.partition).lock().groups[self.group]
                .progress
                .try_again(place.position.1, *tries);
        }

        if !ask.done.is_empty() {
            let trimmed: usize = self
                .held
                .iter()
                .map(|partition| self.log(*partition).lock().trim())
                .sum();
            self.shared.kept.fetch_sub(trimmed, Ordering::Relaxed);
        }
    }

    fn fetch(&mut self, ask: &Ask) -> Vec<Entry> {
        let mut entries = Vec::new();
        let count = self.held.len();
        for step in 0..count {
            // Partitions get equal parts. Later ones also get what the earlier ones did not use.
            self.rotation = (self.rotation + 1) % count;
            let partition = self.held[self.rotation];

            let most = (ask.room - entries.len()).div_ceil(count - step);
            if most == 0 || ask.leaving.contains(&partition) {
                continue;
            }

            let mut log = self.log(partition).lock();
            if log.groups[self.group].owner == self.id {
                log.read(self.group, partition, most, &mut entries);
            }
        }

        entries
    }
}

impl Member for MemoryMember {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Hold>> {
        Box::pin(async move { self.shared.open("beat").and_then(|()| self.heartbeat(given_up)) })
    }

    fn exchange<'a>(&'a mut self, ask: &'a Ask) -> BoxFuture<'a, Result<Fetched>> {
        Box::pin(async move {
            self.settle(ask);
            self.shared.open("take")?;
            self.seen = self.shared.notifier.count();
            Ok(Fetched {
                entries: self.fetch(ask),
                ..Fetched::default()
            })
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.notifier.wait(self.seen))
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.give_back(&self.held);
            self.shared.groups.lock()[self.group].share.leave(self.id);
            self.held.clear();
            Ok(())
        })
    }

    fn save_attempts(&mut self, attempts: &[(Place, Attempts)]) {
        for (place, attempts) in attempts
            .iter()
            .filter(|(place, _)| self.held.contains(&place.partition))
        {
            let cursor = &mut self.log(place.partition).lock().groups[self.group];
            if cursor.owner == self.id {
                cursor.progress.set_attempts(place.position.1, *attempts);
            }
        }
    }

    fn attempts(&self, place: Place) -> Option<Attempts> {
        let log = self.shared.partitions.get(place.partition as usize)?.lock();
        log.groups[self.group].progress.attempts(place.position.1)
    }

    /// Tokio's clock, which tests can pause.
    fn now(&self) -> Time {
        Time::from_nanos(self.shared.now())
    }
}

backends::impl_debug!(MemoryMember { id, held });

backends::impl_debug!(Memory {
    name: 0.name,
    kept: 0.kept
});
