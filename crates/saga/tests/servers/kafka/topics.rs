//! The content of a topic, and how the log reacts when others change it.

use std::time::Duration;

use backends::{__private::kafka::Topic, ErrorKind};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    producer::{FutureRecord, Producer as _},
};
use saga::{
    Head, KafkaLog, ListFilter, Phase, SagaId, SagaLog,
    backend::{Append, Lease, Stored},
};
use testkit::Failed;
use tokio::time::Instant;

use super::{connect, open};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Compares a process that has read everything with others that start from a copy, also from a later one.
pub(crate) async fn compacted(url: String) -> Result<(), Failed> {
    let name = testkit::unique("saga");
    let log = open(&url, &name).await?;

    let lease = |until| Lease {
        owner: "me".into(),
        until,
    };

    let longest = vec![7; 1_100_000];
    let too_long = vec![7; 1_100_001];

    assert_eq!(
        log.begin(&"a".into(), &lease(1), &too_long, 1)
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Invalid
    );

    assert!(log.begin(&"a".into(), &lease(1), &longest, 1).await?);

    for round in 0..3_u64 {
        for n in 0..40_u64 {
            let id = SagaId::from(100 * round + n);
            assert!(log.begin(&id, &lease(n), &vec![n as u8; 20_000], round).await?);

            let phase = [Phase::Running, Phase::Parked, Phase::Ended, Phase::Ended][n as usize % 4];
            let append = Append {
                epoch: 1,
                index: 1,
                record: Some(b"2nd"),
                phase,
                until: None,
                at: n,
            };

            log.append(&id, append).await?;
        }

        assert_eq!(log.forget(20, 100).await?, 10);
        // Another record is written during the compaction.
        let late = format!("late {round}").into();
        let until = lease(9);
        let (compacted, begun) = tokio::join!(log.compact(), log.begin(&late, &until, b"1st", 1));
        compacted?;
        assert!(begun?);
        assert!(first_offset(&url, &name).await? > 0, "nothing was deleted");

        let other = open(&url, &name).await?;
        assert_eq!(all(&other).await?, all(&log).await?);

        // A process that starts from the copy applies the same rules.
        let running = SagaId::from(100 * round);
        assert!(!other.begin(&running, &lease(1), b"another", 1).await?);

        let head = other.load(&running).await?.unwrap().head;
        assert_eq!(other.claim(&head, &lease(99)).await?.unwrap().head.epoch, 2);

        let late = Append {
            epoch: 1,
            index: 2,
            record: Some(b"3rd"),
            phase: Phase::Running,
            until: None,
            at: 9,
        };

        assert_eq!(
            log.append(&running, late).await.unwrap_err().kind(),
            ErrorKind::Conflict
        );
        assert_eq!(all(&other).await?, all(&log).await?);
    }

    Ok(log.remove().await?)
}

pub(crate) async fn all(log: &KafkaLog) -> Result<Vec<Stored>, Failed> {
    let mut all = Vec::new();
    for Head { saga, .. } in log.list(ListFilter::All, None, usize::MAX).await? {
        all.push(log.load(&saga).await?.ok_or("it was listed")?);
    }
    Ok(all)
}

/// Creates the topic of a log with other settings.
pub(crate) async fn create(
    url: &str,
    name: &str,
    partitions: i32,
    settings: &[(&str, &str)],
) -> Result<(), Failed> {
    let admin: AdminClient<DefaultClientContext> = connect(url).await?.client_config().create()?;
    let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
    let topic = format!("saga.{name}");
    let keeps = NewTopic::new(&topic, partitions, TopicReplication::Fixed(-1)).set("retention.ms", "-1");
    let new = settings
        .iter()
        .fold(keeps, |new, (key, value)| new.set(key, value));

    for made in admin.create_topics([&new], &options).await? {
        made.map_err(|(topic, code)| format!("{topic}: {code}"))?;
    }
    Ok(())
}

pub(crate) async fn first_offset(url: &str, name: &str) -> Result<i64, Failed> {
    let producer = connect(url).await?.producer()?;
    let topic = format!("saga.{name}");
    let ask = move || producer.client().fetch_watermarks(&topic, 0, TIMEOUT);
    Ok(tokio::task::spawn_blocking(ask).await??.0)
}

/// Records of another origin or of a later release make the log unusable, and the error names the record.
pub(crate) async fn damaged(url: String) -> Result<(), Failed> {
    for (record, kind, text) in [
        (
            &b"\x02 of a later release"[..],
            ErrorKind::Unsupported,
            "format 2",
        ),
        (b"{\"order\": 7}", ErrorKind::Corrupt, "is damaged"),
        (b"", ErrorKind::Corrupt, "is damaged"),
        (b"\x01 cut off", ErrorKind::Corrupt, "is damaged"),
    ] {
        let name = testkit::unique("saga");
        let log = open(&url, &name).await?;
        let topic = format!("saga.{name}");
        let producer = connect(&url).await?.producer()?;
        let sent = FutureRecord::<[u8], [u8]>::to(&topic)
            .partition(0)
            .payload(record);

        producer.send(sent, TIMEOUT).await.map_err(|(error, _)| error)?;
        let again = KafkaLog::open(connect(&url).await?, &name).await;

        let errors = [
            log.health().await.unwrap_err(),
            log.load(&"a".into()).await.unwrap_err(),
            again.unwrap_err(),
        ];

        for error in errors {
            assert!(
                error.kind() == kind && error.to_string().contains(text),
                "{error}"
            );
            assert!(error.to_string().contains("record 0 of the topic"), "{error}");
        }

        log.remove().await?;
    }

    Ok(())
}

/// A topic that could lose sagas is rejected.
pub(crate) async fn foreign(url: String) -> Result<(), Failed> {
    let kafka = connect(&url).await?;
    let admin: AdminClient<DefaultClientContext> = kafka.client_config().create()?;
    let room = ("max.message.bytes", "1200000");

    for (partitions, settings, text) in [
        (3, &[room][..], "has 3 partitions"),
        (1, &[("retention.ms", "1000000"), room], "retention.ms to -1"),
        (
            1,
            &[("cleanup.policy", "compact"), room],
            "cleanup.policy to delete",
        ),
        (
            1,
            &[("max.message.bytes", "1000000")],
            "max.message.bytes to 1200000",
        ),
    ] {
        let name = testkit::unique("saga");
        create(&url, &name, partitions, settings).await?;
        let refused = KafkaLog::open(kafka.clone(), &name).await.unwrap_err();
        assert!(
            refused.kind() == ErrorKind::Config && refused.to_string().contains(text),
            "{refused}"
        );
        admin
            .delete_topics(&[&format!("saga.{name}")], &AdminOptions::new())
            .await?;
    }

    for name in ["", "a b", "a:b", "a/b"] {
        let refused = KafkaLog::open(kafka.clone(), name).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    }
    Ok(())
}

/// The records are deleted, and then the topic.
pub(crate) async fn gone(url: String) -> Result<(), Failed> {
    let kafka = connect(&url).await?;
    let admin: AdminClient<DefaultClientContext> = kafka.client_config().create()?;
    let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
    let name = testkit::unique("saga");
    let log = open(&url, &name).await?;
    let topic = format!("saga.{name}");

    let begin = async |n: u64| {
        log.begin(
            &n.into(),
            &Lease {
                owner: "me".into(),
                until: 9,
            },
            b"1st",
            1,
        )
        .await
    };

    for n in 0..40 {
        begin(n).await?;
    }

    for (before, text) in [
        (Offset::Offset(1), "the records before 1"),
        (Offset::End, "all records"),
    ] {
        let mut records = TopicPartitionList::new();
        records.add_partition_offset(&topic, 0, before)?;
        let deleted = admin.delete_records(&records, &options).await?;
        deleted.elements()[0].error()?;

        let refused = KafkaLog::open(kafka.clone(), &name).await.unwrap_err();
        assert!(
            refused.kind() == ErrorKind::Corrupt && refused.to_string().contains(text),
            "{refused}"
        );

        assert_eq!(
            log.list(ListFilter::All, None, 100).await?.len(),
            40,
            "a process that has read them keeps them"
        );
    }

    let topic = Topic {
        kafka: &kafka,
        op: "test",
        name: &topic,
    };
    topic.remove().await?;
    wait_for_refusal(&log, "the topic or partition is unknown").await;

    let another = open(&url, &name).await?;
    wait_for_refusal(&log, "created again").await;
    assert_eq!(another.list(ListFilter::All, None, 100).await?, []);
    Ok(another.remove().await?)
}

/// Waits until the check of the log fails with this text. A broker updates its partitions only after its
/// metadata, so no other request tells when the leader has followed a change.
async fn wait_for_refusal(log: &KafkaLog, text: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let health = log.health().await;
        if health
            .as_ref()
            .is_err_and(|error| error.to_string().contains(text))
        {
            return;
        }
        assert!(Instant::now() < deadline, "expected {text:?}, got {health:?}");
    }
}

/// The brokers learn of a deletion one after another, and the next process may ask any of them.
pub(crate) async fn reopened(url: String) -> Result<(), Failed> {
    let name = testkit::unique("saga");
    let lease = Lease {
        owner: "me".into(),
        until: 9,
    };

    for _ in 0..3 {
        let log = open(&url, &name).await?;
        assert!(
            log.begin(&"a".into(), &lease, b"1st", 1).await?,
            "the log is empty"
        );
        log.remove().await?;
    }
    Ok(())
}
