//! Brokers that are killed, and brokers that refuse requests.

use std::time::Duration;

use saga::{
    ErrorKind, Phase, SagaId, SagaLog,
    backend::{Append, Lease, Stored},
};
use testkit::{Failed, KafkaServer, eventually};
use tokio::{
    sync::mpsc,
    task::{JoinSet, block_in_place},
    time::Instant,
};

use super::{
    open,
    topics::{all, create, first_offset},
};

/// By default, a killed broker can return only after 9 s, and files are deleted after 5 min. Resources
/// without access rules are open to all users.
const SETTINGS: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                        allow.everyone.if.no.acl.found=true\n\
                        broker.session.timeout.ms=1000\nbroker.heartbeat.interval.ms=200\n\
                        log.initial.task.delay.ms=100\nlog.retention.check.interval.ms=100\n";

/// A broker with few rights is killed while it acknowledges records, and returns.
pub(crate) async fn killed(jars: String) -> Result<(), Failed> {
    let mut broker = block_in_place(|| KafkaServer::start(&jars, SETTINGS, &[]))?;
    let url = format!("kafka://{}?timeout=10s", broker.addr());
    narrow(&url, &broker).await?;

    let (trips, begin) = compacted(&url, &mut broker).await?;
    let log = open(&url, "orders").await?;
    let (acknowledged, mut heard) = mpsc::channel(1_000);

    let mut sagas = JoinSet::new();
    for n in 0..32_u64 {
        let log = log.clone();
        let acknowledged = acknowledged.clone();

        sagas.spawn(async move {
            let id = SagaId::from(n);
            let lease = Lease {
                owner: "me".into(),
                until: 9,
            };

            let mut length = u64::from(log.begin(&id, &lease, b"0", 1).await.unwrap());
            while append(&log, &id, length).await.is_ok() {
                length += 1;
                acknowledged.send(()).await.unwrap();
            }

            (id, length)
        });
    }

    drop(acknowledged);
    for _ in 0..500 {
        heard.recv().await.unwrap();
    }

    block_in_place(|| broker.server().kill())?;
    while heard.recv().await.is_some() {}
    block_in_place(|| broker.server().restart())?;

    let other = open(&url, "orders").await?;
    while let Some(saga) = sagas.join_next().await {
        let (id, length) = saga?;
        // If a response was lost, the record may be stored or not. After the repetition, it is stored once.
        append(&log, &id, length).await?;
        let expected: Vec<_> = (0..=length).map(|index| index.to_string().into_bytes()).collect();
        assert_eq!(log.load(&id).await?.unwrap().records, expected);
        assert_eq!(other.load(&id).await?.unwrap().records, expected);
    }

    let now = first_offset(&url, "trips").await?;
    assert!(
        0 < now && now < begin,
        "the broker did not forget the deletion: {now}, {begin}"
    );
    assert_eq!(all(&open(&url, "trips").await?).await?, trips);
    Ok(())
}

/// A user who can only read and write can use a log, but neither create nor compact it.
async fn narrow(url: &str, broker: &KafkaServer) -> Result<(), Failed> {
    let log = open(url, "narrow").await?;
    block_in_place(|| {
        broker
            .allow_writing("saga.narrow")
            .and_then(|()| broker.allow_reading("saga.narrow"))
    })?;

    // The broker applies each rule after a moment.
    let until = Instant::now() + Duration::from_secs(60);
    let refused = loop {
        match log.compact().await {
            Ok(()) => assert!(Instant::now() < until, "it may still delete records"),
            Err(refused) => break refused,
        }
    };

    assert_eq!(refused.kind(), ErrorKind::Config, "{refused}");

    let log = loop {
        match open(url, "narrow").await {
            Ok(log) => break log,
            Err(error) => assert!(Instant::now() < until, "{error:?}"),
        }
    };

    let id = SagaId::from("left");
    let lease = Lease {
        owner: "me".into(),
        until: 9,
    };

    assert!(log.begin(&id, &lease, b"0", 1).await?);

    let end = Append {
        epoch: 1,
        index: 1,
        record: Some(b"1"),
        phase: Phase::Ended,
        until: None,
        at: 2,
    };

    log.append(&id, end).await?;
    assert_eq!(all(&open(url, "narrow").await?).await?, all(&log).await?);
    assert_eq!(log.forget(9, 10).await?, 1);
    Ok(log.close().await?)
}

/// Creates a log of which the broker has deleted the first file, but has not yet stored the new start offset.
/// Returns its sagas and its first offset.
async fn compacted(url: &str, broker: &mut KafkaServer) -> Result<(Vec<Stored>, i64), Failed> {
    create(
        url,
        "trips",
        1,
        &[("segment.bytes", "1048576"), ("max.message.bytes", "1200000")],
    )
    .await?;

    let log = open(url, "trips").await?;
    let file = broker
        .server()
        .log()
        .with_file_name("data/log/saga.trips-0/00000000000000000000.log");

    assert!(file.exists(), "{}", file.display());

    for n in 0..50_u64 {
        let id = SagaId::from(n);
        let lease = Lease {
            owner: "me".into(),
            until: 9,
        };

        log.begin(&id, &lease, &vec![b'1'; 50_000], 1).await?;
        let phase = if n < 40 { Phase::Ended } else { Phase::Running };

        let append = Append {
            epoch: 1,
            index: 1,
            record: Some(b"2"),
            phase,
            until: None,
            at: 2,
        };

        log.append(&id, append).await?;
    }

    assert_eq!(log.forget(9, 100).await?, 40);
    log.compact().await?;
    block_in_place(|| eventually(Duration::from_secs(60), "the end of the file", || !file.exists()));
    Ok((all(&log).await?, first_offset(url, "trips").await?))
}

async fn append(log: &impl SagaLog, id: &SagaId, index: u64) -> saga::Result<bool> {
    let record = index.to_string().into_bytes();
    let append = Append {
        epoch: 1,
        index,
        record: Some(&record),
        phase: Phase::Running,
        until: None,
        at: 2,
    };

    log.append(id, append).await
}
