//! The command `serve`: opens or creates the journal, and runs the exchange as an HTTP service.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use backends::__private::Address;
use bench::{__private::format::parse_count, ExitStatus, Usage};
use binkit::{Runtime, count_in};
use exchange::{Market, Setup, http::Service as ExchangeService, journal::JournalFile};
use servicekit::{Server, Service, ServiceArgs};
use tokio::task::spawn_blocking;

use crate::symbols::Symbols;

#[derive(Clone, Debug, clap::Args)]
#[command(mut_args(|arg| SERVICE.explain(arg)))]
#[command(mut_args(bench::in_summary(&["symbols", "cash", "shares", "public-url"])))]
pub(crate) struct Args {
    /// Symbols to trade, separated by commas, or their number; new ones are added to an existing exchange
    /// [default: 8, or the journal's symbols]
    #[arg(long, value_name = "NAMES|N")]
    symbols: Option<Symbols>,
    /// Cash that each trader begins with, in ticks, of which the page shows 100 as 1.00 [default:
    /// 10000000000]
    #[arg(long, value_name = "TICKS")]
    cash: Option<u64>,
    /// Shares of each symbol that each trader begins with [default: 100000]
    #[arg(long, value_name = "N")]
    shares: Option<u64>,
    /// Highest price of an order, in ticks. The maximum is 16777216 [default: 1048576]
    #[arg(long, value_name = "TICKS")]
    highest_price: Option<u32>,
    /// Maximum number of open orders of one trader; a trader who has more in the journal keeps them. Further
    /// limit and post-only orders get 422
    #[arg(long, value_name = "N", default_value = "10k", value_parser = count_in::<usize>(1..=10_000_000))]
    max_open_orders: usize,
    /// Replace the journal by a snapshot when it has grown by this many bytes, or by the length of the last
    /// snapshot if that is longer
    #[arg(long, value_name = "BYTES", default_value = "64M", value_parser = parse_count)]
    snapshot_after: u64,
    #[command(flatten)]
    service: ServiceArgs,
}

/// What the flags and the server that all services share need to know about this one. `folder` is the default
/// data directory, and `open` says what anyone may do if there are no tokens.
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
    // This market is discarded. Creating it checks the flags before any file or socket is created.
    Market::new(setup.clone()).map_err(|error| Usage(error.to_string()))?;
    let path = args.journal_path()?;
    let server = Server::start(&args.service, &SERVICE).await?;

    let (market, journal) = match path {
        None => (Market::new(setup)?, None),
        Some(path) => {
            // The server listens already. This is the reason that it gives for not being ready yet.
            server.wait_for(format!("the journal {} is replayed", path.display()));

            let open = async || {
                let args = args.clone();
                let path = path.clone();
                spawn_blocking(move || args.open_journal(path)).await?
            };

            // `stand_by` repeats `open` while another process has locked the journal. `unless_asked` returns
            // `None` if SIGTERM or Ctrl-C comes first.
            let opened = server.unless_asked(server.stand_by(open)).await;
            let Some((market, journal)) = opened.transpose()? else {
                return server.close().await;
            };
            (market, Some(journal))
        }
    };

    // Only logins need a database beside the journal.
    if server.access().has_tokens() {
        let backend = args.service.open(&SERVICE).await?;
        server.store_logins(&backend, args.service.name(&SERVICE)).await?;
    }

    let exchange = ExchangeService::start(market, journal, server.access().clone())?;
    exchange.set_max_open_orders(args.max_open_orders);

    // The second argument of `serve` is the health check.
    let health = exchange.clone();
    server.serve(exchange.router(), move || {
        let exchange = health.clone();
        async move { exchange.health().await }
    });

    // Serve until SIGTERM or Ctrl-C, or until the exchange fails.
    tokio::select! {
        ended = server.until_asked() => {
            exchange.close().await;
            ended
        }
        error = exchange.failed() => Err(error).context("the exchange has stopped; restart it once its journal can be written, and it will resume"),
    }
}

impl Args {
    fn setup(&self) -> Setup {
        let symbols = self.symbols.clone().unwrap_or_else(|| Symbols::first(8));
        Setup {
            // An exchange needs one account. The first trader gets it, and further ones are added.
            traders: 1,
            symbols: symbols.0,
            max_price: self.highest_price.unwrap_or(1 << 20),
            cash: self.cash.unwrap_or(10_000_000_000),
            shares: self.shares.unwrap_or(100_000),
        }
    }

    /// The file of the journal; `None` if the exchange is in memory alone.
    fn journal_path(&self) -> anyhow::Result<Option<PathBuf>> {
        let service = &self.service;
        let directory = match service.storage().map(str::parse) {
            None => service.folder(&SERVICE),
            Some(Ok(Address::Directory(directory))) => directory,
            Some(Ok(Address::Memory)) => return Ok(None),
            Some(Ok(Address::Server(_))) => {
                let text =
                    "the journal of an exchange is a file; name its directory with --data, or use memory:";
                return Err(Usage(format!("--backend: {text}")).into());
            }
            Some(Err(error)) => return Err(Usage(format!("--backend: {error}")).into()),
        };

        let name = service.checked_name(&SERVICE, "an exchange")?;
        Ok(Some(directory.join(format!("{name}.journal"))))
    }

    /// Continues or creates the journal.
    fn open_journal(&self, path: PathBuf) -> anyhow::Result<(Market, JournalFile)> {
        if let Some(directory) = path.parent() {
            create_private_directory(directory).with_context(|| format!("--data {}", directory.display()))?;
        }

        // The setup applies only to a new journal. The events of the replay are not needed.
        let (mut journal, mut market) = JournalFile::open(path, &self.setup(), |_| {})?;
        journal.set_compaction_threshold(self.snapshot_after);

        if journal.truncated_bytes() > 0 {
            tracing::warn!(
                "cut off an incomplete record of {} bytes, which was not acknowledged",
                journal.truncated_bytes()
            );
        }

        self.check_against_journal(market.exchange().setup())?;

        // `--symbols` may name symbols that an existing journal does not have yet.
        for symbol in self.symbols.iter().flat_map(|symbols| &symbols.0) {
            if market.symbol(symbol).is_none() {
                journal.add_symbol(&mut market, symbol)?;
            }
        }

        Ok((market, journal))
    }

    /// Checks that the flags do not contradict an existing journal.
    fn check_against_journal(&self, setup: &Setup) -> anyhow::Result<()> {
        for (flag, given, stored) in [
            ("--cash", self.cash, setup.cash),
            ("--shares", self.shares, setup.shares),
            (
                "--highest-price",
                self.highest_price.map(u64::from),
                setup.max_price.into(),
            ),
        ] {
            if given.is_some_and(|given| given != stored) {
                return Err(Usage(format!(
                    "{flag}: this exchange was created with {stored}, which cannot be changed"
                ))
                .into());
            }
        }

        Ok(())
    }
}

/// Creates a missing directory for its owner alone. Its parents get the usual mode, because they may hold other things.
fn create_private_directory(directory: &Path) -> io::Result<()> {
    if let Some(parent) = directory.parent() {
        fs::create_dir_all(parent)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}
