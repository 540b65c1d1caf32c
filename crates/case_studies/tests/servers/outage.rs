//! Kafka clients continue promptly after an outage of all brokers.

use std::{thread, time::Duration};

use backends::Backend;
use pubsub::{Bus as _, Event, Message};
use streams::{Consumer, Record, Stream as _};
use testkit::{KafkaServer, Test, Trials, block_on_threads, eventually, tests};

use crate::examples::Outcome;

/// By default, a killed broker can return only after 9 s.
const SETTINGS: &str = "broker.session.timeout.ms=1000\nbroker.heartbeat.interval.ms=200\n";

pub(crate) fn trials() -> Trials {
    tests![
        |test, jars| block_on_threads(2, test(jars))?;
        reads_wait_for_a_broker_that_restarts,
        a_backlog_of_driver_events_does_not_delay_a_consumer,
        a_backlog_of_driver_events_does_not_delay_a_subscriber,
    ]
    .on(testkit::Backend::Kafka, Test::setup().at(KafkaServer::find()))
    .deadline(Duration::from_secs(600))
    .extended()
    .into()
}

async fn reads_wait_for_a_broker_that_restarts(jars: &str) -> Outcome {
    let mut broker = KafkaServer::start(jars, SETTINGS, &[])?;
    let url = format!("kafka://{}?timeout=120s", broker.addr());
    let (pattern, topic) = ("orders.*".parse()?, "orders.paid".parse()?);

    let backend = Backend::open(&url).await?;
    let boards = leaderboard::open(&backend, "games").await?;
    let jobs = streams::open(&backend, "jobs").await?;
    let bus = pubsub::open(&backend, "shop").await?;
    jobs.append_one(Record::new("7")).await?;
    bus.publish(Message::new(&topic, "7")).await?;

    let failed_reads = async || {
        let (boards, jobs, bus) = tokio::join!(
            boards.health(),
            jobs.waiting("workers"),
            bus.subscribe(&pattern, pubsub::Options::new()),
        );
        let errors = [boards.err(), jobs.err(), bus.err()];
        errors.map(|error| error.map(|error| error.to_string()))
    };
    assert_eq!(failed_reads().await, [None, None, None]);

    broker.server().kill()?;
    let restart = thread::spawn(move || broker.server().restart().map(|()| broker));
    let failures = failed_reads().await;
    let _broker = restart.join().unwrap()?;

    assert_eq!(failures, [None, None, None]);
    Ok(bus.close().await?)
}

/// In an outage, the driver queues log events, and the next assignment waits behind them. Statistics take the same
/// queue, and pile up during the delay of the first rebalance as logs do in an outage of minutes.
async fn a_backlog_of_driver_events_does_not_delay_a_consumer(jars: &str) -> Outcome {
    let broker = KafkaServer::start(jars, "group.initial.rebalance.delay.ms=10000\n", &[])?;
    let url = format!("kafka://{}?timeout=60s&statistics.interval.ms=20", broker.addr());
    let jobs = streams::open(&Backend::open(&url).await?, "jobs").await?;
    jobs.append_one(Record::new("7")).await?;

    let consumer = Consumer::join(&jobs, "workers", streams::Options::new()).await?;
    eventually(Duration::from_secs(60), "the record arrives", || {
        consumer.ack_all(&consumer.try_take(1)) == 1
    });
    Ok(consumer.close().await?)
}

/// Here the events pile up while the subscriber's queue is full, and the next messages wait behind them.
async fn a_backlog_of_driver_events_does_not_delay_a_subscriber(jars: &str) -> Outcome {
    let broker = KafkaServer::start(jars, "group.initial.rebalance.delay.ms=10000\n", &[])?;
    let url = format!("kafka://{}?timeout=60s&statistics.interval.ms=5", broker.addr());
    let bus = pubsub::open(&Backend::open(&url).await?, "shop").await?;
    let (topic, pattern) = ("orders".parse()?, "orders".parse()?);
    bus.publish(Message::new(&topic, "creates the topic")).await?;

    let options = pubsub::Options::new().group("workers");
    let options = options.capacity(1).overflow(pubsub::Overflow::Block);
    let mut orders = bus.subscribe(&pattern, options).await?;
    for _ in 0..3 {
        bus.publish(Message::new(&topic, "early")).await?;
    }

    // The queue stays full while another group waits for its first rebalance.
    let auditors = pubsub::Options::new().group("auditors");
    drop(bus.subscribe(&pattern, auditors).await?);

    bus.publish(Message::new(&topic, "late")).await?;
    eventually(
        Duration::from_secs(30),
        "the last message arrives",
        || matches!(orders.try_next(), Some(Event::Message(message)) if message.payload() == "late"),
    );

    drop(orders);
    Ok(bus.close().await?)
}
