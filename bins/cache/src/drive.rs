//! Runs the benchmark: sets up a database with the rows, a store for the cache's entries, and the cache that
//! uses both.
//!
//! Before the run, each part is measured alone. Such a throughput is a *ceiling*, which the report compares
//! with the run.

use std::sync::{Arc, atomic::AtomicU64};

use bench::{Config, ExitStatus, Keys, Label};
use binkit::{Ceiling, Fact, MemoryGrowth, Report, Runtime, alone as measure_alone};
use cache::{MemoryStats, Store};
#[cfg(any(feature = "scylla", feature = "postgres"))]
use cachekit::database::Db;
use cachekit::{EntryReads, MeasuredPhase, ReadMemoryStats, TimedStore, timed_every};
use parking_lot::Mutex;

use crate::{
    Args,
    ceilings::Versions,
    database::{Database, Rows},
    faults::Faults,
    report,
    row::Value,
    servers::{self, AnyStore, PrivateServers},
    table::Table,
    version_tracker::VersionTracker,
    workload::{CacheWorkload, RunState, record_hit},
};

/// The interval at which calls of a database on a server are timed. 1 times every call.
#[cfg(any(feature = "scylla", feature = "postgres"))]
const TIME_EVERY_CALL: u64 = 1;

/// A store with its servers.
struct StoreSetup<T> {
    store: T,
    /// For `--backend tiered`: the store on Redis, without the copies in memory.
    shared_store: Option<AnyStore>,
    /// The servers that this run has started itself, so that faults can stop them.
    private_servers: PrivateServers,
    memory_stats: ReadMemoryStats,
    memory_growth: Option<MemoryGrowth>,
    ceilings: Vec<Ceiling>,
}

/// Runs the operations, and checks the values that they read and the entries that remain.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let config = args
        .run_with_defaults()
        .config(None)
        .in_batches(args.workload.size.batch);
    let keys = binkit::keys(args.workload.rows, args.workload.distribution)?;

    // Connections and faults need a runtime of their own, because they outlive the one of the run.
    let runtime = Runtime::with_threads(1)?;
    #[cfg(feature = "postgres")]
    if args.db == Db::Postgres {
        return drive_on_postgres(args, &config, &keys, &runtime);
    }

    let (database, ceilings) = runtime.block_on(open_database(args, &config))?;
    drive_with(args, &config, &keys, &runtime, database, ceilings)
}

/// Creates a table in PostgreSQL, runs the operations on it, and drops it even if the run fails.
#[cfg(feature = "postgres")]
fn drive_on_postgres(
    args: &Args,
    config: &Config,
    keys: &Keys,
    runtime: &Runtime,
) -> anyhow::Result<ExitStatus> {
    let rows = Arc::new(runtime.block_on(crate::postgres::PostgresRows::open(args))?);
    let run = || {
        let ceiling = rows.ceiling(config, keys, args.workload.size.batch)?;
        let database = Database::new(Rows::Postgres(Arc::clone(&rows)), TIME_EVERY_CALL)
            .map_err(anyhow::Error::from_boxed)?;
        drive_with(args, config, keys, runtime, database, vec![ceiling])
    };

    let status = run();
    runtime.block_on(rows.drop_table())?;
    status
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
        let rows = args.workload.rows;
        let store = entries.memory(rows)?;

        ceilings.push(measure_alone(
            config,
            Label::new("bare_array", "reads of a bare array of versions"),
            Versions::new(keys),
        )?);

        let setup = StoreSetup {
            store: Arc::clone(&store),
            shared_store: None,
            private_servers: PrivateServers::default(),
            memory_stats: Box::new(move || Some(store.stats())),
            memory_growth: None,
            ceilings,
        };

        return measure(args, config, keys, runtime, database, setup, |stats| {
            Vec::from_iter(stats.map(|stats| entries.fact(rows, &stats)))
        });
    }

    let private_servers = servers::spawn(args)?;
    let server_store = runtime.block_on(servers::connect(args, &private_servers))?;
    ceilings.extend(server_store.ceiling(args, config.concurrency));

    // For the next ceiling, one entry is stored and then read in a loop. Its value is a row in its initial
    // state.
    let sequence = 0;
    let version = 1;
    let value = |key| Value::new(key, sequence, args.workload.size.payload, version);
    let reads = runtime.block_on(EntryReads::of(
        Arc::clone(&server_store.store),
        args.workload.size.batch,
        value,
    ))?;

    ceilings.push(measure_alone(
        config,
        Label::new("store", "reads of one entry, by the same store"),
        reads,
    )?);

    let copies = server_store.copies.clone();
    let setup = StoreSetup {
        store: Arc::clone(&server_store.store),
        shared_store: server_store.shared_store.clone(),
        private_servers,
        memory_stats: Box::new(move || Some(copies.as_ref()?.stats())),
        memory_growth: MemoryGrowth::start(&server_store.config, runtime),
        ceilings,
    };

    measure(args, config, keys, runtime, database, setup, |stats| {
        runtime.block_on(server_store.facts(stats))
    })
}

/// Opens the database, and measures its ceiling.
#[cfg_attr(
    not(feature = "scylla"),
    allow(
        unused_variables,
        clippy::unused_async,
        reason = "only a server is awaited and has a ceiling"
    )
)]
async fn open_database(args: &Args, config: &Config) -> anyhow::Result<(Database, Vec<Ceiling>)> {
    #[cfg(feature = "scylla")]
    if matches!(args.db, Db::Scylla | Db::ScyllaCluster) {
        let rows = crate::scylla::CqlRows::open(args).await?;
        let ceiling = rows
            .table
            .ceiling(config.concurrency, args.workload.size.batch)
            .await?;
        let database =
            Database::new(Rows::Cql(Box::new(rows)), TIME_EVERY_CALL).map_err(anyhow::Error::from_boxed)?;
        return Ok((database, vec![ceiling]));
    }

    Ok((database_in_memory(args)?, Vec::new()))
}

fn database_in_memory(args: &Args) -> anyhow::Result<Database> {
    let latency = args.faults.db_latency.unwrap_or_default();
    let mut table = Table::new(
        args.workload.rows,
        args.workload.size.payload,
        latency,
        args.run.seed,
    );
    if let Some(lag) = args.faults.replica_lag {
        table = table.with_lag(lag.share, lag.delay);
    }

    // Without a latency, reading the clock costs as much as a call, so only some calls are timed.
    let timing_interval = timed_every(latency.is_zero());
    Database::new(Rows::Memory(table), timing_interval).map_err(anyhow::Error::from_boxed)
}

/// Starts the faults, builds the cache, runs the workload, and writes the report. `extra_facts` is called
/// after the run, with the counters of the entries in memory.
fn measure<T: Store<u64, Value> + Clone>(
    args: &Args,
    config: &Config,
    keys: &Keys,
    runtime: &Runtime,
    database: Database,
    setup: StoreSetup<T>,
    extra_facts: impl FnOnce(Option<MemoryStats>) -> Vec<Fact>,
) -> anyhow::Result<ExitStatus> {
    let StoreSetup {
        store,
        shared_store,
        private_servers,
        memory_stats,
        memory_growth,
        ceilings,
    } = setup;

    let faults = Faults::start(args, runtime.handle(), &private_servers, &store, keys);
    // The wrapper times the calls of the store, and reports each hit to the workload by `record_hit`. As a
    // fault, it can lose a share of the invalidations.
    let loss_share = args.faults.lose_invalidations.unwrap_or_default();
    let store = TimedStore::new(store, timed_every(args.backend.is_memory()), record_hit)
        .map_err(anyhow::Error::from_boxed)?
        .losing(loss_share, args.run.seed);

    let cache = args
        .cache
        .entries
        .cache(database, store, args.run.seed)
        .protocol(args.cache.protocol)
        .stale_for(args.cache.stale_for)
        .ack(args.cache.ack)
        .build()?;

    let state = Arc::new(RunState {
        cache,
        shared_store,
        keys: keys.clone(),
        args: args.workload.clone(),
        versions: VersionTracker::new(keys.count()),
        faults,
        phase: MeasuredPhase::new(memory_stats),
        is_uncached: args.cache.no_cache,
        is_in_memory: args.backend.is_memory(),
        has_private_server: args.starts_server(),
        fails_over: args.fails_over(),
        injected_faults: args.injected_faults(),
        runtime: runtime.handle().clone(),
        sequence: AtomicU64::new(1),
        final_check: Mutex::default(),
    });

    let workload = |bypasses_cache| CacheWorkload {
        state: Arc::clone(&state),
        bypasses_cache,
    };
    let complete_report = |report: &mut Report| {
        args.describe(report);
        report.ceilings.extend(ceilings);
        report::add(args, &state, report);
        report.facts.extend(extra_facts(state.phase.memory_stats()));

        let mut measures = Vec::from_iter(memory_growth.and_then(|growth| growth.finish(runtime, report)));
        // The database has no reads in batches to compare with.
        if !args.cache.no_cache && args.workload.size.batch == 1 {
            measures.extend(cachekit::baseline("cache", workload(true), config, report));
        }
        report.measures.extend(measures);
    };

    let measured = binkit::measure(
        "cache",
        &args.run,
        config,
        workload(args.cache.no_cache),
        complete_report,
    )?;
    args.text.write(&args.run.output, measured, report::highlights)
}
