//! Runs the benchmark: sets up a database with the rows, a store for the cache's entries, a filter of the
//! existing keys, and the cache that uses all three.
//!
//! Before the run, each part is measured alone. Such a throughput is a *ceiling*, which the report compares
//! with the run.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use bench::{Config, ExitStatus, Keys, Label};
use binkit::{Ceiling, MemoryGrowth, Report, Runtime, alone};
use bytes::Bytes;
use cache::Store;
#[cfg(feature = "scylla")]
use cachekit::database::Db;
use cachekit::{EntryReads, MeasuredPhase, ReadMemoryStats, TimedStore, timed_every};
use filters::{Membership, Rebuilt};
use parking_lot::Mutex;

use crate::{
    Args, ceilings,
    counters::Counters,
    database::{CountedRows, Database, Rows},
    filter::{self, InitialFilter, LossyScan},
    report::{self, FilterFacts},
    row::value,
    servers,
    size::Size,
    state::{Inserts, RunState},
    table::Table,
    trace::Trace,
    workload::FilterWorkload,
};

/// The maximum number of rows that a run inserts. Further inserts start again with the first of them.
const MAX_INSERTS: u64 = 1 << 30;

/// The components of a run.
struct Parts<'a> {
    config: Config,
    keys: Keys,
    /// Connections and rebuilds outlive the run.
    runtime: &'a Runtime,
    database: Database,
    filter: Option<(Arc<filter::TimedFilter>, InitialFilter)>,
    ceilings: Vec<Ceiling>,
    memory_growth: Option<MemoryGrowth>,
}

/// Runs the operations, and checks what the filter denied.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let batch = args.rows.size.batch;
    let run_args = cachekit::run_with_defaults(crate::NAME, &args.run, args.uses_redis(), args.db, batch);
    let config = run_args.config(None).in_batches(batch);

    let keys = binkit::keys(args.rows.items, args.rows.distribution)?;
    let runtime = Runtime::with_threads(2)?;

    let (database, mut ceilings) = runtime.block_on(open_database(args, &config))?;
    match &database.inner.rows {
        Rows::Memory(table) => {
            let table = Arc::clone(table);
            let keys = keys.clone();

            ceilings.push(alone(
                &config,
                Label::new("database", "database alone: loads"),
                ceilings::Loads { table, keys, batch },
            )?);
        }
        // Its ceiling was measured when it was opened.
        #[cfg(feature = "scylla")]
        Rows::Cql(_) => {}
    }

    // A hosted filter is a part of what the run adds.
    let server = args.uses_redis().then(|| args.server()).transpose()?;
    let memory_growth = server.and_then(|server| MemoryGrowth::start(&server, &runtime));

    let filter = runtime.block_on(filter::open(args, &database.inner.rows))?;
    let filter_to_close = filter.as_ref().map(|(filter, _)| Arc::clone(filter));

    let status = open_store_and_measure(
        args,
        Parts {
            config,
            keys,
            runtime: &runtime,
            database,
            filter,
            ceilings,
            memory_growth,
        },
    );

    // Even after a failed run, a hosted filter must be removed from its server, and a stored one closed.
    let closed = filter_to_close.map_or(Ok(()), |filter| runtime.block_on(filter.shut_down()));
    let status = status?;
    closed.context("the filter cannot be saved")?;
    Ok(status)
}

/// Measures the filter alone, opens the store, and continues with `measure`.
fn open_store_and_measure(args: &Args, mut parts: Parts<'_>) -> anyhow::Result<ExitStatus> {
    if let Some((filter, _)) = &parts.filter {
        let filter = Arc::clone(&filter.inner);
        let hasher = args.hasher();
        let present_share = args.rows.present_share;

        let queries = ceilings::Queries {
            filter,
            hasher,
            keys: parts.keys.clone(),
            present_share,
            batch: args.rows.size.batch,
        };

        parts.ceilings.push(alone(
            &parts.config,
            Label::new("filter", "filter alone: queries"),
            queries,
        )?);
    }

    if args.backend.is_memory() {
        let store = args.cache.entries.memory(args.rows.items)?;
        return measure(
            args,
            parts,
            Arc::clone(&store),
            Box::new(move || Some(store.stats())),
        );
    }

    let server = args.server()?;
    let store = parts.runtime.block_on(servers::store(&server))?;
    parts
        .ceilings
        .extend(args.rows.size.ceiling(&server, parts.config.concurrency));
    measure(args, parts, store, Box::new(|| None))
}

/// Opens the database, and measures the ceiling of a server.
#[cfg_attr(
    not(feature = "scylla"),
    expect(
        clippy::unused_async,
        unused_variables,
        reason = "only a server needs an async call"
    )
)]
async fn open_database(args: &Args, config: &Config) -> anyhow::Result<(Database, Vec<Ceiling>)> {
    // One in `sampling_interval` calls of the database is timed: each call of a server, and fewer if the
    // table responds at once.
    let (rows, sampling_interval, ceilings) = match args.db {
        #[cfg(feature = "scylla")]
        Db::Scylla | Db::ScyllaCluster => {
            let rows = crate::scylla::CqlRows::open(args).await?;
            let ceiling = rows
                .table
                .ceiling(config.concurrency, args.rows.size.batch)
                .await?;
            let ceiling = Ceiling {
                name: format!("database alone: {}", ceiling.name),
                ..ceiling
            };

            (Rows::Cql(Box::new(rows)), 1, vec![ceiling])
        }
        _ => {
            let latency = args.faults.db_latency.unwrap_or_default();
            let table = Table::new(
                args.rows.items,
                insert_capacity(args),
                args.rows.size.payload,
                latency,
            );

            (
                Rows::Memory(Arc::new(table)),
                timed_every(latency.is_zero()),
                Vec::new(),
            )
        }
    };

    Ok((
        Database::new(CountedRows::new(rows), sampling_interval).map_err(anyhow::Error::from_boxed)?,
        ceilings,
    ))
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
        config,
        keys,
        runtime,
        database,
        filter,
        mut ceilings,
        memory_growth,
    } = parts;

    // Measure the store alone, before the cache uses it.
    let reads = EntryReads::of(store.clone(), args.rows.size.batch, |key| {
        value(key, args.rows.size.payload)
    });

    ceilings.push(alone(
        &config,
        Label::new("store", "store alone: reads of one entry"),
        runtime.block_on(reads)?,
    )?);

    let store = TimedStore::new(store, timed_every(args.backend.is_memory()), Trace::record_hit);
    let store = store.map_err(anyhow::Error::from_boxed)?;
    let builder = args.cache.entries.cache(database, store, args.run.seed);

    // `initial` describes the filter before the run, for the report.
    let (filter, initial) = filter.unzip();
    let builder = match &filter {
        Some(filter) => builder.filter(Arc::clone(filter) as _, args.hasher()),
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
        is_all_in_memory: !args.uses_redis() && args.db.is_memory(),
        handle: runtime.handle().clone(),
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
        report.ceilings.extend(ceilings);

        final_state = match &run_state.filter {
            Some(filter) => runtime.block_on(Membership::state(&**filter)).ok(),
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
            report
                .facts
                .push(args.cache.entries.fact(args.rows.items, &stats));
        }

        if args.uses_redis()
            && let Ok(server) = args.server()
        {
            report
                .facts
                .extend(runtime.block_on(binkit::servers::memory(&server)));
        }

        let mut measures = Vec::from_iter(memory_growth.and_then(|growth| growth.finish(runtime, report)));
        // Rows that were inserted now would stay in the database.
        if let Some(filter) = run_state.filter.as_ref().filter(|_| args.rows.writes <= 0.0) {
            filter.switch_off();
            measures.extend(cachekit::baseline("filter", workload(), &config, report));
        }
        report.measures.extend(measures);
    };

    let measured = binkit::measure(crate::NAME, &args.run, &config, workload(), complete_report)?;
    args.text.write(&args.run.output, measured, |report| {
        report::highlights(report, final_state)
    })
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
