//! Reads that share a statement. On one thread, concurrent reads are all queued before their statement starts.

use backends::{__private::postgres::tokio_postgres::types::Type, Config, Postgres};
use cqrs::{Event, EventError, EventStore, Feed, Kind, NewEvents, PostgresStore, StreamId, backend::Batch};
use futures_util::future::{join_all, try_join_all};
use testkit::{Failed, FaultProxy, PostgresServer, unique};

use super::{Paid, stream};

const STREAMS: u64 = 32;
const SHARDS: u32 = 16;

/// An event of 1 MiB, which exceeds the share of a read.
struct Scanned;

impl Event for Scanned {
    fn kind(&self) -> Kind {
        Kind::new("scanned", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.resize(payload.len() + (1 << 20), 7);
        Ok(())
    }

    fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, EventError> {
        Ok(Self)
    }
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Stream(u64),
    Shard(u32),
}

pub(super) async fn a_read_has_the_same_result_beside_others(
    _: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    fill(store).await?;
    let mut scans = NewEvents::new();
    scans.add(&[Scanned, Scanned], None)?;
    store.append(&stream(STREAMS), 0, &scans).await?;

    // The last stream has no events.
    let streams =
        (0..STREAMS + 2).flat_map(|key| [0, 1, 5, u64::MAX].map(|after| (Source::Stream(key), after)));
    let shards = (0..SHARDS).map(|shard| (Source::Shard(shard), 0));
    let sources = streams.chain(shards);
    let reads: Vec<_> = sources
        .flat_map(|(source, after)| [2, 100].map(|limit| (source, after, limit)))
        .collect();

    let together = join_all(
        reads
            .iter()
            .map(|&(source, after, limit)| read(store, source, after, limit)),
    )
    .await;

    for ((source, after, limit), together) in reads.into_iter().zip(together) {
        let alone = read(store, source, after, limit).await?;
        let together = together?;
        let case = format!("{limit} events of {source:?} after {after}");

        assert_eq!(together.is_end(), alone.is_end(), "{case}");
        assert_eq!(together.len(), alone.len(), "{case}");
        for (found, expected) in together.iter().zip(alone.iter()) {
            assert_eq!(found.position(), expected.position(), "{case}");
            assert_eq!(found.version(), expected.version(), "{case}");
            assert!(found.payload() == expected.payload(), "{case}");
        }
    }
    Ok(())
}

/// An operator has erased more events than fit on a page. That must not look like the end of the stream.
pub(super) async fn reads_continue_after_events_that_were_deleted_by_hand(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    let stream = StreamId::new("account", &unique("erased"))?;
    let mut events = NewEvents::new();
    events.add(&[1, 2, 3, 4, 5, 6].map(Paid), None)?;
    store.append(&stream, 0, &events).await?;

    let erase = "DELETE FROM patterns.events1 WHERE stream = $1 AND version <= 3";
    postgres
        .query("erase", erase, &[(&stream.to_string(), Type::TEXT)])
        .await?;

    for readers in [1, 8] {
        for page in try_join_all((0..readers).map(|_| store.read(&stream, 0, 2))).await? {
            let versions: Vec<_> = page.iter().map(|event| event.version()).collect();
            assert_eq!(versions, [4, 5]);
            assert!(!page.is_end());
        }
    }
    Ok(())
}

pub(super) async fn concurrent_reads_take_one_connection(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let proxy = FaultProxy::start(server.addr())?;
    let postgres = Postgres::connect(&Config::parse(&format!("postgres://{}", proxy.addr()))?).await?;
    let store = PostgresStore::open(postgres, "bank").await?;
    fill(&store).await?;

    let before = proxy.traffic().connections;
    let sources = (0..STREAMS)
        .map(Source::Stream)
        .chain((0..SHARDS).map(Source::Shard));
    let batches = try_join_all(sources.map(|source| read(&store, source, 0, 100))).await?;

    let stored: u64 = (0..STREAMS).map(length).sum();
    assert_eq!(batches.iter().map(Batch::len).sum::<usize>() as u64, 2 * stored);
    assert_eq!(proxy.traffic().connections, before);
    Ok(())
}

async fn fill(store: &PostgresStore) -> Result<(), Failed> {
    for key in 0..STREAMS {
        let payments: Vec<Paid> = (0..length(key)).map(|index| Paid(10 * key + index)).collect();
        let mut events = NewEvents::new();
        events.add(&payments, None)?;
        store.append(&stream(key), 0, &events).await?;
    }
    Ok(())
}

/// The number of events of a stream.
const fn length(key: u64) -> u64 {
    key % 4 + 1
}

async fn read(store: &PostgresStore, source: Source, after: u64, limit: usize) -> cqrs::Result<Batch> {
    match source {
        Source::Stream(key) => store.read(&stream(key), after, limit).await,
        Source::Shard(shard) => store.read_shard(shard, after, limit).await,
    }
}
