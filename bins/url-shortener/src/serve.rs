//! The command `serve`: its flags, and the web service until a signal ends it.

use std::time::Duration;

use anyhow::Context;
use bench::{ExitStatus, Usage, print};
use binkit::Runtime;
use clap::ValueEnum;
use rate_limiter::Quota;
use servicekit::{Server, ServiceArgs};
use url_shortener::{
    Shortener,
    http::{Redirect, Service},
};

use crate::storage::{self, SERVICE};

#[derive(Debug, clap::Args)]
#[command(mut_args(|arg| SERVICE.explain(arg)))]
#[command(mut_args(bench::in_summary(&["public-url", "trust-proxy"])))]
pub(crate) struct Args {
    #[command(flatten)]
    service: ServiceArgs,
    #[arg(
        long,
        value_name = "URL",
        help = "Send clicks over this Kafka, like kafka://127.0.0.1:9092, and store them from there in \
                batches. The topic's retention must be longer than any outage of the store, and at most a \
                month. Add partitions only while no clicks are waiting"
    )]
    clicks: Option<String>,
    /// Quota of new links per owner; without tokens, per client address
    #[arg(long, value_name = "QUOTA", default_value = "600/min")]
    create_quota: Quota,
    /// Quota of unknown codes per client address. Further requests are rejected
    #[arg(long, value_name = "QUOTA", default_value = "60/min")]
    guess_quota: Quota,
    /// Reject links to this host (can be repeated)
    #[arg(long, value_name = "HOST")]
    refuse_host: Vec<String>,
    /// Status code of redirects; browsers may cache 301 and 308
    #[arg(long, default_value = "302")]
    redirect: Status,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Status {
    #[value(name = "302")]
    Found,
    #[value(name = "301")]
    Moved,
    #[value(name = "307")]
    Temporary,
    #[value(name = "308")]
    Permanent,
}

/// The interval of storing clicks. A killed process loses the clicks of this time at most.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn serve(args: &Args) -> anyhow::Result<ExitStatus> {
    Runtime::new()?.block_on(run(args))?;
    Ok(ExitStatus::Ok)
}

async fn run(args: &Args) -> anyhow::Result<()> {
    let usage = |flag: &str, error: backends::Error| Usage(format!("{flag}: {error}"));
    let server = Server::start(&args.service, &SERVICE).await?;
    let opening = Box::pin(storage::open_for_service(
        &args.service,
        args.clicks.as_deref(),
        storage::User::Service,
    ));

    // `unless_asked` returns `None` if a signal asks the process to end before the storage is open.
    let opened = server.unless_asked(opening).await;
    let Some(opened) = opened.transpose()? else {
        return server.close().await;
    };
    server
        .store_logins(&opened.backend, args.service.name(&SERVICE))
        .await?;

    let mut builder = opened.builder;
    for host in &args.refuse_host {
        builder = builder.refuse(host);
    }

    let shortener = builder.build();
    let access = server
        .access()
        .clone()
        .guesses(args.guess_quota)
        .map_err(|error| usage("--guess-quota", error))?;
    let service = Service::new(shortener.clone(), access)
        .redirect(args.redirect.into())
        .creates(args.create_quota)
        .map_err(|error| usage("--create-quota", error))?;

    let flushing = binkit::spawn(store_clicks(shortener.clone()));
    let health_shortener = shortener.clone();
    // The closure is the health check of the server.
    server.serve(service.router(), move || {
        let shortener = health_shortener.clone();
        async move { shortener.health().await }
    });

    let public_url = server.access().public_url();
    print(&format!(
        "{public_url} makes short URLs, and keeps them {}; Ctrl-C ends it\n",
        opened.location
    ))?;

    // Serve until a signal asks the process to end.
    let served = server.until_asked().await;
    flushing.abort();
    shortener.close().await.context("the last clicks are lost")?;
    served
}

async fn store_clicks(shortener: Shortener) {
    let log = |error| tracing::warn!("clicks are still queued because they could not be stored: {error}");
    shortener.flush_every(FLUSH_INTERVAL, log).await;
}

impl From<Status> for Redirect {
    fn from(status: Status) -> Self {
        match status {
            Status::Found => Self::Found,
            Status::Moved => Self::Moved,
            Status::Temporary => Self::Temporary,
            Status::Permanent => Self::Permanent,
        }
    }
}
