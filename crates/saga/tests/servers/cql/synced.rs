//! A log that writes its index with transactions, as it does on a ScyllaDB with the default commit log.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    task::Poll,
    thread,
    time::Duration,
};

use backends::{__private::cql::prepare, Config, Cql};
use saga::{CqlLog, ErrorKind, ListFilter, Retry, SagaId, SagaLog, backend::Lease};
use testkit::{
    Backend, Failed, Log, Suite, Test, block_on,
    cql_proxy::{self, BATCH, Fate, KIND, as_scylladb, contains},
    tests, unique,
};
use tokio::{
    runtime::Builder,
    task::{JoinSet, unconstrained, yield_now},
    time::{pause, timeout},
};

use crate::keyspace::{self, connect};

const INSERT: &str = "INSERT INTO \"saga_index1\" (log, part, name, entry, ended) VALUES (?, ?, ?, ?, ?)";

/// The runtime has one thread, so calls that begin without a pause between them share a transaction.
pub(super) fn suite() -> Suite<Test> {
    let slow = tests![|test, server| block_on(async { test(&keyspace::shared(server).await?).await })?;
        a_begin_can_be_repeated_after_a_lost_response,
        a_begin_behind_a_stuck_transaction_fails_within_one_timeout,
        a_full_part_of_the_longest_ids_fits_into_one_transaction,
        processes_that_start_together_list_all_their_sagas,
    ]
    .on(Backend::Scylla, Test::setup())
    .extended();

    tests![|test, server| block_on(async { test(&keyspace::shared(server).await?).await })?;
        no_plain_write_is_left_where_a_crash_would_lose_it,
        a_begin_that_is_dropped_or_not_polled_holds_up_no_other,
        an_idle_runtime_holds_up_no_other,
        a_collision_is_retried_but_not_forever,
    ]
    .on(Backend::Scylla, Test::setup())
    .and(slow)
    .deadline(Duration::from_secs(120))
}

async fn no_plain_write_is_left_where_a_crash_would_lose_it(url: &str) -> Result<(), Failed> {
    for (mode, is_synced) in [("\"periodic\"", true), ("\"batch\"", false)] {
        let id = statement_id(url, INSERT).await?;
        let plain_writes = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&plain_writes);
        let judge = move |frame: &[u8]| {
            count.fetch_add(contains(frame, &id).into(), SeqCst);
            as_scylladb(frame, Fate::Reply(mode))
        };
        let proxy = cql_proxy::before(url, Arc::new(judge)).await?;

        let events = Log::start();
        let log = CqlLog::open(connect(&proxy).await?, &unique("saga")).await?;
        log.health().await?;
        assert!(due(&log).await?.is_empty());
        assert!(!events.text().contains("commitlog_sync"), "a reader was warned");

        assert!(begin(&log, "a").await? && begin(&log, "b").await?);
        assert_eq!(due(&log).await?, ["a", "b"]);
        assert_eq!(plain_writes.load(SeqCst) == 0, is_synced, "{mode}");
        assert_eq!(events.levels("commitlog_sync").len(), usize::from(is_synced));
    }

    Ok(())
}

async fn a_begin_that_is_dropped_or_not_polled_holds_up_no_other(url: &str) -> Result<(), Failed> {
    let (proxy, batches) = intercept(url, is_batch, |_| Fate::Pass).await?;
    let log = CqlLog::open(connect(&proxy).await?, &unique("saga")).await?;
    begin(&log, "first").await?;

    let dropped = started(begin(&log, "dropped")).await;
    let paused = started(begin(&log, "paused")).await;
    drop(dropped);

    assert!(begin(&log, "other").await? && paused.await?);
    assert_eq!(due(&log).await?, ["first", "other", "paused"]);
    assert_eq!(batches.load(SeqCst), 2, "the calls did not share a transaction");
    Ok(())
}

async fn an_idle_runtime_holds_up_no_other(url: &str) -> Result<(), Failed> {
    let log = CqlLog::open(connect(&format!("{url}?sync_index=true")).await?, &unique("saga")).await?;
    begin(&log, "first").await?;

    // This thread drives the connection, so no reply can come while it waits for the other.
    let idle = Builder::new_current_thread().enable_all().build()?;
    let give_up = async {
        drop(started(begin(&log, "dropped")).await);
        yield_now().await;
    };
    thread::scope(|scope| drop(scope.spawn(|| idle.block_on(give_up))));

    let is_begun = begin(&log, "other").await;
    idle.shutdown_background();
    assert!(is_begun?);
    Ok(())
}

async fn a_begin_behind_a_stuck_transaction_fails_within_one_timeout(url: &str) -> Result<(), Failed> {
    let only_first = |number| if number == 0 { Fate::Pass } else { Fate::Lose };
    let (proxy, batches) = intercept(url, is_batch, only_first).await?;
    let config = Config::parse(&proxy)?.request_timeout(Duration::from_secs(5));
    let log = CqlLog::open(Cql::connect(&config).await?, &unique("saga")).await?;
    begin(&log, "first").await?;

    let _stuck = started(begin(&log, "stuck")).await;
    while batches.load(SeqCst) < 2 {
        yield_now().await;
    }

    pause();
    let error = timeout(Duration::from_millis(5_500), begin(&log, "behind"))
        .await?
        .err();
    assert_eq!(error.map(|error| error.retry()), Some(Retry::Safe));
    Ok(())
}

async fn a_collision_is_retried_but_not_forever(url: &str) -> Result<(), Failed> {
    let id = statement_id(url, &format!("{INSERT} IF NOT EXISTS")).await?;
    let every_other = |number: usize| [Fate::TimeOut, Fate::Pass][number % 2];
    let (proxy, inserts) = intercept(url, move |frame| contains(frame, &id), every_other).await?;
    let log = CqlLog::open(connect(&proxy).await?, &unique("saga")).await?;

    assert!(begin(&log, "a").await?);
    assert_eq!(due(&log).await?, ["a"]);
    // Two lists and the entry, each twice.
    assert_eq!(inserts.load(SeqCst), 6);

    let (proxy, batches) = intercept(url, is_batch, |_| Fate::TimeOut).await?;
    let log = CqlLog::open(connect(&proxy).await?, &unique("saga")).await?;
    assert_fails_safely(&log, "a").await?;
    assert_eq!(batches.load(SeqCst), 4);
    Ok(())
}

async fn a_begin_can_be_repeated_after_a_lost_response(url: &str) -> Result<(), Failed> {
    for fate in [Fate::Mute, Fate::Lose] {
        let once = move |number| if number == 0 { fate } else { Fate::Pass };
        let (proxy, _) = intercept(url, is_batch, once).await?;
        let config = Config::parse(&proxy)?.request_timeout(Duration::from_secs(5));
        let log = CqlLog::open(Cql::connect(&config).await?, &unique("saga")).await?;

        assert_fails_safely(&log, "a").await?;
        assert!(begin(&log, "a").await?);
        assert_eq!(due(&log).await?, ["a"]);
    }

    Ok(())
}

async fn a_full_part_of_the_longest_ids_fits_into_one_transaction(url: &str) -> Result<(), Failed> {
    // ScyllaDB's default limit for a batch is 1 MiB.
    let is_large = |frame: &[u8]| is_batch(frame) && (400_000..1 << 20).contains(&frame.len());
    let (proxy, large_batches) = intercept(url, is_large, |_| Fate::Pass).await?;
    let log = CqlLog::open(connect(&proxy).await?, &format!("{:x<200}", unique("saga"))).await?;
    let ids: Vec<_> = (0..1_000).map(|number| format!("{number:0200}")).collect();

    // The first saga creates the part.
    begin(&log, &ids[0]).await?;
    let mut calls = Vec::new();
    for id in &ids[1..] {
        calls.push(started(unconstrained(begin(&log, id))).await);
    }
    for call in calls {
        assert!(call.await?);
    }

    assert_eq!(large_batches.load(SeqCst), 1);
    assert_eq!(due(&log).await?, ids);
    Ok(())
}

async fn processes_that_start_together_list_all_their_sagas(url: &str) -> Result<(), Failed> {
    let (cql, name) = (connect(&format!("{url}?sync_index=true")).await?, unique("saga"));

    let mut processes = JoinSet::new();
    for process in 0..8 {
        let log = CqlLog::open(cql.clone(), &name).await?;
        processes.spawn(async move { begin(&log, &process.to_string()).await });
    }
    for is_begun in processes.join_all().await {
        assert!(is_begun?);
    }

    assert_eq!(due(&CqlLog::open(cql, &name).await?).await?.len(), 8);
    Ok(())
}

async fn begin(log: &CqlLog, id: &str) -> saga::Result<bool> {
    let lease = Lease {
        owner: "me".into(),
        until: 5,
    };
    log.begin(&SagaId::from(id), &lease, b"begun", 1).await
}

/// The sagas that recovery would find.
async fn due(log: &CqlLog) -> saga::Result<Vec<String>> {
    let heads = log.list(ListFilter::Due(10), None, usize::MAX).await?;
    Ok(heads.iter().map(|head| head.saga.as_str().to_owned()).collect())
}

async fn assert_fails_safely(log: &CqlLog, id: &str) -> Result<(), Failed> {
    let error = begin(log, id).await.err().ok_or("the saga has begun")?;
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Timeout, Retry::Safe));
    assert_eq!(log.load(&SagaId::from(id)).await?, None);
    Ok(())
}

/// Polls `call` once.
async fn started<T>(call: impl Future<Output = T>) -> impl Future<Output = T> {
    let mut call = Box::pin(call);
    assert!(poll_fn(|context| Poll::Ready(call.as_mut().poll(context).is_pending())).await);
    call
}

fn is_batch(frame: &[u8]) -> bool {
    frame[KIND] == BATCH
}

async fn statement_id(url: &str, statement: &str) -> Result<Vec<u8>, Failed> {
    let prepared = prepare(&*connect(url).await?.session()?, "test", statement).await?;
    Ok(prepared.get_id().to_vec())
}

/// Returns a URL with `sync_index=true`, and the count of the requests that match. `fate` gets the number of each.
async fn intercept(
    url: &str,
    matches: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
    fate: impl Fn(usize) -> Fate + Send + Sync + 'static,
) -> Result<(String, Arc<AtomicUsize>), Failed> {
    let matched = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&matched);
    let judge = move |frame: &[u8]| {
        if matches(frame) {
            fate(count.fetch_add(1, SeqCst))
        } else {
            Fate::Pass
        }
    };

    let proxy = cql_proxy::before(url, Arc::new(judge)).await?;
    Ok((format!("{proxy}?sync_index=true"), matched))
}
