//! Streams and pub/sub on a distant Kafka broker.
//!
//! A client continues at the address that the broker advertises. So the broker has a second listener, which advertises
//! the proxy.

use std::sync::atomic::AtomicU64;

use backends::{Config, ErrorKind, Kafka};
use pubsub::{Bus as _, KafkaBus};
use streams::{DeadLetters, KafkaStream};
use testkit::{KafkaServer, Suite};

use super::*;

const GROUP: &str = "workers";
/// A busy member needs this long for a record, so it has something to commit every time.
const WORK: Duration = Duration::from_millis(5);
/// A busy member cannot finish this many records within `JOIN_DEADLINE`.
const BACKLOG: u64 = 20_000;
/// Several times as long as a rebalance takes.
const JOIN_DEADLINE: Duration = Duration::from_secs(40);
/// A fetch times out if the proxy drops the reply that has this payload.
const HEAVY: &str = "too large for this link";

pub(super) fn suite() -> Suite<Test> {
    let setup = Setup::compiled(|test: &Test, jars| (test.run)(jars));

    tests![|test, jars| {
        let (_broker, link) = start_broker(jars)?;
        block_on(test(&link))?;
    };
        a_worker_joins_a_busy_one_in_time,
        a_subscriber_joins_a_busy_one_in_time,
        a_purge_of_many_partitions_ends_in_time,
        a_peek_reads_many_records_in_each_round_trip_in_time,
        a_worker_is_unhealthy_while_its_fetches_time_out_in_time,
        dead_letters_that_do_not_arrive_are_an_error_in_time,
    ]
    .on(Server::Kafka, setup.at(KafkaServer::find_with_others()))
    .extended()
}

async fn a_worker_joins_a_busy_one_in_time(link: &Link) -> Outcome {
    append(&open(&link.near_url, NAME, 16).await?, 0..BACKLOG).await?;

    let seen = Seen::default();
    let work = async |handled: &AtomicU64| {
        let jobs = open(&link.far_url, NAME, 16).await?;
        let consumer = Consumer::join(&jobs, GROUP, Options::new()).await?;
        loop {
            for job in consumer.take(1).await? {
                seen.add(number(job.payload()));
                sleep(WORK).await;
                consumer.ack(&job);
                handled.fetch_add(1, Ordering::Relaxed);
            }
            consumer.health().await?;
        }
    };
    join_a_busy_member(work).await?;

    let distinct: HashSet<u64> = seen.numbers.lock().unwrap().iter().copied().collect();
    assert_eq!(distinct.len() as u64, seen.count(), "the handover repeated jobs");
    Ok(())
}

async fn a_subscriber_joins_a_busy_one_in_time(link: &Link) -> Outcome {
    append(&open(&link.near_url, "jobs", 16).await?, 0..BACKLOG).await?;

    // A subscriber commits less regularly than a worker, so its commits overlap only at a longer round trip.
    link.proxy.delay(Direction::ToClient, 2 * ROUND_TRIP);
    join_a_busy_member(async |handled: &AtomicU64| {
        let bus = KafkaBus::new(connect(&link.far_url).await?)?;
        // A full subscription would pause the commits, which lets even overlapping ones end.
        let options = pubsub::Options::new().capacity(2 * BACKLOG as usize);
        let options = options.group(GROUP).start(pubsub::Start::Beginning);
        let mut subscription = bus.subscribe(&"jobs".parse()?, options).await?;

        while let Some(event) = subscription.next().await {
            sleep(WORK).await;
            event.message().ok_or("a gap")?.ack();
            handled.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    })
    .await
}

async fn a_purge_of_many_partitions_ends_in_time(link: &Link) -> Outcome {
    let near = open(&link.near_url, NAME, 128).await?;
    near.create_group_at_end(GROUP).await?;
    append(&near, 0..1_000).await?;

    // With a round trip for each partition, this would take over two minutes.
    let far = open(&link.far_url, NAME, 128).await?;
    assert_eq!(timeout(DEADLINE / 2, streams::purge(&far, GROUP)).await??, 1_000);
    assert_eq!(near.waiting(GROUP).await?, 0);
    Ok(())
}

async fn a_peek_reads_many_records_in_each_round_trip_in_time(link: &Link) -> Outcome {
    let near = open(&link.near_url, NAME, 1).await?;
    near.create_group_at_end(GROUP).await?;
    append(&near, 0..1_000).await?;

    // The round trip has to exceed the 250 ms that a read may take.
    link.proxy.delay(Direction::ToClient, 2 * ROUND_TRIP);
    let far = open(&link.far_url, NAME, 1).await?;
    let listed = timeout(DEADLINE / 4, far.waiting_records(GROUP, 200)).await??;

    let numbers = listed.records.iter().map(|job| number(job.record.payload()));
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..200));
    Ok(())
}

async fn a_worker_is_unhealthy_while_its_fetches_time_out_in_time(link: &Link) -> Outcome {
    let near = open(&link.near_url, NAME, 1).await?;
    let consumer = Consumer::join(&open(&link.far_url, NAME, 1).await?, GROUP, Options::new()).await?;
    append(&near, 0..1).await?;
    consumer.ack_all(&timeout(DEADLINE, consumer.take(1)).await??);

    link.proxy.drop_from(Direction::ToClient, HEAVY);
    near.append_one(Record::new(HEAVY)).await?;
    wait_until(DEADLINE, "health fails", async || {
        consumer.health().await.is_err()
    })
    .await;
    let error = consumer.health().await.unwrap_err().to_string();
    assert!(
        error.contains("timeout=60s or fetch.max.bytes=1000000"),
        "{error}"
    );

    link.proxy.heal();
    assert_eq!(timeout(DEADLINE, consumer.take(1)).await??[0].payload(), HEAVY);
    wait_until(DEADLINE, "health passes", async || {
        consumer.health().await.is_ok()
    })
    .await;
    Ok(())
}

async fn dead_letters_that_do_not_arrive_are_an_error_in_time(link: &Link) -> Outcome {
    let jobs = streams::Memory::new("jobs");
    let options = Options::new().dead_letters(open(&link.near_url, "jobs.dead", 1).await?);
    let consumer = Consumer::join(&jobs, GROUP, options).await?;
    jobs.append_one(Record::new(HEAVY)).await?;
    consumer.reject(&consumer.take(1).await?[0], "no such customer");
    consumer.close().await?;

    let dead = open(&link.far_url, "jobs.dead", 1).await?;
    let letters = DeadLetters::new(&dead, &jobs);
    link.proxy.drop_from(Direction::ToClient, HEAVY);
    let error = letters.list(10, |_| true).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");

    link.proxy.heal();
    assert_eq!(letters.list(10, |_| true).await?.len(), 1);
    Ok(())
}

/// Runs a member of a group, and a second one once the first is busy. Each counts the records that it handles.
async fn join_a_busy_member(run: impl AsyncFn(&AtomicU64) -> Outcome) -> Outcome {
    let (first, second) = (AtomicU64::new(0), AtomicU64::new(0));
    let is_busy = |handled: &AtomicU64| handled.load(Ordering::Relaxed) >= 200;

    let join = async {
        wait_until(DEADLINE, "the first member is busy", async || is_busy(&first)).await;
        tokio::select! {
            ended = run(&second) => panic!("{ended:?}"),
            () = wait_until(JOIN_DEADLINE, "the second member is busy", async || is_busy(&second)) => Ok(()),
        }
    };
    tokio::select! {
        ended = run(&first) => panic!("{ended:?}"),
        result = join => result,
    }
}

async fn wait_until(limit: Duration, what: &str, is_met: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + limit;
    let mut checks = interval(ROUND_TRIP);
    while !is_met().await {
        checks.tick().await;
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
    }
}

fn start_broker(jars: &str) -> Result<(KafkaServer, Link), Failed> {
    // The proxy learns its target only once the broker runs.
    let mut link = Link::to("kafka://127.0.0.1:1")?;
    let settings = format!(
        "listeners=PLAINTEXT://{{first}},FAR://{{second}},CONTROLLER://{{controller}}\n\
         advertised.listeners=PLAINTEXT://{{first}},FAR://{}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,FAR:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         offsets.topic.num.partitions=1\n",
        link.proxy.addr()
    );
    let broker = KafkaServer::start(jars, &settings, &[])?;

    link.proxy.redirect(broker.others()[0]);
    link.near_url = format!("kafka://{}", broker.addr());
    Ok((broker, link))
}

async fn connect(url: &str) -> Result<Kafka> {
    Kafka::connect(&Config::parse(url)?).await
}

async fn open(url: &str, name: &str, partitions: u16) -> Result<KafkaStream> {
    let builder = KafkaStream::builder().partitions(partitions);
    builder.open(connect(url).await?, name).await
}

async fn append(stream: &KafkaStream, numbers: Range<u64>) -> Result<()> {
    let appended = stream.append(numbers.map(record).collect()).await;
    appended.into_iter().try_for_each(|id| id.map(drop))
}
