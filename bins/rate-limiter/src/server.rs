//! Runs the benchmark on a server.

use std::sync::Arc;

use backends::Storage;
use bench::Keys;
use binkit::{Backend, LoadRun, Measured, Target};
use rate_limiter::{DynStore, Limit, lease::Leased};

use crate::{
    Args,
    workload::server::{ServerWorkload, Strategy},
};

/// Makes decisions under `limit` on a server, and checks the admitted requests.
pub(crate) fn measure(
    args: &Args,
    run: &LoadRun<'_>,
    keys: &Keys,
    limit: &Limit,
) -> anyhow::Result<Measured> {
    let &LoadRun { target, batch, .. } = run;
    let strategy = open(args, target)?;

    // In CQL, all runs use one table, so the name of the limit keeps them apart.
    let stored_limit = match args.location.kind() {
        Backend::Scylla => limit.clone().named(target.name()),
        _ => limit.clone(),
    };

    // With `--share`, other processes take tokens from the same quotas.
    let is_shared = args.server.share.is_some();
    let workload = ServerWorkload::new(strategy, stored_limit, keys.clone(), batch, is_shared);
    // The run consumes the workload. This handle keeps its counts for the report and for `--tally`.
    let state = workload.state();

    target.track_memory();
    let measured = run.measure(workload, |report| {
        args.add_to_report(limit, report);
        report.add_flag("batch", batch);
        report.add_condition("lease", args.server.lease);
        report.add_optional_flag("wait", args.server.wait);
        state.add_facts(report);
    });

    if let Some(path) = &args.server.tally {
        state.write_tally(path)?;
    }
    measured
}

/// Opens the store, and returns the strategy that the flags select.
fn open(args: &Args, target: &Target) -> anyhow::Result<Strategy> {
    let store: Arc<dyn DynStore> = match target.storage().clone() {
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let builder = rate_limiter::RedisStore::builder().prefix(format!("{}:", target.name()));
            let store = Arc::new(builder.build(redis));

            // Only Redis can wait for replicas (`--wait`), or make a batch of decisions in one round trip.
            if let Some(replicas) = args.server.wait {
                return Ok(Strategy::Acknowledged(store, replicas));
            }
            if args.server.batch_size() > 1 && args.server.lease.is_none() {
                return Ok(Strategy::Batched(store));
            }
            store
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            let name = target.name().to_owned();
            let store = target.block_on(rate_limiter::PostgresStore::open(postgres.clone(), &name))?;

            // Only a running store removes expired rows, and no later run has this name.
            if args.server.share.is_none() {
                target.defer(async move {
                    // The name of a run has only letters, digits, colons and dashes.
                    let delete = format!("DELETE FROM patterns.limits1 WHERE name = '{name}'");
                    if let Err(error) = postgres.query("remove", &delete, &[]).await {
                        let note = format!("note: the rows of {name} stay in the table limits1: {error}");
                        bench::print_error(&note);
                    }
                    anyhow::Ok(())
                });
            }
            Arc::new(store)
        }
        // On CQL, this is the name of the table that all runs share.
        #[cfg(feature = "scylla")]
        Storage::Cql(_) => target.block_on(rate_limiter::open(target.backend(), "rate_limits"))?,
        _ => return Err(target.not_built_in()),
    };

    Ok(match args.server.lease {
        Some(permits) => Strategy::Leased(Arc::new(Leased::builder().max_batch(permits).build(store)?)),
        None => Strategy::Single(store),
    })
}
