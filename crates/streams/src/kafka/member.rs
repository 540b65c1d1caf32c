//! A member of a Kafka consumer group.

use std::{collections::BTreeMap, fmt::Write as _, mem, sync::Arc, thread, time::Duration};

use backends::{
    Error, ErrorKind, Result,
    rdkafka_0_39::{
        Fetched as Queue, Record, kafka_error,
        kit::{
            Continuity, PartitionReader, Rebalance, Rebalances, blocking, commit_offsets, leader_epochs,
            set_leader_epochs,
        },
    },
};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _, base_consumer::PartitionQueue},
    error::{KafkaError, KafkaResult},
    topic_partition_list::TopicPartitionListElem,
};
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{BACKEND, Inner, faults::Faults, progress};
use crate::{
    Ask, Attempts, BoxFuture, Entry, Fetched, Hold, Member, Place, algorithm::progress::Progress,
    notifier::Notifier, record::batch::RecordBatch, store::closed, telemetry,
};

type Consumer = BaseConsumer<Rebalances>;

pub(super) struct KafkaMember {
    shared: Arc<Inner>,
    group: Box<str>,
    /// `None` once the member has ended.
    consumer: Option<Arc<Consumer>>,
    assigned: BTreeMap<i32, AssignedPartition>,
    /// Partitions to hand over once no entries of them are held, and those among them that are ready for it.
    revoked: Vec<i32>,
    gone: Vec<i32>,
    /// A rebalance that could not be answered yet.
    noted: Option<Rebalance>,
    /// Entries that were read and did not fit into the last answer.
    spare: Vec<Entry>,
    notifier: Arc<Notifier>,
    seen: u64,
    next_commit: Instant,
    /// The partition that is read first. It rotates.
    rotation: usize,
    batch: RecordBatch,
    faults: Arc<Faults>,
    /// Records that were deleted before they were read, and are not reported yet.
    lost: u64,
    /// Records that the brokers have lost, as an error that is not reported yet.
    cut: Option<Error>,
}

/// A partition that the member owns.
struct AssignedPartition {
    records: Queue<Rebalances>,
    /// The same queue, which notifies the member when records arrive.
    _bell: PartitionQueue<Rebalances>,
    /// `None` if the group has committed nothing for the partition and no record was read.
    progress: Option<Progress>,
    reader: PartitionReader,
    /// After an error, the partition is not rewound before this time.
    next_rewind: Instant,
    /// The progress has changed since the last commit.
    is_dirty: bool,
    /// The group does not know yet that a consumer has received entries.
    is_new: bool,
}

/// Brokers accept 4,096 characters of metadata with a commit, and a byte takes two.
const MAX_PROGRESS_BYTES: usize = 2_040;
const COMMIT_EVERY: Duration = Duration::from_millis(100);
/// The thread checks for events after this time at the latest.
const REST: Duration = Duration::from_millis(100);
/// How long a broker may take to return the end of a log, and the driver to seek.
const SEEK: Duration = Duration::from_secs(1);
/// The shortest time between two rewinds of a partition whose error persists.
const REWIND_EVERY: Duration = Duration::from_secs(1);
/// Records that are read before other tasks of this thread run.
const BURST: usize = 4_096;

impl KafkaMember {
    pub(super) fn new(shared: Arc<Inner>, group: &str) -> Result<Self> {
        let config = shared.consumer_config(group);
        let joined = || -> KafkaResult<(Consumer, Arc<Notifier>)> {
            let mut consumer: Consumer = config.create_with_context(Rebalances::default())?;
            let notifier = Arc::<Notifier>::default();
            let waker = Arc::clone(&notifier);
            consumer.set_nonempty_callback(move || waker.notify());
            consumer.subscribe(&[&shared.name])?;
            Ok((consumer, notifier))
        };

        let (consumer, notifier) = joined().map_err(|error| kafka_error("join", error))?;
        let faults = Arc::<Faults>::default();
        let mut all = shared.faults.lock();
        all.retain(|faults| faults.strong_count() > 0);
        all.push(Arc::downgrade(&faults));
        drop(all);

        Ok(Self {
            shared,
            group: group.into(),
            consumer: Some(Arc::new(consumer)),
            assigned: BTreeMap::new(),
            revoked: Vec::new(),
            gone: Vec::new(),
            noted: None,
            spare: Vec::new(),
            notifier,
            seen: 0,
            next_commit: Instant::now(),
            rotation: 0,
            batch: RecordBatch::default(),
            faults,
            lost: 0,
            cut: None,
        })
    }

    fn consumer(&self) -> Result<Arc<Consumer>> {
        self.consumer.clone().ok_or_else(|| closed(BACKEND, "take"))
    }

    /// The progress of a partition, for a change.
    fn note(&mut self, partition: u32) -> Option<&mut Progress> {
        let held = self.assigned.get_mut(&(partition as i32))?;
        held.is_dirty = true;
        held.progress.as_mut()
    }

    /// Processes the events of the group. A member that does not poll is removed from it.
    fn listen(&self) -> Result<()> {
        let consumer = self.consumer()?;
        let mut pauses = 0;
        loop {
            match consumer.poll(Duration::ZERO) {
                Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => {
                    return Err(kafka_error("take", error));
                }
                // The driver continues by itself.
                Some(Err(KafkaError::MessageConsumption(code))) => self.faults.note(code, None),
                // Records arrive in the queues of their partitions.
                Some(_) => {}
                // A single empty poll may mean that the driver was busy with other work.
                None if pauses == 0 => pauses = 1,
                None => return Ok(()),
            }
        }
    }

    /// Reads up to `most` records that the driver has fetched. Returns whether there may be more.
    fn read(&mut self, most: usize, entries: &mut Vec<Entry>) -> bool {
        let (count, Some(consumer)) = (self.assigned.len(), self.consumer.as_deref()) else {
            return false;
        };

        let topic = &self.shared.name;
        self.rotation = (self.rotation + 1) % count.max(1);

        let (first, others): (Vec<_>, Vec<_>) = self
            .assigned
            .iter_mut()
            .enumerate()
            .partition(|(place, _)| *place >= self.rotation);

        let mut is_more = false;
        for (step, (_, (partition, held))) in first.into_iter().chain(others).enumerate() {
            if !held.recover(consumer, topic, *partition) {
                continue;
            }

            // Partitions get equal parts. Later ones also get what the earlier ones did not use.
            let part = most.saturating_sub(entries.len()).div_ceil(count - step);
            let taken = held.records.take(part);
            is_more |= taken.iter().len() == part;

            let mut places = Vec::new();
            for found in taken.iter() {
                if let Some(code) = found.error() {
                    held.reader.fail();
                    self.faults.note(code, Some((*partition, held.next())));
                    continue;
                }

                let offset = found.offset() as u64;
                let first_kept = match held.reader.check(consumer, found) {
                    Continuity::Continuous => None,
                    Continuity::Deleted { first_kept } => Some(first_kept),
                    Continuity::Replaced => {
                        self.cut = Some(missing(topic, *partition, offset, held.next()));
                        held.cut(offset);
                        None
                    }
                };

                self.lost += held.pass_to(offset, first_kept);

                if let Some(tries) = held.accept(found) {
                    self.batch
                        .add(found.key().unwrap_or_default(), found.payload(), found.fields());
                    places.push((Place::numbered(*partition as u32, offset), tries));
                }

                if self.batch.is_full() {
                    entries.extend(finish(&mut self.batch, &mut places));
                }
            }

            entries.extend(finish(&mut self.batch, &mut places));
        }

        is_more
    }

    /// Starts to read new partitions where the group has stopped.
    async fn take_over(&mut self, partitions: Vec<i32>) -> Result<()> {
        let consumer = self.consumer()?;
        let shared = Arc::clone(&self.shared);
        let notifier = Arc::clone(&self.notifier);

        let begin = move || {
            let mut list = TopicPartitionList::new();
            let mut cut = None;
            if partitions.is_empty() {
                return consumer.incremental_assign(&list).map(|()| (Vec::new(), cut));
            }

            partitions
                .iter()
                .for_each(|partition| _ = list.add_partition(&shared.name, *partition));

            let committed = consumer.committed_offsets(list, shared.kafka.request_deadline())?;
            let mut list = TopicPartitionList::new();
            let mut begun = Vec::new();
            let mut known = TopicPartitionList::new();

            let mut epochs = Vec::new();
            for (element, epoch) in committed.elements().iter().zip(leader_epochs(&committed)) {
                let mut progress = progress(element.offset(), element.metadata());
                if let Some(progress) = progress.as_mut().filter(|_| epoch < 0)
                    && let Ok((_, end)) = consumer.fetch_watermarks(&shared.name, element.partition(), SEEK)
                    && (end as u64) < progress.low()
                {
                    cut = Some(missing(
                        &shared.name,
                        element.partition(),
                        end as u64,
                        progress.low(),
                    ));

                    progress.cut(end as u64);
                }

                if let Some(progress) = progress.as_mut().filter(|progress| progress.has_suspects())
                    && let Ok((_, end)) = consumer.fetch_watermarks(&shared.name, element.partition(), SEEK)
                {
                    progress.limit_suspects(end as u64);
                }

                let offset = progress
                    .as_ref()
                    .map_or(Offset::Beginning, |it| Offset::Offset(it.low() as i64));
                list.add_partition_offset(&shared.name, element.partition(), offset)?;

                if progress.is_some() && epoch >= 0 {
                    known.add_partition_offset(&shared.name, element.partition(), offset)?;
                    epochs.push(epoch);
                }

                begun.extend(AssignedPartition::new(
                    &consumer,
                    &shared.name,
                    element.partition(),
                    progress,
                    epoch,
                    &notifier,
                ));
            }

            consumer.incremental_assign(&list)?;

            if !epochs.is_empty() {
                // If brokers have lost records, other ones may have their offsets. A seek with a leader epoch
                // makes the driver check this, and it continues with the first record that differs.
                set_leader_epochs(&mut known, &epochs);
                let _ = consumer.seek_partitions(known, SEEK);
            }

            Ok((begun, cut))
        };

        let (begun, cut) = blocking("beat", begin).await?;
        let unknown: Vec<i32> = begun
            .iter()
            .filter(|(_, held)| held.progress.is_none())
            .map(|(partition, _)| *partition)
            .collect();

        if !unknown.is_empty() {
            telemetry::begins(&self.group, &unknown);
        }

        // Every rebalance ends here. Brokers have refused the asynchronous commits during it.
        self.assigned.values_mut().for_each(|held| held.is_dirty = true);
        self.assigned.extend(begun);
        self.cut = cut.or(self.cut.take());

        if !self.assigned.is_empty() {
            self.faults.entered();
        }
        Ok(())
    }

    /// Hands partitions over to other members.
    async fn give_up(&mut self, partitions: Vec<i32>) -> Result<()> {
        for partition in &partitions {
            let held = self.assigned.get_mut(partition);
            held.into_iter().for_each(|held| {
                held.is_dirty = true;
                held.progress.iter_mut().for_each(Progress::give_back);
            });
        }

        // If other members own them already, the commit fails.
        let _ = self.commit(true).await;
        self.assigned
            .retain(|partition, _| !partitions.contains(partition));
        self.spare
            .retain(|entry| !partitions.contains(&(entry.place.partition as i32)));

        let consumer = self.consumer()?;
        let shared = Arc::clone(&self.shared);

        let leave = move || {
            let mut list = TopicPartitionList::new();
            partitions
                .iter()
                .for_each(|partition| _ = list.add_partition(&shared.name, *partition));
            consumer.incremental_unassign(&list)
        };

        // A member that was removed meanwhile gets another rebalance.
        let _ = blocking("beat", leave).await;
        Ok(())
    }

    /// Commits the progress of each partition. With `waits`, it is stored when the call returns.
    async fn commit(&mut self, waits: bool) -> Result<()> {
        self.next_commit = Instant::now() + COMMIT_EVERY;
        let mut commits = Vec::new();

        let mut epochs = Vec::new();
        for (partition, held) in &mut self.assigned {
            let Some(progress) = held.progress.as_ref().filter(|_| held.is_dirty) else {
                continue;
            };

            held.is_dirty = false;
            let mut metadata = String::new();
            let bytes = progress.encode_within(MAX_PROGRESS_BYTES);
            bytes.iter().for_each(|byte| _ = write!(metadata, "{byte:02x}"));
            commits.push((*partition, progress.low() as i64, metadata));
            epochs.push(held.reader.leader_epoch());
        }

        if commits.is_empty() {
            return Ok(());
        }

        let consumer = self.consumer()?;
        let shared = Arc::clone(&self.shared);

        let commit = move || {
            let mut list = TopicPartitionList::new();
            for (partition, offset, metadata) in &commits {
                let mut element = list.add_partition(&shared.name, *partition);
                element.set_offset(Offset::Offset(*offset))?;
                element.set_metadata(metadata);
            }

            set_leader_epochs(&mut list, &epochs);

            commit_offsets(
                &consumer,
                &list,
                if waits {
                    CommitMode::Sync
                } else {
                    CommitMode::Async
                },
            )
        };

        let committed = if waits {
            blocking("ack", commit).await
        } else {
            commit().map_err(|error| kafka_error("ack", error))
        };

        if committed.is_err() {
            self.assigned.values_mut().for_each(|held| held.is_dirty = true);
        }
        committed
    }
}

impl AssignedPartition {
    /// Must be called before the partition is assigned.
    fn new(
        consumer: &Arc<Consumer>,
        topic: &str,
        partition: i32,
        progress: Option<Progress>,
        epoch: i32,
        notifier: &Arc<Notifier>,
    ) -> Option<(i32, Self)> {
        let mut queue = consumer.split_partition_queue(topic, partition)?;
        let records = Queue::of_partition(consumer, topic, partition)?;
        let waker = Arc::clone(notifier);
        queue.set_nonempty_callback(move || waker.notify());

        let next = progress.as_ref().map_or(0, Progress::low);
        let reader = PartitionReader::new(next as i64, epoch);
        let next_rewind = Instant::now();

        Some((
            partition,
            Self {
                records,
                _bell: queue,
                progress,
                reader,
                next_rewind,
                is_dirty: false,
                is_new: true,
            },
        ))
    }

    /// The offset of the next record.
    fn next(&self) -> u64 {
        self.reader.next_offset() as u64
    }

    /// Rewinds the partition after an error, since a rebalance may have made the driver skip a record.
    /// Returns whether it may be read.
    fn recover(&mut self, consumer: &Consumer, topic: &str, partition: i32) -> bool {
        if self.reader.has_failed() && Instant::now() >= self.next_rewind {
            self.next_rewind = Instant::now() + REWIND_EVERY;
            self.reader.rewind(consumer, topic, partition);
        }
        !self.reader.has_failed()
    }

    /// Forgets the progress from `offset` on: the records there were replaced.
    fn cut(&mut self, offset: u64) {
        self.progress.iter_mut().for_each(|progress| progress.cut(offset));
        self.reader.reset(offset as i64);
        self.is_dirty = true;
    }

    /// Moves on to the record at `offset`. Returns how many records before it were deleted unhandled.
    fn pass_to(&mut self, offset: u64, first_kept: Option<u64>) -> u64 {
        let next = self.next();
        let progress = self.progress.get_or_insert_with(|| Progress::new(offset));

        let next = next.max(progress.low());
        if next >= offset {
            return 0;
        }

        let lost = match first_kept {
            Some(first) if first > next => progress.forget(next, first.min(offset)),
            _ => 0,
        };

        // Transactions and compaction leave gaps.
        progress.skip(next.max(progress.low()), offset);
        self.is_dirty |= lost > 0;
        lost
    }

    /// Accepts a record. Returns how often it was delivered, or `None` if it is handled.
    fn accept(&mut self, record: &Record) -> Option<u32> {
        let offset = record.offset() as u64;
        self.reader.advance(record);

        let progress = self.progress.as_mut()?;
        if progress.is_done(offset) {
            return None;
        }

        let tries = progress.tries(offset);
        progress.hand_out(offset + 1);
        Some(tries)
    }
}

/// Brokers can lose stored records in a power cut, or when an outdated replica becomes the leader.
fn missing(topic: &str, partition: i32, offset: u64, next: u64) -> Error {
    let text = format!(
        "the brokers have lost records {offset} to {} of partition {partition} of {topic}: the group continues with the next ones",
        next - 1
    );
    Error::new(ErrorKind::Corrupt, BACKEND, "take", text)
}

/// Makes entries of the records of a batch.
fn finish(batch: &mut RecordBatch, places: &mut Vec<(Place, u32)>) -> impl Iterator<Item = Entry> {
    let records = batch.finish();
    places
        .drain(..)
        .zip(records)
        .map(|((place, tries), record)| Entry { place, record, tries })
}

impl Member for KafkaMember {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Hold>> {
        Box::pin(async move {
            self.shared.open("beat")?;
            let is_given = |partition: &i32| given_up.contains(&(*partition as u32));
            self.gone
                .extend(self.revoked.extract_if(.., |partition| is_given(partition)));

            if self.revoked.is_empty() && !self.gone.is_empty() {
                let gone = mem::take(&mut self.gone);
                self.give_up(gone).await?;
            }

            self.listen()?;
            if self.noted.is_none() {
                self.noted = self.consumer()?.context().take();
            }

            match self.noted.take() {
                Some(Rebalance::Assigned(partitions)) => {
                    let taken = self.take_over(numbers(&partitions)).await;
                    taken.inspect_err(|_| self.noted = Some(Rebalance::Assigned(partitions)))?;
                }
                Some(Rebalance::Revoked(partitions)) if partitions.count() == 0 => {
                    self.give_up(Vec::new()).await?;
                }
                Some(Rebalance::Revoked(partitions)) => self.revoked = numbers(&partitions),
                None => {}
            }

            let is_here = |partition: &&i32| !self.gone.contains(*partition);
            let list = |partition: &i32| *partition as u32;
            Ok(Hold {
                partitions: self.assigned.keys().filter(is_here).map(list).collect(),
                leaving: self.revoked.iter().map(list).collect(),
            })
        })
    }

    fn exchange<'a>(&'a mut self, ask: &'a Ask) -> BoxFuture<'a, Result<Fetched>> {
        Box::pin(async move {
            self.shared.open("take")?;
            if let Some(cut) = self.cut.take() {
                return Err(cut);
            }

            for done in ask.done.chunk_by(|one, next| one.partition == next.partition) {
                if let Some(progress) = self.note(done[0].partition) {
                    done.iter()
                        .for_each(|place| _ = progress.finish(place.position.1));
                }
            }

            for (place, tries) in &ask.again {
                if let Some(progress) = self.note(place.partition) {
                    progress.try_again(place.position.1, *tries);
                }
            }

            self.seen = self.notifier.count();
            let mut entries = Vec::new();
            if ask.room > 0 {
                entries = mem::take(&mut self.spare);
                // The rest is returned by the next call.
                self.spare = entries.split_off(entries.len().min(ask.room));

                let most = ask.room.min(entries.len() + BURST);
                if self.read(most, &mut entries) {
                    // Do not wait before the next call: there is more to read.
                    self.seen = u64::MAX;
                }
            }

            let mut is_urgent = ask.flush || !ask.again.is_empty();
            for held in self.assigned.values_mut().filter(|held| held.is_new) {
                // If this member dies with its first entries, the next one has to know that they were
                // delivered.
                let next = held.next();
                if let Some(progress) = held.progress.as_mut().filter(|progress| next > progress.low()) {
                    progress.attend();
                    held.is_new = false;
                    held.is_dirty = true;
                    is_urgent = true;
                }
            }

            if is_urgent || Instant::now() >= self.next_commit {
                let committed = self.commit(is_urgent).await;
                if committed.is_err() && !ask.again.is_empty() {
                    self.spare.extend(entries);
                    return committed.map(|()| Fetched::default());
                }
            }

            if !ask.leaving.is_empty() {
                entries.retain(|entry| !ask.leaving.contains(&entry.place.partition));
            }

            Ok(Fetched {
                entries,
                lost: mem::take(&mut self.lost),
                ..Fetched::default()
            })
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            select! {
                () = self.notifier.wait(self.seen) => {}
                () = sleep(REST) => {}
            }
        })
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for held in self.assigned.values_mut() {
                held.progress.iter_mut().for_each(Progress::give_back);
                held.is_dirty = true;
            }

            let committed = self.commit(true).await;
            self.end();
            committed
        })
    }

    fn save_attempts(&mut self, attempts: &[(Place, Attempts)]) {
        for (place, attempts) in attempts {
            if let Some(progress) = self.note(place.partition) {
                progress.set_attempts(place.position.1, *attempts);
            }
        }
    }

    fn attempts(&self, place: Place) -> Option<Attempts> {
        self.assigned
            .get(&(place.partition as i32))?
            .progress
            .as_ref()?
            .attempts(place.position.1)
    }
}

impl KafkaMember {
    /// Leaves the group on a thread of its own, because that takes a while.
    fn end(&mut self) {
        let Some(consumer) = self.consumer.take() else {
            return;
        };

        consumer.context().close(&consumer);
        let held = mem::take(&mut self.assigned);
        let end = move || drop((held, consumer));

        // Without a thread, the member ends here.
        let _ = thread::Builder::new()
            .name("streams-kafka-end".to_owned())
            .spawn(end);
    }
}

fn numbers(partitions: &TopicPartitionList) -> Vec<i32> {
    partitions
        .elements()
        .iter()
        .map(TopicPartitionListElem::partition)
        .collect()
}

impl Drop for KafkaMember {
    fn drop(&mut self) {
        self.end();
    }
}

backends::impl_debug!(KafkaMember {
    held: assigned.keys()
});
