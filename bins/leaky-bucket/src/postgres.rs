//! A run on PostgreSQL.

use backends::Postgres;
use bench::ExitStatus;
use binkit::{Runtime, servers};
use streams::{PostgresStream, shaper::LocalPermits};

use crate::{Args, drive::measure};

pub(crate) fn drive(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let config = args.backend.config(args.url.as_deref())?;
    let stream = runtime.block_on(async {
        let postgres = Postgres::connect(&config).await?;
        PostgresStream::open(postgres, &servers::run_name("leaky-bucket")).await
    })?;

    // The consumers are in this process, so they share local permits.
    let status = measure(args, runtime, stream.clone(), LocalPermits::default(), Vec::new());
    runtime.block_on(stream.remove())?;
    status
}
