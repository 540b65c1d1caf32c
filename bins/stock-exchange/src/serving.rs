//! Runs the exchange as a service.

use std::{fs, path::PathBuf};

use anyhow::Context;
use bench::{ExitStatus, Usage, format::parse_count};
use binkit::Runtime;
use clap::ValueEnum;
use exchange::{Market, Setup, http::Service as Exchange, journal::JournalFile};
use servicekit::{Server, Service, ServiceArgs};
use tokio::task::spawn_blocking;

use crate::args::Symbols;

#[derive(Clone, Debug, clap::Args)]
#[command(mut_args(|arg| SERVICE.explain(arg)))]
pub(crate) struct Args {
    /// Symbols to trade, separated by commas, or their number; new ones are added to an existing exchange
    /// [default: 8, or those of the journal]
    #[arg(long, value_name = "NAMES|N")]
    symbols: Option<Symbols>,
    /// Cash that each trader begins with, in ticks, of which the page shows 100 as 1.00 [default:
    /// 10000000000]
    #[arg(long, value_name = "TICKS")]
    cash: Option<u64>,
    /// Shares of each symbol that each trader begins with [default: 100000]
    #[arg(long, value_name = "N")]
    shares: Option<u64>,
    /// Highest price of an order, in ticks [default: 1048576]
    #[arg(long, value_name = "TICKS")]
    highest_price: Option<u32>,
    /// Replace the journal by a snapshot when it has grown by this many bytes, or by the length of the last
    /// snapshot if that is longer
    #[arg(long, value_name = "BYTES", default_value = "64M", value_parser = parse_count)]
    snapshot_after: u64,
    #[command(flatten)]
    service: ServiceArgs,
}

const SERVICE: Service = Service {
    title: "Stock exchange",
    name: "exchange",
    folder: "out/stock-exchange",
    cookie: "exchange-token",
    open: "trade in the name of every trader",
    servers: &[],
};

pub(crate) fn serve(args: &Args) -> anyhow::Result<ExitStatus> {
    Runtime::new()?.block_on(run(args))?;
    Ok(ExitStatus::Ok)
}

async fn run(args: &Args) -> anyhow::Result<()> {
    let setup = args.setup();
    // Check the flags before anything is created.
    Market::new(setup.clone()).map_err(|error| Usage(error.to_string()))?;
    let path = args.journal()?;
    let server = Server::start(&args.service, &SERVICE).await?;

    let (market, journal) = match path {
        None => (Market::new(setup)?, None),
        Some(path) => {
            server.wait_for(format!("the journal {} is replayed", path.display()));

            let open = async || {
                let args = args.clone();
                let path = path.clone();
                spawn_blocking(move || args.open(path)).await?
            };

            let Some((market, journal)) = server.unless_asked(server.stand_by(open)).await.transpose()?
            else {
                return server.close().await;
            };
            (market, Some(journal))
        }
    };

    let exchange = Exchange::start(market, journal, server.access().clone())?;
    let health = exchange.clone();
    server.serve(exchange.router(), move || {
        let exchange = health.clone();
        async move { exchange.health().await }
    });

    tokio::select! {
        ended = server.until_asked() => {
            exchange.close().await;
            ended
        }
        error = exchange.failed() => Err(error).context("the exchange has ended; start it again when its journal can be written, and it continues"),
    }
}

impl Args {
    fn setup(&self) -> Setup {
        let symbols = self.symbols.clone().unwrap_or_else(|| Symbols::first(8));
        Setup {
            // The first trader who sends a request.
            traders: 1,
            symbols: symbols.0,
            highest: self.highest_price.unwrap_or(1 << 20),
            cash: self.cash.unwrap_or(10_000_000_000),
            shares: self.shares.unwrap_or(100_000),
        }
    }

    /// The file of the journal; `None` if the exchange is in memory alone.
    fn journal(&self) -> anyhow::Result<Option<PathBuf>> {
        let service = &self.service;
        let folder = match service.backend.as_deref() {
            Some("memory:" | "memory") => return Ok(None),
            Some(url) if url.contains("://") || binkit::Backend::from_str(url, true).is_ok() => {
                // The message leaves out the URL, which may have a password.
                let text =
                    "the journal of an exchange is a file; name its folder with --data, or use memory:";
                return Err(Usage(format!("--backend: {text}")).into());
            }
            Some(folder) if folder.contains(':') && !folder.starts_with(['.', '/']) => {
                return Err(Usage("--backend: name a folder with --data, or use memory:".to_owned()).into());
            }
            Some(folder) => folder.into(),
            None if service.memory => return Ok(None),
            None => service.folder(&SERVICE),
        };

        let name = service.checked_name(&SERVICE, "an exchange")?;
        Ok(Some(folder.join(format!("{name}.journal"))))
    }

    /// Continues or creates the journal.
    fn open(&self, path: PathBuf) -> anyhow::Result<(Market, JournalFile)> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder).with_context(|| format!("--data {}", folder.display()))?;
        }

        let (mut journal, mut market) = JournalFile::open(path, &self.setup(), |_| {})?;
        journal.set_growth(self.snapshot_after);

        if journal.cut() > 0 {
            tracing::warn!(
                "cut off an incomplete record of {} bytes, which was not acknowledged",
                journal.cut()
            );
        }

        self.check(market.exchange().setup())?;

        for symbol in self.symbols.iter().flat_map(|symbols| &symbols.0) {
            if market.symbol(symbol).is_none() {
                journal.add_symbol(&mut market, symbol)?;
            }
        }

        Ok((market, journal))
    }

    /// Checks that the flags do not contradict an existing journal.
    fn check(&self, setup: &Setup) -> anyhow::Result<()> {
        for (flag, value, own) in [
            ("--cash", self.cash, setup.cash),
            ("--shares", self.shares, setup.shares),
            (
                "--highest-price",
                self.highest_price.map(u64::from),
                setup.highest.into(),
            ),
        ] {
            if value.is_some_and(|value| value != own) {
                return Err(Usage(format!(
                    "{flag}: this exchange was created with {own}, which cannot be changed"
                ))
                .into());
            }
        }

        Ok(())
    }
}
