//! The flags, and the rules for their combinations.

use std::{ops::RangeInclusive, time::Duration};

use backends::Scheme;
use bench::{
    __private::format::{parse_duration, seconds},
    ExitStatus, Report, RunArgs,
};
use binkit::{Backend, KAFKA_TIMEOUT, LoadTest, Location, Setup, Target, TextArgs, count_in, servers};
use clap::Parser;
use pubsub::{Options, Overflow};

use crate::{
    payload,
    topics::{Patterns, Topics},
};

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

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Messages that a slow subscriber loses appear as dropped, not as failed.
  - Long, fast runs time only a sample of the messages, so they may miss the slowest ones.";

const TIMES: &str = "\
--requests counts messages, and --rate calls. The throughput counts deliveries: one for each subscription that a message matches.

Times:
  publish     from the call to its return; in an open loop also from when it was due (response)
  delivery    from the call to when a subscriber has the message
  end to end  from when the message was due to when a subscriber has it; in an open loop only";

/// The header of a message is needed to verify its delivery.
const PAYLOAD_BYTES: RangeInclusive<u64> = payload::HEADER_LENGTH as u64..=1 << 26;

/// Load test publish/subscribe with wildcards and queue groups
#[derive(Clone, Debug, Parser)]
#[command(
    name = "pubsub",
    version,
    after_help = format!("{EXAMPLES}\n\n{TIMES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP),
)]
#[command(mut_arg("backend", Location::help("What carries the messages", Self::BACKENDS)))]
#[command(mut_args(bench::in_summary(&["subscribers", "patterns", "overflow", "rate"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(flatten)]
    pub(crate) bus: BusArgs,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Publishers and subscribers")]
pub(crate) struct BusArgs {
    /// Number of publishers, each with one call in flight; the same as --concurrency
    #[arg(long, value_name = "N", value_parser = count_in::<usize>(1..=1_000_000), conflicts_with = "concurrency")]
    pub(crate) publishers: Option<usize>,
    /// Number of subscribers, which take the patterns in turn [default: one per pattern]
    #[arg(long, value_name = "N", value_parser = count_in::<usize>(1..=1_000_000))]
    pub(crate) subscribers: Option<usize>,
    /// Subscription patterns, separated by commas, or a number of generated ones
    #[arg(
        long,
        default_value = "orders.*,orders.>,orders.created,payments.>",
        value_name = "PATTERNS|N"
    )]
    pub(crate) patterns: Patterns,
    /// Number of topics at most; a message goes to any of them
    #[arg(long, default_value = "32", value_name = "N", value_parser = count_in::<usize>(1..=1_000_000))]
    pub(crate) topics: usize,
    /// Size of a message in bytes
    #[arg(long, default_value = "100", value_name = "BYTES", value_parser = count_in::<usize>(PAYLOAD_BYTES))]
    pub(crate) payload: usize,
    /// Publish this many messages with one call; --requests is rounded up to whole calls [default: what loads
    /// a server; 1 in memory, and with --publishers or --rate]
    #[arg(long, value_name = "N", value_parser = count_in::<usize>(1..=1_000_000))]
    pub(crate) batch: Option<usize>,
    /// What happens when the queue of a subscriber is full: block, drop-oldest, drop-newest, conflate or
    /// disconnect [default: block where publishers can wait, else drop-oldest]
    #[arg(long)]
    pub(crate) overflow: Option<Overflow>,
    /// Length of the queue of a subscriber
    #[arg(long, default_value = "1024", value_name = "N", value_parser = count_in::<usize>(1..=1_000_000))]
    pub(crate) capacity: usize,
    /// Queue groups: each message goes to one subscriber of a pattern
    #[arg(long)]
    pub(crate) queue_group: bool,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Faults")]
pub(crate) struct FaultArgs {
    /// Let the first subscriber read one message and then nothing for this long
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) stall_subscriber: Option<Duration>,
    /// Fault: let the first subscriber discard its Nth message. The final check must detect it
    #[arg(long, value_name = "N", value_parser = count_in::<usize>(1..=1_000_000))]
    pub(crate) lose_message: Option<usize>,
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = Backend::MESSAGING;
    const NEEDS_REAL_TIME: Option<&str> = Some("subscribers read on a real clock");

    fn check(&self) -> Result<(), String> {
        if self.location.kind() == Backend::Scylla {
            return Err("scylla has no subscriptions; use --backend memory".to_owned());
        }

        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("pubsub", &self.location)
            .name(servers::run_name("pubsub-bench"))
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT);
        let run = RunArgs {
            concurrency: self.bus.publishers.or(self.run.concurrency),
            ..self.run.clone()
        };

        let setup = Setup::new(target, &run, self.text);
        match self.location.kind() {
            Backend::Memory => setup.batch(self.bus.batch.unwrap_or(1)),
            Backend::Kafka | Backend::KafkaCluster => setup.workers(1_024).batches(self.bus.batch, 8, 1_000),
            _ => setup.batches(self.bus.batch, 20, 250),
        }
    }
}

impl Args {
    /// The number of messages in one operation.
    pub(crate) fn batch(&self) -> usize {
        self.setup().batch
    }

    pub(crate) fn subscribers(&self, topics: &Topics) -> usize {
        self.bus.subscribers.unwrap_or(topics.patterns.len())
    }

    /// The number of subscriptions, where a group counts as one.
    pub(crate) fn subscriptions(&self, topics: &Topics) -> usize {
        let subscribers = self.subscribers(topics);
        if self.bus.queue_group {
            subscribers.min(topics.patterns.len())
        } else {
            subscribers
        }
    }

    pub(crate) fn overflow(&self) -> Overflow {
        // Redis cannot make a publisher wait for a slow subscriber.
        let default = match self.location.kind() {
            Backend::Redis | Backend::RedisCluster => Overflow::DropOldest,
            _ => Overflow::Block,
        };
        self.bus.overflow.unwrap_or(default)
    }

    pub(crate) fn options(&self) -> Options {
        let options = Options::new()
            .capacity(self.bus.capacity)
            .overflow(self.overflow());

        if self.bus.queue_group {
            options.group("workers")
        } else {
            options
        }
    }

    /// Adds the flags that decide what is measured to the report.
    pub(crate) fn describe(&self, subscribers: usize, topics: usize, report: &mut Report) {
        let bus = &self.bus;
        report.add_flag("backend", self.location.kind());
        report.add_flag("subscribers", subscribers);
        report.add_flag("patterns", &bus.patterns);
        report.add_flag("topics", topics);
        report.add_flag("payload", bus.payload);
        report.add_flag("batch", self.batch());
        report.add_flag("overflow", self.overflow());
        report.add_flag("capacity", bus.capacity);
        report.add_condition_switch("queue-group", bus.queue_group);
        report.add_condition("stall-subscriber", self.faults.stall_subscriber.map(seconds));
        report.add_condition("lose-message", self.faults.lose_message);
    }
}
