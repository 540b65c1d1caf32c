//! Rebalances on Kafka, and records that it deletes or loses before a group has handled them.

use std::{
    fs::{self, File},
    path::Path,
    sync::Arc,
    time::Duration,
};

use backends::{
    __private::kafka::{Topic, TopicSpec, admin},
    Config, Kafka,
};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::NewPartitions,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use streams::{Backoff, Consumer, DeadLetters, ErrorKind, KafkaStream, Options, Record, Stream};
use testkit::{Failed, KafkaServer, eventually};
use tokio::{runtime::Handle, task::block_in_place, time::timeout};

use super::Case;

/// Cases for a shared broker.
pub(crate) const CASES: [Case; 8] = [
    (
        "a_purge_fails_only_while_an_earlier_transaction_stays_open",
        |url| Box::pin(purge_beside_transactions(url)),
    ),
    ("transactions_among_dead_letters_are_no_error", |url| {
        Box::pin(letters_beside_transactions(url))
    }),
    ("an_older_handle_covers_partitions_that_were_added", |url| {
        Box::pin(grown(url))
    }),
    ("records_of_a_recreated_topic_are_handled_once", |url| {
        Box::pin(recreated(url))
    }),
    ("consumers_join_and_leave_at_once_whatever_their_lease", |url| {
        Box::pin(long_lease(url))
    }),
    (
        "records_that_are_deleted_before_they_are_read_are_counted",
        |url| Box::pin(deleted(url)),
    ),
    ("records_are_refused_for_themselves_alone", |url| {
        Box::pin(large(url))
    }),
    ("a_group_beyond_the_end_goes_on_with_what_comes", |url| {
        Box::pin(beyond(url))
    }),
];

/// Cases that start their own broker.
pub(crate) const OWN: [Case; 2] = [
    ("records_in_place_of_lost_ones_are_handled", |program| {
        Box::pin(replaced(program))
    }),
    (
        "a_rebalance_before_the_right_to_read_skips_no_record",
        |program| Box::pin(forbidden(program)),
    ),
];

const TIMEOUT: Duration = Duration::from_mins(1);
const GROUP: &str = "billing";
/// Without these settings, a killed broker has to wait for 9 s before it can return.
const SETTINGS: &str =
    "broker.session.timeout.ms=1000\nbroker.heartbeat.interval.ms=200\noffsets.topic.num.partitions=1\n";

async fn open(url: &str, name: &str) -> Result<KafkaStream, Failed> {
    let kafka = Kafka::connect(&Config::parse(url)?).await?;
    Ok(KafkaStream::builder().partitions(1).open(kafka, name).await?)
}

/// Appends numbers.
async fn append(stream: &KafkaStream, numbers: std::ops::Range<u64>) -> Result<(), Failed> {
    let records = numbers.map(|number| Record::new(number.to_string())).collect();
    for appended in stream.append(records).await {
        appended?;
    }
    Ok(())
}

/// Handles this many records, and returns their numbers.
async fn handle(consumer: &Consumer, count: usize) -> Result<Vec<u64>, Failed> {
    let mut handled = Vec::new();
    while handled.len() < count {
        let taken = timeout(TIMEOUT, consumer.take(count))
            .await
            .map_err(|_| format!("only {handled:?}"))??;
        consumer.ack_all(&taken);

        for delivery in taken {
            handled.push(str::from_utf8(delivery.payload())?.parse()?);
        }
    }

    Ok(handled)
}

/// A producer of another program.
fn transactional_producer(kafka: &Kafka, id: &str) -> Result<BaseProducer, Failed> {
    let producer: BaseProducer = kafka.client_config().set("transactional.id", id).create()?;
    block_in_place(|| producer.init_transactions(TIMEOUT))?;
    Ok(producer)
}

/// Begins a transaction, and appends a record in it.
fn append_uncommitted(producer: &BaseProducer, topic: &str) -> Result<(), Failed> {
    producer.begin_transaction()?;
    let record = BaseRecord::<(), _>::to(topic).payload("from a transaction");
    producer.send(record).map_err(|(error, _)| error)?;
    Ok(block_in_place(|| producer.flush(TIMEOUT))?)
}

/// A broker writes the marker of a transaction after it has confirmed the end. If the topic is deleted at that moment, the
/// transactions of other tests can stall for 30 s.
async fn remove_after_transactions(stream: &KafkaStream) -> Result<(), Failed> {
    stream.wait_for_transactions().await?;
    Ok(stream.remove().await?)
}

async fn purge_beside_transactions(url: String) -> Result<(), Failed> {
    let name = testkit::unique("streams");
    let stream = open(&url, &name).await?;
    let kafka = Kafka::connect(&Config::parse(&url)?).await?;
    let mut older = transactional_producer(&kafka, &format!("{name}.1"))?;
    let mut newer = transactional_producer(&kafka, &format!("{name}.2"))?;

    append_uncommitted(&older, &name)?;
    stream.create_group_at_end(GROUP).await?;
    append(&stream, 0..10).await?;
    let error = streams::purge(&stream, GROUP)
        .await
        .expect_err("a transaction is open");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(
        error
            .to_string()
            .contains("transaction is still open at offset 0"),
        "{error}"
    );

    // Short transactions overlap from now on, so one is open at all times.
    let purged = stream.clone();
    let purge = tokio::spawn(async move { streams::purge(&purged, GROUP).await });
    while !purge.is_finished() {
        append_uncommitted(&newer, &name)?;
        block_in_place(|| older.abort_transaction(TIMEOUT))?;
        (older, newer) = (newer, older);
    }
    assert!(purge.await?? >= 10);

    block_in_place(|| older.abort_transaction(TIMEOUT))?;
    assert_eq!(stream.waiting_records(GROUP, 1).await?.records, []);
    remove_after_transactions(&stream).await
}

/// The offsets of an aborted transaction count as waiting letters, but none arrives for them.
async fn letters_beside_transactions(url: String) -> Result<(), Failed> {
    let name = format!("{}.dead", testkit::unique("streams"));
    let (jobs, dead) = (streams::Memory::new("jobs"), open(&url, &name).await?);
    let consumer = Consumer::join(&jobs, GROUP, Options::new().dead_letters(dead.clone())).await?;
    jobs.append_one(Record::new("paid")).await?;
    consumer.reject(&consumer.take(1).await?[0], "no such customer");
    consumer.close().await?;

    let other = transactional_producer(&Kafka::connect(&Config::parse(&url)?).await?, &name)?;
    append_uncommitted(&other, &name)?;
    block_in_place(|| other.abort_transaction(TIMEOUT))?;
    append_uncommitted(&other, &name)?;

    assert_eq!(DeadLetters::new(&dead, &jobs).list(10, |_| true).await?.len(), 1);
    block_in_place(|| other.abort_transaction(TIMEOUT))?;
    remove_after_transactions(&dead).await
}

/// Kafka has no leases, so the option must not delay a rebalance.
async fn long_lease(url: String) -> Result<(), Failed> {
    let kafka = Kafka::connect(&Config::parse(&url)?).await?;
    let name = testkit::unique("streams");
    let stream = KafkaStream::builder().partitions(2).open(kafka, &name).await?;
    let options = || Options::new().lease(Duration::from_hours(1));

    // Each partition gets two records, and the first consumer handles one of the four.
    append(&stream, 0..4).await?;
    let first = Consumer::join(&stream, GROUP, options()).await?;
    handle(&first, 1).await?;
    let second = Consumer::join(&stream, GROUP, options()).await?;
    handle(&second, 1).await?;

    // A process may end as soon as `close` returns, so the brokers have to know by then.
    first.close().await?;
    second.close().await?;
    assert!(stream.remove_group(GROUP).await?);
    Ok(stream.remove().await?)
}

/// A topic grows from one partition to four while a process has it open.
async fn grown(url: String) -> Result<(), Failed> {
    let name = testkit::unique("streams");
    let old = open(&url, &name).await?;
    let kafka = Kafka::connect(&Config::parse(&url)?).await?;
    let (admin, options) = admin(&kafka, "test")?;
    admin
        .create_partitions(&[NewPartitions::new(&name, 4)], &options)
        .await?;

    let runtime = Handle::current();
    let has_grown = || {
        runtime
            .block_on(open(&url, &name))
            .is_ok_and(|new| new.capability().partitions == 4)
    };
    block_in_place(|| eventually(TIMEOUT, "the new partitions", has_grown));
    let new = open(&url, &name).await?;
    append(&new, 0..100).await?;

    assert_eq!(old.waiting(GROUP).await?, 100);
    old.create_group_at_end("late").await?;
    assert_eq!(new.waiting("late").await?, 0);
    Ok(old.remove().await?)
}

/// A topic is deleted and created again while a consumer handles its records.
async fn recreated(url: String) -> Result<(), Failed> {
    let kafka = Arc::new(Kafka::connect(&Config::parse(&url)?).await?);
    let name = testkit::unique("streams");
    let builder = || KafkaStream::builder().partitions(2);
    let stream = builder().open(Arc::clone(&kafka), &name).await?;

    append(&stream, 0..100).await?;
    let consumer = Consumer::join(&stream, GROUP, Options::new().ack_timeout(10 * TIMEOUT)).await?;
    let mut old = Vec::new();
    while old.len() < 100 {
        old.extend(timeout(TIMEOUT, consumer.take(100)).await??);
    }
    consumer.flush().await?;

    stream.remove().await?;
    let topic = Topic {
        kafka: &kafka,
        op: "test",
        name: &name,
    };
    let runtime = Handle::current();
    let is_deleted = || matches!(runtime.block_on(topic.partitions()), Ok(None));
    block_in_place(|| eventually(TIMEOUT, "the deletion", is_deleted));

    let stream = builder().open(Arc::clone(&kafka), &name).await?;
    append(&stream, 1_000..1_002).await?;
    assert!(handle(&consumer, 2).await?.iter().all(|number| *number >= 1_000));

    // Neither the offsets of the old records nor a rebalance may change where the consumer continues.
    consumer.ack_all(&old);
    join_and_leave(&stream).await?;

    append(&stream, 2_000..2_200).await?;
    let mut handled = handle(&consumer, 200).await?;
    handled.sort_unstable();
    assert_eq!(handled, (2_000..2_200).collect::<Vec<_>>());

    consumer.close().await?;
    Ok(stream.remove().await?)
}

/// Causes two rebalances: another member joins the group, gets partitions, and leaves.
async fn join_and_leave(stream: &KafkaStream) -> Result<(), Failed> {
    let mut member = stream.join(GROUP, TIMEOUT).await?;
    let has_partitions = || {
        Handle::current()
            .block_on(member.heartbeat(&[]))
            .is_ok_and(|assignment| !assignment.partitions.is_empty())
    };

    block_in_place(|| eventually(TIMEOUT, "a rebalance", has_partitions));
    Ok(member.leave().await?)
}

async fn deleted(url: String) -> Result<(), Failed> {
    let name = testkit::unique("streams");
    let stream = open(&url, &name).await?;
    append(&stream, 0..10).await?;

    let consumer = Consumer::join(&stream, GROUP, Options::new()).await?;
    handle(&consumer, 10).await?;
    consumer.close().await?;

    append(&stream, 10..110).await?;
    let kafka = Kafka::connect(&Config::parse(&url)?).await?;

    let (admin, options) = Topic {
        kafka: &kafka,
        op: "test",
        name: &name,
    }
    .admin()?;

    let mut list = TopicPartitionList::new();
    list.add_partition_offset(&name, 0, Offset::Offset(70))?;
    admin.delete_records(&list, &options).await?;

    let consumer = Consumer::join(&stream, GROUP, Options::new()).await?;
    assert_eq!(handle(&consumer, 40).await?, (70..110).collect::<Vec<_>>());
    assert_eq!(consumer.stats().lost, 60);
    consumer.close().await?;
    assert_eq!(stream.waiting(GROUP).await?, 0);
    Ok(stream.remove().await?)
}

/// A topic with a small size limit, and the dead letter of the largest possible record.
async fn large(url: String) -> Result<(), Failed> {
    let name = testkit::unique("streams");
    let kafka = Kafka::connect(&Config::parse(&url)?).await?;

    let shape = TopicSpec {
        partitions: 1,
        replicas: -1,
        settings: &[("max.message.bytes", "50000")],
    };

    Topic {
        kafka: &kafka,
        op: "test",
        name: &name,
    }
    .open(&shape)
    .await?;

    let narrow = KafkaStream::builder()
        .linger(Duration::from_millis(100))
        .open(kafka, &name)
        .await?;
    let mut records = vec![Record::new(vec![b'7'; 10_000]); 20];
    records.insert(9, Record::new(vec![b'7'; 60_000]));

    let refused: Vec<_> = narrow.append(records).await.iter().map(Result::is_err).collect();
    assert_eq!(
        (
            refused.iter().filter(|is_refused| **is_refused).count(),
            refused[9]
        ),
        (1, true)
    );

    narrow.remove().await?;

    let orders = open(&url, &name).await?;
    let dead = open(&url, &format!("{name}.dead")).await?;
    orders.append_one(Record::new(vec![b'7'; 1_000_000])).await?;

    let options = Options::new().retry(Backoff::times(1)).dead_letters(dead.clone());
    let consumer = Consumer::join(&orders, GROUP, options).await?;
    let taken = timeout(TIMEOUT, consumer.take(1)).await??;
    consumer.fail(&taken[0], &"it cannot be parsed ".repeat(1_000));

    let people = Consumer::join(&dead, "people", Options::new()).await?;
    assert_eq!(
        timeout(TIMEOUT, people.take(1)).await??[0].payload().len(),
        1_000_000
    );
    consumer.close().await?;
    people.abandon();
    orders.remove().await?;
    Ok(dead.remove().await?)
}

/// Another client committed the offset, and no broker can tell which record precedes it.
async fn beyond(url: String) -> Result<(), Failed> {
    let name = testkit::unique("streams");
    let stream = open(&url, &name).await?;
    append(&stream, 0..10).await?;

    let kafka = Kafka::connect(&Config::parse(&url)?).await?;
    let mut config = kafka.client_config();
    let group: BaseConsumer = config.set("group.id", format!("{name}.{GROUP}")).create()?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(&name, 0, Offset::Offset(1_000))?;
    block_in_place(|| group.commit(&list, CommitMode::Sync))?;

    let consumer = Consumer::join(&stream, GROUP, Options::new()).await?;
    let mut next = 10;
    let first = loop {
        // Until the consumer has found the end.
        append(&stream, next..next + 1).await?;
        next += 1;

        if let Ok(taken) = timeout(Duration::from_millis(100), consumer.take(1)).await {
            break taken?.remove(0);
        }
        assert!(next < 600, "nothing came");
    };

    assert!(
        str::from_utf8(first.payload())?.parse::<u64>()? >= 10,
        "an old one came"
    );
    consumer.abandon();
    Ok(stream.remove().await?)
}

/// After a power cut, a broker may have lost a part of its log.
async fn replaced(jars: String) -> Result<(), Failed> {
    let mut broker = block_in_place(|| KafkaServer::start(&jars, SETTINGS, &[]))?;
    let url = format!("kafka://{}", broker.addr());
    let stream = open(&url, "orders").await?;
    let folder = broker.server().log().with_file_name("data/log/orders-0");
    let log = folder.join("00000000000000000000.log");

    append(&stream, 0..5).await?;
    let part = fs::metadata(&log)?.len();
    append(&stream, 5..30).await?;

    let consumer = Consumer::join(&stream, GROUP, Options::new()).await?;
    handle(&consumer, 30).await?;
    consumer.close().await?;

    block_in_place(|| {
        broker.server().kill()?;
        File::options().write(true).open(&log)?.set_len(part)?;
        remove_all_but(&folder, &log)?;
        broker.server().restart()
    })?;

    // The broker has lost the sequence numbers of the producer.
    let stream = open(&url, "orders").await?;
    append(&stream, 100..140).await?;
    let consumer = Consumer::join(&stream, GROUP, Options::new()).await?;
    assert_eq!(handle(&consumer, 40).await?, (100..140).collect::<Vec<_>>());
    consumer.flush().await?;

    assert!(
        consumer.stats().errors > 0,
        "nothing was told: {:?}",
        consumer.stats()
    );

    Ok(consumer.close().await?)
}

/// A service is deployed with two instances, and gets its right to read afterwards.
async fn forbidden(jars: String) -> Result<(), Failed> {
    // Without any ACL for a resource, everything is allowed.
    let settings = format!(
        "{SETTINGS}authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         allow.everyone.if.no.acl.found=true\n"
    );
    let broker = block_in_place(|| KafkaServer::start(&jars, &settings, &[]))?;
    let kafka = Kafka::connect(&Config::parse(&format!("kafka://{}", broker.addr()))?).await?;
    let stream = KafkaStream::builder().partitions(8).open(kafka, "orders").await?;

    // From now on, the client may only write to the topic and describe it.
    block_in_place(|| broker.allow_writing("orders"))?;
    // Some partitions get a single record, so no later one shows that it is missing.
    append(&stream, 0..10).await?;

    let runtime = Handle::current();
    let first = Consumer::join(&stream, GROUP, Options::new().lease(Duration::from_millis(400))).await?;

    let is_refused = || {
        runtime
            .block_on(stream.health())
            .is_err_and(|error| error.kind() == ErrorKind::Config)
    };

    block_in_place(|| eventually(TIMEOUT, "a refusal", is_refused));

    join_and_leave(&stream).await?;

    block_in_place(|| broker.allow_reading("orders"))?;
    let mut handled = handle(&first, 10).await?;
    handled.sort_unstable();
    assert_eq!(handled, (0..10).collect::<Vec<_>>());
    assert_eq!(first.stats().lost, 0);
    Ok(first.close().await?)
}

/// Removes files that the broker creates again: indexes and snapshots.
fn remove_all_but(folder: &Path, log: &Path) -> std::io::Result<()> {
    for file in fs::read_dir(folder)? {
        let path = file?.path();
        let extension = path
            .extension()
            .and_then(|extension| extension.to_str())
            .unwrap_or_default();

        if path != log && matches!(extension, "index" | "timeindex" | "snapshot") {
            fs::remove_file(path)?;
        }
    }

    Ok(())
}
