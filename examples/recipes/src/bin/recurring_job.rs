//! Runs a job every night, once for all processes: `recurring_job [STORAGE [CRON [TIME_ZONE]]]`.
//! It runs until Ctrl-C or `SIGTERM`.
//!
//! Every process queues each run, and an inbox skips the copies.
//!
//! - A run that was missed, or that fails, is tried until the next one is due, but for at most `MAX_DELAY`.
//!   Then it is skipped. The very first start also makes up for such a run, and so does a changed schedule.
//! - A run that takes longer than the `ack_timeout` of an hour is cancelled.
//! - If summer time skips 02:30, a job with that time runs at 03:00. If 02:30 comes twice, it runs once.
//! - Write weekdays as names, such as `MON-FRI`. Here 1 is Monday, but in apalis-cron and fang it is Sunday.
//!
//! Needs `streams` (features `json`, `tracing`, and `redis` or `postgres`), `anyhow`, `croner` (`jiff`), `jiff`,
//! `tokio` (`full`), `tracing` and `tracing-subscriber`.

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, io, time::Duration};

use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule},
};
use jiff::{Timestamp, tz::TimeZone};
use streams::{
    Backend, Consumer, Delivery, ErrorKind, HandlerResult, Inbox, Options, Record, SharedStream, Stream,
    inbox::{Id, SharedInboxStore},
};
use tokio::signal::{ctrl_c, unix};

const HOUR: Duration = Duration::from_secs(3_600);

/// How late a run may start.
const MAX_DELAY: Duration = HOUR;

#[derive(Clone)]
pub(crate) struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    pub(crate) fn new(cron: &str, zone: &str) -> anyhow::Result<Self> {
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
        let cron = parser.build().parse(cron)?;
        let zone = TimeZone::get(zone)?;

        // Rejects a date that never comes, such as 30 February.
        cron.find_next_occurrence(&Timestamp::now().to_zoned_datetime(zone.clone()), true)?;
        Ok(Self { cron, zone })
    }

    /// Returns the scheduled time of the run that may start at `now`. All processes get the same result.
    pub(crate) fn due(&self, now: Timestamp) -> Option<Timestamp> {
        let local = now.to_zoned_datetime(self.zone.clone());
        let latest = self.cron.find_previous_occurrence(&local, true).ok()?.timestamp();
        (now <= latest + MAX_DELAY).then_some(latest)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();

    // Docker, Kubernetes and systemd send `SIGTERM`, which `ctrl_c` does not catch.
    let mut terminate = unix::signal(unix::SignalKind::terminate())?;
    let stop = async {
        tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
    };

    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let cron = env::args().nth(2).unwrap_or("30 2 * * *".into());
    let zone = env::args().nth(3).unwrap_or("Europe/Berlin".into());
    let schedule = Schedule::new(&cron, &zone)?;

    // Give each job its own stream and inbox. The inbox must remember a run for as long as it is due.
    let backend = Backend::open(&storage).await?;
    let runs = streams::open(&backend, "cleanups").await?;
    let done = Inbox::new(SharedInboxStore::open(&backend, "cleanups", MAX_DELAY + 24 * HOUR).await?);

    let options = Options::new()
        // The default cancels a job after 30 s.
        .ack_timeout(HOUR)
        // A failed run has only `MAX_DELAY` left, so it cannot afford pauses of five minutes.
        .retry_backoff(Duration::from_secs(1), Duration::from_secs(60));
    let worker = Consumer::join(&runs, "workers", options).await?;
    println!("scheduled for {cron} in {zone}");

    let timer = tokio::spawn(queue_runs(schedule.clone(), runs));
    let handler = |run| run_once(&schedule, &done, run);

    // A `Timeout` is normal in a deployment: the next worker gets the unfinished jobs.
    match worker.process_until(stop, handler).await {
        Err(error) if error.kind() == ErrorKind::Timeout => tracing::warn!("the worker stopped: {error}"),
        result => result?,
    }
    timer.abort();
    Ok(backend.close().await?)
}

async fn queue_runs(schedule: Schedule, runs: SharedStream) {
    let mut queued = Timestamp::MIN;
    loop {
        if let Some(time) = schedule.due(Timestamp::now()).filter(|time| *time != queued) {
            // With one key, a run waits for the previous one.
            let record = Record::new(time.as_second().to_string()).with_key("cleanup");
            match runs.append_one(record).await {
                Ok(_) => queued = time,
                Err(error) => tracing::warn!(%error, "failed to queue a run, and will try again"),
            }
        }

        // Unlike one long sleep, this notices when the clock is set or the machine was suspended.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn run_once(schedule: &Schedule, done: &Inbox<SharedInboxStore>, run: Delivery) -> HandlerResult {
    let time = Timestamp::from_second(run.json()?)?;
    let job = async {
        // The process that queued the run may have another schedule, or a clock that is ahead.
        let now = Timestamp::now();
        let is_superseded = schedule.due(now).is_some_and(|latest| latest > time);
        if now <= time + MAX_DELAY && !is_superseded {
            return clean_up(time).await;
        }

        tracing::warn!(%time, "skipped a run that is too late");
        Ok(())
    };

    done.process(Id::from_text(&time.to_string()), job).await?;
    Ok(())
}

/// Stands in for your job. It starts over if a crash or a shutdown interrupts it, so make it idempotent.
async fn clean_up(time: Timestamp) -> HandlerResult {
    tokio::time::sleep(Duration::from_millis(100)).await;
    println!("cleaned up for {time}");
    Ok(())
}
