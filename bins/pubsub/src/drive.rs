//! A run: a bus, its publishers and its subscribers.

use std::{collections::BTreeMap, sync::Arc};

use bench::{Ceiling, Config, ExitStatus, Fact, Report, Stage, Usage};
use binkit::{Backend, Runtime};
use parking_lot::Mutex;
use pubsub::{Bus, ErrorKind, Memory};
use tokio::sync::watch;

#[cfg(feature = "kafka")]
use crate::kafka::Brokers;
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

/// In memory, one message in this many is timed, since reading the clock costs as much as a delivery.
const EVERY_IN_MEMORY: u64 = 16;

/// The maximum number of combinations of publisher, topic and subscription. The check needs 16 bytes for
/// each.
const MAX_COUNTERS: usize = 1 << 27;

/// Publishes messages, and checks what became of them.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let config = args.run.config(None).in_batches(args.batch());
    let topics = Topics::new(args.bus.patterns.list(), args.bus.topics, args.run.seed);
    let counts = config
        .concurrency
        .saturating_mul(topics.names.len())
        .saturating_mul(args.subscribers(&topics));

    if counts > MAX_COUNTERS {
        let text = "publishers x topics x subscribers is too large";
        return Err(Usage(format!("{text}: use fewer")).into());
    }

    // Connections outlive the run.
    let runtime = Runtime::with_threads(1)?;
    let settings = RunSettings {
        args,
        config,
        runtime,
    };

    match args.backend {
        Backend::Redis | Backend::RedisCluster => {
            let server = settings.runtime.block_on(servers::redis(args))?;
            let ceilings = server.ceilings(args, settings.config.concurrency);
            settings.measure(topics, &server.bus, ceilings, || {
                settings.runtime.block_on(server.memory())
            })
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let brokers = settings.runtime.block_on(Brokers::connect(args))?;
            let ceiling = settings
                .runtime
                .block_on(brokers.ceiling(args, settings.config.concurrency));
            let status =
                ceiling.and_then(|ceiling| settings.measure(topics, &brokers.bus, vec![ceiling], Vec::new));
            let removed = settings.runtime.block_on(brokers.remove_topics());

            status.and_then(|status| removed.map(|()| status))
        }
        _ => {
            let subscriptions = args.subscriptions(&topics);
            // The broadcast for comparison gets as many receivers as a message has matching subscriptions.
            let receivers = (topics.matches(subscriptions).round() as usize).max(1);

            let ceiling = ceilings::measure(
                &settings.config,
                receivers,
                args.bus.capacity,
                args.bus.payload as usize,
                args.batch(),
            );

            let ceilings = vec![ceiling.map_err(anyhow::Error::from_boxed)?];
            settings.measure(topics, &Memory::new(), ceilings, Vec::new)
        }
    }
}

/// The settings of a run.
struct RunSettings<'a> {
    args: &'a Args,
    config: Config,
    runtime: Runtime,
}

impl RunSettings<'_> {
    /// Runs on `bus`, of which each publisher has a clone.
    fn measure<B: Bus + Clone + 'static>(
        &self,
        topics: Topics,
        bus: &B,
        ceilings: Vec<Ceiling>,
        server_facts: impl FnOnce() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let args = self.args;
        let buses = (0..self.config.concurrency).map(|_| bus.clone()).collect();
        let shared = Arc::new(self.runtime.block_on(open(args, topics, buses))?);
        let subscribers = shared.subscribers.lock().len();

        let complete = |report: &mut Report| {
            args.describe(subscribers, shared.published().topics.names.len(), report);
            report.ceilings.extend(ceilings);
            report::add(&shared, report);
            report.facts.extend(server_facts());
        };

        let workload = PublishWorkload(Arc::clone(&shared));
        binkit::drive("pubsub", &args.run, &self.config, workload, complete)
    }
}

/// Subscribes before the run, so that every message has to arrive.
async fn open<B: Bus>(args: &Args, topics: Topics, buses: Box<[B]>) -> anyhow::Result<RunState<B>> {
    let count = args.subscribers(&topics);
    let ledger = Ledger::new(buses.len(), topics.names.len());

    let published = Published {
        topics,
        ledger,
        payloads: Payloads::new(args.bus.payload as usize),
    };

    let mut subscribers = Vec::new();
    let mut checks = Vec::new();
    let mut groups = BTreeMap::new();

    for index in 0..count {
        let pattern = index % published.topics.patterns.len();
        let subscription = buses[0]
            .subscribe(&published.topics.patterns[pattern], args.options())
            .await;
        let subscription = subscription.map_err(|error| match error.kind() {
            ErrorKind::Unsupported | ErrorKind::Invalid => Usage(error.to_string()).into(),
            _ => anyhow::Error::from(error),
        })?;

        let new = || {
            let check = DeliveryCheck::new(pattern, args.bus.queue_group, args.overflow(), &published);
            let check = Arc::new(Mutex::new(check));
            checks.push(Arc::clone(&check));
            check
        };

        // The members of a queue group share one check.
        let group = if args.bus.queue_group { pattern } else { index };
        let check = Arc::clone(groups.entry(group).or_insert_with(new));
        let is_first = index == 0;

        subscribers.push(Subscriber {
            subscription,
            check,
            stall: args.faults.stall_subscriber.filter(|_| is_first),
            lose: args.faults.lose_message.filter(|_| is_first),
        });
    }

    let stage = || Stage::new(1).map_err(anyhow::Error::from_boxed);
    let is_over = watch::Sender::new(false);

    let reading = ReaderState {
        published,
        delivery: stage()?,
        end_to_end: stage()?,
        is_over,
    };

    Ok(RunState {
        buses,
        reading: Arc::new(reading),
        checks,
        subscribers: Mutex::new(subscribers),
        readers: Mutex::default(),
        batch: args.batch(),
        every: if args.backend == Backend::Memory {
            EVERY_IN_MEMORY
        } else {
            1
        },
        end: Mutex::default(),
    })
}
