//! Streams and groups that other programs use, too.

use std::{assert_matches, sync::Arc, time::Duration};

use backends::{Config, Kafka, Postgres, Redis};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
};
use streams::{
    Consumer, Delivery, ErrorKind, KafkaStream, Options, PostgresStream, Record, RedisStream, Stream,
    backend::FetchRequest,
};
use testkit::{Backend, Failed, Log, RedisServer, Test, Trials, block_on_cores, eventually, tests, unique};
use tokio::{runtime::Handle, task::block_in_place, time::timeout};

const TIMEOUT: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const PARTITION: &str = "{orders:0}:streams1";

pub(crate) fn trials() -> Trials {
    let redis = tests![|test, program| block_on_cores(test(program))?;
        opening_the_key_of_another_stream_is_a_warning,
        a_worker_of_another_program_keeps_its_entries_until_the_ack_timeout,
        entries_of_a_former_member_are_claimed_at_once,
        large_ids_are_deleted_only_when_all_groups_have_handled_them,
    ];
    let kafka = tests![|test, url| block_on_cores(test(url))?;
        an_existing_group_is_taken_over_by_its_id,
        a_group_with_a_member_on_another_topic_never_starts_at_the_oldest_record_instead_of_the_end,
    ];
    let postgres =
        tests![|test, url| block_on_cores(test(url))?; a_group_at_the_end_skips_records_without_a_position];

    redis
        .on_own_redis(Test::setup)
        .and(kafka.on(Backend::Kafka, Test::setup()))
        .and(postgres.on(Backend::Postgres, Test::setup()))
        .deadline(3 * TIMEOUT)
        .into()
}

async fn open(server: &RedisServer, name: &str) -> Result<RedisStream, Failed> {
    let redis = Redis::connect(&Config::parse(&server.url())?.request_timeout(TIMEOUT)).await?;
    Ok(RedisStream::open_with_partitions(redis, name, 1).await?)
}

/// Runs a command whose arguments are separated by spaces.
fn run(server: &RedisServer, command: &str) -> Result<(), Failed> {
    server.command(&command.split(' ').collect::<Vec<_>>())?;
    Ok(())
}

async fn take_one(consumer: &Consumer) -> Result<Delivery, Failed> {
    Ok(timeout(TIMEOUT, consumer.take(1)).await??.remove(0))
}

async fn opening_the_key_of_another_stream_is_a_warning(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    run(&server, "XADD legacy * data 7")?;
    run(&server, "SET counter 7")?;

    let log = Log::start();
    for name in ["legacy", "counter", "orders", "orders"] {
        open(&server, name).await?.append_one(Record::new("paid")).await?;
    }

    let log = log.text();
    let warnings: Vec<_> = log
        .lines()
        .filter(|line| line.contains("WARN patterns.streams"))
        .collect();
    assert_matches!(warnings[..], [line] if line.contains("{legacy:0}:streams1"),
        "{log}");
    Ok(())
}

async fn a_worker_of_another_program_keeps_its_entries_until_the_ack_timeout(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = open(&server, "orders").await?;
    for (id, payload) in [(1, "abandoned"), (2, "held"), (3, "new")] {
        run(&server, &format!("XADD {PARTITION} {id}-0 k ann p {payload}"))?;
    }
    run(&server, &format!("XGROUP CREATE {PARTITION} billing 0"))?;
    run(
        &server,
        &format!("XREADGROUP GROUP billing python-1 COUNT 2 STREAMS {PARTITION} >"),
    )?;

    let set_idle = |id, minutes: u32| {
        run(
            &server,
            &format!(
                "XCLAIM {PARTITION} billing python-1 0 {id} IDLE {} JUSTID",
                minutes * 60_000
            ),
        )
    };
    set_idle("1-0", 61)?;
    set_idle("2-0", 50)?;

    // The entries have one key, so the second would come in between if it were claimed.
    let consumer = Consumer::join(&stream, "billing", Options::new().ack_timeout(HOUR)).await?;
    for payload in ["abandoned", "new"] {
        let delivery = take_one(&consumer).await?;
        assert_eq!(delivery.payload(), payload);
        consumer.try_ack(&delivery)?;
    }

    // The running consumer finds an entry whose time ends later.
    set_idle("2-0", 61)?;
    let delivery = take_one(&consumer).await?;
    assert_eq!((&delivery.payload()[..], delivery.attempt()), (&b"held"[..], 2));
    Ok(())
}

async fn entries_of_a_former_member_are_claimed_at_once(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = open(&server, "orders").await?;
    stream.append_one(Record::new("paid")).await?;

    let request = FetchRequest {
        max_entries: 10,
        ..FetchRequest::default()
    };
    for _ in 0..2 {
        let mut member = stream.join("billing", HOUR).await?;
        member.set_ack_timeout(HOUR);
        member.heartbeat(&[]).await?;
        assert_eq!(member.fetch(&request).await?.entries.len(), 1);
        member.leave().await?;
    }
    Ok(())
}

/// A floating-point number cannot tell these ids apart, and rounds them up.
async fn large_ids_are_deleted_only_when_all_groups_have_handled_them(program: &str) -> Result<(), Failed> {
    type Format = fn(u64) -> String;
    const BASE: u64 = 1_790_000_000_000_000_190;

    let server = RedisServer::builder(program).start()?;
    let formats: [(&str, Format); 3] = [
        ("times", |index| format!("{}-0", BASE + index)),
        ("numbers", |index| format!("7-{}", BASE + index)),
        ("largest", |index| format!("{index}-{}", u64::MAX)),
    ];

    for (name, id) in formats {
        let stream = open(&server, name).await?;
        let key = format!("{{{name}:0}}:streams1");
        for index in 0..20 {
            run(&server, &format!("XADD {key} {} p {index}", id(index)))?;
        }

        // The slow group has read ten entries, and holds the first. The fast one has handled all.
        run(&server, &format!("XGROUP CREATE {key} fast $"))?;
        run(&server, &format!("XGROUP CREATE {key} slow 0"))?;
        run(
            &server,
            &format!("XREADGROUP GROUP slow python-1 COUNT 1 STREAMS {key} >"),
        )?;
        run(
            &server,
            &format!("XREADGROUP GROUP slow python-1 COUNT 9 NOACK STREAMS {key} >"),
        )?;

        // Removing a group deletes what the others have handled.
        let kept = async || {
            run(&server, &format!("XGROUP CREATE {key} unused 0"))?;
            stream.remove_group("unused").await?;
            Ok::<_, Failed>(stream.waiting("nobody").await?)
        };
        assert_eq!(kept().await?, 11, "{name}");
        run(&server, &format!("XACK {key} slow {}", id(0)))?;
        assert_eq!(kept().await?, 10, "{name}");
    }
    Ok(())
}

async fn an_existing_group_is_taken_over_by_its_id(url: &str) -> Result<(), Failed> {
    let kafka = Arc::new(Kafka::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?);
    let (name, id) = (unique("streams"), unique("billing"));
    let open = |id: &str| {
        KafkaStream::builder()
            .partitions(1)
            .group_id("billing", id)
            .open(Arc::clone(&kafka), &name)
    };
    assert_eq!(
        open("").await.err().map(|error| error.kind()),
        Some(ErrorKind::Invalid)
    );

    let stream = open(&id).await?;
    for payload in ["handled", "waiting"] {
        stream.append_one(Record::new(payload)).await?;
    }
    let former: BaseConsumer = kafka.client_config().set("group.id", &id).create()?;
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(&name, 0, Offset::Offset(1))?;
    block_in_place(|| former.commit(&offsets, CommitMode::Sync))?;

    // Other groups keep their usual ids.
    assert_eq!(
        (stream.waiting("billing").await?, stream.waiting(&id).await?),
        (1, 2)
    );

    // While a consumer with another assignor is in the group, ours is refused, and says so.
    let mut config = kafka.client_config();
    config.set("group.id", &id).set("enable.auto.commit", "false");
    let running: BaseConsumer = config.set("partition.assignment.strategy", "range").create()?;
    running.subscribe(&[&name])?;
    let has_read = || matches!(running.poll(Duration::from_millis(100)), Some(Ok(_)));
    block_in_place(|| eventually(TIMEOUT, "the former consumer reads", has_read));

    let consumer = Consumer::join(&stream, "billing", Options::new().start_at_end()).await?;
    block_in_place(|| {
        eventually(TIMEOUT, "the refusal", || {
            let health = Handle::current().block_on(stream.health());
            health.is_err_and(|error| error.to_string().contains("another assignor"))
        });
        drop(running);
    });

    let delivery = take_one(&consumer).await?;
    assert_eq!(delivery.payload(), "waiting");
    stream.health().await?;
    consumer.try_ack(&delivery)?;
    consumer.close().await?;

    let committed = block_in_place(|| former.committed_offsets(offsets, TIMEOUT))?;
    assert_eq!(committed.elements()[0].offset(), Offset::Offset(2));
    let groups = stream.groups().await?;
    assert_eq!(
        groups.iter().map(|group| &*group.name).collect::<Vec<_>>(),
        ["billing"]
    );
    assert!(stream.remove_group("billing").await?);
    Ok(stream.remove().await?)
}

async fn a_group_with_a_member_on_another_topic_never_starts_at_the_oldest_record_instead_of_the_end(
    url: &str,
) -> Result<(), Failed> {
    let kafka = Arc::new(Kafka::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?);
    let id = unique("billing");
    let open = async || {
        let builder = KafkaStream::builder().partitions(1).group_id("billing", &id);
        builder.open(Arc::clone(&kafka), &unique("streams")).await
    };
    let (orders, refunds, prepared) = (open().await?, open().await?, open().await?);

    prepared.append_one(Record::new("old")).await?;
    prepared.create_group_at_end("billing").await?;
    orders.append_one(Record::new("paid")).await?;
    let member = Consumer::join(&orders, "billing", Options::new()).await?;
    let _held = take_one(&member).await?;

    // In an empty topic, the oldest record is the end.
    refunds.create_group_at_end("billing").await?;

    refunds.append_one(Record::new("old")).await?;
    let at_end = || Options::new().start_at_end();
    let error = Consumer::join(&refunds, "billing", at_end())
        .await
        .err()
        .ok_or("joined")?;
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(error.to_string().contains(&id), "{error}");

    // What the error advises works.
    let second = Consumer::join(&prepared, "billing", at_end()).await?;
    assert_eq!(prepared.waiting("billing").await?, 0);

    drop((member, second));
    for stream in [orders, refunds, prepared] {
        stream.remove().await?;
    }
    Ok(())
}

/// Records of the SQL function get their positions only when they are first read.
async fn a_group_at_the_end_skips_records_without_a_position(url: &str) -> Result<(), Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    let name = unique("streams");
    let stream = PostgresStream::open_with_partitions(postgres.clone(), &name, 1).await?;
    let append = async |payload: &str| {
        let sql = format!("SELECT patterns.stream_append1('{name}', NULL, '{payload}')");
        postgres.query("append", &sql, &[]).await
    };

    append("old").await?;
    let consumer = Consumer::join(&stream, "billing", Options::new().start_at_end()).await?;
    append("new").await?;
    assert_eq!(take_one(&consumer).await?.payload(), "new");

    consumer.abandon();
    Ok(stream.remove().await?)
}
