//! The service for notifications, with a page, and its load test.

use bench::ExitStatus;
use clap::{Parser, Subcommand};

mod channels;
mod demo;
mod drive;
mod ledger;
mod probes;
mod remote_queue;
mod serve;
mod workload;

const EXAMPLES: &str = "\
Examples:
  notification serve --demo --memory               the service with generated traffic, on http://127.0.0.1:8090
  notification serve                               an empty service, with its data in ./notification.data
  notification serve --smtp smtp://127.0.0.1:25 --from 'Shop <shop@example.com>' --public-url https://example.com/news
                                                   sends e-mails, and is reached through a proxy
  notification serve --tokens tokens.txt           only for the owners of tokens: name, token and roles on each line
  notification serve --backend redis://127.0.0.1   data in Redis; a second service is a standby
  notification bench                               10M notifications to three channels, while recipients opt out and in
  notification bench --help                        other loads: urgent ones ahead of a backlog, reminders, failures";

/// Run or load test a notification service for email, SMS and push
#[derive(Debug, Parser)]
#[command(name = "notification", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the service with an HTTP API and a live dashboard
    Serve(Box<serve::ServeArgs>),
    /// Run a load test, and check that notifications are delivered and opt-outs are honored
    Bench(Box<drive::BenchArgs>),
}

/// Runs the service or the load test that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, or the service or the run cannot be started.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Command::Serve(args) => serve::serve(args),
        Command::Bench(args) => drive::drive(args),
    }
}
