//! Runs the benchmark on a server.
//!
//! The report compares the result with a *ceiling*: the throughput of bare requests to the same server.

use std::sync::Arc;

use backends::{Config, Redis};
use bench::{Config as RunConfig, ExitStatus, ExtendedReport, Keys, Run};
use binkit::{Backend, Ceiling, MemoryGrowth, Runtime, servers};
use rate_limiter::{DynStore, Limit, RedisStore, lease::Leased};

use crate::{
    Args,
    workload::server::{ServerWorkload, Strategy},
};

/// Makes decisions under `limit` on a server, and checks the admitted requests.
pub(crate) fn drive(
    args: &Args,
    config: &RunConfig,
    keys: &Keys,
    limit: &Limit,
) -> anyhow::Result<(ExtendedReport, Run, ExitStatus)> {
    // The connections outlive the run.
    let runtime = Runtime::with_threads(1)?;
    let server = servers::config("--url", &args.server.url(args.backend))?;
    let name = name_of_quotas(args);
    let strategy = runtime.block_on(connect(args, &server, &name))?;
    let batch = args.server.batch_size();
    let ceiling = measure_ceiling(args, config, &server, &runtime)?;

    // In CQL, all runs use one table, so the name of the limit keeps them apart.
    let stored_limit = match args.backend {
        Backend::Scylla => limit.clone().named(&name),
        _ => limit.clone(),
    };

    // With `--share`, other processes take tokens from the same quotas.
    let is_shared = args.server.share.is_some();
    let workload = ServerWorkload::new(strategy, stored_limit, keys.clone(), batch, is_shared);
    // The run consumes the workload. This handle keeps its counts for the report and for `--tally`.
    let state = workload.state();

    let is_on_redis = matches!(args.backend, Backend::Redis | Backend::RedisCluster);
    let memory_growth = is_on_redis
        .then(|| MemoryGrowth::start(&server, &runtime))
        .flatten();

    let config = config.in_batches(batch);
    let measured = binkit::measure("rate-limiter", &args.run, &config, workload, |report| {
        args.add_to_report(limit, report);
        report.add_flag("batch", batch);
        report.add_optional_flag("lease", args.server.lease);
        report.add_optional_flag("wait", args.server.wait);
        report.ceilings.extend(ceiling);
        state.add_facts(report);

        if is_on_redis {
            report.facts.extend(runtime.block_on(servers::memory(&server)));
        }
        let added = memory_growth.and_then(|growth| growth.finish(&runtime, report));
        report.measures.extend(added);
    });

    #[cfg(feature = "postgres")]
    if args.backend == Backend::Postgres
        && !is_shared
        && let Err(error) = runtime.block_on(delete_rows(&server, &name))
    {
        bench::print_error(&format!(
            "note: the rows of {name} stay in the table limits1: {error}"
        ));
    }

    if let Some(path) = &args.server.tally {
        state.write_tally(path)?;
    }
    measured
}

/// Processes share their quotas by using the same name. Without `--share`, the run has a name of its own.
fn name_of_quotas(args: &Args) -> String {
    match &args.server.share {
        Some(name) => format!("rate-limiter:{name}"),
        None => servers::run_name("rate-limiter"),
    }
}

/// Measures the throughput of bare requests to the server, for comparison. Returns `None` with `--lease`,
/// since most decisions then do not reach the server.
fn measure_ceiling(
    args: &Args,
    config: &RunConfig,
    server: &Config,
    runtime: &Runtime,
) -> anyhow::Result<Option<Ceiling>> {
    if args.server.lease.is_some() {
        return Ok(None);
    }

    binkit::bare_requests(server, config, args.server.batch_size(), runtime)
}

/// Connects to the server, and returns the strategy that the flags select.
async fn connect(args: &Args, config: &Config, name: &str) -> anyhow::Result<Strategy> {
    let store: Arc<dyn DynStore> = match args.backend {
        Backend::Scylla => scylla(&args.server.url(args.backend), config).await?,
        Backend::Postgres => postgres(config, name).await?,
        _ => {
            // `Redis` and `RedisCluster`.
            let store = RedisStore::builder()
                .prefix(format!("{name}:"))
                .build(Redis::connect(config).await?);

            let store = Arc::new(store);

            // Only Redis can wait for replicas (`--wait`), or make a batch of decisions in one round trip.
            if let Some(replicas) = args.server.wait {
                return Ok(Strategy::Acknowledged(store, replicas));
            }
            if args.server.batch_size() > 1 && args.server.lease.is_none() {
                return Ok(Strategy::Batched(store));
            }
            store
        }
    };

    Ok(match args.server.lease {
        Some(permits) => Strategy::Leased(Arc::new(Leased::builder().max_batch(permits).build(store)?)),
        None => Strategy::Single(store),
    })
}

#[cfg(feature = "postgres")]
async fn postgres(config: &Config, name: &str) -> anyhow::Result<Arc<dyn DynStore>> {
    let postgres = backends::Postgres::connect(config).await?;
    Ok(Arc::new(rate_limiter::PostgresStore::open(postgres, name).await?))
}

/// Redis and CQL let states expire. In PostgreSQL only a running store removes them, and no later run has this
/// `name`.
#[cfg(feature = "postgres")]
async fn delete_rows(config: &Config, name: &str) -> backends::Result<()> {
    let postgres = backends::Postgres::connect(config).await?;
    // The name of a run has only letters, digits, colons and dashes.
    let statement = format!("DELETE FROM patterns.limits1 WHERE name = '{name}'");
    postgres.query("remove", &statement, &[]).await.map(drop)
}

#[cfg(not(feature = "postgres"))]
async fn postgres(_: &Config, _: &str) -> anyhow::Result<Arc<dyn DynStore>> {
    std::future::ready(Err(anyhow::anyhow!("postgres is not built in"))).await
}

#[cfg(feature = "scylla")]
async fn scylla(url: &str, config: &Config) -> anyhow::Result<Arc<dyn DynStore>> {
    binkit::keyspace::prepare("--url", url, config).await?;
    let cql = backends::Cql::connect(config).await?;
    Ok(Arc::new(
        rate_limiter::CqlStore::create(cql, "rate_limits").await?,
    ))
}

#[cfg(not(feature = "scylla"))]
async fn scylla(_: &str, _: &Config) -> anyhow::Result<Arc<dyn DynStore>> {
    std::future::ready(Err(anyhow::anyhow!("scylla is not built in"))).await
}
