//! Runs the leaderboard service.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use bench::ExitStatus;
use binkit::Runtime;
use leaderboard::http::Service;
use servicekit::{Server, ServiceArgs};
use tokio::{pin, time::timeout};

const EXAMPLES: &str = "\
Examples:
  realtime-dashboard serve                       http://127.0.0.1:8090, with its data in out/realtime-dashboard
  realtime-dashboard serve --backend redis://10.0.0.7
                                                 boards on Redis; several services can share them
  realtime-dashboard serve --tokens tokens.txt --public-url https://example.com/boards --trust-proxy 127.0.0.1
                                                 behind a proxy, for owners of tokens

  curl -X PUT http://127.0.0.1:8090/boards/game -d '{\"scoring\": \"sum\"}'
  curl http://127.0.0.1:8090/boards/game/points -d 'id=ann&points=300'
  curl http://127.0.0.1:8090/boards/game/participants/ann

A browser shows the live board at the same URL. /openapi.json describes the interface.";

const SERVICE: servicekit::Service = servicekit::Service {
    title: "Leaderboards",
    name: "boards",
    folder: "out/realtime-dashboard",
    cookie: "leaderboards-token",
    open: "change and remove all boards",
    servers: &["redis", "kafka"],
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, mut_args(|arg| SERVICE.explain(arg)))]
#[command(mut_args(bench::in_summary(&["public-url", "public-reading"])))]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    service: ServiceArgs,
    /// Let everyone read all boards without a token, also the scripts of other sites (CORS)
    #[arg(long)]
    public_reading: bool,
}

/// If opening the boards takes longer than this, the service reports that it stands by.
const STANDBY_NOTICE_DELAY: Duration = Duration::from_secs(2);

pub(crate) fn serve(args: &ServeArgs) -> anyhow::Result<ExitStatus> {
    Runtime::new()?.block_on(run(&args.service, args.public_reading))?;
    Ok(ExitStatus::Ok)
}

async fn run(args: &ServiceArgs, public_reading: bool) -> anyhow::Result<()> {
    let name = args.checked_name(&SERVICE, "boards")?;
    args.check_name_separates(&SERVICE)?;
    let server = Server::start(args, &SERVICE).await?;

    // `unless_asked` and `until_asked` wait for the request to shut down: `SIGTERM` or Ctrl-C.
    let opening = Box::pin(open(args, name, &server));
    let boards = match server.unless_asked(opening).await {
        Some(result) => result?,
        None => return server.close().await,
    };

    let mut access = server.access().clone();
    if public_reading {
        access = access.public_reading();
    }

    let router = Service::new(boards.clone(), access).router();
    let boards_to_check = boards.clone();
    let check_health = move || {
        let boards = boards_to_check.clone();
        async move { boards.health().await }
    };
    server.serve(router, check_health);

    server.until_asked().await?;
    Ok(boards.close().await?)
}

/// Opens the boards. Waits while another process has them.
async fn open(
    args: &ServiceArgs,
    name: &str,
    server: &Server,
) -> anyhow::Result<Arc<dyn leaderboard::DynStore>> {
    let backend = args.open(&SERVICE).await?;
    let opening = leaderboard::open(&backend, name);
    pin!(opening);

    let boards = match timeout(STANDBY_NOTICE_DELAY, &mut opening).await {
        Ok(boards) => boards,
        Err(_) => {
            // Until the boards are open, requests get 503 with this reason.
            server.wait_for("standing by: another process has the boards, or they are still being loaded");
            opening.await
        }
    };

    let boards = boards.context("the boards cannot be opened")?;
    server.store_logins(&backend, name).await?;
    Ok(boards)
}
