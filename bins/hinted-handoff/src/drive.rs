//! A run: targets with outages, requests to them, and hints for unavailable targets.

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
    Args, facts,
    folder::Folder,
    kill,
    messages::Messages,
    outages::Outages,
    receiver::{HandledRequests, Receiver, Register},
    schedule::Schedule,
    workload::{RequestWorkload, RunState},
};

/// The clock is read for one delivery in this many, because a reading costs as much as a delivery in memory.
const EVERY: u64 = 16;

/// Runs the benchmark with these flags.
///
/// # Errors
///
/// If the flags are invalid, or the server or the folder cannot be used.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.check().map_err(Usage)?;
    if args.kill && args.resume.is_none() {
        return kill::drive(args);
    }

    let plan = args.plan().map_err(Usage)?;
    // The targets outlive the run, so they need a runtime of their own.
    let runtime = Runtime::with_threads(1)?;
    let folder = Folder::new(args.resume.as_deref().or(args.state.as_deref()))?;
    let hints = runtime.block_on(Hints::open(args, &folder))?;
    let shared = Arc::new(runtime.block_on(open(args, plan, &hints))?);
    let before = (
        shared.schedule.done(),
        shared.targets.iter().map(Handoff::waiting).sum::<u64>(),
    );

    let run = RunArgs {
        requests: if args.run.duration.is_some() {
            args.run.requests
        } else {
            shared.schedule.open().max(1)
        },
        concurrency: Some(args.concurrency()),
        ..args.run.clone()
    };

    let config = run.config(None);
    let ceiling = alone(&config, args, plan)?;

    let workload = RequestWorkload(Arc::clone(&shared));
    let status = binkit::drive("hinted-handoff", &run, &config, workload, |report| {
        args.describe(report);
        report.ceilings.push(ceiling);

        if args.resume.is_some() {
            let value = format!(
                "{} requests were handled, and {} hints were left",
                before.0, before.1
            );
            report.add_fact("when the process was killed", value);
        }

        facts::add(args, &plan, &shared, report);
    });

    drop(shared);
    runtime.block_on(hints.remove())?;
    status
}

/// Opens the targets, and what they have handled before the process was killed.
async fn open(args: &Args, plan: Plan, hints: &Hints) -> anyhow::Result<RunState> {
    let known = match &hints.disk {
        Some(disk) if args.resume.is_some() => {
            HandledRequests::Disk(DiskLedger::open(disk.clone(), kill::INBOX).await?)
        }
        _ => HandledRequests::Memory(Sequences::default()),
    };

    let register = Arc::new(Register::open(plan, known, args.keys).await?);
    let done = (0..args.keys).map(|key| register.handled(key)).collect();

    let total = if args.run.duration.is_some() {
        u64::MAX / 2
    } else {
        args.run.requests
    };

    let schedule = Schedule::new(total, done);
    let mut targets = Vec::new();

    let mut away = Vec::new();
    for stream in &hints.streams {
        let receiver = Receiver {
            register: Arc::clone(&register),
            is_away: Arc::new(AtomicBool::new(false)),
        };
        away.push(Arc::clone(&receiver.is_away));
        targets.push(Handoff::builder().build(receiver, Arc::clone(stream)).await?);
    }

    let outages = Outages::new(
        away,
        args.outages,
        args.outage,
        schedule.open(),
        args.run.duration,
    );

    let stage = |every| Stage::new(every).map_err(anyhow::Error::from_boxed);
    Ok(RunState {
        targets,
        register,
        schedule,
        messages: Messages::new(args.keys, args.payload as usize),
        outages,
        duration: args.run.duration,
        calm: stage(EVERY)?,
        // There are only a few of these, so all are timed.
        busy: stage(1)?,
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
    async fn open(args: &Args, folder: &Folder) -> anyhow::Result<Self> {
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
            Some(Disk::open(folder.path()).await?)
        } else {
            None
        };

        let mut streams = Vec::<Arc<dyn DynStream>>::new();
        let mut hosted = Vec::new();
        match (args.backend, &disk) {
            (Backend::Redis | Backend::RedisCluster, _) => {
                let redis = Arc::new(Redis::connect(&servers::config("--url", url)?).await?);
                for name in &names {
                    let stream = RedisStream::sized(Arc::clone(&redis), name, 1).await?;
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
                    let stream = streams::PostgresStream::sized(postgres.clone(), name, 1).await?;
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

    /// Removes all streams from the server.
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

/// Measures what a target handles without hinted handoff.
fn alone(config: &Config, args: &Args, plan: Plan) -> anyhow::Result<Ceiling> {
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
    let register = runtime.block_on(Register::open(
        plan,
        HandledRequests::Memory(Sequences::default()),
        args.keys,
    ))?;

    let receiver = Receiver {
        register: Arc::new(register),
        is_away: Arc::default(),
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
