//! Names of version 0.1.0 that have been replaced. Each forwards to its successor.

use std::{fmt, time::Duration};

use crate::{Ack, Backoff, Error};

#[cfg(feature = "redis")]
#[doc(hidden)]
pub use crate::redis::FsyncSupport as FsyncHonesty;

impl Error {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `transient`")]
    pub fn later(why: impl fmt::Display) -> Self {
        Self::transient(why)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `permanent`")]
    pub fn never(why: impl fmt::Display) -> Self {
        Self::permanent(why)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `unexpected_reply`")]
    #[must_use]
    pub fn unlike(backend: &'static str, op: &'static str) -> Self {
        Self::unexpected_reply(backend, op)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `mark_idempotent`")]
    #[must_use]
    pub fn of_read(self) -> Self {
        self.mark_idempotent()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `clone_without_source`")]
    #[must_use]
    pub fn for_another(&self) -> Self {
        self.clone_without_source()
    }
}

impl Ack {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `is_satisfied`")]
    #[must_use]
    pub const fn is_given(self, replicas: u32, fsynced: bool) -> bool {
        self.is_satisfied(replicas, fsynced)
    }
}

impl Backoff {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `pause_with_random`")]
    #[must_use]
    pub fn pause_by(&mut self, random: u64) -> Duration {
        self.pause_with_random(random)
    }
}

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `describe_ambiguity`")]
#[must_use]
pub fn two_readings(text: &str) -> Option<String> {
    crate::text::describe_ambiguity(text)
}

#[cfg(feature = "disk")]
impl crate::Disk {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `directory`")]
    #[must_use]
    pub fn folder(&self) -> &std::path::Path {
        self.directory()
    }
}

#[cfg(feature = "redis")]
impl crate::Channels {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `subscribe`")]
    pub async fn follow(&self, channels: Vec<(crate::Channel, u64)>) -> crate::Result<()> {
        self.subscribe(channels).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `unsubscribe`")]
    pub fn leave(&self, channels: Vec<crate::Channel>) {
        self.unsubscribe(channels);
    }
}

#[cfg(feature = "redis-1")]
impl crate::redis_1::RedisConnection {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `send_each`")]
    pub async fn each(&self, op: &'static str, commands: &[redis::Cmd]) -> Vec<crate::Result<redis::Value>> {
        self.send_each(op, commands).await
    }
}

#[cfg(feature = "tokio-postgres-0_7")]
#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `shard_of`")]
#[must_use]
pub fn part_of(key: &[u8], parts: u32) -> u32 {
    crate::postgres::shard_of(key, parts)
}

#[cfg(feature = "rdkafka-0_39")]
pub(crate) mod rdkafka {
    use std::time::Duration;

    use rdkafka::{
        consumer::{BaseConsumer, ConsumerContext},
        error::KafkaResult,
    };

    use crate::{
        Kafka, Result,
        kafka::{
            self, Record, RecordBatch, RecordQueue,
            kit::{self, Rebalances, Topic, TopicSpec},
        },
    };

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `RecordQueue`")]
    pub type Fetched<C> = RecordQueue<C>;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `RecordBatch`")]
    pub type Taken<C> = RecordBatch<C>;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `TopicSpec`")]
    pub type Shape<'a> = TopicSpec<'a>;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `confirmed_offset`")]
    pub fn confirmed(offset: i64) -> KafkaResult<u64> {
        kafka::confirmed_offset(offset)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `low_watermark`")]
    pub fn first_kept<C: ConsumerContext>(
        consumer: &BaseConsumer<C>,
        topic: &str,
        partition: i32,
    ) -> Option<u64> {
        kit::low_watermark(consumer, topic, partition)
    }

    impl Kafka {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `request_timeout`")]
        pub fn request_deadline(&self) -> Duration {
            self.request_timeout()
        }
    }

    impl Record {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `headers`")]
        pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
            self.headers()
        }
    }

    impl Rebalances {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `is_pending`")]
        pub fn is_noted(&self) -> bool {
            self.is_pending()
        }
    }

    impl Topic<'_> {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `delete_records_before`")]
        pub async fn cut_off(&self, before: u64) -> Result<()> {
            self.delete_records_before(before).await
        }
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "the old names are what is tested")]
mod tests {
    use std::time::Duration;

    use crate::{Ack, Backoff, Error, ErrorKind, Retry, text};

    #[test]
    fn old_names_forward() {
        assert_eq!(Error::later("busy").kind(), ErrorKind::Unavailable);
        assert_eq!(Error::never("unknown").for_another().kind(), ErrorKind::Invalid);
        let ambiguous = Error::unlike("redis", "get").with_retry(Retry::Ambiguous);
        assert_eq!(ambiguous.of_read().retry(), Retry::Safe);

        assert!(Ack::Replicas(1).is_given(1, false));
        assert_eq!(
            Backoff::new(Duration::from_secs(2), Duration::MAX).pause_by(0),
            Duration::from_secs(1)
        );
        assert!(text::two_readings("1.000").is_some());
    }

    #[test]
    #[cfg(all(
        feature = "disk",
        feature = "redis-1",
        feature = "rdkafka-0_39",
        feature = "tokio-postgres-0_7"
    ))]
    fn old_names_of_drivers_keep_their_paths() {
        use ::rdkafka::consumer::DefaultConsumerContext as Context;

        use crate::{
            Channels, Disk, Kafka,
            rdkafka_0_39::{Fetched, Record, Taken, confirmed, kit},
            redis_1::RedisConnection,
        };

        assert_eq!(crate::FsyncHonesty::Honest, crate::FsyncSupport::Honest);
        assert_eq!(crate::tokio_postgres_0_7::part_of(b"key", 1), 0);
        assert_eq!(confirmed(7), Ok(7));

        let _ = (
            Disk::folder,
            Channels::follow,
            Channels::leave,
            RedisConnection::each,
        );
        let _ = (
            Kafka::request_deadline,
            Record::fields,
            kit::first_kept::<Context>,
        );
        let _ = (kit::Rebalances::is_noted, kit::Topic::cut_off);
        let _: Option<(Fetched<Context>, Taken<Context>, kit::Shape<'_>)> = None;
    }
}
