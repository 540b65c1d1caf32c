//! Sets up a run: simulated services (*targets*) with outages, and a stream for each of them.
//!
//! A request to a target that is down is stored in that stream as a *hint*, and *replayed* when the target is
//! back. Targets keep a log of handled requests, with a Bloom filter in front, to ignore duplicates; `Plan`
//! is the size of that filter.
//!
//! With `--kill`, the first process only supervises. It runs this code in child processes with `--resume`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use backends::{Disk, Redis};
use bench::{Ceiling, Config, ExitStatus, Rng, RunArgs, Stage, Usage};
use binkit::{Backend, Part, Runtime, servers};
use filters::Plan;
use streams::{
    DiskLedger, DiskStream, DynStream, Handoff, RedisStream, handoff::Target as _, inbox::Sequences,
};

use crate::{
    Args,
    directory::StateDirectory,
    kill,
    messages::Messages,
    outages::Outages,
    receiver::{HandledLog, HandledRequests, Receiver},
    report,
    schedule::Schedule,
    workload::{RequestWorkload, RunState},
};

/// The clock is read for one delivery in this many, because a reading costs as much as a delivery in memory.
const TIME_EVERY: u64 = 16;

/// Runs the benchmark with these flags.
///
/// # Errors
///
/// If the flags are invalid, or the server or the directory cannot be used.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.check().map_err(Usage)?;
    if args.kill && args.resume.is_none() {
        return kill::drive(args);
    }

    let plan = args.plan().map_err(Usage)?;
    // The targets outlive the run, so they need a runtime of their own.
    let runtime = Runtime::with_threads(1)?;
    let directory = StateDirectory::new(args.resume.as_deref().or(args.state.as_deref()))?;
    let hints = runtime.block_on(Hints::open(args, &directory))?;
    let shared = Arc::new(runtime.block_on(open(args, plan, &hints))?);
    let handled_before = shared.schedule.done();
    let hints_before: u64 = shared.targets.iter().map(Handoff::waiting).sum();

    // After a kill, only the remaining requests are sent.
    let run = RunArgs {
        requests: if args.run.duration.is_some() {
            args.run.requests
        } else {
            shared.schedule.remaining().max(1)
        },
        concurrency: Some(args.concurrency()),
        ..args.run.clone()
    };

    let config = run.config(None);
    let ceiling = target_alone(&config, args, plan)?;
    let server_ceiling = redis_ceiling(args, &config)?;

    let workload = RequestWorkload(Arc::clone(&shared));
    let status = binkit::drive("hinted-handoff", &run, &config, workload, |report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        report.ceilings.extend(server_ceiling);

        if args.resume.is_some() {
            let value = format!("{handled_before} requests were handled, and {hints_before} hints were left");
            report.add_fact("when the process was killed", value);
        }

        report::add(args, &plan, &shared, report);
        if let Ok(Some(server)) = redis_config(args) {
            report.facts.extend(runtime.block_on(servers::memory(&server)));
        }
    });

    drop(shared);
    runtime.block_on(hints.remove())?;
    status
}

/// Creates the targets. After a kill, this also reads which requests they have handled already.
async fn open(args: &Args, plan: Plan, hints: &Hints) -> anyhow::Result<RunState> {
    let known = match &hints.disk {
        Some(disk) if args.resume.is_some() => {
            HandledRequests::Disk(DiskLedger::open(disk.clone(), kill::INBOX).await?)
        }
        _ => HandledRequests::Memory(Sequences::default()),
    };

    let handled_log = Arc::new(HandledLog::open(plan, known, args.keys).await?);
    let done = (0..args.keys).map(|key| handled_log.handled(key)).collect();

    // A run that ends by time must never run out of requests.
    let total = if args.run.duration.is_some() {
        u64::MAX / 2
    } else {
        args.run.requests
    };

    let schedule = Schedule::new(total, done);

    let mut targets = Vec::new();
    let mut down_flags = Vec::new();
    for stream in &hints.streams {
        let receiver = Receiver {
            handled_log: Arc::clone(&handled_log),
            is_down: Arc::new(AtomicBool::new(false)),
        };
        down_flags.push(Arc::clone(&receiver.is_down));
        targets.push(Handoff::builder().build(receiver, Arc::clone(stream)).await?);
    }

    let outages = Outages::new(
        down_flags,
        args.outages,
        args.outage,
        schedule.remaining(),
        args.run.duration,
    );

    let stage = |every| Stage::new(every).map_err(anyhow::Error::from_boxed);
    Ok(RunState {
        targets,
        handled_log,
        schedule,
        messages: Messages::new(args.keys, args.payload as usize),
        outages,
        duration: args.run.duration,
        without_replay: stage(TIME_EVERY)?,
        // There are only a few of these, so all are timed.
        during_replay: stage(1)?,
    })
}

/// The streams of the hints, one for each target.
struct Hints {
    disk: Option<Disk>,
    streams: Vec<Arc<dyn DynStream>>,
    /// Those among them that are on a server, and are removed from it after the run.
    hosted: Vec<RemoteStream>,
}

/// A stream on a server.
enum RemoteStream {
    Redis(RedisStream),
    #[cfg(feature = "kafka")]
    Kafka(streams::KafkaStream),
    #[cfg(feature = "postgres")]
    Postgres(streams::PostgresStream),
}

impl Hints {
    async fn open(args: &Args, directory: &StateDirectory) -> anyhow::Result<Self> {
        let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());
        let name = args
            .name
            .clone()
            .unwrap_or_else(|| servers::run_name("hinted-handoff"));
        let names: Vec<String> = (0..args.targets)
            .map(|target| format!("{name}:{target}"))
            .collect();

        let needs_disk = args.backend == Backend::Memory || args.resume.is_some();
        let disk = if needs_disk {
            Some(Disk::open(directory.path()).await?)
        } else {
            None
        };

        let mut streams = Vec::<Arc<dyn DynStream>>::new();
        let mut hosted = Vec::new();
        match (args.backend, &disk) {
            (Backend::Redis | Backend::RedisCluster, _) => {
                let redis = Arc::new(Redis::connect(&servers::config("--url", url)?).await?);
                for name in &names {
                    let stream = RedisStream::open_with_partitions(Arc::clone(&redis), name, 1).await?;
                    hosted.push(RemoteStream::Redis(stream.clone()));
                    streams.push(Arc::new(stream));
                }
            }
            #[cfg(feature = "kafka")]
            (Backend::Kafka | Backend::KafkaCluster, _) => {
                for stream in crate::kafka::open(url, &names).await? {
                    hosted.push(RemoteStream::Kafka(stream.clone()));
                    streams.push(Arc::new(stream));
                }
            }
            #[cfg(feature = "postgres")]
            (Backend::Postgres, _) => {
                let postgres = backends::Postgres::connect(&servers::config("--url", url)?).await?;
                for name in &names {
                    let stream =
                        streams::PostgresStream::open_with_partitions(postgres.clone(), name, 1).await?;
                    hosted.push(RemoteStream::Postgres(stream.clone()));
                    streams.push(Arc::new(stream));
                }
            }
            (_, Some(disk)) => {
                for target in 0..args.targets {
                    let stream = DiskStream::open(disk.clone(), &format!("target-{target}")).await?;
                    streams.push(Arc::new(stream));
                }
            }
            (_, None) => unreachable!("checked before"),
        }

        Ok(Self {
            disk,
            streams,
            hosted,
        })
    }

    /// Removes all streams from the server, and closes the directory.
    async fn remove(&self) -> anyhow::Result<()> {
        for stream in &self.hosted {
            match stream {
                RemoteStream::Redis(stream) => stream.remove().await?,
                #[cfg(feature = "kafka")]
                RemoteStream::Kafka(stream) => stream.remove().await?,
                #[cfg(feature = "postgres")]
                RemoteStream::Postgres(stream) => stream.remove().await?,
            }
        }

        if let Some(disk) = &self.disk {
            disk.close().await;
        }
        Ok(())
    }
}

/// The Redis server or cluster that stores the hints; `None` for other backends.
fn redis_config(args: &Args) -> Result<Option<backends::Config>, Usage> {
    let is_redis = matches!(args.backend, Backend::Redis | Backend::RedisCluster);
    is_redis
        .then(|| args.backend.config(args.url.as_deref()))
        .transpose()
}

fn redis_ceiling(args: &Args, config: &Config) -> Result<Option<Ceiling>, Usage> {
    Ok(redis_config(args)?.and_then(|server| servers::redis_ceiling(&server, config.concurrency, 1)))
}

/// Measures the throughput of a target that gets its requests directly, without hinted handoff.
fn target_alone(config: &Config, args: &Args, plan: Plan) -> anyhow::Result<Ceiling> {
    struct DirectDelivery {
        receiver: Receiver,
        messages: Messages,
        next: Vec<std::sync::atomic::AtomicU64>,
    }

    impl Part for DirectDelivery {
        type Input = u64;

        fn input(&self, rng: &mut Rng) -> u64 {
            rng.below(self.next.len() as u64)
        }

        async fn op(&self, key: &u64) -> bool {
            let number = self.next[*key as usize].fetch_add(1, Ordering::Relaxed) + 1;
            self.receiver
                .deliver(&self.messages.write(*key as usize, number))
                .await
                .is_ok()
        }
    }

    let runtime = Runtime::with_threads(1)?;
    let handled_log = runtime.block_on(HandledLog::open(
        plan,
        HandledRequests::Memory(Sequences::default()),
        args.keys,
    ))?;

    let receiver = Receiver {
        handled_log: Arc::new(handled_log),
        is_down: Arc::default(),
    };
    let messages = Messages::new(args.keys, args.payload as usize);
    let next = (0..args.keys).map(|_| 0.into()).collect();

    binkit::alone(
        config,
        "the target alone, in memory",
        DirectDelivery {
            receiver,
            messages,
            next,
        },
    )
}
