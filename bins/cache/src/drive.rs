//! Runs the benchmark: sets up a database with the rows, a store for the cache's entries, and the cache that
//! uses both.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use backends::{Redis, Scheme, Storage};
use bench::{Ceiling, ExitStatus, Keys, Report};
use binkit::{Keyspace, LoadRun, LoadTest, Location};
use cache::Store;
use cachekit::{MeasuredPhase, ReadMemoryStats, TimedStore, timed_every};
use parking_lot::Mutex;

use crate::{
    Args,
    database::{self, Database},
    faults::Faults,
    replay, report,
    row::Value,
    servers::{self, PrivateServers, ServerStore},
    version_tracker::VersionTracker,
    workload::{CacheWorkload, RunState, record_hit},
};

/// Creating a million rows takes some seconds.
const POSTGRES_TIMEOUT: Duration = Duration::from_mins(5);

/// The parts of a run that do not depend on the type of the store.
struct Parts<'a> {
    keys: Keys,
    database: Database,
    /// The servers that this run has started itself, so that faults can stop them.
    private_servers: &'a PrivateServers,
    database_ceiling: Option<Ceiling>,
}

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    if let Some(status) = args.example.write(args.run.seed)? {
        return Ok(status);
    }
    if args.trace.is_given() {
        return replay::drive(args);
    }

    binkit::check(args)?;
    let keys = binkit::keys(args.workload.rows, args.workload.distribution)?;

    let db = args
        .db
        .target("cache", &args.run)
        .keyspace(Keyspace::Permanent("cache_bench"))
        .timeout(Scheme::Postgres, POSTGRES_TIMEOUT);
    db.run(|db| {
        let database = database::open(args, db)?;
        let private_servers = &servers::spawn(args)?;

        let mut setup = args.setup();
        setup.target = setup.target.runtime(db.runtime());
        if let Some(url) = private_servers.url() {
            setup.target = setup.target.at(Location::new(args.location.kind(), Some(url)));
        }

        setup.run(|run| {
            let parts = Parts {
                database_ceiling: cachekit::database::ceiling(db, run)?,
                keys,
                database,
                private_servers,
            };

            match run.target.storage() {
                Storage::Redis(redis) => run_on_redis(args, run, redis, parts),
                _ => run_in_memory(args, run, parts),
            }
        })
    })
}

fn run_in_memory(args: &Args, run: &LoadRun<'_>, parts: Parts<'_>) -> anyhow::Result<ExitStatus> {
    let store = args.cache.entries.memory(args.workload.rows)?;

    let memory = Arc::clone(&store);
    let memory_stats = Box::new(move || Some(memory.stats()));
    measure(args, run, parts, store, memory_stats, None)
}

fn run_on_redis(
    args: &Args,
    run: &LoadRun<'_>,
    redis: &Redis,
    parts: Parts<'_>,
) -> anyhow::Result<ExitStatus> {
    let server_store = run
        .target
        .block_on(servers::open(args, run.target, redis.clone()))?;
    let store = Arc::clone(&server_store.store);

    let copies = server_store.copies.clone();
    let memory_stats = Box::new(move || Some(copies.as_ref()?.stats()));
    run.target.track_memory();
    measure(args, run, parts, store, memory_stats, Some(&server_store))
}

/// Starts the faults, builds the cache, runs the workload, and writes the report.
fn measure<T: Store<u64, Value> + Clone>(
    args: &Args,
    run: &LoadRun<'_>,
    parts: Parts<'_>,
    store: T,
    memory_stats: ReadMemoryStats,
    server_store: Option<&ServerStore>,
) -> anyhow::Result<ExitStatus> {
    let keys = &parts.keys;
    let runtime = run.target.runtime();

    let faults = Faults::start(args, runtime.handle(), parts.private_servers, &store, keys);
    // The wrapper times the calls of the store, and reports each hit to the workload by `record_hit`. As a
    // fault, it can lose a share of the invalidations.
    let loss_share = args.faults.lose_invalidations.unwrap_or_default();
    let store = TimedStore::new(store, timed_every(args.location.is_memory()), record_hit)
        .losing(loss_share, args.run.seed);

    let cache = args
        .cache
        .entries
        .cache(parts.database, store, args.run.seed)
        .protocol(args.cache.protocol)
        .stale_for(args.cache.stale_for)
        .ack(args.cache.ack)
        .build()?;

    let state = Arc::new(RunState {
        cache,
        shared_store: server_store.and_then(|server| server.shared_store.clone()),
        keys: keys.clone(),
        args: args.workload.clone(),
        versions: VersionTracker::new(keys.count()),
        faults,
        phase: MeasuredPhase::new(memory_stats),
        is_uncached: args.cache.no_cache,
        is_in_memory: args.location.is_memory(),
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
        report.ceilings.extend(parts.database_ceiling);
        report::add(args, &state, report);
        if let Some(stats) = state.phase.memory_stats() {
            report.facts.extend(match server_store {
                Some(server) => server.copies_fact(&stats),
                None => Some(args.cache.entries.fact(args.workload.rows, &stats)),
            });
        }

        // The database has no reads in batches to compare with.
        if !args.cache.no_cache && args.workload.size.batch == 1 {
            let measures = cachekit::baseline("cache", workload(true), &run.config, report);
            report.measures.extend(measures);
        }
    };

    let measured = run.measure(workload(args.cache.no_cache), complete_report)?;
    run.write(measured, report::highlights)
}
