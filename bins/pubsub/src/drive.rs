//! Sets up a run: the bus on its backend, the publishers, and the subscribers with their checks.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64},
};

use backends::Storage;
use bench::{Durability, ExitStatus, Measurement, MeasurementUnit, Stage, Survives, Usage};
use binkit::{Backend, LoadRun};
use clock::PreciseClock;
use parking_lot::Mutex;
use pubsub::{Bus, ErrorKind, Memory, RedisBus};
use tokio::sync::watch;

use crate::{
    Args,
    delivery_check::{DeliveryCheck, Published},
    ledger::Ledger,
    payload::Payloads,
    report,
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

/// Runs the load test that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, the run cannot be started, or its report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    binkit::drive(args, |run| {
        let target = run.target;

        // The buses keep their types, because each clone is a publisher of its own, unlike that of a `SharedBus`.
        match target.storage() {
            Storage::Memory => measure(args, run, &Memory::new()),
            Storage::Redis(redis) => {
                let bus = RedisBus::with_prefix(redis.clone(), &format!("{}:", target.name()))?;
                measure(args, run, &bus)
            }
            #[cfg(feature = "kafka")]
            Storage::Kafka(_) => measure(args, run, &target.kafka_bus()?),
            _ => Err(target.not_built_in()),
        }
    })
}

/// Runs on `bus`, of which each publisher has a clone.
fn measure<B: Bus + Clone + 'static>(args: &Args, run: &LoadRun<'_>, bus: &B) -> anyhow::Result<ExitStatus> {
    let publishers = run.config.concurrency;
    let topics = Topics::new(args.bus.patterns.list(), args.bus.topics, args.run.seed);
    let counters = publishers
        .saturating_mul(topics.names.len())
        .saturating_mul(args.subscribers(&topics));

    if counters > MAX_COUNTERS {
        let text = "publishers x topics x subscribers is too large";
        return Err(Usage(format!("{text}: use fewer")).into());
    }

    let buses = (0..publishers).map(|_| bus.clone()).collect();
    let state = Arc::new(run.target.block_on(subscribe_all(args, topics, buses))?);
    let subscribers = state.subscribers.lock().len();

    let workload = PublishWorkload {
        state: Arc::clone(&state),
        durability: match args.location.kind() {
            Backend::Kafka | Backend::KafkaCluster => run.target.durability(),
            _ => Durability::new(Survives::Nothing, "the bus stores no messages"),
        },
    };
    let measured = run.measure(workload, |report| {
        args.describe(subscribers, state.published().topics.names.len(), report);
        report::add(&state, report);

        let per_s = report.completed.per_s;
        report.measures.push(Measurement::new(
            "deliveries_per_s",
            "deliveries a second",
            per_s,
            MeasurementUnit::Ratio,
        ));
    })?;
    run.write(measured, |report| report::highlights(report, subscribers))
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
        payloads: Payloads::new(args.bus.payload),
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

    let reading = ReaderState {
        published,
        delivery: Stage::new(1),
        end_to_end: Stage::new(1),
        clock: PreciseClock::new(),
        last_delivery_nanos: AtomicU64::new(0),
        is_measuring: AtomicBool::new(false),
        is_over: watch::Sender::new(false),
        is_closing: AtomicBool::new(false),
    };

    Ok(RunState {
        buses,
        reading: Arc::new(reading),
        checks,
        subscribers: Mutex::new(subscribers),
        readers: Mutex::default(),
        batch: args.batch(),
        timing_interval: if args.location.is_memory() {
            let deliveries = args.batch() as f64 * mean_matches;
            binkit::timing_interval(&args.run, deliveries, TIMING_INTERVAL_IN_MEMORY)
        } else {
            1
        },
        mean_matches,
        warmup: Mutex::default(),
        drained: Mutex::default(),
        final_state: Mutex::default(),
    })
}
