//! Chooses the reader of a subscription, and the offsets at which it starts.

use std::{
    fmt,
    sync::{Arc, Weak, atomic::AtomicU64},
    time::{Duration, UNIX_EPOCH},
};

use backends::{
    Error, ErrorKind, Result,
    rdkafka_0_39::kit::{blocking, refresh_topics},
};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList, config::RDKafkaLogLevel, consumer::Consumer as _,
    error::KafkaResult, topic_partition_list::TopicPartitionListElem,
};
use tokio::{
    sync::Mutex as AsyncMutex,
    time::{Instant, sleep, timeout},
};

use super::{
    faults::Fault,
    group::GroupState,
    names::{Names, TopicSelection},
    poller::Role,
    reader::{Consumer, PartitionOffset, Reader, ReaderState},
    topics::{KafkaTopic, PAUSE},
};
use crate::{Acks, Options, Overflow, Pattern, Start, Subscription};

/// The driver leaves the group after this time without a poll, or after the session time-out if that is
/// longer.
const POLL: Duration = Duration::from_secs(300);

/// The readers of a bus.
pub(super) struct Readers {
    config: ClientConfig,
    names: Arc<Names>,
    deadline: Duration,
    drain: Duration,
    /// The reader for all subscriptions that only need new messages.
    shared: AsyncMutex<Option<Reader>>,
    all: Mutex<Vec<Weak<ReaderState>>>,
    received: Arc<ReceivedCounts>,
}

/// Counts the records received from the brokers.
#[derive(Debug, Default)]
pub(super) struct ReceivedCounts {
    pub(super) records: AtomicU64,
    pub(super) bytes: AtomicU64,
}

impl Readers {
    pub(super) fn new(
        mut config: ClientConfig,
        names: Arc<Names>,
        deadline: Duration,
        drain: Duration,
        session: Duration,
    ) -> Self {
        config
            // A consumer needs a group id to assign partitions. Nothing is committed under this one.
            .set("group.id", format!("{}pubsub", names.prefix))
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "error")
            .set("session.timeout.ms", session.as_millis().to_string())
            // The reader always polls in time, but the driver requires this to be at least the session
            // time-out.
            .set("max.poll.interval.ms", session.max(POLL).as_millis().to_string())
            .set("heartbeat.interval.ms", (session / 3).as_millis().to_string())
            .set("partition.assignment.strategy", "cooperative-sticky")
            // A newly assigned partition is fetched only after the current request.
            .set("fetch.wait.max.ms", "100")
            .set("fetch.queue.backoff.ms", "5")
            .set("queued.max.messages.kbytes", "32768");

        Self {
            config,
            names,
            deadline,
            drain,
            shared: AsyncMutex::default(),
            all: Mutex::default(),
            received: Arc::default(),
        }
    }

    /// Subscribes to a pattern whose messages are in these topics.
    pub(super) async fn subscribe(
        &self,
        pattern: &Pattern,
        options: &Options,
        topics: Vec<KafkaTopic>,
    ) -> Result<Subscription> {
        // With `Conflate`, messages are acknowledged out of order, because a newer message replaces one in
        // the middle of the queue.
        let acknowledges = options.acks == Acks::Manual || options.overflow == Some(Overflow::Conflate);
        let is_plain =
            options.start == Start::New && !acknowledges && options.overflow != Some(Overflow::Block);

        if let Some(group) = &options.group {
            return self.member(group, pattern, options, &topics).await;
        }

        let reader = if is_plain {
            self.shared().await?
        } else {
            self.start(self.config.clone(), Role::Own { acknowledges })
                .await?
        };

        // Announce the topics first. The other subscriptions of this reader read new topics from the
        // beginning; this subscription starts at its own places.
        reader.update(topics.clone().into());
        let positions = self.positions(&reader, &options.start, &topics).await?;
        reader.join(pattern, options, positions).await
    }

    async fn shared(&self) -> Result<Reader> {
        let mut shared = self.shared.lock().await;
        match &*shared {
            Some(reader) if !reader.has_ended() => Ok(reader.clone()),
            _ => Ok(shared
                .insert(self.start(self.config.clone(), Role::Shared).await?)
                .clone()),
        }
    }

    /// Subscribes as a new member of a group. Messages that it leaves unacknowledged go to the other members.
    async fn member(
        &self,
        group: &str,
        pattern: &Pattern,
        options: &Options,
        topics: &[KafkaTopic],
    ) -> Result<Subscription> {
        let mut config = self.config.clone();
        config
            .set("group.id", format!("{}{group}/{pattern}", self.names.prefix))
            // A partition without a committed offset is new, or belongs to a new topic.
            .set("auto.offset.reset", "earliest");
        refresh_topics(&mut config);

        let names = topics.iter().map(|topic| topic.name.clone()).collect();
        let reader = self
            .start(
                config,
                Role::Member(GroupState::new(names, self.drain, options.capacity)),
            )
            .await?;

        reader.update(topics.into());
        let starts = self.starts(&reader, &options.start, topics).await?;
        let is_first = !starts.is_empty();
        let subscription = reader.join(pattern, options, (starts, false)).await?;

        if is_first {
            // Until this member has joined, another first member could still set a later start for the group.
            let _ = timeout(self.deadline, reader.enter()).await;
        }
        Ok(subscription)
    }

    /// Returns where a new group starts, and nothing for an existing one, which reads new partitions from
    /// their beginning. The member that is assigned a partition decides whether the group is new there, since
    /// another one may read it meanwhile.
    async fn starts(
        &self,
        reader: &Reader,
        start: &Start,
        topics: &[KafkaTopic],
    ) -> Result<Vec<PartitionOffset>> {
        if topics.is_empty() {
            return Ok(Vec::new());
        }

        let deadline = self.deadline;
        let committed = self.with_retries(|| {
            let consumer = reader.consumer()?;
            let all = topics.to_vec();

            Ok(move || {
                let committed = consumer.committed_offsets(partitions(&all, Offset::Invalid)?, deadline)?;
                committed
                    .elements()
                    .iter()
                    .try_for_each(TopicPartitionListElem::error)?;
                Ok(committed)
            })
        });

        if committed
            .await?
            .elements()
            .iter()
            .any(|element| element.offset() != Offset::Invalid)
        {
            return Ok(Vec::new());
        }

        Ok(self.positions(reader, start, topics).await?.0)
    }

    /// Returns the start in each partition, and whether earlier records were requested but no longer exist.
    async fn positions(
        &self,
        reader: &Reader,
        start: &Start,
        topics: &[KafkaTopic],
    ) -> Result<(Vec<PartitionOffset>, bool)> {
        if topics.is_empty() {
            return Ok((Vec::new(), false));
        }

        let deadline = self.deadline;
        let positions = self.with_retries(|| {
            let consumer = reader.consumer()?;
            let start = start.clone();
            let topics = topics.to_vec();
            Ok(move || positions(&consumer, &start, &topics, deadline))
        });
        positions.await
    }

    /// Repeats a query until brokers are available. The partitions of a new topic have no leader at first,
    /// and the first group of a cluster has no coordinator.
    async fn with_retries<T: Send + 'static, Q: FnOnce() -> KafkaResult<T> + Send + 'static>(
        &self,
        question: impl Fn() -> Result<Q> + Send + Sync,
    ) -> Result<T> {
        let until = Instant::now() + self.deadline;
        loop {
            match blocking("subscribe", question()?).await {
                Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < until => {
                    sleep(PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    async fn start(&self, mut config: ClientConfig, role: Role) -> Result<Reader> {
        if !matches!(role, Role::Member(_)) {
            // When records are taken in batches, the driver prints its log messages.
            config.set_log_level(RDKafkaLogLevel::Emerg);
        }

        let reader = Reader::start(config, Arc::clone(&self.names), Arc::clone(&self.received), role).await?;
        let mut all = self.all.lock();
        all.retain(|reader| reader.strong_count() > 0);
        all.push(Arc::downgrade(&reader.0));
        Ok(reader)
    }

    pub(super) fn received(&self) -> &ReceivedCounts {
        &self.received
    }

    /// Returns the topics that subscriptions read or wait for.
    pub(super) fn wanted(&self) -> TopicSelection {
        self.live().fold(TopicSelection::default(), |mut all, reader| {
            all.add(reader.0.wanted.lock().clone());
            all
        })
    }

    /// Returns whether there are no readers.
    pub(super) fn is_empty(&self) -> bool {
        self.all.lock().iter().all(|reader| reader.strong_count() == 0)
    }

    /// Tells all readers which topics exist.
    pub(super) fn update(&self, topics: &Arc<[KafkaTopic]>) {
        if !topics.is_empty() {
            self.live().for_each(|reader| reader.update(Arc::clone(topics)));
        }
    }

    /// Returns the first fault that keeps messages from a subscription.
    pub(super) fn fault(&self) -> Option<Error> {
        self.live()
            .find_map(|reader| reader.0.faults.lock().first().map(Fault::error))
    }

    /// Ends all subscriptions. Groups may acknowledge their messages until the given time.
    pub(super) fn stop(&self, until: Instant) -> Vec<Reader> {
        self.live().inspect(|reader| reader.stop(until)).collect()
    }

    fn live(&self) -> impl Iterator<Item = Reader> + use<> {
        let all: Vec<_> = self.all.lock().iter().filter_map(Weak::upgrade).collect();
        all.into_iter().map(Reader)
    }
}

impl fmt::Debug for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.live()).finish()
    }
}

fn positions(
    consumer: &Consumer,
    start: &Start,
    topics: &[KafkaTopic],
    deadline: Duration,
) -> KafkaResult<(Vec<PartitionOffset>, bool)> {
    let query = |offset| read(&consumer.offsets_for_times(partitions(topics, offset)?, deadline)?);
    match start {
        // These values in place of a time select the ends of a partition.
        Start::New => Ok((query(Offset::End)?, false)),
        Start::Beginning => Ok((query(Offset::Beginning)?, false)),
        Start::At(time) => {
            let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            let mut positions = query(Offset::Offset(millis as i64))?;

            let ends = query(Offset::End)?;
            for (position, end) in positions.iter_mut().zip(ends) {
                if position.offset < 0 {
                    *position = end;
                }
            }

            Ok((positions, false))
        }
        Start::After(position) => {
            let mut positions = query(Offset::Beginning)?;
            let mut is_truncated = false;
            for partition in &mut positions {
                let log = partition.log();
                if let Some((_, offset)) = position.iter().find(|(name, _)| *name == log) {
                    is_truncated |= (offset as i64) < partition.offset;
                    partition.offset = partition.offset.max(offset as i64);
                }
            }

            Ok((positions, is_truncated))
        }
    }
}

/// Returns all partitions of the topics, each with this offset.
fn partitions(topics: &[KafkaTopic], offset: Offset) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for topic in topics {
        for partition in 0..topic.partitions {
            list.add_partition_offset(&topic.name, partition, offset)?;
        }
    }

    Ok(list)
}

/// Reads the answer of the brokers. The offset is -1 if there is no such record.
fn read(list: &TopicPartitionList) -> KafkaResult<Vec<PartitionOffset>> {
    let position = |element: &TopicPartitionListElem<'_>| {
        element.error()?;
        let offset = element.offset().to_raw().unwrap_or(-1);

        Ok(PartitionOffset {
            topic: element.topic().into(),
            partition: element.partition(),
            offset,
        })
    };

    list.elements().iter().map(position).collect()
}
