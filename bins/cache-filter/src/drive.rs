//! Runs the benchmark: sets up a database with the rows, a store for the cache's entries, a filter of the
//! existing keys, and the cache that uses all three.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use backends::Storage;
use bench::{Ceiling, ExitStatus, Keys, Report};
use binkit::{Keyspace, LoadRun, LoadTest};
use bytes::Bytes;
use cache::{Raw, RedisStore, Store};
use cachekit::{MeasuredPhase, ReadMemoryStats, TimedStore, timed_every};
use filters::{Membership, Rebuilt};
use parking_lot::Mutex;

use crate::{
    Args, NAME, compare,
    counters::Counters,
    database::{self, Database},
    filter::{self, InitialFilter, LossyScan},
    replay,
    report::{self, FilterFacts},
    size::Size,
    state::{Inserts, RunState},
    trace::Trace,
    workload::FilterWorkload,
};

/// The maximum number of rows that a run inserts. Further inserts start again with the first of them.
const MAX_INSERTS: u64 = 1 << 30;

/// The components of a run.
struct Parts<'a> {
    run: &'a LoadRun<'a>,
    keys: Keys,
    database: Database,
    filter: Option<(Arc<filter::TimedFilter>, InitialFilter)>,
    database_ceiling: Option<Ceiling>,
}

/// Runs the command that the flags describe.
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
    if args.filter.compare_filters {
        return compare::show(args);
    }

    let keys = binkit::keys(args.rows.items, args.rows.distribution)?;
    let db = args
        .db
        .target(NAME, &args.run)
        .keyspace(Keyspace::Permanent("cache_filter_bench"))
        .threads(2);

    db.run(|db| {
        let database = database::open(args, db, insert_capacity(args))?;

        let mut setup = args.setup();
        setup.target = setup.target.runtime(db.runtime());
        setup.run(|run| {
            // A hosted filter is a part of what the run adds.
            run.target.track_memory();
            let filter = db.block_on(filter::open(args, run.target, &database.inner.rows))?;

            let parts = Parts {
                run,
                keys,
                database,
                filter,
                database_ceiling: cachekit::database::ceiling(db, run)?,
            };
            open_store_and_measure(args, parts)
        })
    })
}

/// Opens the store, and continues with `measure`.
fn open_store_and_measure(args: &Args, parts: Parts<'_>) -> anyhow::Result<ExitStatus> {
    let target = parts.run.target;
    if let Some((filter, _)) = &parts.filter {
        // This removes a hosted filter from its server, and closes a stored one.
        let to_close = Arc::clone(filter);
        target.defer(async move { to_close.shut_down().await.context("the filter cannot be saved") });
    }

    match target.storage() {
        Storage::Redis(redis) if !args.store().is_memory() => {
            let builder = RedisStore::<u64, Bytes>::builder()
                .prefix(target.name())
                .codec(Raw);
            let store: Arc<dyn cache::DynStore<u64, Bytes>> = Arc::new(builder.build(redis.clone()));
            measure(args, parts, store, Box::new(|| None))
        }
        _ => {
            let store = args.entries.memory(args.rows.items)?;
            let memory = Arc::clone(&store);
            measure(args, parts, store, Box::new(move || Some(memory.stats())))
        }
    }
}

/// The number of distinct rows that the run can insert. It is four times the estimate, because the estimate
/// leaves out the warm-up.
fn insert_capacity(args: &Args) -> u64 {
    match args.expected_inserts() {
        0 => 0,
        expected => (expected * 4).clamp(1 << 20, MAX_INSERTS),
    }
}

/// Builds the cache, starts the rebuilds, runs the workload, and writes the report.
fn measure<T: Store<u64, Bytes> + Clone>(
    args: &Args,
    parts: Parts<'_>,
    store: T,
    memory_stats: ReadMemoryStats,
) -> anyhow::Result<ExitStatus> {
    let Parts {
        run,
        keys,
        database,
        filter,
        database_ceiling,
    } = parts;
    let target = run.target;

    let store = TimedStore::new(store, timed_every(args.store().is_memory()), Trace::record_hit);
    let builder = args.entries.cache(database, store, args.run.seed);

    // `initial` describes the filter before the run, for the report.
    let (filter, initial) = filter.unzip();
    let builder = match &filter {
        // Each run is the only writer of its rows.
        Some(filter) => builder
            .filter(Arc::clone(filter) as _, args.hasher())
            .sees_all_writes(),
        None => builder,
    };

    let run_state = Arc::new(RunState {
        cache: builder.build()?,
        filter,
        hasher: args.hasher(),
        keys,
        rows: args.rows.clone(),
        counters: Counters::default(),
        warmup_totals: Mutex::default(),
        phase: MeasuredPhase::new(memory_stats),
        inserts: Inserts::new(insert_capacity(args)),
        rebuilds: Arc::default(),
        is_all_in_memory: !args.uses_redis() && args.db.kind.is_memory(),
        handle: target.runtime().handle().clone(),
        snapshot: Mutex::default(),
    });

    if let Some(interval) = args.filter.rebuild_every {
        start_rebuilds(args, &run_state, interval);
    }

    let workload = || FilterWorkload {
        state: Arc::clone(&run_state),
    };
    let mut final_state = None;
    let complete_report = |report: &mut Report| {
        args.describe(report);
        report.ceilings.extend(database_ceiling);

        final_state = match &run_state.filter {
            Some(filter) => target.block_on(Membership::state(&**filter)).ok(),
            None => None,
        };
        let positions = args.plan(args.planned_keys()).map_or(0, |plan| plan.positions());

        let filter_facts = FilterFacts {
            initial,
            state: final_state,
            name: args.filter.filter,
            positions,
        };

        report::add(args, &run_state, &filter_facts, report);
        if let Some(stats) = run_state.snapshot.lock().memory_stats {
            report.facts.push(args.entries.fact(args.rows.items, &stats));
        }

        // Rows that were inserted now would stay in the database.
        if let Some(filter) = run_state.filter.as_ref().filter(|_| args.rows.writes <= 0.0) {
            filter.switch_off();
            let measures = cachekit::baseline("filter", workload(), &run.config, report);
            report.measures.extend(measures);
        }
    };

    let measured = run.measure(workload(), complete_report)?;
    run.write(measured, |report| report::highlights(report, final_state))
}

/// Starts to rebuild the filter in the background, with a pause of `interval` before each rebuild.
fn start_rebuilds<T: Store<u64, Bytes>>(args: &Args, run_state: &Arc<RunState<T>>, interval: Duration) {
    let state = Arc::clone(run_state);
    let settings = RebuildSettings {
        size: args.size(),
        min_keys: args.planned_keys(),
        lost_share: args.faults.lose_keys.unwrap_or_default(),
        seed: args.run.seed,
    };
    run_state.rebuilds.start(&run_state.handle, interval, move || {
        rebuild(Arc::clone(&state), settings)
    });
}

/// The parameters of the filters that rebuilds create.
#[derive(Clone, Copy, Debug)]
struct RebuildSettings {
    size: Size,
    /// The minimum number of keys to plan for.
    min_keys: u64,
    /// The fault of `--lose-keys`, and its seed.
    lost_share: f64,
    seed: u64,
}

/// Rebuilds the filter from the database once.
async fn rebuild<T: Store<u64, Bytes>>(
    state: Arc<RunState<T>>,
    settings: RebuildSettings,
) -> anyhow::Result<Rebuilt> {
    let filter = state.filter.as_ref().context("there is no filter")?;

    // Plan for the initial rows and a quarter more than were inserted, if that exceeds the first plan.
    let expected_keys = state.keys.count() + state.inserts.started_count() * 5 / 4;
    let keys = expected_keys.max(settings.min_keys);
    let plan = settings.size.plan(keys).map_err(anyhow::Error::msg)?;

    let scan = state.cache.source().inner.rows.scan(state.hasher).await?;
    let mut scan = LossyScan {
        scan,
        share: settings.lost_share,
        seed: settings.seed,
    };
    Ok(filter.rebuild(plan, &mut scan).await?)
}
