//! Runs jobs now, later and on a schedule, until Ctrl-C or `SIGTERM`: `job_queue [STORAGE [SECONDS [CRON]]]`.
//!
//! Needs `streams` (features `cron`, and `disk` or a server), `anyhow`, `serde` (`derive`), `tokio` (`full`) and
//! `tracing-subscriber`.

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, io, time::Duration};

use serde::{Deserialize, Serialize};
use streams::{
    Backend, Delivery, HandlerError, HandlerResult,
    jobs::{Job, Jobs, Schedule},
};

#[derive(Serialize, Deserialize)]
struct Remind(String);

impl Job for Remind {
    const KIND: &str = "remind";
}

#[derive(Serialize, Deserialize)]
struct Reindex(String);

impl Job for Reindex {
    const KIND: &str = "reindex";
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // A worker waits out an outage of its store, so without logs you would see nothing.
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let stop = streams::shutdown_signal();

    let argument = |index, default: &str| env::args().nth(index).unwrap_or(default.into());
    let delay = Duration::from_secs(argument(2, "600").parse()?);
    let nightly = Schedule::cron(&argument(3, "30 2 * * *"), "Europe/Berlin")?;
    let backend = Backend::open(&argument(1, "memory:")).await?;
    let jobs = Jobs::open(&backend, "shop").await?;

    // Stands in for your request handlers.
    jobs.push(&Remind("nowhere".into())).await?;
    jobs.push(&Remind("ann@example.org".into())).after(delay).await?;

    // Each edit replaces the scheduled job, so the page is indexed once, a second after its last edit.
    for _edit in 0..100 {
        let push = jobs.push(&Reindex("/tea".into()));
        push.unique("/tea").after(Duration::from_secs(1)).await?;
    }

    let worker = jobs.worker().on(remind).on(reindex);
    let worker = worker.repeat(nightly, Reindex("/offers".into()));
    worker.run_until(stop).await?;

    println!("dead reminders: {}", jobs.counts::<Remind>().await?.dead);
    Ok(backend.close().await?)
}

/// Stands in for your mail provider. A crash repeats a job, so pass it an idempotency key.
async fn remind(Remind(email): Remind, _: Delivery) -> HandlerResult {
    // After this error, the job is dead at once. Other errors are retried.
    if !email.contains('@') {
        return Err(HandlerError::permanent("not an email address"));
    }
    println!("reminded {email}");
    Ok(())
}

/// Stands in for your search engine. Read the page from the primary, because a replica may lack the last edit.
async fn reindex(Reindex(page): Reindex, _: Delivery) -> HandlerResult {
    println!("indexed {page}");
    Ok(())
}
