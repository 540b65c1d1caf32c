//! A member of a group, on the server's own consumer groups.

use std::{fmt::Write as _, mem, sync::Arc, time::Duration};

use ::redis::{Cmd, Value, cmd};
use backends::{
    Error, Result,
    redis_1::{Batch, is_unknown_script, kit},
};
use futures_util::{StreamExt as _, stream::FuturesOrdered};
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{Inner, attempts::AttemptHash, code, is_full, reply};
use crate::{Ask, Attempts, BoxFuture, Entry, Fetched, Hold, Member, Place, Position, Record};

pub(super) struct RedisMember {
    shared: Arc<Inner>,
    group: Box<str>,
    /// Its consumer name in the group.
    name: String,
    lease: Duration,
    /// When it joined, by the server's clock.
    since: Option<u64>,
    assigned: Vec<AssignedPartition>,
    /// Entries of other members that are being claimed. If the answer was lost, they may belong to this
    /// member already.
    claiming: Vec<Place>,
    /// Entries that arrived with a call that otherwise failed.
    spare: Fetched,
    /// The count of the notifier before the last look, and whether that look found nothing.
    seen: u64,
    is_quiet: bool,
    /// How long to wait for the next look without a notification. It doubles.
    pause: Duration,
    next_look: Instant,
    next_tidy: Instant,
    /// The partition that is read first. It changes with each read.
    rotation: usize,
}

/// A partition that the member owns.
#[derive(Debug)]
struct AssignedPartition {
    number: u32,
    /// Pending entries from this position on are still to be claimed; `None` once all are claimed.
    unclaimed: Option<Position>,
    /// The last entry that was received. Later entries that are pending under this member's name were in a
    /// lost answer.
    last: Option<Position>,
    attempts: AttemptHash,
}

/// A pending entry that was claimed.
struct Claimed {
    place: Place,
    tries: u32,
    /// `None` if the entry was deleted.
    record: Option<Record>,
}

/// Commands that are sent together.
#[derive(Default)]
struct CommandGroup {
    batch: Batch,
    purposes: Vec<Purpose>,
}

/// The purpose of a command.
enum Purpose {
    Acks(Vec<Place>),
    Note,
    SaveAttempts(u32),
    DeleteAttempts,
    Entries(u32),
}

/// The commands of an exchange, and those that failed.
struct Failures {
    count: usize,
    failed: usize,
    last: Option<Error>,
    is_noted: bool,
}

const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(64);
const TIDY_EVERY: Duration = Duration::from_secs(1);
/// The server removes a member without entries after this time of silence, in milliseconds.
pub(super) const FORGOTTEN: &str = "60000";
/// Pending entries of a partition that are claimed at once.
const PAGE: usize = 128;
/// From this many entries on, a read is split into several parts.
const MUCH: usize = 512;
const PARTS: usize = 4;

impl CommandGroup {
    fn push(&mut self, command: &Cmd, purpose: Purpose) {
        self.batch.push(command);
        self.purposes.push(purpose);
    }
}

impl RedisMember {
    pub(super) fn new(shared: Arc<Inner>, group: &str, name: String, lease: Duration) -> Self {
        let now = Instant::now();
        Self {
            shared,
            group: group.into(),
            name,
            lease,
            since: None,
            assigned: Vec::new(),
            claiming: Vec::new(),
            spare: Fetched::default(),
            seen: 0,
            is_quiet: false,
            pause: FIRST_PAUSE,
            next_look: now,
            next_tidy: now + TIDY_EVERY,
            rotation: 0,
        }
    }

    /// A command on a partition and the group.
    fn command(&self, name: &str, partition: u32) -> Cmd {
        let mut command = cmd(name);
        command
            .arg(&self.shared.keys[partition as usize])
            .arg(&*self.group);
        command
    }

    /// The partitions of the member, and when it joined.
    async fn share(&mut self, lease: Duration, given_up: &[u32]) -> Result<(Hold, u64)> {
        let Inner {
            redis, share, keys, ..
        } = &*self.shared;

        let fixed = [
            String::new(),
            self.name.clone(),
            lease.as_millis().to_string(),
            keys.len().to_string(),
        ];

        let arguments: Vec<_> = fixed
            .into_iter()
            .chain(given_up.iter().map(u32::to_string))
            .collect();
        let held = share
            .run(redis, &[self.shared.group_key(&self.group)], &arguments)
            .await?;
        let numbers = kit::numbers(&held).unwrap_or_default();

        let unlike = || Error::unlike(redis.backend(), "beat");
        let [since, count, rest @ ..] = &numbers[..] else {
            return Err(unlike());
        };

        let (partitions, leaving) = rest.split_at_checked(*count as usize).ok_or_else(unlike)?;
        let list = |numbers: &[u64]| numbers.iter().map(|number| *number as u32).collect();

        Ok((
            Hold {
                partitions: list(partitions),
                leaving: list(leaving),
            },
            *since,
        ))
    }

    /// Deletes what all groups have handled, and looks for entries that a previous owner has read after it
    /// lost the partition.
    async fn tidy(&mut self) -> Result<()> {
        self.next_tidy = Instant::now() + TIDY_EVERY;
        let shared = &*self.shared;

        let mut batch = Batch::with_capacity(2 * self.assigned.len());
        for held in &self.assigned {
            batch.push(&self.command("XPENDING", held.number));
            batch.push(
                &shared
                    .trim
                    .by_hash(&[&shared.keys[held.number as usize]], &FORGOTTEN),
            );
        }

        let mut replies = shared.send("beat", &batch).await?.into_iter();
        let mut unknown = Vec::new();
        for held in &mut self.assigned {
            let (Some(pending), Some(trimmed)) = (replies.next(), replies.next()) else {
                break;
            };

            if let Ok(pending) = pending
                && held.unclaimed.is_none()
            {
                if reply::has_others(&pending, self.name.as_bytes()) {
                    held.unclaimed = Some(Position::default());
                } else if reply::last_pending(&pending) > held.last {
                    held.look_again();
                }
            }

            if trimmed.is_err_and(|error| is_unknown_script(&error)) {
                unknown.push(held.number);
            }
        }

        for partition in unknown {
            shared
                .trim
                .run(&shared.redis, &[&shared.keys[partition as usize]], &FORGOTTEN)
                .await?;
        }

        Ok(())
    }

    /// Claims the pending entries of new partitions, oldest first: those that this member received before,
    /// and those of dead members. On a cluster, partitions whose server does not answer are tried again
    /// later.
    async fn claim(&mut self, ask: &Ask) -> Result<()> {
        let (mut down, mut last) = self.load_attempts().await?;
        while self.spare.entries.len() < ask.room {
            let is_open = |held: &&AssignedPartition| {
                let is_out = ask.leaving.contains(&held.number) || down.contains(&held.number);
                held.unclaimed.is_some() && !is_out
            };

            let open: Vec<&AssignedPartition> = self.assigned.iter().filter(is_open).collect();
            if open.is_empty() {
                break;
            }

            let mut batch = Batch::with_capacity(open.len());
            for held in &open {
                let from = held.unclaimed.unwrap_or_default().to_string();
                batch.push(self.command("XPENDING", held.number).arg(from).arg("+").arg(PAGE));
            }

            let mut wanted = Vec::new();
            let mut cursors = Vec::new();

            let open: Vec<u32> = open.iter().map(|held| held.number).collect();
            for (partition, reply) in open.into_iter().zip(self.shared.send("take", &batch).await?) {
                let read = reply.and_then(|reply| reply::pending(&reply).ok_or_else(|| self.unlike()));
                let pending = match read {
                    Ok(pending) => pending,
                    Err(error) => {
                        down.push(partition);
                        last = Some(error);
                        continue;
                    }
                };

                let end = pending.last().filter(|_| pending.len() == PAGE);
                cursors.push((partition, end.map(|(position, ..)| position.next())));
                wanted.extend(pending.into_iter().filter_map(|(position, consumer, count)| {
                    let place = Place { partition, position };
                    Some((place, self.tries(place, &consumer, count)?))
                }));
            }

            let mut claims = Batch::with_capacity(2 * wanted.len());
            for (place, _) in &wanted {
                let mut claim = self.command("XCLAIM", place.partition);
                claims.push(claim.arg(&self.name).arg(0).arg(id(*place)).arg("JUSTID"));
                let key = &self.shared.keys[place.partition as usize];
                claims.push(cmd("XRANGE").arg(key).arg(id(*place)).arg(id(*place)));
            }

            self.claiming.extend(wanted.iter().map(|(place, _)| *place));
            let mut replies = self.shared.send("take", &claims).await?.into_iter();

            let mut claimed = Vec::with_capacity(wanted.len());
            for (place, tries) in wanted {
                let (Some(owned), Some(range)) = (replies.next(), replies.next()) else {
                    break;
                };

                let read = owned
                    .and(range)
                    .and_then(|it| reply::range(it).ok_or_else(|| self.unlike()));

                match read {
                    Ok(mut entry) => {
                        let record = entry.pop().map(|(_, record)| record);
                        claimed.push(Claimed { place, tries, record });
                    }
                    Err(error) => {
                        down.push(place.partition);
                        last = Some(error);
                    }
                }
            }

            self.claiming.retain(|place| down.contains(&place.partition));
            cursors.retain(|(partition, _)| !down.contains(partition));
            claimed.retain(|it| !down.contains(&it.place.partition));
            self.take_claimed(claimed, &cursors).await?;
        }

        match last {
            Some(error) if code(&error) == Some("NOGROUP") => self.begin_anew().await,
            Some(error) if self.assigned.iter().all(|held| down.contains(&held.number)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Creates the stream and the group again after another program has deleted them. Nothing is pending
    /// then.
    async fn begin_anew(&mut self) -> Result<()> {
        self.shared.make_group(&self.group).await?;

        for held in &mut self.assigned {
            held.unclaimed = None;
            held.last = Some(Position::default());
            held.attempts.finish_takeover();
        }

        Ok(())
    }

    /// Reads the attempts of new partitions. Returns the partitions for which that failed, and the last
    /// error.
    async fn load_attempts(&mut self) -> Result<(Vec<u32>, Option<Error>)> {
        let mut batch = Batch::default();
        for held in self.assigned.iter().filter(|held| !held.attempts.is_loaded()) {
            held.attempts
                .load_commands(&self.name)
                .iter()
                .for_each(|command| _ = batch.push(command));
        }

        let mut failed = Vec::new();
        let mut last = None;
        if batch.is_empty() {
            return Ok((failed, last));
        }

        let backend = self.shared.backend();
        let mut replies = self.shared.send("take", &batch).await?.into_iter();
        for held in self.assigned.iter_mut().filter(|held| !held.attempts.is_loaded()) {
            let (Some(fields), Some(deleted)) = (replies.next(), replies.next()) else {
                break;
            };

            let loaded = deleted.and(fields).map(|fields| held.attempts.load(&fields));
            if let Err(error) = loaded.and_then(|loaded| loaded.ok_or_else(|| Error::unlike(backend, "take")))
            {
                failed.push(held.number);
                last = Some(error);
            }
        }

        Ok((failed, last))
    }

    /// Stores the attempts of partitions, and that their other pending entries have reached no handler.
    async fn release(&mut self, is_released: impl Fn(u32) -> bool) -> Result<()> {
        let mut batch = Batch::default();
        for mut held in self.assigned.extract_if(.., |held| is_released(held.number)) {
            if let Some(delete) = held.attempts.take_delete_command() {
                batch.push(&delete);
            }
            batch.push(&held.attempts.release_command(&self.name));
        }

        if batch.is_empty() {
            return Ok(());
        }

        // If this fails, the entries count as after a crash.
        self.shared
            .send("leave", &batch)
            .await?
            .into_iter()
            .try_for_each(|reply| reply.map(drop))
    }

    /// The `tries` of a pending entry; `None` if it is being handled here.
    fn tries(&mut self, place: Place, consumer: &[u8], deliveries: u32) -> Option<u32> {
        let held = find(&mut self.assigned, place.partition)?;
        let is_own = consumer == self.name.as_bytes();

        if is_own && self.claiming.contains(&place) {
            // The answer to its claim was lost.
            return Some(held.attempts.tries(place.position));
        }

        if is_own && !held.attempts.is_taking_over() {
            // Beyond the last entry, the answer to a read was lost.
            return (held.last < Some(place.position)).then_some(0);
        }
        Some(held.attempts.inherit(place.position, consumer, deliveries))
    }

    /// Adds claimed entries, and stores from where to continue.
    async fn take_claimed(
        &mut self,
        claimed: Vec<Claimed>,
        cursors: &[(u32, Option<Position>)],
    ) -> Result<()> {
        let mut gone = Batch::default();
        for Claimed { place, tries, record } in claimed {
            match record {
                Some(record) => self.spare.entries.push(Entry { place, record, tries }),
                None => {
                    self.spare.lost += 1;
                    self.forget_attempts(&[place]);
                    gone.push(self.command("XACK", place.partition).arg(id(place)));
                }
            }

            self.note_last(place);
        }

        for (partition, cursor) in cursors {
            if let Some(held) = self.assigned.iter_mut().find(|held| held.number == *partition) {
                held.unclaimed = *cursor;
                held.last.get_or_insert_default();
                if cursor.is_none() {
                    held.attempts.finish_takeover();
                }
            }
        }

        if !gone.is_empty() {
            self.shared.send("ack", &gone).await?;
        }
        Ok(())
    }

    /// Acknowledges entries, stores new attempts and reads new entries, all in one round trip.
    async fn send_commands(&mut self, ask: &Ask) -> Result<()> {
        let seen = self.shared.notifier.count();
        let reads = self.reads(ask, seen);
        if reads.is_empty()
            && self
                .assigned
                .iter()
                .all(|held| ask.leaving.contains(&held.number))
        {
            // The notification was for other members. If this one kept waiting for one, it would wake up
            // again and again.
            self.seen = seen;
        }

        let parts = self.parts(ask, &reads);
        let shared = Arc::clone(&self.shared);

        let mut in_flight = FuturesOrdered::new();
        for CommandGroup { batch, .. } in parts.iter().filter(|part| !part.batch.is_empty()) {
            in_flight.push_back(shared.send("take", batch));
        }

        let before = self.spare.entries.len();
        let mut found = Failures {
            count: 0,
            failed: 0,
            last: None,
            is_noted: true,
        };

        // Parse the reply to a part while the server works on the next one.
        for CommandGroup { purposes, .. } in parts.iter().filter(|part| !part.batch.is_empty()) {
            let Some(replies) = in_flight.next().await else {
                break;
            };

            let mut replies = replies
                .map_err(|error| found.last = Some(error))
                .unwrap_or_default()
                .into_iter();

            for purpose in purposes {
                found.count += 1;
                let seen = replies.next().map(|reply| self.handle_reply(purpose, reply));
                if matches!(seen, Some(Ok(()))) {
                    continue;
                }

                found.failed += 1;

                match purpose {
                    Purpose::Acks(places) => self.spare.unsettled.extend(places),
                    Purpose::Note => found.is_noted = false,
                    // A full server still counts deliveries. If retries waited for room, none would be made.
                    Purpose::SaveAttempts(_) if matches!(&seen, Some(Err(error)) if is_full(error)) => {}
                    // Retries must not start before they are stored. Other attempts go with the next
                    // exchange.
                    Purpose::SaveAttempts(_) => found.is_noted &= ask.again.is_empty(),
                    Purpose::DeleteAttempts => {}
                    // The server may have delivered entries in the lost answer.
                    Purpose::Entries(partition) => {
                        let held = self.assigned.iter_mut().find(|held| held.number == *partition);
                        held.into_iter().for_each(AssignedPartition::look_again);
                    }
                }

                found.last = seen.and_then(Result::err).or_else(|| found.last.take());
            }
        }

        if !reads.is_empty() {
            self.seen = seen;
            self.is_quiet = self.spare.entries.len() == before;

            self.pause = if self.is_quiet {
                (self.pause * 2).min(LONGEST_PAUSE)
            } else {
                FIRST_PAUSE
            };

            self.next_look = Instant::now() + self.pause;
        }

        match found.last {
            Some(error) if code(&error) == Some("NOGROUP") => self.begin_anew().await,
            // On a cluster, the other partitions continue.
            Some(error) if found.failed == found.count || !found.is_noted => Err(error),
            _ => Ok(()),
        }
    }

    /// The commands of an exchange, in several parts if there is much to read.
    fn parts(&mut self, ask: &Ask, reads: &[(u32, usize)]) -> Vec<CommandGroup> {
        let room: usize = reads.iter().map(|(_, count)| count).sum();
        let count = if room >= MUCH { PARTS } else { 1 };

        let mut parts: Vec<CommandGroup> = (0..count).map(|_| CommandGroup::default()).collect();
        for (place, tries) in &ask.again {
            let mut note = self.command("XCLAIM", place.partition);
            note.arg(&self.name)
                .arg(0)
                .arg(id(*place))
                .arg("RETRYCOUNT")
                .arg(*tries)
                .arg("JUSTID");

            parts[0].push(&note, Purpose::Note);
        }

        let mut done = ask.done.clone();
        done.sort_unstable_by_key(|place| place.partition);

        let mut text = String::with_capacity(48);
        for (index, same) in done
            .chunk_by(|one, other| one.partition == other.partition)
            .enumerate()
        {
            let mut ack = self.command("XACK", same[0].partition);
            for Place { position, .. } in same {
                text.clear();
                let _ = write!(text, "{position}");
                ack.arg(&text);
            }

            parts[index % count].push(&ack, Purpose::Acks(same.to_vec()));
        }

        self.forget_attempts(&ask.done);

        for held in &mut self.assigned {
            if let Some(save) = held.attempts.save_command() {
                parts[0].push(&save, Purpose::SaveAttempts(held.number));
            }
            if let Some(delete) = held.attempts.take_delete_command() {
                parts[count - 1].push(&delete, Purpose::DeleteAttempts);
            }
        }

        for (index, (partition, most)) in reads.iter().enumerate() {
            let mut read = cmd("XREADGROUP");
            read.arg("GROUP")
                .arg(&*self.group)
                .arg(&self.name)
                .arg("COUNT")
                .arg(*most);

            read.arg("STREAMS")
                .arg(&self.shared.keys[*partition as usize])
                .arg(">");
            parts[index * count / reads.len()].push(&read, Purpose::Entries(*partition));
        }

        parts
    }

    /// Handles the reply to a command.
    fn handle_reply(&mut self, purpose: &Purpose, reply: Result<Value>) -> Result<()> {
        let reply = reply?;
        match purpose {
            Purpose::Entries(partition) => {
                let new = reply::read(reply).ok_or_else(|| self.unlike())?;
                if let Some((position, _)) = new.last() {
                    self.note_last(Place {
                        partition: *partition,
                        position: *position,
                    });
                }

                self.spare
                    .entries
                    .extend(new.into_iter().map(|(position, record)| Entry {
                        place: Place {
                            partition: *partition,
                            position,
                        },
                        record,
                        tries: 0,
                    }));
            }
            Purpose::SaveAttempts(partition) => {
                find(&mut self.assigned, *partition)
                    .into_iter()
                    .for_each(|held| held.attempts.saved());
            }
            Purpose::Acks(_) | Purpose::Note | Purpose::DeleteAttempts => {}
        }

        Ok(())
    }

    /// How many entries to read from which partitions. Empty if the last look found nothing and there was no
    /// notification since.
    fn reads(&mut self, ask: &Ask, seen: u64) -> Vec<(u32, usize)> {
        let room = ask.room.saturating_sub(self.spare.entries.len());
        if room == 0 || self.is_quiet && seen == self.seen && Instant::now() < self.next_look {
            return Vec::new();
        }

        let is_open =
            |held: &&AssignedPartition| held.unclaimed.is_none() && !ask.leaving.contains(&held.number);

        let mut open: Vec<u32> = self
            .assigned
            .iter()
            .filter(is_open)
            .map(|held| held.number)
            .collect();

        let count = open.len().max(1);
        // The first ones get the remainder.
        self.rotation = (self.rotation + 1) % count;
        open.rotate_left(self.rotation);

        let parts = (0..count).map(|place| (room + count - 1 - place) / count);
        open.into_iter()
            .zip(parts)
            .filter(|(_, part)| *part > 0)
            .collect()
    }

    fn forget_attempts(&mut self, done: &[Place]) {
        for held in self.assigned.iter_mut().filter(|held| !held.attempts.is_empty()) {
            let own = done.iter().filter(|place| place.partition == held.number);
            own.for_each(|place| held.attempts.remove(place.position));
        }
    }

    fn note_last(&mut self, place: Place) {
        let held = self
            .assigned
            .iter_mut()
            .find(|held| held.number == place.partition);
        held.into_iter()
            .for_each(|held| held.last = held.last.max(Some(place.position)));
    }

    fn unlike(&self) -> Error {
        Error::unlike(self.shared.backend(), "take")
    }
}

impl AssignedPartition {
    /// Claims what is pending behind the last received entry before anything else is read.
    fn look_again(&mut self) {
        let from = self.last.map_or(Position::default(), Position::next);
        self.unclaimed = Some(self.unclaimed.map_or(from, |unclaimed| unclaimed.min(from)));
    }
}

fn find(assigned: &mut [AssignedPartition], partition: u32) -> Option<&mut AssignedPartition> {
    assigned.iter_mut().find(|held| held.number == partition)
}

fn id(place: Place) -> String {
    place.position.to_string()
}

impl Member for RedisMember {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Hold>> {
        Box::pin(async move {
            self.shared.open("beat")?;
            self.release(|partition| given_up.contains(&partition)).await?;

            let (mut hold, since) = self.share(self.lease, given_up).await?;
            if self.since.replace(since) != Some(since) && !self.assigned.is_empty() {
                // Other members may have had the partitions. The next answer returns them as new ones.
                hold = Hold::default();
            }

            self.assigned
                .retain(|held| hold.partitions.contains(&held.number));
            self.claiming
                .retain(|place| hold.partitions.contains(&place.partition));

            for number in &hold.partitions {
                if !self.assigned.iter().any(|held| held.number == *number) {
                    let unclaimed = Some(Position::default());
                    let attempts = AttemptHash::new(self.shared.attempts_key(&self.group, *number));

                    self.assigned.push(AssignedPartition {
                        number: *number,
                        unclaimed,
                        last: None,
                        attempts,
                    });

                    self.is_quiet = false;
                }
            }

            if Instant::now() >= self.next_tidy {
                self.tidy().await?;
            }
            Ok(hold)
        })
    }

    fn exchange<'a>(&'a mut self, ask: &'a Ask) -> BoxFuture<'a, Result<Fetched>> {
        Box::pin(async move {
            self.spare.unsettled.clear();
            self.claim(ask).await?;
            self.send_commands(ask).await?;
            self.shared.open("take")?;

            // Drop entries of partitions that another member owns by now.
            let is_held = |entry: &Entry| {
                self.assigned
                    .iter()
                    .any(|held| held.number == entry.place.partition)
            };

            self.spare.entries.retain(is_held);
            Ok(mem::take(&mut self.spare))
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            select! {
                () = self.shared.notifier.wait(self.seen) => {}
                () = sleep(self.pause) => {}
            }
        })
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let released = self.release(|_| true).await;
            let left = self.share(Duration::ZERO, &[]).await;
            released.and(left.map(drop))
        })
    }

    fn save_attempts(&mut self, attempts: &[(Place, Attempts)]) {
        for (place, attempts) in attempts {
            if let Some(held) = find(&mut self.assigned, place.partition) {
                held.attempts.set(place.position, *attempts);
            }
        }
    }

    fn attempts(&self, place: Place) -> Option<Attempts> {
        self.assigned
            .iter()
            .find(|held| held.number == place.partition)?
            .attempts
            .get(place.position)
    }
}

backends::impl_debug!(RedisMember { name, held: assigned });
