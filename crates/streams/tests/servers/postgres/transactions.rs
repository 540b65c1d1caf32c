//! Appends in transactions that overlap.

use backends::{
    __private::postgres::{
        shard_of,
        tokio_postgres::{IsolationLevel, Transaction},
    },
    Config, ErrorKind, Postgres,
};
use futures_util::future::join_all;
use streams::{Delivery, PostgresStream, Record, Stream};
use testkit::Failed;

use super::{handle, join, record};

/// The ways to append in a transaction.
#[derive(Clone, Copy, Debug)]
enum Call {
    AppendIn,
    /// The function for other drivers.
    Function,
    /// The statement of `append_in` in 0.1.0.
    FormerRelease,
}

impl Call {
    async fn append(
        self,
        (postgres, stream): (&Postgres, &PostgresStream),
        tx: &Transaction<'_>,
        key: u64,
        number: u64,
    ) -> streams::Result<()> {
        let name = stream.name();
        let sql = match self {
            Self::AppendIn => return stream.append_in(tx, &[record(key, number)]).await.map(drop),
            Self::Function => format!("SELECT patterns.stream_append1('{name}', 'k{key}', '{number}')"),
            Self::FormerRelease => format!(
                "SELECT patterns.stream_append1(stream, '{{{}}}', '{{k{key}}}', '{{{number}}}', '{{NULL}}')::text
                 FROM patterns.streams1 WHERE name = '{name}'",
                partition(key)
            ),
        };

        postgres.query_in(tx, "append", &sql, &[]).await.map(drop)
    }
}

pub(super) async fn an_old_snapshot_loses_no_record(
    postgres: &Postgres,
    stream: &PostgresStream,
) -> Result<(), Failed> {
    let consumer = join(stream).await?;
    let trim = format!(
        "SELECT patterns.stream_trim1(stream, '{{0, 1, 2, 3}}', 100)::text FROM patterns.streams1 WHERE name = '{}'",
        stream.name()
    );

    for (level, key) in [IsolationLevel::RepeatableRead, IsolationLevel::Serializable]
        .into_iter()
        .zip(two_keys())
    {
        // The first snapshot shows an empty partition, and later ones a last record that is then deleted.
        for call in [
            Call::FormerRelease,
            Call::FormerRelease,
            Call::AppendIn,
            Call::Function,
        ] {
            let mut connection = postgres.connection().await?;
            let tx = connection
                .build_transaction()
                .isolation_level(level)
                .start()
                .await?;

            tx.batch_execute("SELECT 1").await?;

            stream
                .append((0..3).map(|number| record(key, number)).collect())
                .await
                .all()?;
            handle(&consumer, 3).await?;

            // A trim skips the partitions that the consumer is trimming.
            consumer.flush().await?;
            while stream.waiting("a new group").await? > 0 {
                postgres.query("trim", &trim, &[]).await?;
            }

            let appended = call.append((postgres, stream), &tx, key, 3).await;
            if let Call::FormerRelease = call {
                assert_eq!(appended.unwrap_err().kind(), ErrorKind::Conflict, "{level:?}");
                continue;
            }

            appended?;
            tx.commit().await?;

            stream.append_one(record(key, 4)).await?;
            let handled: Vec<_> = handle(&consumer, 2).await?.into_values().collect();
            assert_eq!(handled, [[3, 4]], "{level:?}, {call:?}");
        }
    }

    Ok(consumer.close().await?)
}

/// The last record that the snapshot shows waits for a retry, and the next ones are handled and deleted.
pub(super) async fn an_old_snapshot_appends_nothing_between_deleted_records(
    postgres: &Postgres,
    stream: &PostgresStream,
) -> Result<(), Failed> {
    let neighbour = (1..1_000)
        .find(|key| partition(*key) == partition(0))
        .ok_or("no such key")?;
    let consumer = join(stream).await?;
    stream.append_one(record(0, 0)).await?;
    consumer.retry_after(&consumer.take(1).await?[0], std::time::Duration::from_hours(1));

    let mut connection = postgres.connection().await?;
    let builder = connection.build_transaction();
    let tx = builder
        .isolation_level(IsolationLevel::RepeatableRead)
        .start()
        .await?;
    tx.batch_execute("SELECT 1").await?;

    stream
        .append((0..5).map(|number| record(neighbour, number)).collect())
        .await
        .all()?;
    handle(&consumer, 5).await?;
    consumer.close().await?;
    assert_eq!(stream.waiting("a new group").await?, 1);

    stream.append_in(&tx, &[record(neighbour, 5)]).await?;
    tx.commit().await?;
    stream.append_one(record(neighbour, 6)).await?;

    let consumer = join(stream).await?;
    assert_eq!(consumer.take(1).await?[0].payload(), "5");
    Ok(())
}

pub(super) async fn places_are_final_without_other_writers(url: &str) -> Result<(), Failed> {
    // Serializable transactions of other tests could fail this one if they shared its tables.
    let schema = testkit::unique("places").replace('-', "_");
    let separator = if url.contains('?') { '&' } else { '?' };
    let postgres = Postgres::connect(&Config::parse(&format!("{url}{separator}schema={schema}"))?).await?;
    let stream = &PostgresStream::open_with_partitions(postgres.clone(), "orders", 4).await?;

    let mut ids = Vec::new();
    for level in [
        IsolationLevel::ReadCommitted,
        IsolationLevel::RepeatableRead,
        IsolationLevel::Serializable,
    ] {
        let mut connection = postgres.connection().await?;
        let tx = connection
            .build_transaction()
            .isolation_level(level)
            .start()
            .await?;

        for key in two_keys() {
            ids.extend(stream.append_in(&tx, &[record(key, 0), record(key, 1)]).await?);
        }
        tx.commit().await?;
    }

    let consumer = join(stream).await?;
    let mut delivered = Vec::new();
    while delivered.len() < ids.len() {
        let deliveries = consumer.take(100).await?;
        delivered.extend(deliveries.iter().map(Delivery::id));
        consumer.ack_all(&deliveries);
    }

    ids.sort();
    delivered.sort();
    assert_eq!(ids, delivered);
    consumer.close().await?;

    Ok(postgres
        .connection()
        .await?
        .batch_execute(&format!("DROP SCHEMA {schema} CASCADE"))
        .await?)
}

pub(super) async fn an_open_transaction_delays_only_its_partition(
    postgres: &Postgres,
    stream: &PostgresStream,
) -> Result<(), Failed> {
    let [locked, free] = two_keys();
    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    stream.append_in(&tx, &[record(locked, 0)]).await?;

    // The first appends of both futures share a batch.
    let (mixed, (), later) = tokio::join!(
        biased;
        stream.append(vec![record(locked, 1), record(free, 0), record(locked, 2)]),
        async {
            for number in 1..=8 {
                let results = stream.append(vec![record(free, number), Record::new(number.to_string())]).await;
                assert!(results.iter().all(Result::is_ok), "{results:?}");
            }
            tx.commit().await.unwrap();
        },
        join_all((3..6).map(|number| stream.append_one(record(locked, number)))),
    );

    let positions: Result<Vec<u64>, _> = mixed
        .into_iter()
        .chain(later)
        .map(|index| index.map(|index| index.position.1))
        .collect();

    let mut positions = positions?;
    positions.remove(1);
    assert_eq!(positions, [1, 2, 3, 4, 5]);

    let consumer = join(stream).await?;
    let handled = handle(&consumer, 6 + 9 + 8).await?;
    assert!(
        handled[format!("k{locked}").as_bytes()].iter().copied().eq(0..6),
        "{handled:?}"
    );
    assert!(
        handled[format!("k{free}").as_bytes()].iter().copied().eq(0..9),
        "{handled:?}"
    );
    Ok(consumer.close().await?)
}

pub(super) async fn appends_in_opposite_orders_do_not_deadlock(
    postgres: &Postgres,
    stream: &PostgresStream,
) -> Result<(), Failed> {
    let [a, b] = two_keys();
    let on = (postgres, stream);
    let consumer = join(stream).await?;
    let mut first = postgres.connection().await?;

    let mut second = postgres.connection().await?;

    for call in [Call::AppendIn, Call::Function] {
        let first = first.transaction().await?;
        let second = second.transaction().await?;
        call.append(on, &first, a, 0).await?;
        call.append(on, &second, b, 0).await?;
        tokio::try_join!(call.append(on, &first, b, 1), call.append(on, &second, a, 1))?;
        second.commit().await?;

        // The partition is free now, but the record must not overtake the pending one of this transaction.
        call.append(on, &first, b, 2).await?;
        first.commit().await?;

        let handled = handle(&consumer, 5).await?;
        assert_eq!(handled[format!("k{a}").as_bytes()].len(), 2, "{call:?}");
        assert_eq!(handled[format!("k{b}").as_bytes()], [0, 1, 2], "{call:?}");
    }

    Ok(consumer.close().await?)
}

pub(super) async fn pending_records_count_and_come_before_later_ones(
    postgres: &Postgres,
    stream: &PostgresStream,
) -> Result<(), Failed> {
    // More than are moved at once.
    const PENDING: u64 = 4_200;

    let sql = format!(
        "SELECT count(patterns.stream_append1('{}', 'k1', number::text::bytea)) FROM generate_series(1, {PENDING}) number",
        stream.name()
    );
    postgres.query("append", &sql, &[]).await?;

    assert_eq!(stream.waiting("g").await?, PENDING);
    assert_eq!(stream.append_one(record(1, 0)).await?.position.1, PENDING);
    assert_eq!(stream.waiting("g").await?, PENDING + 1);
    Ok(())
}

fn partition(key: u64) -> u32 {
    shard_of(format!("k{key}").as_bytes(), 4)
}

/// Keys of two partitions.
fn two_keys() -> [u64; 2] {
    [0, (1..100).find(|key| partition(*key) != partition(0)).unwrap()]
}
