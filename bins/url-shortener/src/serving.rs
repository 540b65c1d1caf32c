//! Runs the web service.

#[cfg(feature = "kafka")]
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bench::{ExitStatus, Usage, print};
use binkit::Runtime;
use clap::ValueEnum;
use rate_limiter::Quota;
use servicekit::{Server, ServiceArgs};
use url_shortener::{
    Builder, Cached, Shortener,
    http::{COOKIE, Redirect, Service},
};

use crate::storage;

#[derive(Debug, clap::Args)]
#[command(mut_args(|arg| SERVICE.explain(arg)))]
pub(crate) struct Args {
    #[command(flatten)]
    service: ServiceArgs,
    #[arg(
        long,
        value_name = "URL",
        requires = "backend",
        help = "Send clicks over this Kafka, like kafka://127.0.0.1:9092, and store them from there in batches"
    )]
    clicks: Option<String>,
    /// Quota of new links per owner; without tokens, per client address
    #[arg(long, value_name = "QUOTA", default_value = "600/min")]
    create_quota: Quota,
    /// Quota of unknown codes per client address; requests beyond it are refused
    #[arg(long, value_name = "QUOTA", default_value = "60/min")]
    guess_quota: Quota,
    /// Refuse links to this host; may be repeated
    #[arg(long, value_name = "HOST")]
    refuse_host: Vec<String>,
    /// Status code of redirects; browsers may cache 301 and 308
    #[arg(long, default_value = "302")]
    redirect: Status,
}

const SERVICE: servicekit::Service = servicekit::Service {
    title: "Short URLs",
    name: "links",
    folder: "out/url-shortener",
    cookie: COOKIE,
    open: "create, see and remove all links",
    servers: &["redis", "postgres", "scylla"],
};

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

/// The number of links in the cache, at about 300 bytes each.
const CACHED_LINKS: usize = 200_000;
/// The interval of storing clicks. A killed process loses the clicks of this time at most.
const FLUSH: Duration = Duration::from_secs(1);

pub(crate) fn serve(args: &Args) -> anyhow::Result<ExitStatus> {
    Runtime::new()?.block_on(run(args))?;
    Ok(ExitStatus::Ok)
}

async fn run(args: &Args) -> anyhow::Result<()> {
    let usage = |flag: &str, error: backends::Error| Usage(format!("{flag}: {error}"));
    let server = Server::start(&args.service, &SERVICE).await?;
    let opened = server
        .unless_asked(Box::pin(open(&args.service, args.clicks.as_deref())))
        .await;

    let Some((builder, place)) = opened.transpose()? else {
        return server.close().await;
    };

    let builder = args
        .refuse_host
        .iter()
        .fold(builder, |builder, host| builder.refuse(host));

    let shortener = builder.build();
    let service = Service::with_access(shortener.clone(), server.access().clone())
        .redirect(args.redirect.into())
        .creates(args.create_quota)
        .map_err(|error| usage("--create-quota", error))?
        .guesses(args.guess_quota)
        .map_err(|error| usage("--guess-quota", error))?;

    let flushing = binkit::spawn(flush(shortener.clone()));
    let checked = shortener.clone();
    server.serve(service.router(), move || {
        let shortener = checked.clone();
        async move { shortener.health().await }
    });

    let base = server.access().public_url();
    print(&format!(
        "{base} makes short URLs, and keeps them {place}; Ctrl-C ends it\n"
    ))?;

    let served = server.until_asked().await;
    flushing.abort();
    shortener.close().await.context("the last clicks are lost")?;
    served
}

/// Opens the links where the flags say; also returns a description of the place.
pub(crate) async fn open(service: &ServiceArgs, clicks: Option<&str>) -> anyhow::Result<(Builder, String)> {
    let name = service.checked_name(&SERVICE, "links")?;
    if let Some(backend) = &service.backend {
        storage::prepare("--backend", backend).await?;
    }

    let store = url_shortener::open(&service.open(&SERVICE).await?, name).await?;
    let kind = store.capability().backend;
    let place = match (kind, &service.backend) {
        ("memory", _) => "in memory".to_owned(),
        ("disk", Some(folder)) => format!("in {folder}"),
        ("disk", None) => format!("in {}", service.folder(&SERVICE).display()),
        _ => format!("as {name} on {kind}"),
    };

    let builder = match (store.identity(), clicks) {
        (None, None) => Shortener::builder(store),
        (None, Some(_)) => {
            let text = "--clicks: links have to be on a server, as --backend redis://..";
            return Err(Usage(text.to_owned()).into());
        }
        (Some(_), None) => Shortener::builder(Cached::new(store, CACHED_LINKS)?),
        #[cfg(feature = "kafka")]
        (Some(id), Some(url)) => crate::clicks::over(
            url,
            (name, id),
            Cached::new(Arc::clone(&store), CACHED_LINKS)?,
            store,
        )?,
        #[cfg(not(feature = "kafka"))]
        (Some(_), Some(_)) => {
            let run = "run: cargo run --release --bin url-shortener --features kafka";
            return Err(Usage(format!("--clicks: kafka is not built in; {run}")).into());
        }
    };

    Ok((builder, place))
}

/// Stores clicks at an interval, for ever. Reports a failure once, until a flush succeeds.
async fn flush(shortener: Shortener) {
    let mut ticks = tokio::time::interval(FLUSH);
    let mut is_failing = false;
    loop {
        ticks.tick().await;
        let flushed = shortener.flush().await;
        if let Err(error) = &flushed
            && !is_failing
        {
            tracing::warn!("clicks are waiting: {error}");
        }

        is_failing = flushed.is_err();
    }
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
