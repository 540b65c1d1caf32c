//! One large store shares its PostgreSQL tables with many small ones, as when each tenant has a store.
//!
//! A statement that hides its store from the planner, with `(SELECT $1)`, is planned for a store of average
//! size. Each such statement runs here on the large store, and must not scan it.

use std::time::Duration;

use cqrs::{EventStore as _, Feed as _, PostgresStore, StreamId};
use futures_util::future::try_join_all;
use saga::{Key, PostgresBarrier, SagaLog as _};
use streams::inbox::{Id, InboxStore as _, SharedInboxStore};
use testkit::PostgresServer;
use tokio::{task::yield_now, time::timeout};
use url_shortener::{Code, Edit, Shortener};

use super::{LONG, Meter, Outcome};

/// The rows of the large store in each table. The small stores together have as many.
const LARGE: i64 = 10_000;
/// The rows that a call asks for, which is more than the average store has.
const PAGE: usize = 100;
/// The name of the large store. It is opened first, so this is also its number.
const NAME: &str = "1";

/// Fills the tables from `shape`, which has a `store` and a counter `n` for each row.
const FILL: &str = "
    INSERT INTO patterns.events1 (store, shard, number, stream, version, kind, kind_version, payload)
    SELECT store, 0, n, 'account-' || n % 2, (n + 1) / 2, 'deposited', 1, '1' FROM shape;

    INSERT INTO patterns.saga_heads1 (log, id, phase, epoch, length, owner, until, cancelled, changed, ended)
    SELECT store, n, 2, 1, 1, '', 0, false, n, n FROM shape;
    INSERT INTO patterns.saga_records1 (log, id, place, record) SELECT store, n, 0, '' FROM shape;
    INSERT INTO patterns.saga_barriers1 (barrier, saga, step, undone) SELECT store, n, 'charge', false FROM shape;

    INSERT INTO patterns.inbox_messages1 (inbox, publisher, sequence, expires_at)
    SELECT store, 7, n, now() + interval '1 day' FROM shape;

    INSERT INTO patterns.short_links1 (store, code, owner, url, url_hash, created, is_alias, is_shared)
    SELECT store, 'link-' || n, 'owner-' || store, 'https://example.com/', '', n, true, false FROM shape;

    ANALYZE";

pub(super) async fn prepared_statements_do_not_scan_the_largest_store(program: &str) -> Outcome {
    check_shapes(program, "").await
}

pub(super) async fn unprepared_statements_do_not_scan_the_largest_store(program: &str) -> Outcome {
    check_shapes(program, "&prepare=false").await
}

async fn check_shapes(program: &str, options: &str) -> Outcome {
    let mut scans = Vec::new();

    // The planner tends to sort a store of about one page, and to filter one of a few rows. Beside one other
    // store, it expects a large backlog, and tends to scan a table that does not fit into the cache.
    for (small_stores, cache) in [(200, "4GB"), (2_000, "4GB"), (1, "256kB")] {
        let cache = format!("effective_cache_size={cache}");
        let settings = ["fsync=off", "autovacuum=off", &cache];
        let mut server = PostgresServer::start(program, &settings, "host all all 127.0.0.1/32 trust")?;
        let meter = Meter::on_postgres(&server.url(), options).await?;

        let costs = Box::pin(measure_calls(&mut server, &meter, small_stores)).await?;
        for (call, cost) in costs {
            if !(1..LARGE / 2).contains(&cost) {
                scans.push(format!("{call} read {cost} rows beside {small_stores} stores"));
            }
        }
    }

    assert!(scans.is_empty(), "{scans:#?}");
    Ok(())
}

/// Returns the rows that the server reads for each kind of call.
async fn measure_calls(
    server: &mut PostgresServer,
    meter: &Meter,
    small_stores: u32,
) -> Result<Vec<(&'static str, i64)>, testkit::Failed> {
    let postgres = meter.postgres().unwrap();
    let events = PostgresStore::open(postgres.clone(), NAME).await?;
    let barrier = PostgresBarrier::open(postgres.clone(), NAME).await?;
    let log = saga::open(&meter.backend, NAME).await?;
    let inbox = SharedInboxStore::open(&meter.backend, NAME, LONG).await?;
    let links = Shortener::builder(url_shortener::open(&meter.backend, NAME).await?).build();
    // A log creates its tables with its first call.
    log.health().await?;
    fill(server, small_stores)?;

    // Concurrent reads share a statement.
    let account = StreamId::new("account", "1")?;
    let read = async |readers: u32| {
        let of_shard = try_join_all((0..readers).map(|_| events.read_shard(0, 0, PAGE))).await?;
        let of_stream = try_join_all((0..readers).map(|_| events.read(&account, 0, PAGE))).await?;
        for batch in of_shard.iter().chain(&of_stream) {
            assert_eq!((batch.len(), batch.is_end()), (PAGE, false));
        }
        Ok(())
    };

    let forget = async |_| {
        assert_eq!(log.forget(u64::MAX, PAGE).await?, PAGE);
        Ok(())
    };

    let repeat_step = async |n: u64| {
        let key = Key {
            saga: &n.to_string(),
            step: "charge",
            is_undo: false,
        };
        let effect = async { unreachable!("the step was applied before") };
        barrier
            .act_in::<()>(&*postgres.connection().await?, key, effect)
            .await
            .unwrap();
        Ok(())
    };

    let find_message = async |sequence| {
        let id = Id {
            publisher: 7,
            sequence,
        };
        assert!(inbox.contains(id).await?);
        let _ = inbox.claim(id, 1, LONG).await?;
        Ok(inbox.release(id, 1).await?)
    };

    let edit_link = async |n| {
        let code = Code::new(&format!("link-{n}")).unwrap();
        let edit = Edit {
            title: Some("Sale"),
            ..Edit::default()
        };
        links.list("owner-1", Some(&code), 2).await?;
        links.change(&code, "owner-1", edit).await?;
        assert!(links.remove(&code, "owner-1").await?);
        Ok(())
    };

    let mut costs = vec![
        ("single reads", meter.total_cost(async |_| read(1).await).await?),
        ("shared reads", meter.total_cost(async |_| read(2).await).await?),
        ("forgetting sagas", meter.total_cost(forget).await?),
        ("the barrier", meter.total_cost(repeat_step).await?),
        ("the inbox", meter.total_cost(find_message).await?),
        ("links", meter.total_cost(edit_link).await?),
    ];

    // After a restart, a read at the end of a stream also looks up the stream's version.
    server.restart()?;
    let reconnect = async {
        while events.health().await.is_err() {
            yield_now().await;
        }
    };
    timeout(Duration::from_secs(60), reconnect).await?;

    let end = LARGE.cast_unsigned() / 2;
    let read_end = async |_| Ok(events.read(&account, end, PAGE).await.map(drop)?);
    costs.push(("reads after a restart", meter.total_cost(read_end).await?));
    Ok(costs)
}

/// Writes the rows in the order in which stores that grow side by side would.
fn fill(server: &PostgresServer, small_stores: u32) -> Outcome {
    server.sql(&format!(
        "CREATE TEMPORARY VIEW shape AS
         SELECT store, n FROM generate_series(1, 1 + {small_stores}) store,
            LATERAL (SELECT {LARGE} / CASE store WHEN 1 THEN 1 ELSE {small_stores} END AS size) sizes,
            generate_series(1, size) n
         ORDER BY n::float / size;
         {FILL}"
    ))?;
    Ok(())
}
