//! `flush` and `close` report success only for acknowledgements and delays that the backend has stored.

use std::{assert_matches, sync::Arc, time::Duration};

use backends::{Config, Disk, Kafka, Postgres, Redis};
use futures_util::FutureExt as _;
use streams::{
    Consumer, Delivery, DiskStream, ErrorKind, KafkaStream, Options, PostgresStream, Record, RedisStream,
    Stream, backend::BoxFuture,
};
use testkit::{
    Backend, Failed, FaultProxy, KafkaServer, RedisCluster, RedisServer, Scratch, Test, Trials,
    block_on_cores, on_storages, tests, unique,
};
use tokio::{task::block_in_place, time::timeout};

const HOUR: Duration = Duration::from_hours(1);
const TIMEOUT: Duration = Duration::from_mins(1);
/// The groups that flush. Each has one consumer, so that one outcome cannot hide the other.
const ACKS: &str = "acks";
const DELAYS: &str = "delays";

pub(crate) fn trials() -> Trials {
    let storages = [
        Backend::Memory,
        Backend::Disk,
        Backend::Redis,
        Backend::Valkey,
        Backend::RedisCluster,
        Backend::Postgres,
        Backend::Kafka,
    ]
    .map(|backend| (backend, true));

    let closed_stream = on_storages("a_closed_stream_fails_a_flush", &storages, async |url: &str| {
        closed_stream(url).await
    });
    let closed_connection = on_storages(
        "a_closed_connection_confirms_nothing_that_is_lost",
        &storages[1..],
        async |url: &str| closed_connection(url).await,
    );

    let mut trials = Trials::default();
    trials.add("closed", closed_stream.and(closed_connection).into());

    let on_disk = tests![|test, _| block_on_cores(test())?; a_flush_waits_while_the_disk_refuses];
    let on_redis = tests![|test, program| block_on_cores(test(program))?;
        a_flush_waits_while_redis_refuses,
        a_full_redis_delays_no_flush_and_fails_a_close,
        a_closed_connection_fails_the_flush_of_a_consumer_that_is_not_reading,
    ];
    let on_postgres = tests![|test, url| block_on_cores(test(url))?; a_flush_waits_while_postgres_refuses];
    let on_cluster =
        tests![|test, program| block_on_cores(test(program))?; a_flush_waits_while_a_node_is_down];
    let on_kafka = tests![|test, jars| block_on_cores(test(jars))?; a_flush_waits_while_kafka_refuses];

    let refused = on_disk
        .on(Backend::Disk, Test::setup())
        .and(on_redis.on_own_redis(Test::setup))
        .and(on_postgres.on(Backend::Postgres, Test::setup()))
        .and(on_cluster.on(
            Backend::RedisCluster,
            Test::setup().at(RedisServer::find("redis")),
        ))
        // A broker takes long to start.
        .and(
            on_kafka
                .extended()
                .on(Backend::Kafka, Test::setup().at(KafkaServer::find())),
        )
        .deadline(3 * TIMEOUT);
    trials.add("refused", refused.into());
    trials
}

async fn closed_stream(url: &str) -> Result<(), Failed> {
    let backend = streams::Backend::open(url).await?;
    let stream = streams::open(&backend, &unique("flushes")).await?;
    stream.append_one(record()).await?;
    let pair = Pair::join(&stream, [ACKS, DELAYS]).await?;

    stream.close().await?;
    pair.finish();
    for consumer in &pair.consumers {
        assert_eq!(
            kind(timeout(TIMEOUT, consumer.flush()).await?),
            Err(ErrorKind::Closed)
        );
        assert_eq!(kind(consumer.close().await), Err(ErrorKind::Closed));
    }
    Ok(())
}

async fn closed_connection(url: &str) -> Result<(), Failed> {
    let name = unique("flushes");

    // A clone of a connection stays open, so the streams on Redis and Kafka share the very handle.
    match url.split([':', '-']).next() {
        Some("redis") => {
            let redis = Arc::new(Redis::connect(&Config::parse(url)?).await?);
            let stream = RedisStream::open_with_partitions(Arc::clone(&redis), &name, 1).await?;
            expect_failures_after(redis.close(), &stream).await
        }
        Some("postgres") => closed_postgres(url, &name).await,
        Some("kafka") => closed_kafka(url, &name).await,
        _ => {
            let disk = Disk::open(url).await?;
            let stream = DiskStream::open(disk.clone(), &name).await?;
            expect_failures_after(disk.close(), &stream).await
        }
    }
}

async fn expect_failures_after(close: impl Future<Output = ()>, stream: &impl Stream) -> Result<(), Failed> {
    stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(stream).await?;

    close.await;
    flushing.finish();
    closing.finish();
    for (flushing, closing) in flushing.consumers.iter().zip(&closing.consumers) {
        let (flushed, closed) = tokio::join!(timeout(TIMEOUT, flushing.flush()), closing.close());
        assert_eq!(kind(flushed?), Err(ErrorKind::Closed));
        assert!(closed.is_err());
    }
    Ok(())
}

/// A stream on PostgreSQL owns its handle, so only the network can close its connections.
async fn closed_postgres(url: &str, name: &str) -> Result<(), Failed> {
    let address = url
        .split(['/', '?'])
        .nth(2)
        .and_then(|authority| authority.split('@').next_back());
    let address = address.ok_or("the URL has no address")?;
    let proxy = FaultProxy::start(address.parse()?)?;
    let config = Config::parse(&url.replacen(address, &proxy.addr().to_string(), 1))?;
    let stream = PostgresStream::open_with_partitions(Postgres::connect(&config).await?, name, 1).await?;
    stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(&stream).await?;

    proxy.refuse();
    proxy.cut();
    let mut flushes = flushing.finish_and_flush();
    flushing.wait_for_errors();
    flushes.expect_waiting();
    closing.finish_and_fail_to_close().await;

    proxy.heal();
    flushes.expect_success().await?;
    flushing.expect_stored(&stream).await?;
    Ok(stream.remove().await?)
}

/// On Kafka, each consumer has a connection of its own, which stays open.
async fn closed_kafka(url: &str, name: &str) -> Result<(), Failed> {
    let kafka = Arc::new(Kafka::connect(&Config::parse(url)?).await?);
    let stream = KafkaStream::builder()
        .partitions(1)
        .open(Arc::clone(&kafka), name)
        .await?;
    stream.append_one(record()).await?;
    let pair = Pair::join(&stream, [ACKS, DELAYS]).await?;

    kafka.close().await?;
    pair.finish();
    for consumer in &pair.consumers {
        timeout(TIMEOUT, consumer.flush()).await??;
    }

    let other = KafkaStream::builder()
        .open(Kafka::connect(&Config::parse(url)?).await?, name)
        .await?;
    pair.expect_stored(&other).await?;
    for consumer in &pair.consumers {
        consumer.close().await?;
    }
    Ok(other.remove().await?)
}

async fn a_flush_waits_while_the_disk_refuses() -> Result<(), Failed> {
    let scratch = Scratch::new()?;
    let disk = Disk::open(scratch.path()).await?;
    let stream = DiskStream::open(disk.clone(), "orders").await?;
    stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(&stream).await?;
    let run = |sql: &'static str| disk.write("test", move |connection| connection.execute_batch(sql));

    run("CREATE TRIGGER refuse BEFORE INSERT ON streams_group BEGIN SELECT RAISE(ABORT, 'refused'); END")
        .await?;
    let mut flushes = flushing.finish_and_flush();
    flushing.wait_for_errors();
    flushes.expect_waiting();
    closing.finish_and_fail_to_close().await;

    run("DROP TRIGGER refuse").await?;
    flushes.expect_success().await?;
    flushing.expect_stored(&stream).await
}

async fn a_flush_waits_while_postgres_refuses(url: &str) -> Result<(), Failed> {
    let schema = unique("flushes").replace('-', "_");
    let postgres = Postgres::connect(&Config::parse(&format!("{url}?schema={schema}"))?).await?;
    let stream = PostgresStream::open_with_partitions(postgres.clone(), "orders", 1).await?;
    stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(&stream).await?;
    let alter = async |change: &str| {
        let sql = format!("ALTER TABLE {schema}.stream_progress1 {change}");
        postgres.query("test", &sql, &[]).await
    };

    alter("ADD CONSTRAINT refuse CHECK (false) NOT VALID").await?;
    let mut flushes = flushing.finish_and_flush();
    flushing.wait_for_errors();
    flushes.expect_waiting();
    closing.finish_and_fail_to_close().await;

    alter("DROP CONSTRAINT refuse").await?;
    flushes.expect_success().await?;
    flushing.expect_stored(&stream).await?;

    for consumer in &flushing.consumers {
        consumer.close().await?;
    }
    postgres
        .query("test", &format!("DROP SCHEMA {schema} CASCADE"), &[])
        .await?;
    Ok(())
}

async fn a_flush_waits_while_kafka_refuses(jars: &str) -> Result<(), Failed> {
    const SETTINGS: &str = "offsets.topic.num.partitions=1\nallow.everyone.if.no.acl.found=true\n\
                            authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n";

    let broker = block_in_place(|| KafkaServer::start(jars, SETTINGS, &[]))?;
    let kafka = Kafka::connect(&Config::parse(&format!("kafka://{}", broker.addr()))?).await?;
    let stream = KafkaStream::builder().partitions(1).open(kafka, "orders").await?;
    stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(&stream).await?;

    // This takes away the right to read, which a commit needs too. Refused fetches show that it is in effect.
    block_in_place(|| broker.allow_writing("orders"))?;
    flushing.wait_for_errors();
    let mut flushes = flushing.finish_and_flush();
    flushing.wait_for_errors();
    flushes.expect_waiting();
    closing.finish_and_fail_to_close().await;

    block_in_place(|| broker.allow_reading("orders"))?;
    flushes.expect_success().await?;
    flushing.expect_stored(&stream).await
}

/// Some commands of a pipeline fail, while its reads succeed.
async fn a_flush_waits_while_redis_refuses(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = open_redis(&server.url(), 1).await?;
    stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(&stream).await?;

    server.command(&["ACL", "SETUSER", "default", "-xack", "-hset"])?;
    let mut flushes = flushing.finish_and_flush();
    let others = flushing.take_others(&server, &partition_key(0)).await?;
    flushes.expect_waiting();
    closing.finish_and_fail_to_close().await;

    server.command(&["ACL", "SETUSER", "default", "+xack", "+hset"])?;
    flushes.expect_success().await?;
    flushing.acknowledge(&others).await?;
    flushing.expect_stored(&stream).await
}

async fn a_flush_waits_while_a_node_is_down(program: &str) -> Result<(), Failed> {
    const PARTITIONS: u32 = 8;

    let builder = RedisCluster::builder(program)
        .arg("--cluster-require-full-coverage")
        .arg("no");
    let mut cluster = builder.start()?;
    let stream = open_redis(&cluster.url(), PARTITIONS).await?;
    let id = stream.append_one(record()).await?;
    let [flushing, closing] = join_pairs(&stream).await?;

    let masters = (0..PARTITIONS)
        .map(|partition| Ok(cluster.first_master(cluster.slot(&partition_key(partition))?)))
        .collect::<Result<Vec<_>, Failed>>()?;
    let down = masters[id.partition as usize];
    let elsewhere = (0..).zip(masters).find(|(_, master)| *master != down);
    let (partition, up) = elsewhere.ok_or("one master has all partitions")?;

    cluster.node_mut(down).kill()?;
    let mut flushes = flushing.finish_and_flush();
    let others = flushing
        .take_others(cluster.node(up), &partition_key(partition))
        .await?;
    flushes.expect_waiting();
    closing.finish_and_fail_to_close().await;

    cluster.node_mut(down).restart()?;
    flushes.expect_success().await?;
    flushing.acknowledge(&others).await?;
    flushing.expect_stored(&stream).await
}

/// A loop that flushes after each batch has to go on, because only handled records free the server's memory.
async fn a_full_redis_delays_no_flush_and_fails_a_close(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = open_redis(&server.url(), 1).await?;
    stream.append_one(record()).await?;
    let pair = Pair::join(&stream, [ACKS, DELAYS]).await?;

    server.command(&[
        "CONFIG",
        "SET",
        "maxmemory",
        "1",
        "maxmemory-policy",
        "noeviction",
    ])?;
    pair.finish();
    for consumer in &pair.consumers {
        timeout(TIMEOUT, consumer.flush()).await??;
    }
    assert_eq!(stream.waiting(ACKS).await?, 0);
    assert_eq!(kind(pair.consumers[1].close().await), Err(ErrorKind::Timeout));
    Ok(())
}

/// Only the acknowledgement can notice the closed connection, because the consumer has no room for more records, and
/// its next heartbeat is far away.
async fn a_closed_connection_fails_the_flush_of_a_consumer_that_is_not_reading(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let redis = Arc::new(Redis::connect(&Config::parse(&server.url())?).await?);
    let stream = RedisStream::open_with_partitions(Arc::clone(&redis), "orders", 1).await?;
    let consumer = Consumer::join(&stream, ACKS, Options::new().lease(HOUR).prefetch(1)).await?;

    stream.append_one(Record::new("paid")).await?;
    let held = timeout(TIMEOUT, consumer.take(1)).await??;
    let held_bytes = consumer.buffered_bytes();
    stream.append_one(Record::new("shipped")).await?;
    let is_full = || consumer.buffered_bytes() > held_bytes;
    block_in_place(|| testkit::eventually(TIMEOUT, "the next record is fetched", is_full));

    redis.close().await;
    consumer.ack_all(&held);
    assert_eq!(
        kind(timeout(TIMEOUT, consumer.flush()).await?),
        Err(ErrorKind::Closed)
    );
    Ok(())
}

/// The consumers of two groups, which both hold the first record. One will acknowledge it, and the other delay it.
struct Pair {
    groups: [&'static str; 2],
    consumers: [Consumer; 2],
    held: [Delivery; 2],
}

/// Flushes that have begun.
struct Flushes<'a>([BoxFuture<'a, streams::Result<()>>; 2]);

impl Pair {
    async fn join(stream: &impl Stream, groups: [&'static str; 2]) -> Result<Self, Failed> {
        // With this lease, no failing heartbeat can stand in for the write that has to fail.
        let options = Options::new().lease(HOUR).ack_timeout(HOUR).drain(Duration::ZERO);
        let join = async |group| {
            let consumer = Consumer::join(stream, group, options.clone()).await?;
            let held = timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
            Ok::<_, Failed>((consumer, held))
        };

        let (one, other) = tokio::try_join!(join(groups[0]), join(groups[1]))?;
        Ok(Self {
            groups,
            consumers: [one.0, other.0],
            held: [one.1, other.1],
        })
    }

    fn finish(&self) {
        self.consumers[0].ack(&self.held[0]);
        self.consumers[1].retry_after(&self.held[1], HOUR);
    }

    fn finish_and_flush(&self) -> Flushes<'_> {
        self.finish();
        let mut flushes = Flushes(self.consumers.each_ref().map(|consumer| consumer.flush().boxed()));
        // This polls them for the first time, which begins them.
        flushes.expect_waiting();
        flushes
    }

    async fn finish_and_fail_to_close(&self) {
        self.finish();
        for (group, consumer) in self.groups.iter().zip(&self.consumers) {
            assert_eq!(kind(consumer.close().await), Err(ErrorKind::Timeout), "{group}");
        }
    }

    /// Waits for enough errors that a whole attempt to store has begun and ended after this call.
    fn wait_for_errors(&self) {
        for consumer in &self.consumers {
            let enough = consumer.stats().errors + 3;
            block_in_place(|| {
                testkit::eventually(TIMEOUT, "calls fail", || consumer.stats().errors >= enough);
            });
        }
    }

    /// Passes further records through a partition that works. They show that requests succeed in part, and that a
    /// whole request has begun and ended after this call.
    async fn take_others(&self, server: &RedisServer, key: &str) -> Result<[Vec<Delivery>; 2], Failed> {
        let mut others = [Vec::new(), Vec::new()];
        for _ in 0..3 {
            server.command(&["XADD", key, "*", "p", "other"])?;
            for (consumer, taken) in self.consumers.iter().zip(&mut others) {
                taken.extend(timeout(TIMEOUT, consumer.take(1)).await??);
            }
        }
        Ok(others)
    }

    async fn acknowledge(&self, others: &[Vec<Delivery>; 2]) -> Result<(), Failed> {
        for (consumer, taken) in self.consumers.iter().zip(others) {
            assert_eq!(consumer.ack_all(taken), taken.len());
            timeout(TIMEOUT, consumer.flush()).await??;
        }
        Ok(())
    }

    async fn expect_stored(&self, stream: &impl Stream) -> Result<(), Failed> {
        assert_eq!(stream.waiting(self.groups[0]).await?, 0);
        let blocked = stream.blocked_keys(self.groups[1], 10).await?;
        assert_matches!(&blocked[..], [key] if key.retry_in > HOUR / 2,
            "{blocked:?}");
        Ok(())
    }
}

impl Flushes<'_> {
    fn expect_waiting(&mut self) {
        let results = self.0.each_mut().map(|flush| flush.now_or_never().map(kind));
        assert_eq!(
            results,
            [None, None],
            "the flushes of the acknowledgement and of the delay"
        );
    }

    async fn expect_success(self) -> Result<(), Failed> {
        for flush in self.0 {
            timeout(TIMEOUT, flush).await??;
        }
        Ok(())
    }
}

/// One pair that will flush, and one that will close.
async fn join_pairs(stream: &impl Stream) -> Result<[Pair; 2], Failed> {
    let pairs = tokio::try_join!(
        Pair::join(stream, [ACKS, DELAYS]),
        Pair::join(stream, ["acks-and-closes", "delays-and-closes"])
    )?;
    Ok(pairs.into())
}

async fn open_redis(url: &str, partitions: u32) -> Result<RedisStream, Failed> {
    let redis = Redis::connect(&Config::parse(url)?).await?;
    Ok(RedisStream::open_with_partitions(redis, "orders", partitions).await?)
}

fn partition_key(partition: u32) -> String {
    format!("{{orders:{partition}}}:streams1")
}

fn record() -> Record {
    Record::new("paid").with_key("order-7")
}

fn kind(result: streams::Result<()>) -> Result<(), ErrorKind> {
    result.map_err(|error| error.kind())
}
