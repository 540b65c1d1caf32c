//! The index through crashes of the server: when it is written with transactions, and how a gap is repaired.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use backends::{__private::cql::prepare, Config, Cql};
use cqrs::{CommandId, CqlStore, ErrorKind, EventStore as _, NewEvents, StreamId};
use testkit::{
    Failed, Log,
    cql_proxy::{self, EXECUTE, Fate, KIND, as_scylladb, contains},
    eventually, unique,
};
use tokio::{runtime::Handle, task::block_in_place};

use super::{shared, single::events};
use crate::{
    count::{Counted, SOON, Zeros},
    keyspace::connect,
};

const INSERT: &str =
    "INSERT INTO events1_index (store, name, part, place, number, lot) VALUES (?, ?, ?, ?, ?, ?)";

pub(crate) async fn no_plain_write_is_left_where_a_crash_would_lose_it(url: &str) -> Result<(), Failed> {
    let periodic = Fate::Reply("\"periodic\"");
    let stream = StreamId::new("counter", "a")?;
    let mut large = NewEvents::new();
    large.add(&[Zeros(100_000)], None)?;

    // If the URL decides, the query must not be sent, so its failure has no effect.
    for (reply, options, is_synced, warning) in [
        (periodic, "", true, Some("for faster writes")),
        (Fate::Reply("\"batch\""), "", false, None),
        (Fate::Refuse, "", true, Some("sync_index=false")),
        (Fate::TimeOut, "?sync_index=true", true, None),
        (Fate::TimeOut, "?sync_index=false", false, None),
    ] {
        let is_plain_write = executes(url, INSERT).await?;
        let plain_writes = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&plain_writes);
        let judge = move |frame: &[u8]| {
            count.fetch_add(is_plain_write(frame).into(), SeqCst);
            as_scylladb(frame, reply)
        };
        let proxy = cql_proxy::before(url, Arc::new(judge)).await?;

        let log = Log::start();
        let store = CqlStore::open(connect(&format!("{proxy}{options}")).await?, &unique("sync")).await?;
        assert!(store.read(&stream, 0, 10).await?.is_empty());
        assert!(!log.text().contains("commitlog_sync"), "a reader was warned");

        store.append(&stream, 0, &events(&[1], 1)?).await?;
        store.append(&stream, 1, &large).await?;
        assert_eq!(store.read(&stream, 0, 10).await?.len(), 2);
        assert_eq!(plain_writes.load(SeqCst) == 0, is_synced, "{reply:?}{options}");

        let warnings = log.levels(warning.unwrap_or("commitlog_sync"));
        assert_eq!(warnings.len(), usize::from(warning.is_some()), "{}", log.text());
    }

    Ok(())
}

pub(crate) async fn processes_that_sync_the_index_together_lose_nothing(url: &str) -> Result<(), Failed> {
    shared::processes_that_write_together_lose_nothing(&format!("{url}?sync_index=true")).await
}

pub(crate) async fn a_failed_transaction_on_the_index_loses_no_entry(url: &str) -> Result<(), Failed> {
    let stream = StreamId::new("counter", "a")?;

    for fate in [Fate::Mute, Fate::Lose, Fate::TimeOut] {
        let is_transaction = executes(url, &format!("{INSERT} IF NOT EXISTS")).await?;
        let transactions = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&transactions);
        let judge = move |frame: &[u8]| {
            let is_first = is_transaction(frame) && count.fetch_add(1, SeqCst) == 0;
            if is_first { fate } else { Fate::Pass }
        };

        let proxy = cql_proxy::before(url, Arc::new(judge)).await?;
        let config =
            Config::parse(&format!("{proxy}?sync_index=true"))?.request_timeout(Duration::from_secs(5));
        let store = CqlStore::open(Cql::connect(&config).await?, &unique("sync")).await?;
        store.append(&stream, 0, &events(&[1], 1)?).await?;
        store.append(&stream, 1, &events(&[2], 2)?).await?;

        assert_eq!(counts(&store, &stream).await?, [1, 2], "{fate:?}");
        assert!(store.find(&stream, CommandId(1)).await?.is_some(), "{fate:?}");
        assert!(
            transactions.load(SeqCst) > 4,
            "nothing was repeated after {fate:?}"
        );
    }

    Ok(())
}

pub(crate) async fn a_reader_repeats_no_transaction_that_the_writer_has_finished(
    url: &str,
) -> Result<(), Failed> {
    let is_transaction = executes(url, &format!("{INSERT} IF NOT EXISTS")).await?;
    let judge = move |frame: &[u8]| {
        if is_transaction(frame) {
            Fate::Refuse
        } else {
            Fate::Pass
        }
    };
    let proxy = cql_proxy::before(url, Arc::new(judge)).await?;

    let (name, stream) = (unique("sync"), StreamId::new("counter", "a")?);
    let cannot_index = CqlStore::open(connect(&format!("{proxy}?sync_index=true")).await?, &name).await?;
    let can_index = CqlStore::open(connect(&format!("{url}?sync_index=true")).await?, &name).await?;

    // The writer says in the background that it has finished.
    can_index.append(&stream, 0, &events(&[1], 1)?).await?;
    let is_read = || {
        Handle::current()
            .block_on(counts(&cannot_index, &stream))
            .is_ok_and(|counts| counts == [1])
    };
    block_in_place(|| eventually(SOON, "a read needs no transaction", is_read));

    // If the writer has not finished, the reader does it.
    cannot_index.append(&stream, 1, &events(&[2], 2)?).await?;
    assert_eq!(counts(&can_index, &stream).await?, [1, 2]);
    Ok(())
}

pub(crate) async fn a_read_repairs_a_gap_and_leaves_other_streams_alone(url: &str) -> Result<(), Failed> {
    let (cql, name) = (connect(url).await?, unique("gap"));
    let with_gap = StreamId::new("counter", &unique("gap"))?;
    let other = StreamId::new("counter", &unique("other"))?;

    let store = CqlStore::open_with_shards(cql.clone(), &name, 1).await?;
    for count in 1..=4 {
        for stream in [&other, &with_gap] {
            store
                .append(stream, count - 1, &events(&[count], count.into())?)
                .await?;
        }
    }
    lose_entries(&cql, &with_gap, &[2, 3]).await?;
    lose_entries(&cql, &other, &[4]).await?;

    // The other stream has lost its end, so it takes that version again.
    let store = CqlStore::open(cql, &name).await?;
    store.append(&other, 3, &events(&[40], 40)?).await?;

    assert_eq!(counts(&store, &with_gap).await?, [1, 2, 3, 4]);
    assert!(store.find(&with_gap, CommandId(2)).await?.is_some());
    assert_eq!(counts(&store, &other).await?, [1, 2, 3, 40]);
    Ok(())
}

pub(crate) async fn a_gap_that_the_log_has_too_is_an_error(url: &str) -> Result<(), Failed> {
    let cql = connect(url).await?;
    let stream = StreamId::new("counter", &unique("gap"))?;
    let store = CqlStore::open_with_shards(cql.clone(), &unique("gap"), 1).await?;
    store.append(&stream, 0, &events(&[1], 1)?).await?;
    store.append(&stream, 1, &events(&[2], 2)?).await?;

    let number = lose_entries(&cql, &stream, &[1]).await?;
    let delete =
        "DELETE FROM events1_log WHERE store = ? AND shard = 0 AND segment = 0 AND number = 1 IF EXISTS";
    cql.session()?.query_unpaged(delete, (number,)).await?;

    let error = store.read(&stream, 0, 10).await.err();
    assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Corrupt));
    Ok(())
}

/// Returns a test for whether a request executes `statement`.
async fn executes(url: &str, statement: &str) -> Result<impl Fn(&[u8]) -> bool + use<>, Failed> {
    let prepared = prepare(&*connect(url).await?.session()?, "test", statement).await?;
    Ok(move |frame: &[u8]| frame[KIND] == EXECUTE && contains(frame, prepared.get_id()))
}

async fn counts(store: &CqlStore, stream: &StreamId) -> Result<Vec<u64>, Failed> {
    let batch = store.read(stream, 0, 10).await?;
    batch
        .iter()
        .map(|event| Ok(event.decode::<Counted>()?.0))
        .collect()
}

/// Deletes the entries of these versions and of their commands, as a crash would. Returns the number of the store.
async fn lose_entries(cql: &Cql, stream: &StreamId, versions: &[i64]) -> Result<i64, Failed> {
    let session = cql.session()?;
    let select = "SELECT store, name, part, place FROM events1_index WHERE name = ? ALLOW FILTERING";
    let select = prepare(&session, "test", select).await?;
    let mut keys: Vec<(i64, String, Vec<u8>, i64)> = cql.rows("test", &select, (stream.as_str(),)).await?;
    keys.retain(|(.., version)| versions.contains(version));
    assert_eq!(keys.len(), 2 * versions.len());

    for key in &keys {
        let delete = "DELETE FROM events1_index WHERE store = ? AND name = ? AND part = ? AND place = ?";
        session.query_unpaged(delete, key).await?;
    }
    Ok(keys[0].0)
}
