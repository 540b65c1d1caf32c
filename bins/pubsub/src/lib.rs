//! A load test of the bus, which checks that each message was delivered or reported as lost.

use bench::{ExitStatus, RunArgs, Usage};
use binkit::{Backend, TextArgs};
use clap::Parser;

mod args;
mod ceilings;
mod check;
mod delivery_check;
mod drain;
mod drive;
mod ledger;
mod payload;
mod report;
mod seen_numbers;
mod servers;
mod state;
mod subscriber;
mod topics;
mod workload;

use args::{BusArgs, FaultArgs};

const EXAMPLES: &str = "\
Examples:
  pubsub                                  10M messages in memory
  pubsub --overflow drop-oldest --stall-subscriber 1s
                                          a stalled subscriber learns how many messages it has missed
  pubsub --patterns 'orders.*,orders.eu.>' --subscribers 100
                                          100 subscribers to two wildcard patterns
  pubsub --queue-group --subscribers 16   queue groups: each message goes to one subscriber of a pattern
  pubsub --backend redis --publishers 64 --requests 1M
                                          messages over Redis
  pubsub --backend redis-cluster --batch 64 --publishers 8
                                          over a cluster, 64 messages in a round trip
  pubsub --backend kafka --batch 1000     over Apache Kafka; needs cargo's --features kafka
  pubsub --rate 100k --arrivals poisson   latency at 100k messages per second
  pubsub --report out/pubsub.html         a report as one HTML page with plots";

const TIMES: &str = "\
--requests counts messages, and --rate calls. The throughput counts deliveries: one for each subscription that a message matches.

Times:
  publish     from the call to its return; in an open loop also from when it was due (response)
  delivery    from the call to when a subscriber has the message
  end to end  from when the message was due to when a subscriber has it; in an open loop only";

/// Load test publish/subscribe with wildcards and queue groups
#[derive(Clone, Debug, Parser)]
#[command(name = "pubsub", version, after_help = format!("{EXAMPLES}\n\n{TIMES}\n\n{}", ExitStatus::HELP))]
#[command(mut_args(bench::in_summary(&["subscribers", "patterns", "overflow", "rate"])))]
pub struct Args {
    /// Message broker, or memory
    #[arg(long, default_value = "memory", value_parser = Backend::among_or(Backend::MESSAGING, ["scylla"]))]
    backend: Backend,
    /// URL of the server [default: the one that scripts/backends starts]
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    bus: BusArgs,
    #[command(flatten)]
    faults: FaultArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// Runs the load test that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, the run cannot be started, or its report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.check().map_err(Usage)?;
    drive::drive(&args.with_defaults())
}
