//! The command `bench`: its flags, the queue that it runs on, and the figures of its report. `workload` has
//! the load itself, and `ledger` records which messages arrive.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bench::{
    Durability, ExitStatus, Highlight, Label, RunArgs, Survives, Usage,
    format::{grouped, quantity},
};
use binkit::{Fact, Report, Runtime, TextArgs, count_in, count_or_no, servers};
use clap::Args;
use clock::{Clock, PreciseClock};
use notification::{Disk, Faults, Memory, Queue, Settings};

use crate::{
    ledger::{LIFETIME, Ledger, TOGGLING_RECIPIENTS, Timed},
    probes,
    remote_queue::{Remote, RemoteQueue},
    workload::{BACKLOG_BATCH, FinalState, Load, NotifyWorkload, RunState},
};

/// The upper limit of the flags that count notifications or recipients.
const MAX_COUNT: u64 = 50_000_000;

#[expect(clippy::doc_markdown, reason = "shown as help, where brackets would be noise")]
#[derive(Debug, Args)]
#[command(mut_args(bench::in_summary(&["folder", "url", "people", "faults", "rate"])))]
pub(crate) struct BenchArgs {
    /// Notifications per call [default: 64, or 1 with --rate]
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(1..=MAX_COUNT))]
    batch: Option<u64>,
    /// Limit of notifications in flight; callers wait until there is capacity. No limit with --reminders
    #[arg(long, value_name = "N", default_value = "100k", value_parser = count_in::<u64>(1..=MAX_COUNT))]
    max_in_flight: u64,
    /// Number of recipients, of which 64 opt out and in again all the time
    #[arg(long, value_name = "N", default_value = "1M", value_parser = count_in::<u64>(1..=MAX_COUNT))]
    people: u64,
    /// Keep this many notifications of priority NORMAL waiting, and send one CRITICAL one with each call
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(1..=MAX_COUNT), conflicts_with = "reminders")]
    backlog: Option<u64>,
    /// Schedule all notifications for the same second
    #[arg(long)]
    reminders: bool,
    /// Failure rates of channels: 'later 10%, unknown 1%, hang 1%, refused 1%'; retries begin after 20 ms
    #[arg(long, value_name = "FAULTS")]
    faults: Option<Faults>,
    /// Store notifications in this directory, which must be new
    #[arg(long, value_name = "DIRECTORY")]
    folder: Option<PathBuf>,
    /// Store notifications on this server, like redis://127.0.0.1, redis-cluster://127.0.0.1:7000,
    /// kafka://127.0.0.1 or postgres://127.0.0.1; they are removed at the end
    #[arg(long, value_name = "URL", conflicts_with = "folder")]
    url: Option<String>,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// Sends notifications, and checks what became of them.
pub(crate) fn drive(args: &BenchArgs) -> anyhow::Result<ExitStatus> {
    args.check()?;
    let load = args.load();
    let run = args.run_args();
    let config = run.config(None).in_batches(load.batch);

    let runtime = Runtime::new()?;
    let ledger = Ledger::new(
        args.ledger_window(),
        args.faults.unwrap_or_default(),
        args.timed(),
    )
    .map_err(anyhow::Error::from_boxed)?;
    let (queue, remote) = runtime.block_on(args.open_queue())?;
    let state = Arc::new(RunState::new(load, queue, remote, ledger)?);

    let server = state.remote.as_ref().map(|remote| &remote.server);
    // The ceiling is the throughput of the server alone, which the report shows for comparison.
    let ceiling = server.and_then(|server| server.measure_ceiling(&config, load.batch, &runtime));

    let complete_report = |report: &mut Report| {
        // The workload sets `end` when it verifies the run.
        if let Some(end) = state.end.get() {
            args.add_flags(server, report);
            add_facts(&state, end, report);
        }
        if let Some(server) = server {
            report.facts.extend(runtime.block_on(server.memory()));
        }
        report.ceilings.extend(ceiling);
    };

    let workload = NotifyWorkload {
        state: Arc::clone(&state),
        durability: runtime.block_on(args.durability(server)),
        has_faults: args.faults.is_some(),
    };
    let status =
        binkit::measure("notification", &run, &config, workload, complete_report).and_then(|measured| {
            args.text.write(&run.output, measured, |_| {
                state.end.get().map(highlights).unwrap_or_default()
            })
        });

    // The queue is removed even if the run has failed.
    if let Some(remote) = &state.remote {
        runtime.block_on(remote.queue.remove())?;
    }
    status
}

impl BenchArgs {
    fn check(&self) -> Result<(), Usage> {
        self.run.check().map_err(Usage)?;
        self.run
            .require_real_time("messages are sent on a real clock")
            .map_err(Usage)?;

        if self.people <= TOGGLING_RECIPIENTS as u64 {
            return Err(Usage(format!("--people takes more than {TOGGLING_RECIPIENTS}")));
        }

        if self.load().batch as u64 > self.capacity() {
            return Err(Usage("--batch takes no more than --max-in-flight".to_owned()));
        }

        let fits_into_queue = self.run.duration.is_none() && self.run.requests <= MAX_COUNT;
        if self.reminders && !fits_into_queue {
            return Err(Usage(
                "--reminders takes up to 50M --requests, and no --duration".to_owned(),
            ));
        }
        Ok(())
    }

    fn load(&self) -> Load {
        const FULL_SPEED_BATCH: usize = 64;

        let batch = match self.batch {
            // Ahead of a backlog, each call sends one critical notification.
            _ if self.backlog.is_some() => 1,
            Some(batch) => batch as usize,
            // Batches would turn an even rate into bursts.
            None if self.run.rate.is_some() => 1,
            None => FULL_SPEED_BATCH,
        };

        Load {
            people: self.people,
            batch,
            backlog: self.backlog,
            reminders: self.reminders,
        }
    }

    /// The flags of the runner, with the default number of callers.
    fn run_args(&self) -> RunArgs {
        /// A stored queue writes one transaction after the other, with the calls that have come meanwhile. A few
        /// callers would leave these nearly empty.
        const CALLERS_WITH_BATCHES: usize = 64;

        if self.folder.is_none() && self.url.is_none() {
            return self.run.clone();
        }
        if self.load().batch == 1 {
            return binkit::defaults::concurrency_on_disk("notification", &self.run);
        }

        RunArgs {
            concurrency: self.run.concurrency.or(Some(CALLERS_WITH_BATCHES)),
            ..self.run.clone()
        }
    }

    fn timed(&self) -> Timed {
        const SAMPLE_EVERY: u64 = 64;

        if self.backlog.is_some() {
            return Timed::Critical;
        }
        let batch = self.load().batch as f64;
        Timed::OneIn(binkit::defaults::timing_interval(&self.run, batch, SAMPLE_EVERY))
    }

    /// What an accepted notification survives.
    async fn durability(&self, server: Option<&RemoteQueue>) -> Durability {
        match (server, &self.folder) {
            (Some(server), _) => server.durability().await,
            (None, Some(folder)) => binkit::folder::durability(folder),
            (None, None) => Durability::new(Survives::Nothing, "in memory"),
        }
    }

    /// The number of consecutive ids among which the ledger recognizes repeats, at one bit for each id and
    /// channel.
    fn ledger_window(&self) -> u64 {
        const MAX_WINDOW: u64 = 1 << 30;
        /// For notifications beyond `--requests`, such as those of a warm-up.
        const MARGIN: u64 = 1 << 23;

        // The notifications of a backlog are sent beside those that were requested.
        let is_count_unknown = self.run.duration.is_some() || self.backlog.is_some();
        if is_count_unknown {
            return MAX_WINDOW;
        }
        self.run.requests.saturating_add(MARGIN).min(MAX_WINDOW)
    }

    /// The most notifications of the load that may be in progress.
    fn capacity(&self) -> u64 {
        // All reminders wait in the queue at the same time.
        let in_flight = if self.reminders {
            self.run.requests.saturating_add(self.load().batch as u64)
        } else {
            self.max_in_flight
        };

        // A full backlog leaves room for as many notifications again, and for the batch that refills it.
        let for_backlog = self.backlog.map_or(0, |backlog| 2 * backlog + BACKLOG_BATCH);
        in_flight.max(for_backlog)
    }

    fn queue_settings(&self) -> Settings {
        let for_probes = if self.url.is_some() { probes::COUNT } else { 0 };

        Settings {
            capacity: (self.capacity() + for_probes) as usize,
            lifetime: LIFETIME,
            // The status of notifications that have ended is not kept.
            remembered: 0,
            ..Settings::default()
        }
    }

    /// Opens the queue in a directory, on a server, or else in memory.
    async fn open_queue(&self) -> anyhow::Result<(Arc<dyn Queue>, Option<Remote>)> {
        /// No other process wants this queue, so the lease can be long.
        const LEASE: Duration = Duration::from_secs(60);

        let settings = self.queue_settings();
        let clock: Arc<dyn Clock> = Arc::new(PreciseClock::new());

        if let Some(path) = &self.folder {
            let directory = backends::Disk::open(path).await?;
            let queue = Disk::open(directory, settings, clock).await?;
            return Ok((Arc::new(queue), None));
        }

        if let Some(url) = &self.url {
            // The name of a Kafka topic has no colons.
            let name = servers::run_name("bench").replace(':', "-");
            let server = RemoteQueue::connect(url, &name, LEASE).await?;
            let queue = server.options()?.settings(settings).clock(clock).open().await?;
            probes::add(&queue).await?;
            return Ok((Arc::new(queue.clone()), Some(Remote { server, queue })));
        }

        Ok((Arc::new(Memory::with(settings, clock)), None))
    }

    /// Adds the flags that decide what is measured.
    fn add_flags(&self, server: Option<&RemoteQueue>, report: &mut Report) {
        let backend = match server {
            Some(server) => server.scheme().as_str(),
            None if self.folder.is_some() => "disk",
            None => "memory",
        };

        report.add_flag("backend", backend);
        report.add_flag("people", self.people);
        report.add_flag("batch", self.load().batch);
        report.add_flag("max-in-flight", self.max_in_flight);
        report.add_optional_flag("backlog", self.backlog);
        report.add_switch("reminders", self.reminders);

        if let Some(faults) = self.faults {
            report.add_flag("faults", format!("{faults:?}"));
        }
    }
}

/// Adds the final counts of the queue, and how long messages have waited.
fn add_facts(state: &RunState, end: &FinalState, report: &mut Report) {
    let ledger = &state.ledger;
    // The lower bound avoids a division by zero.
    let sent_per_s = end.measured.sent as f64 / end.elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let marked_repeats = ledger.marked_repeats.load(Ordering::Relaxed);

    report.add_fact(
        Label::new("sent", "sent"),
        format!("{}, {}/s", grouped(end.measured.sent), quantity(sent_per_s)),
    );
    report.add_fact(
        Label::new("opted_out", "not wanted").shown_as("dropped by preferences"),
        grouped(end.measured.dropped),
    );
    report.add_fact(
        Label::new("failed_attempts", "failed attempts"),
        grouped(end.measured.failed_attempts),
    );
    report.add_fact(
        Label::new("duplicates", "repeated, and marked").shown_as("marked duplicates"),
        grouped(marked_repeats),
    );
    report.add_fact(
        Label::new("dead_letters", "dead letters"),
        grouped(end.measured.dead),
    );

    // The wait of a reminder is the time by which it is late.
    let wait_name = if state.load.reminders {
        Label::new("reminder_delay", "late").shown_as("delay of reminders")
    } else {
        Label::new("wait", "wait of all").shown_as("wait until sent, all priorities")
    };
    for (label, wait) in [
        (
            Label::new("critical_wait", "wait of CRITICAL").shown_as("wait until sent, critical only"),
            &ledger.critical_wait,
        ),
        (wait_name, &ledger.sampled_wait),
    ] {
        report.facts.extend(Fact::of_stages([(label, wait)]));
        report.stages.extend(wait.report(label.name()));
    }
}

/// The results that lead the report.
fn highlights(end: &FinalState) -> Vec<Highlight> {
    let unwanted = format!(
        "messages; recipients opted out of {} more",
        grouped(end.measured.dropped)
    );
    let attempts = format!(
        "messages given up on; {} attempts failed",
        count_or_no(end.measured.failed_attempts)
    );
    vec![
        Highlight::new("sent", grouped(end.measured.sent), unwanted),
        Highlight::new("dead letters", grouped(end.measured.dead), attempts),
    ]
}
