//! Compares the bus on Kafka with plain loops with the same driver, and with the load tools of Kafka. All of
//! them use the same settings.
//!
//! The bus does extra work: it returns a result for each message, which the bare loop does not. Kafka's load
//! tool also sends no headers.

use std::{process::ExitCode, sync::Arc, time::Duration};

use backends::{Config, Kafka};
use bench::{__private::format, BoxError, Machine};
use clap::Parser;
use peers::server::{self, median};
use pubsub::{Bus, KafkaBus, Message, Topic};

mod bare;
mod ours;
mod tools;

/// Compares publishing and consuming with bare rdkafka loops and with Kafka's own load tools
#[derive(Parser)]
#[command(
    name = "pubsub_kafka",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// The brokers
    #[arg(long, default_value = "kafka://127.0.0.1:9092")]
    url: String,
    /// Messages of each subject in a round
    #[arg(long, default_value = "1M", value_parser = format::parse_count)]
    messages: u64,
    /// Messages per call of `publish_batch`
    #[arg(long, default_value_t = 1_000)]
    batch: u64,
    /// Maximum number of messages in flight
    #[arg(long, default_value_t = 100_000)]
    in_flight: u32,
    /// Interleaved rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Bytes of a message
    #[arg(long, default_value_t = 100)]
    payload: usize,
    /// Partitions of each topic
    #[arg(long, default_value_t = 4)]
    partitions: u16,
}

/// How long each producer waits until it sends a batch that is not full.
const LINGER: Duration = Duration::from_millis(5);

fn main() -> ExitCode {
    server::main(run)
}

async fn run(args: &Args) -> Result<bool, BoxError> {
    let load = Machine::this().load.unwrap_or(f64::NAN);
    bench::print(&format!(
        "{} messages of {} bytes a round, {} rounds; load average {load:.1}\n\n",
        args.messages, args.payload, args.rounds
    ))?;
    let config = Config::parse(&args.url)?.request_timeout(Duration::from_mins(1));
    let prefix = format!("peers-{:x}.", std::process::id());
    let builder = KafkaBus::builder().prefix(&prefix).partitions(args.partitions);
    let bus = builder
        .in_flight(args.in_flight)
        .linger(LINGER)
        .build(Kafka::connect(&config).await?)?;
    let bus = Arc::new(bus);

    // A first message creates each topic with its partitions, before the measurement.
    for subject in ["ours", "bare", "tool"] {
        let topic: Topic = format!("{subject}.x").parse()?;
        bus.publish(Message::new(&topic, vec![b'x'; args.payload]))
            .await?;
    }
    let brokers = args.url.trim_start_matches("kafka://");
    let name = |subject: &str| format!("{prefix}{subject}");

    let mut rounds = [const { Vec::new() }; 6];
    for round in 0..args.rounds {
        for turn in 0..3 {
            let subject = (round + turn) % 3;
            rounds[subject].push(match subject {
                0 => ours::publish(args, &bus).await?,
                1 => bare::publish(args, brokers, &name("bare"))?,
                _ => tools::publish(args, brokers, &name("tool"))?,
            });
        }
        for turn in 0..3 {
            let subject = (round + turn) % 3;
            // All subjects read the same messages, which the bus has published.
            rounds[3 + subject].push(match subject {
                0 => ours::consume(args, &bus).await?,
                1 => bare::consume(args, brokers, &name("ours"))?,
                _ => tools::consume(args, brokers, &name("ours"))?,
            });
        }
    }
    let [publish, bare, tool, consume, bare_poll, consumer_tool] = rounds;
    let rows = [
        row("publish, to a bare producer", &publish, &bare, Some(0.85))?,
        row("publish, to ProducerPerformance", &publish, &tool, Some(1.0))?,
        row("consume, to a bare poll loop", &consume, &bare_poll, Some(0.9))?,
        row("consume, to ConsumerPerformance", &consume, &consumer_tool, None)?,
    ];
    bus.close().await?;
    tools::delete(brokers, &prefix)?;
    Ok(rows.into_iter().all(|met| met))
}

/// The messages per second, and the CPU time per message in nanoseconds if this process has handled them.
#[derive(Clone, Copy)]
struct Measured {
    per_second: f64,
    cpu: f64,
}

/// A stopwatch that starts when it is created.
struct Watch {
    start: clock::Time,
    clock: clock::PreciseClock,
    cpu: f64,
}

impl Watch {
    fn start() -> Self {
        let clock = clock::PreciseClock::new();
        Self {
            start: clock::Clock::now(&clock),
            clock,
            cpu: processor_time(),
        }
    }

    fn stop(&self, messages: u64) -> Measured {
        let elapsed = clock::Clock::now(&self.clock).since(self.start).as_secs_f64();
        let cpu = (processor_time() - self.cpu) * 1e9 / messages as f64;
        Measured {
            per_second: messages as f64 / elapsed,
            cpu,
        }
    }
}

/// The CPU time of this process so far, in seconds.
fn processor_time() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn row(what: &str, ours: &[Measured], theirs: &[Measured], bar: Option<f64>) -> Result<bool, BoxError> {
    let mut ratios: Vec<f64> = ours
        .iter()
        .zip(theirs)
        .map(|(ours, theirs)| ours.per_second / theirs.per_second)
        .collect();
    ratios.sort_by(f64::total_cmp);
    let (low, middle, high) = (ratios[0], ratios[ratios.len() / 2], ratios[ratios.len() - 1]);
    let met = bar.is_none_or(|bar| middle >= bar);
    let rate = |rounds: &[Measured]| median(rounds.iter().map(|round| round.per_second).collect()) / 1e3;
    let cpu = |rounds: &[Measured]| median(rounds.iter().map(|round| round.cpu).collect());
    let bar = bar.map_or_else(|| "no bar".to_owned(), |bar| format!("bar {bar}"));
    bench::print(&format!(
        "{} {what:<32} {:>7.0} k/s {:>7.0} k/s  ratio {middle:.2} ({low:.2} to {high:.2}), {bar}; CPU {:.0} and {:.0} ns\n",
        if met { "met   " } else { "MISSED" },
        rate(ours),
        rate(theirs),
        cpu(ours),
        cpu(theirs),
    ))?;
    Ok(met)
}
