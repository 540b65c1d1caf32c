//! Boards on Kafka: several processes with one topic, and what others may do to it.

use std::assert_matches;

use backends::{
    __private::kafka::{Topic, TopicSpec},
    Backend, ErrorKind, Kafka, Result, Retry, Storage,
};
use leaderboard::{KafkaStore, Options, Reported, Row, Scoring, Settings, backend::Store as _};
use testkit::{Failed, unique};

use crate::named::{at, batch};

pub(crate) const CASES: [&str; 3] = [
    "processes_share_boards_and_keep_their_topic_short",
    "a_topic_that_would_lose_boards_is_refused",
    "missing_records_are_an_error",
];

pub(crate) async fn run(case: &str, url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?;
    let Storage::Kafka(kafka) = &backend.storages()[0] else {
        return Err("it is not Kafka".into());
    };

    match case {
        "processes_share_boards_and_keep_their_topic_short" => shared(kafka, &unique("boards")).await?,
        "a_topic_that_would_lose_boards_is_refused" => refused(kafka).await?,
        _ => missing(kafka, &unique("boards")).await?,
    }

    Ok(())
}

/// The boards after everything that was acknowledged, in any process.
async fn rows(boards: &KafkaStore) -> Result<Vec<Row>> {
    boards.health().await?;
    boards.rows("game", 1, 0, 100).await
}

async fn shared(kafka: &Kafka, name: &str) -> Result<()> {
    let open = async || KafkaStore::open(kafka.clone(), name).await;
    let one = open().await?;
    let other = open().await?;

    one.save_with_options(
        "game",
        &Settings {
            scoring: Scoring::Sum,
            ..Settings::default()
        },
        &Options::default(),
        at(0),
    )
    .await?;

    let report = async |boards: &KafkaStore, id: &str, request: &str| {
        boards
            .report("game", &batch(&[(id, 1), ("all", 1)]), Some(request), at(1))
            .await
    };

    for round in 0..3 {
        let reports = async |boards: &KafkaStore, id: &str| {
            for number in 0..10 {
                let request = format!("{id} {round} {number}");
                match report(boards, id, &request).await {
                    // The compaction has deleted the record before its process read it. The id makes a
                    // repetition safe.
                    Err(error) if error.retry() == Retry::Ambiguous => {
                        let reported = report(boards, id, &request).await?;
                        assert_matches!(reported, Reported::Repeated | Reported::Counted(1));
                    }
                    reported => assert_eq!(reported?, Reported::Counted(1)),
                }
            }

            Ok(())
        };

        let (ann, ben, compacted) = tokio::join!(reports(&one, "ann"), reports(&other, "ben"), one.compact());
        ann.and(ben).and(compacted)?;
        let late = open().await?;
        let expected = rows(&one).await?;
        let points: Vec<_> = expected.iter().map(|row| (&*row.id, row.points)).collect();

        assert_eq!(
            points,
            [
                ("all", 20 * (round + 1)),
                ("ann", 10 * (round + 1)),
                ("ben", 10 * (round + 1))
            ]
        );

        assert_eq!(
            (rows(&other).await?, rows(&late).await?),
            (expected.clone(), expected)
        );

        // Requests before the copy are remembered, too.
        assert_eq!(report(&late, "ann", "ann 0 0").await?, Reported::Repeated);
    }

    let first = first_offset(kafka, name).await;
    assert!(first > 40, "the topic begins at {first}");
    one.delete().await
}

async fn first_offset(kafka: &Kafka, name: &str) -> i64 {
    use rdkafka::producer::Producer as _;

    let producer = kafka.producer().unwrap();
    let topic = topic(name);

    let ask = move || {
        producer
            .client()
            .fetch_watermarks(&topic, 0, std::time::Duration::from_secs(60))
    };

    tokio::task::spawn_blocking(ask).await.unwrap().unwrap().0
}

fn topic(name: &str) -> String {
    format!("{name}.leaderboard1")
}

async fn refused(kafka: &Kafka) -> Result<()> {
    let longest = ("max.message.bytes", "4000000");
    for (partitions, settings, text) in [
        (2, &[("retention.ms", "-1"), longest][..], "has 2 partitions"),
        (
            1,
            &[("retention.ms", "604800000"), longest],
            "would lose boards: set its retention.ms to -1",
        ),
        (
            1,
            &[("retention.ms", "-1"), ("cleanup.policy", "compact"), longest],
            "cleanup.policy to delete",
        ),
        (
            1,
            &[("retention.ms", "-1"), ("max.message.bytes", "1000000")],
            "max.message.bytes to 4000000",
        ),
    ] {
        let name = unique("boards");
        let topic = Topic {
            kafka,
            op: "test",
            name: &topic(&name),
        };

        topic
            .open(&TopicSpec {
                partitions,
                replicas: -1,
                settings,
            })
            .await?;

        let error = KafkaStore::open(kafka.clone(), &name).await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Config && error.to_string().contains(text),
            "{error}"
        );
        topic.remove().await?;
    }

    for name in ["", "a b", "a:b"] {
        let error = KafkaStore::open(kafka.clone(), name).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
    Ok(())
}

/// Another client deletes records of which there is no copy.
async fn missing(kafka: &Kafka, name: &str) -> Result<()> {
    let boards = KafkaStore::open(kafka.clone(), name).await?;
    for board in ["game", "cup"] {
        boards
            .save_with_options(board, &Settings::default(), &Options::default(), at(0))
            .await?;
    }

    let topic = Topic {
        kafka,
        op: "test",
        name: &topic(name),
    };

    for (before, text) in [(1, "records of the topic"), (2, "all records of the topic")] {
        topic.delete_records_before(before).await?;
        let error = KafkaStore::open(kafka.clone(), name).await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Corrupt && error.to_string().contains(text),
            "{error}"
        );
        assert!(error.to_string().contains("have been deleted"), "{error}");
    }

    // A process that has read them can make a copy.
    boards.compact().await?;
    let again = KafkaStore::open(kafka.clone(), name).await?;
    assert_eq!(again.boards("", 10, at(0)).await?.len(), 2);
    boards.delete().await
}
