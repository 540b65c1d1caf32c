//! Chooses the reader of a subscription, and the offsets at which it starts.
//!
//! A reader is a thread that polls one consumer of librdkafka ("the driver").
//!
//! | subscription | reader |
//! |---|---|
//! | member of a group | its own, which joins the consumer group |
//! | replays, blocks, or acknowledges out of order | its own |
//! | any other | one that all of these share |

use std::{
    fmt,
    sync::{Arc, Weak},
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
    partition_offset::PartitionOffset,
    poller::Role,
    reader::{Consumer, Reader, ReaderState},
    stats::ReceivedCounts,
    topics::{KafkaTopic, RETRY_INTERVAL},
};
use crate::{Acks, Options, Overflow, Pattern, Start, Subscription};

/// The driver leaves the group after this time without a poll, or after the session timeout if that is
/// longer.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(300);

/// The readers of a bus.
pub(super) struct Readers {
    config: ClientConfig,
    names: Arc<Names>,
    request_timeout: Duration,
    /// How long subscribers of a group may take to acknowledge messages of revoked partitions.
    drain: Duration,
    /// The reader for all subscriptions that only need new messages.
    shared: AsyncMutex<Option<Reader>>,
    /// Every reader that was started. One that has ended can no longer be upgraded.
    all: Mutex<Vec<Weak<ReaderState>>>,
    received: Arc<ReceivedCounts>,
}

impl Readers {
    pub(super) fn new(
        mut config: ClientConfig,
        names: Arc<Names>,
        request_timeout: Duration,
        drain: Duration,
        session: Duration,
    ) -> Self {
        config
            // A consumer needs a group id to assign partitions. Nothing is committed under this one.
            .set("group.id", format!("{}pubsub", names.prefix))
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            // Deleted records are reported as an error, so that subscriptions get a gap.
            .set("auto.offset.reset", "error")
            .set("session.timeout.ms", session.as_millis().to_string())
            // The reader always polls in time, but the driver requires this to be at least the session
            // time-out.
            .set(
                "max.poll.interval.ms",
                session.max(MAX_POLL_INTERVAL).as_millis().to_string(),
            )
            // Three heartbeats fit into a session timeout.
            .set("heartbeat.interval.ms", (session / 3).as_millis().to_string())
            .set("partition.assignment.strategy", "cooperative-sticky")
            // A newly assigned partition is fetched only after the current request.
            .set("fetch.wait.max.ms", "100")
            .set("fetch.queue.backoff.ms", "5")
            .set("queued.max.messages.kbytes", "32768");

        Self {
            config,
            names,
            request_timeout,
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
        let can_share =
            options.start == Start::New && !acknowledges && options.overflow != Some(Overflow::Block);

        if let Some(group) = &options.group {
            return self.subscribe_as_member(group, pattern, options, &topics).await;
        }

        let reader = if can_share {
            self.shared_reader().await?
        } else {
            self.start(self.config.clone(), Role::Own { acknowledges })
                .await?
        };

        // Announce the topics first. The other subscriptions of this reader read new topics from the
        // beginning; this subscription starts at its own offsets.
        reader.update(topics.clone().into());
        let start_offsets = self.start_offsets(&reader, &options.start, &topics).await?;
        reader.join(pattern, options, start_offsets).await
    }

    /// Returns the shared reader, and starts it if it does not run.
    async fn shared_reader(&self) -> Result<Reader> {
        let mut shared = self.shared.lock().await;
        match &*shared {
            Some(reader) if !reader.has_ended() => Ok(reader.clone()),
            _ => Ok(shared
                .insert(self.start(self.config.clone(), Role::Shared).await?)
                .clone()),
        }
    }

    /// Subscribes as a new member of a group. Messages that it leaves unacknowledged go to the other members.
    async fn subscribe_as_member(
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
        let starts = self.new_group_offsets(&reader, &options.start, topics).await?;
        // Only a new group has start offsets.
        let is_first = !starts.is_empty();
        // `false`: a member gets no gap for requested messages that no longer exist.
        let subscription = reader.join(pattern, options, (starts, false)).await?;

        if is_first {
            // Until this member has joined, another first member could still set a later start for the group.
            let _ = timeout(self.request_timeout, reader.wait_until_joined()).await;
        }
        Ok(subscription)
    }

    /// Returns where a new group starts, and nothing for an existing one, which reads new partitions from
    /// their beginning. The member that is assigned a partition decides whether the group is new there, since
    /// another one may read it meanwhile.
    async fn new_group_offsets(
        &self,
        reader: &Reader,
        start: &Start,
        topics: &[KafkaTopic],
    ) -> Result<Vec<PartitionOffset>> {
        if topics.is_empty() {
            return Ok(Vec::new());
        }

        let request_timeout = self.request_timeout;
        let committed = self.with_retries(|| {
            let consumer = reader.consumer()?;
            let all = topics.to_vec();

            Ok(move || {
                let committed =
                    consumer.committed_offsets(partitions(&all, Offset::Invalid)?, request_timeout)?;
                committed
                    .elements()
                    .iter()
                    .try_for_each(TopicPartitionListElem::error)?;
                Ok(committed)
            })
        });

        let committed = committed.await?;
        let group_exists = committed
            .elements()
            .iter()
            .any(|element| element.offset() != Offset::Invalid);
        if group_exists {
            return Ok(Vec::new());
        }

        let (offsets, _is_truncated) = self.start_offsets(reader, start, topics).await?;
        Ok(offsets)
    }

    /// Returns the start in each partition, and whether earlier records were requested but no longer exist.
    async fn start_offsets(
        &self,
        reader: &Reader,
        start: &Start,
        topics: &[KafkaTopic],
    ) -> Result<(Vec<PartitionOffset>, bool)> {
        if topics.is_empty() {
            return Ok((Vec::new(), false));
        }

        let request_timeout = self.request_timeout;
        let start_offsets = self.with_retries(|| {
            let consumer = reader.consumer()?;
            let start = start.clone();
            let topics = topics.to_vec();
            Ok(move || query_start_offsets(&consumer, &start, &topics, request_timeout))
        });
        start_offsets.await
    }

    /// Repeats a query until brokers are available. The partitions of a new topic have no leader at first,
    /// and the first group of a cluster has no coordinator. `prepare_query` creates the blocking call for
    /// each attempt.
    async fn with_retries<T: Send + 'static, Q: FnOnce() -> KafkaResult<T> + Send + 'static>(
        &self,
        prepare_query: impl Fn() -> Result<Q> + Send + Sync,
    ) -> Result<T> {
        let until = Instant::now() + self.request_timeout;
        loop {
            match blocking("subscribe", prepare_query()?).await {
                Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < until => {
                    sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn start(&self, mut config: ClientConfig, role: Role) -> Result<Reader> {
        if !matches!(role, Role::Member(_)) {
            // A reader outside of a group takes records in batches. The driver then prints its log messages
            // itself, so turn them off.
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

    /// Notifies all readers of the topics that exist.
    pub(super) fn update(&self, topics: &Arc<[KafkaTopic]>) {
        if !topics.is_empty() {
            for reader in self.live() {
                reader.update(Arc::clone(topics));
            }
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

/// Queries the brokers for the start in each partition, which blocks. Also returns whether earlier records
/// were requested but no longer exist.
fn query_start_offsets(
    consumer: &Consumer,
    start: &Start,
    topics: &[KafkaTopic],
    request_timeout: Duration,
) -> KafkaResult<(Vec<PartitionOffset>, bool)> {
    let query =
        |offset| parse_offsets(&consumer.offsets_for_times(partitions(topics, offset)?, request_timeout)?);
    match start {
        // These values in place of a time select the ends of a partition.
        Start::New => Ok((query(Offset::End)?, false)),
        Start::Beginning => Ok((query(Offset::Beginning)?, false)),
        Start::At(time) => {
            let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            let mut start_offsets = query(Offset::Offset(millis as i64))?;

            let ends = query(Offset::End)?;
            for (position, end) in start_offsets.iter_mut().zip(ends) {
                // No record is that recent, so start at the end.
                if position.offset < 0 {
                    *position = end;
                }
            }

            Ok((start_offsets, false))
        }
        Start::After(position) => {
            let mut start_offsets = query(Offset::Beginning)?;
            let mut is_truncated = false;
            for partition in &mut start_offsets {
                let log = partition.log_name();
                // `partition.offset` is the oldest stored record. A partition that the position lacks starts
                // there.
                if let Some((_, offset)) = position.iter().find(|(name, _)| *name == log) {
                    is_truncated |= (offset as i64) < partition.offset;
                    partition.offset = partition.offset.max(offset as i64);
                }
            }

            Ok((start_offsets, is_truncated))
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

/// Parses the response of the brokers. The offset is -1 if there is no such record.
fn parse_offsets(list: &TopicPartitionList) -> KafkaResult<Vec<PartitionOffset>> {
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
