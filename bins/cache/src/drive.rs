//! Runs the benchmark: sets up a database with the rows, a store for the cache's entries, and the cache that
//! uses both.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use backends::{Redis, Scheme, Storage};
use bench::{Ceiling, Config, ExitStatus, Keys, Report, Usage};
use binkit::{Keyspace, Target};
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
const POSTGRES_TIMEOUT: Duration = Duration::from_secs(300);

/// The parts of a run that do not depend on the type of the store.
struct Parts<'a> {
    config: Config,
    keys: Keys,
    database: Database,
    /// The servers that this run has started itself, so that faults can stop them.
    private_servers: &'a PrivateServers,
    ceiling: Option<Ceiling>,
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

    args.check().map_err(Usage)?;
    let run = args.run_with_defaults();
    let config = run.config(None).in_batches(args.workload.size.batch);
    let keys = binkit::keys(args.workload.rows, args.workload.distribution)?;

    let db = Target::builder("cache", args.db, args.db_url.as_deref())
        .progress(args.run.progress())
        .url_flag("--db-url")
        .keyspace(Keyspace::Permanent("cache_bench"))
        .timeout(Scheme::Postgres, POSTGRES_TIMEOUT);
    db.run(|db| {
        let database = database::open(args, db)?;
        let private_servers = &servers::spawn(args)?;
        let url = private_servers.url().or_else(|| args.url.clone());

        let store = servers::target(args, url.as_deref()).runtime(db.runtime());
        store.progress(args.run.progress()).run(|target| {
            // Reads go to the store first, so its server is the one to compare with.
            let server = if args.backend.is_memory() { db } else { target };
            let parts = Parts {
                ceiling: server.ceiling(&config, args.workload.size.batch)?,
                config,
                keys,
                database,
                private_servers,
            };

            match target.storage() {
                Storage::Redis(redis) => run_on_redis(args, target, redis, parts),
                _ => run_in_memory(args, target, parts),
            }
        })
    })
}

fn run_in_memory(args: &Args, target: &Target, parts: Parts<'_>) -> anyhow::Result<ExitStatus> {
    let store = args.cache.entries.memory(args.workload.rows)?;

    let memory = Arc::clone(&store);
    let memory_stats = Box::new(move || Some(memory.stats()));
    measure(args, target, parts, store, memory_stats, None)
}

fn run_on_redis(args: &Args, target: &Target, redis: &Redis, parts: Parts<'_>) -> anyhow::Result<ExitStatus> {
    let server_store = target.block_on(servers::open(args, target, redis.clone()))?;
    let store = Arc::clone(&server_store.store);

    let copies = server_store.copies.clone();
    let memory_stats = Box::new(move || Some(copies.as_ref()?.stats()));
    target.track_memory();
    measure(args, target, parts, store, memory_stats, Some(&server_store))
}

/// Starts the faults, builds the cache, runs the workload, and writes the report.
fn measure<T: Store<u64, Value> + Clone>(
    args: &Args,
    target: &Target,
    parts: Parts<'_>,
    store: T,
    memory_stats: ReadMemoryStats,
    server_store: Option<&ServerStore>,
) -> anyhow::Result<ExitStatus> {
    let config = &parts.config;
    let keys = &parts.keys;
    let runtime = target.runtime();

    let faults = Faults::start(args, runtime.handle(), parts.private_servers, &store, keys);
    // The wrapper times the calls of the store, and reports each hit to the workload by `record_hit`. As a
    // fault, it can lose a share of the invalidations.
    let loss_share = args.faults.lose_invalidations.unwrap_or_default();
    let store = TimedStore::new(store, timed_every(args.backend.is_memory()), record_hit)
        .map_err(anyhow::Error::from_boxed)?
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
        report.ceilings.extend(parts.ceiling);
        report::add(args, &state, report);
        if let Some(stats) = state.phase.memory_stats() {
            report.facts.extend(match server_store {
                Some(server) => server.copies_fact(&stats),
                None => Some(args.cache.entries.fact(args.workload.rows, &stats)),
            });
        }
        target.add_memory(report);

        // The database has no reads in batches to compare with.
        if !args.cache.no_cache && args.workload.size.batch == 1 {
            let measures = cachekit::baseline("cache", workload(true), config, report);
            report.measures.extend(measures);
        }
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
