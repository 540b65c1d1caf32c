//! Runs a job in ten minutes, even if the process restarts: `delayed_job [STORAGE [SECONDS]]`.
//! It runs until Ctrl-C or `SIGTERM`.
//!
//! The job carries its time, and the handler postpones it until then. This has three limits:
//!
//! - Waiting jobs stay in the consumer's buffer, which by default holds 262,144 records or 128 MiB
//!   (`Options::max_buffered`, `max_buffered_bytes`). Once it is full, later jobs wait even if they are due.
//! - Kafka deletes a waiting job after the topic's retention time.
//! - The alert `StreamBacklogIsOld` fires once a record has waited for 15 minutes. Give delayed jobs their own
//!   stream, and raise the threshold for it.
//!
//! Needs `streams` (features `json`, `tracing`, and `disk` or a server), `anyhow`, `serde` (`derive`),
//! `tokio` (`full`), `tracing` and `tracing-subscriber`.

#![expect(clippy::print_stdout, reason = "an example")]
#![expect(clippy::disallowed_methods, reason = "processes share only the wall clock")]

use std::{
    env, io,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use streams::{Backend, Consumer, Delivery, ErrorKind, HandlerError, HandlerResult, Options, Record, Stream};
use tokio::signal::{ctrl_c, unix};

#[derive(Serialize, Deserialize)]
struct Reminder {
    due: SystemTime,
    text: String,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // A consumer waits out an outage of its store, so without logs you would see nothing.
    tracing_subscriber::fmt().with_writer(io::stderr).init();

    // Docker, Kubernetes and systemd send `SIGTERM`, which `ctrl_c` does not catch.
    let mut terminate = unix::signal(unix::SignalKind::terminate())?;
    let stop = async {
        tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
    };

    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let seconds: u32 = env::args().nth(2).map_or(Ok(600), |text| text.parse())?;
    let backend = Backend::open(&storage).await?;
    let reminders = streams::open(&backend, "reminders").await?;

    // Stands in for your request handlers. Do not share a key between jobs, or the later ones wait too.
    let reminder = Reminder {
        due: SystemTime::now() + Duration::from_secs(seconds.into()),
        text: format!("{seconds} s have passed"),
    };
    reminders.append_one(Record::from_json(&reminder)?).await?;
    println!("scheduled a reminder in {seconds} s");

    let worker = Consumer::join(&reminders, "workers", Options::new().parallel(16)).await?;

    // A `Timeout` is normal in a deployment: the next worker gets the unfinished jobs.
    match worker.process_until(stop, remind).await {
        Err(error) if error.kind() == ErrorKind::Timeout => tracing::warn!("the worker stopped: {error}"),
        result => result?,
    }
    Ok(backend.close().await?)
}

async fn remind(delivery: Delivery) -> HandlerResult {
    let reminder: Reminder = delivery.json()?;

    // Postponing uses no attempt. `SystemTime` ignores Tokio's paused clock, so pass your own clock in tests.
    if let Ok(left) = reminder.due.duration_since(SystemTime::now()) {
        return Err(HandlerError::not_sent("not due yet", left));
    }

    // Stands in for your job. `streams::drop_key` cancels a job that has its own key, but it can come too late,
    // so check here whether the job is still needed.
    println!("reminder: {}", reminder.text);
    Ok(())
}
