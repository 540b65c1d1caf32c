//! Sets up a run: the bus on its backend, the publishers, and the subscribers with their checks.
//!
//! The report compares the run with a *ceiling*: the throughput of a simpler way to send the same messages.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64},
};

use bench::{Config, Durability, ExitStatus, Measurement, MeasurementUnit, Stage, Survives, Usage};
use binkit::{Backend, Ceiling, Fact, Report, Runtime};
use clock::PreciseClock;
use parking_lot::Mutex;
use pubsub::{Bus, ErrorKind, Memory};
use tokio::sync::watch;

use crate::{
    Args, ceilings,
    delivery_check::{DeliveryCheck, Published},
    ledger::Ledger,
    payload::Payloads,
    report, servers,
    state::RunState,
    subscriber::{ReaderState, Subscriber},
    topics::Topics,
    workload::PublishWorkload,
};

/// At full speed in memory, one message in this many is timed, since that costs as much as a delivery.
const TIMING_INTERVAL_IN_MEMORY: u64 = 16;

/// The maximum number of combinations of publisher, topic and subscription. The check needs 16 bytes for
/// each.
const MAX_COUNTERS: usize = 1 << 27;

/// Publishes messages, and checks what became of them.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let config = args.run.config(None).in_batches(args.batch());
    let topics = Topics::new(args.bus.patterns.list(), args.bus.topics, args.run.seed);
    let counters = config
        .concurrency
        .saturating_mul(topics.names.len())
        .saturating_mul(args.subscribers(&topics));

    if counters > MAX_COUNTERS {
        let text = "publishers x topics x subscribers is too large";
        return Err(Usage(format!("{text}: use fewer")).into());
    }

    // The connections need a runtime of their own, because they are used before and after the run.
    let runtime = Runtime::with_threads(1)?;
    let settings = RunSettings {
        args,
        config,
        runtime,
    };

    match args.backend {
        Backend::Redis | Backend::RedisCluster => settings.run_on_redis(topics),
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => settings.run_on_kafka(topics),
        _ => settings.run_in_memory(topics),
    }
}

/// The settings of a run.
struct RunSettings<'a> {
    args: &'a Args,
    config: Config,
    runtime: Runtime,
}

impl RunSettings<'_> {
    fn run_in_memory(&self, topics: Topics) -> anyhow::Result<ExitStatus> {
        let args = self.args;

        // The ceiling in memory is a broadcast channel. It gets as many receivers as a message has matching
        // subscriptions on average.
        let mean_matches = topics.mean_matches(args.subscriptions(&topics));
        let receivers = (mean_matches.round() as usize).max(1);
        let payload_bytes = args.bus.payload as usize;
        let ceiling = ceilings::measure(
            &self.config,
            receivers,
            args.bus.capacity,
            payload_bytes,
            args.batch(),
        )
        .map_err(anyhow::Error::from_boxed)?;

        // `Vec::new` stands for the facts about a server, of which there are none.
        self.measure(topics, &Memory::new(), vec![ceiling], Vec::new)
    }

    fn run_on_redis(&self, topics: Topics) -> anyhow::Result<ExitStatus> {
        let server = self.runtime.block_on(servers::redis(self.args))?;
        let ceilings = server.ceilings(self.args, self.config.concurrency);
        let server_memory = || self.runtime.block_on(server.memory());

        self.measure(topics, &server.bus, ceilings, server_memory)
    }

    #[cfg(feature = "kafka")]
    fn run_on_kafka(&self, topics: Topics) -> anyhow::Result<ExitStatus> {
        use binkit::kafka::{Brokers, Traffic};

        let args = self.args;
        let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());
        let brokers = self.runtime.block_on(Brokers::connect(url, "pubsub-bench"))?;

        let traffic = Traffic {
            workers: self.config.concurrency,
            messages_per_op: args.batch(),
            payload_bytes: args.bus.payload as usize,
        };
        let ceiling = self.runtime.block_on(brokers.ceiling(traffic));
        let result = ceiling.and_then(|ceiling| self.measure(topics, brokers.bus(), vec![ceiling], Vec::new));

        // The topics are removed after a failed run too, whose error then comes first.
        let removal = self.runtime.block_on(brokers.remove_topics());
        let status = result?;
        removal?;
        Ok(status)
    }

    /// What a published message survives.
    fn durability(&self) -> anyhow::Result<Durability> {
        let Args { backend, url, .. } = self.args;
        if !matches!(backend, Backend::Kafka | Backend::KafkaCluster) {
            return Ok(Durability::new(Survives::Nothing, "the bus stores no messages"));
        }

        let config = backend.config(url.as_deref())?;
        Ok(self.runtime.block_on(binkit::servers::durability(&config)))
    }

    /// Runs on `bus`, of which each publisher has a clone. `server_facts` is called after the run.
    fn measure<B: Bus + Clone + 'static>(
        &self,
        topics: Topics,
        bus: &B,
        ceilings: Vec<Ceiling>,
        server_facts: impl FnOnce() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let args = self.args;
        let buses = (0..self.config.concurrency).map(|_| bus.clone()).collect();
        let state = Arc::new(self.runtime.block_on(subscribe_all(args, topics, buses))?);
        let subscribers = state.subscribers.lock().len();

        let complete = |report: &mut Report| {
            args.describe(subscribers, state.published().topics.names.len(), report);
            report.ceilings.extend(ceilings);
            report::add(&state, report);
            report.facts.extend(server_facts());
        };

        let workload = PublishWorkload {
            state: Arc::clone(&state),
            durability: self.durability()?,
        };
        let (mut report, run, status) =
            binkit::measure("pubsub", &args.run, &self.config, workload, complete)?;

        let per_s = report.completed().per_s;
        report.add_measure(Measurement::new(
            "deliveries_per_s",
            "deliveries a second",
            per_s,
            MeasurementUnit::Ratio,
        ));

        args.text
            .write(&args.run.output, (report, run, status), |report| {
                report::highlights(report, subscribers)
            })
    }
}

/// Subscribes before the run, so that every message has to arrive.
pub(crate) async fn subscribe_all<B: Bus>(
    args: &Args,
    topics: Topics,
    buses: Box<[B]>,
) -> anyhow::Result<RunState<B>> {
    let count = args.subscribers(&topics);
    let mean_matches = topics.mean_matches(args.subscriptions(&topics));
    let ledger = Ledger::new(buses.len(), topics.names.len());

    let published = Published {
        topics,
        ledger,
        payloads: Payloads::new(args.bus.payload as usize),
        may_be_in_flight: buses[0].capability().shared,
    };

    let mut subscribers = Vec::new();
    let mut checks = Vec::new();

    for index in 0..count {
        // The subscribers take the patterns in turn.
        let pattern = index % published.topics.patterns.len();
        let subscription = buses[0]
            .subscribe(&published.topics.patterns[pattern], args.options())
            .await;
        let subscription = subscription.map_err(|error| match error.kind() {
            // The backend refuses options that come from the flags, so this is a usage error.
            ErrorKind::Unsupported | ErrorKind::Invalid => Usage(error.to_string()).into(),
            _ => anyhow::Error::from(error),
        })?;

        // The members of a queue group share one check. Every other subscriber has its own.
        let check_index = if args.bus.queue_group { pattern } else { index };
        // Indices first appear in ascending order, so one that equals the length has no check yet.
        if check_index == checks.len() {
            let check = DeliveryCheck::new(pattern, args.bus.queue_group, args.overflow(), &published);
            checks.push(Arc::new(Mutex::new(check)));
        }
        let check = Arc::clone(&checks[check_index]);

        // The flags for faults, a stall or a lost message, apply only to the first subscriber.
        let is_first = index == 0;

        subscribers.push(Subscriber {
            subscription,
            check,
            stall: args.faults.stall_subscriber.filter(|_| is_first),
            messages_until_loss: args.faults.lose_message.filter(|_| is_first),
        });
    }

    // A `Stage` is a histogram of times. With 1, it takes every sample.
    let new_histogram = || Stage::new(1).map_err(anyhow::Error::from_boxed);
    let is_over = watch::Sender::new(false);

    let reading = ReaderState {
        published,
        delivery: new_histogram()?,
        end_to_end: new_histogram()?,
        clock: PreciseClock::new(),
        last_delivery_nanos: AtomicU64::new(0),
        is_measuring: AtomicBool::new(false),
        is_over,
        is_closing: AtomicBool::new(false),
    };

    Ok(RunState {
        buses,
        reading: Arc::new(reading),
        checks,
        subscribers: Mutex::new(subscribers),
        readers: Mutex::default(),
        batch: args.batch(),
        timing_interval: if args.backend == Backend::Memory {
            let deliveries = args.batch() as f64 * mean_matches;
            binkit::defaults::timing_interval(&args.run, deliveries, TIMING_INTERVAL_IN_MEMORY)
        } else {
            1
        },
        mean_matches,
        warmup: Mutex::default(),
        drained: Mutex::default(),
        final_state: Mutex::default(),
    })
}
