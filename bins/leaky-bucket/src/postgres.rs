//! A run on PostgreSQL.

use backends::Postgres;
use bench::ExitStatus;
use binkit::{Runtime, servers};
use streams::{PostgresStream, shaper::LocalPermits};

use crate::{
    Args, ceilings,
    measure::{PARTITIONS, measure},
};

pub(crate) fn drive(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let config = args.backend.config(args.url.as_deref())?;
    let postgres = runtime.block_on(Postgres::connect(&config))?;
    let name = servers::run_name("leaky-bucket");

    // The *ceiling* is a throughput of the server with which the report compares the run. It is measured on a
    // stream of its own. Both streams are removed even if their measurement fails.
    let ceiling_stream = runtime.block_on(open(&postgres, &format!("{name}.ceiling")))?;
    let ceiling = ceilings::measure(args, ceiling_stream.clone());
    runtime.block_on(ceiling_stream.remove())?;
    let ceiling = ceiling?;

    let stream = runtime.block_on(open(&postgres, &name))?;
    // The consumers are in this process, so they share local permits.
    let status = measure(
        args,
        runtime,
        stream.clone(),
        LocalPermits::default(),
        Some(ceiling),
    );
    runtime.block_on(stream.remove())?;
    status
}

async fn open(postgres: &Postgres, name: &str) -> streams::Result<PostgresStream> {
    PostgresStream::open_with_partitions(postgres.clone(), name, PARTITIONS).await
}
