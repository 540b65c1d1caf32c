//! Runs the benchmark: sets up a database with the rows, a store for the cache's entries, and the cache that
//! uses both.
//!
//! Before the run, each part is measured alone. Such a throughput is a *ceiling*, which the report compares
//! with the run.

use std::sync::{Arc, atomic::AtomicU64};

use bench::{Ceiling, Config, ExitStatus, Fact, Keys, Report};
use binkit::{Runtime, alone};
use cache::Store;
#[cfg(any(feature = "scylla", feature = "postgres"))]
use cachekit::database::Db;
use cachekit::{EntryReads, TimedStore, timed_every};
use parking_lot::Mutex;

use crate::{
    Args,
    ceilings::Versions,
    database::{Database, Rows},
    faults::Faults,
    report,
    row::Value,
    servers::{self, PrivateServers, SharedStore},
    table::Table,
    version_tracker::VersionTracker,
    workload::{CacheWorkload, RunState, record_hit},
};

/// A store with its servers.
struct StoreSetup<T> {
    store: T,
    /// For `--backend tiered`: the store on Redis, without the copies in memory.
    behind: Option<SharedStore>,
    private_servers: PrivateServers,
    ceilings: Vec<Ceiling>,
}

/// Runs the operations, and checks the values that they read and the entries that remain.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let config = args
        .run_with_defaults()
        .config(None)
        .in_batches(args.rows.size.batch);
    let keys = binkit::keys(args.rows.rows, args.rows.distribution)?;

    // Connections and faults outlive the run.
    let runtime = Runtime::with_threads(1)?;
    #[cfg(feature = "postgres")]
    if args.db == Db::Postgres {
        let rows = Arc::new(runtime.block_on(crate::postgres::PostgresRows::open(args))?);
        let driven = rows
            .ceiling(&config, &keys, args.rows.size.batch)
            .and_then(|ceiling| {
                let database = Database::new(Rows::Postgres(Arc::clone(&rows)), 1);
                let database = database.map_err(anyhow::Error::from_boxed)?;
                drive_with(args, &config, &keys, &runtime, database, vec![ceiling])
            });

        runtime.block_on(rows.remove())?;
        return driven;
    }

    let (database, ceilings) = runtime.block_on(database(args, &config))?;
    drive_with(args, &config, &keys, &runtime, database, ceilings)
}

/// Opens the store, and runs the operations on it and on `database`.
fn drive_with(
    args: &Args,
    config: &Config,
    keys: &Keys,
    runtime: &Runtime,
    database: Database,
    mut ceilings: Vec<Ceiling>,
) -> anyhow::Result<ExitStatus> {
    if args.backend.is_memory() {
        let entries = &args.cache.entries;
        let rows = args.rows.rows;
        let store = entries.memory(rows)?;

        ceilings.push(alone(
            config,
            "reads of a bare array of versions",
            Versions::of(keys),
        )?);

        let setup = StoreSetup {
            store: Arc::clone(&store),
            behind: None,
            private_servers: PrivateServers::default(),
            ceilings,
        };

        return measure(args, config, keys, runtime, database, setup, || {
            vec![entries.fact(rows, &store)]
        });
    }

    let private_servers = servers::spawn(args)?;
    let remote = runtime.block_on(servers::connect(args, &private_servers))?;
    ceilings.extend(remote.ceiling(args, config.concurrency));

    let value = |key| Value::new(key, 0, args.rows.size.payload, 1);
    let reads = runtime.block_on(EntryReads::of(
        Arc::clone(&remote.store),
        args.rows.size.batch,
        value,
    ))?;

    ceilings.push(alone(config, "reads of one entry, by the same store", reads)?);

    let setup = StoreSetup {
        store: Arc::clone(&remote.store),
        behind: remote.behind.clone(),
        private_servers,
        ceilings,
    };

    measure(args, config, keys, runtime, database, setup, || {
        runtime.block_on(remote.facts())
    })
}

/// Opens the database, and measures its ceiling.
#[cfg_attr(
    not(feature = "scylla"),
    expect(unused_variables, reason = "only a server has a ceiling")
)]
async fn database(args: &Args, config: &Config) -> anyhow::Result<(Database, Vec<Ceiling>)> {
    let (rows, every, ceilings) = match args.db {
        #[cfg(feature = "scylla")]
        Db::Scylla | Db::ScyllaCluster => {
            let rows = crate::scylla::CqlRows::open(args).await?;
            let ceiling = rows
                .table
                .ceiling(config.concurrency, args.rows.size.batch)
                .await?;
            (Rows::Cql(Box::new(rows)), 1, vec![ceiling])
        }
        _ => std::future::ready(table_in_memory(args)).await,
    };

    Ok((
        Database::new(rows, every).map_err(anyhow::Error::from_boxed)?,
        ceilings,
    ))
}

/// Returns the rows, the `n` such that one call in `n` is timed, and an empty list of ceilings.
fn table_in_memory(args: &Args) -> (Rows, u64, Vec<Ceiling>) {
    let latency = args.faults.db_latency.unwrap_or_default();
    let table = Table::new(args.rows.rows, args.rows.size.payload, latency, args.run.seed);
    let table = match args.faults.replica_lag {
        Some(lag) => table.with_lag(lag.share, lag.delay),
        None => table,
    };

    (Rows::Memory(table), timed_every(latency.is_zero()), Vec::new())
}

/// Starts the faults, builds the cache, runs the workload, and writes the report. `extra_facts` is called
/// after the run.
fn measure<T: Store<u64, Value> + Clone>(
    args: &Args,
    config: &Config,
    keys: &Keys,
    runtime: &Runtime,
    database: Database,
    setup: StoreSetup<T>,
    extra_facts: impl FnOnce() -> Vec<Fact>,
) -> anyhow::Result<ExitStatus> {
    let StoreSetup {
        store,
        behind,
        private_servers,
        ceilings,
    } = setup;

    let faults = Faults::start(args, runtime.handle(), &private_servers, &store, keys);
    let store = TimedStore::new(store, timed_every(args.backend.is_memory()), record_hit);
    let lose = args.faults.lose_invalidations.unwrap_or_default();
    let store = store
        .map_err(anyhow::Error::from_boxed)?
        .losing(lose, args.run.seed);

    let cache = args
        .cache
        .entries
        .cache(database, store, args.run.seed)
        .protocol(args.cache.protocol)
        .stale_for(args.cache.stale_for)
        .ack(args.cache.ack.0)
        .build()?;

    let shared = Arc::new(RunState {
        cache,
        behind,
        keys: keys.clone(),
        rows: args.rows.clone(),
        versions: VersionTracker::new(keys.count()),
        faults,
        in_memory: args.backend.is_memory(),
        has_private_server: args.spawns(),
        fails_over: args.fails_over(),
        handle: runtime.handle().clone(),
        sequence: AtomicU64::new(1),
        checked: Mutex::default(),
    });

    let workload = CacheWorkload(Arc::clone(&shared));
    let complete = |report: &mut Report| {
        args.describe(report);
        report.ceilings.extend(ceilings);
        report::add(args, &shared, report);
        report.facts.extend(extra_facts());
    };

    binkit::drive("cache", &args.run, config, workload, complete)
}
