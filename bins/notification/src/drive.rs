//! The command `bench`: its flags, the queue that it runs on, and the figures of its report. `workload` has
//! the load itself.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use bench::{
    ExitStatus, Report, RunArgs, Usage,
    format::{grouped, quantity},
};
use binkit::{Runtime, count_in, servers};
use clap::Args;
use clock::{Clock, PreciseClock};
use notification::{Category, Disk, Faults, Memory, Queue, Recipients, ServerQueue, Settings};

use crate::{
    ledger::{Ledger, TOGGLING_RECIPIENTS},
    remote_queue::RemoteQueue,
    workload::{Load, NotifyWorkload, RunState},
};

#[expect(clippy::doc_markdown, reason = "shown as help, where brackets would be noise")]
#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Notifications per call
    #[arg(long, value_name = "N", default_value = "64", value_parser = count_in::<u64>(1..=50_000_000))]
    batch: u64,
    /// Limit of notifications in flight; callers wait for room
    #[arg(long, value_name = "N", default_value = "100k", value_parser = count_in::<u64>(1..=50_000_000))]
    max_in_flight: u64,
    /// Number of recipients, of which 64 opt out and in again all the time
    #[arg(long, value_name = "N", default_value = "1M", value_parser = count_in::<u64>(1..=50_000_000))]
    people: u64,
    /// Keep this many notifications of priority NORMAL waiting, and send one CRITICAL one with each call
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(1..=50_000_000), conflicts_with = "reminders")]
    backlog: Option<u64>,
    /// Schedule all notifications for the same second
    #[arg(long)]
    reminders: bool,
    /// Failure rates of channels: 'later 10%, unknown 1%, hang 1%, refused 1%'; retries begin after 20 ms
    #[arg(long, value_name = "FAULTS")]
    faults: Option<Faults>,
    /// Store notifications in this folder, which must be new
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
    /// Store notifications on this server, like redis://127.0.0.1, redis-cluster://127.0.0.1:7000,
    /// kafka://127.0.0.1 or postgres://127.0.0.1; they are removed at the end
    #[arg(long, value_name = "URL", conflicts_with = "folder")]
    url: Option<String>,
    #[command(flatten)]
    run: RunArgs,
}

/// Sends notifications, and checks what became of them.
pub(crate) fn drive(args: &BenchArgs) -> anyhow::Result<ExitStatus> {
    args.run.check().map_err(Usage)?;
    args.run
        .require_real_time("messages are sent on a real clock")
        .map_err(Usage)?;

    if args.people <= TOGGLING_RECIPIENTS as u64 {
        return Err(Usage(format!("--people takes more than {TOGGLING_RECIPIENTS}")).into());
    }

    if args.reminders && (args.run.duration.is_some() || args.run.requests > 50_000_000) {
        return Err(Usage("--reminders takes up to 50M --requests, and no --duration".to_owned()).into());
    }

    let load = Load {
        people: args.people,
        batch: if args.backlog.is_some() {
            1
        } else {
            args.batch as usize
        },
        backlog: args.backlog,
        reminders: args.reminders,
    };

    let runtime = Runtime::new()?;
    let (shared, remote) = args.shared(load, &runtime)?;
    let shared = Arc::new(shared);
    let config = args.run.config(None).in_batches(load.batch);

    let complete = |report: &mut Report| {
        args.add_facts(&shared, report);
        if let Some((remote, _)) = &remote {
            report.facts.extend(runtime.block_on(remote.memory()));
        }
    };

    let workload = NotifyWorkload(Arc::clone(&shared));
    let status = binkit::drive("notification", &args.run, &config, workload, complete);

    if let Some((_, queue)) = remote {
        runtime.block_on(queue.remove())?;
    }
    status
}

impl BenchArgs {
    /// What the run shares, and the server if the queue is on one.
    fn shared(
        &self,
        load: Load,
        runtime: &Runtime,
    ) -> anyhow::Result<(RunState, Option<(RemoteQueue, ServerQueue)>)> {
        /// The most notification ids that the ledger tells apart, at one bit for each id and channel.
        const MAX_IDS: u64 = 1 << 30;

        let requests = if self.run.duration.is_some() {
            MAX_IDS
        } else {
            // The margin is for notifications beyond `--requests`, such as those of a warm-up.
            self.run.requests.saturating_add(MAX_IDS >> 7)
        };

        // The notifications of a backlog are sent beside those that were requested.
        let ids = if load.backlog.is_some() {
            MAX_IDS
        } else {
            requests.min(MAX_IDS)
        };

        let ledger = Ledger::new(ids, self.faults.unwrap_or_default()).map_err(anyhow::Error::from_boxed)?;
        // All reminders wait in the queue at the same time.
        let in_flight = if load.reminders {
            self.run.requests + self.batch
        } else {
            self.max_in_flight
        };

        let settings = Settings {
            capacity: in_flight.max(2 * load.backlog.unwrap_or_default()) as usize,
            remembered: 0,
            ..Settings::default()
        };

        let clock: Arc<dyn Clock> = Arc::new(PreciseClock::new());
        let mut remote = None;
        let queue: Arc<dyn Queue> = match (&self.folder, &self.url) {
            (None, None) => Arc::new(Memory::with(settings, clock)),
            (Some(folder), _) => Arc::new(runtime.block_on(async {
                Disk::open(backends::Disk::open(folder).await?, settings, clock).await
            })?),
            (None, Some(url)) => runtime.block_on(async {
                // No other process wants this queue, so the lease can be long.
                let server = RemoteQueue::connect(
                    url,
                    &servers::run_name("bench").replace(':', "-"),
                    Duration::from_secs(60),
                )
                .await?;

                let queue = server.options()?.settings(settings).clock(clock).open().await?;
                remote = Some((server, queue.clone()));
                anyhow::Ok(Arc::new(queue))
            })?,
        };

        let shared = RunState {
            ledger: Arc::new(ledger),
            queue,
            people: Arc::new(Recipients::new([Category::new("news")])?),
            load,
            center: OnceLock::new(),
            is_over: false.into(),
            filling: tokio::sync::Mutex::default(),
            opt_outs: 0.into(),
            started_at: OnceLock::new(),
            end: OnceLock::new(),
        };

        Ok((shared, remote))
    }

    /// Adds the flags that decide what is measured, the final counts of the queue, and the waiting times.
    fn add_facts(&self, shared: &RunState, report: &mut Report) {
        let Some(end) = shared.end.get() else { return };
        let Load {
            people,
            batch,
            backlog,
            reminders,
        } = shared.load;

        report.add_flag("people", people);
        report.add_flag("batch", batch);
        report.add_flag("max-in-flight", self.max_in_flight);
        report.add_optional_flag("backlog", backlog);
        report.add_switch("reminders", reminders);

        if let Some(faults) = self.faults {
            report.add_flag("faults", format!("{faults:?}"));
        }

        let counts = &end.counts;
        let sum = |counts: &[u64]| counts.iter().sum::<u64>();

        let per_s =
            |count: u64, took: Duration| quantity(count as f64 / took.as_secs_f64().max(f64::MIN_POSITIVE));

        report.add_fact(
            "sent",
            format!(
                "{}, {}/s",
                grouped(sum(&counts.sent)),
                per_s(sum(&counts.sent), end.took)
            ),
        );

        report.add_fact(
            "not wanted",
            grouped(counts.dropped.iter().map(|dropped| sum(dropped)).sum()),
        );
        report.add_fact("failed attempts", grouped(sum(&counts.failed)));
        report.add_fact(
            "repeated, and marked",
            grouped(shared.ledger.marked_repeats.load(Ordering::Relaxed)),
        );
        report.add_fact("dead letters", grouped(counts.dead + counts.forgotten));

        let wait = if reminders { "late" } else { "wait of all" };
        for (name, stage) in [
            ("wait of CRITICAL", &shared.ledger.critical),
            (wait, &shared.ledger.all),
        ] {
            report.facts.extend(stage.fact(name));
            report.stages.extend(stage.report(name));
        }
    }
}
