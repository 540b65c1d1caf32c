//! A queue of typed jobs, with retries, dead letters and a graceful shutdown: `job_queue [STORAGE [SECONDS]]`.
//! It runs until Ctrl-C or `SIGTERM`. To see a shutdown interrupt a job, let each take 25 seconds.
//!
//! Needs `streams` (features `json`, `tracing`, and `disk` or a server), `anyhow`, `serde` (`derive`),
//! `tokio` (`full`), `tracing` and `tracing-subscriber`.

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, io, time::Duration};

use serde::{Deserialize, Serialize};
use streams::{
    Backend, Consumer, DeadLetters, Delivery, ErrorKind, HandlerError, HandlerResult, Options, Record, Stream,
};
use tokio::signal::{ctrl_c, unix};

#[derive(Debug, Serialize, Deserialize)]
struct SendInvoice {
    order: u64,
    email: String,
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
    let seconds = env::args().nth(2).map_or(Ok(0.5), |text| text.parse())?;
    let send_time = Duration::try_from_secs_f64(seconds)?;
    let backend = Backend::open(&storage).await?;
    let jobs = streams::open(&backend, "invoices").await?;

    // Stands in for your request handlers. Jobs with the same key run in order.
    for (order, email) in [(1, "nowhere".into()), (2, "ann@example.org".into())] {
        let record = Record::from_json(&SendInvoice { order, email })?;
        jobs.append_one(record.with_key("customer-7")).await?;
    }

    let options = Options::new()
        .parallel(16)
        // Other jobs wait while a worker drains, so give longer jobs their own stream. Those also need an
        // `ack_timeout` above the default of 30 s.
        .drain(Duration::from_secs(20));
    let worker = Consumer::join(&jobs, "mailers", options).await?;
    let handler = |delivery| send_invoice(delivery, send_time);

    // A `Timeout` is normal in a deployment: the next worker gets the unfinished jobs.
    match worker.process_until(stop, handler).await {
        Err(error) if error.kind() == ErrorKind::Timeout => tracing::warn!("the worker stopped: {error}"),
        result => result?,
    }

    // Once you have fixed the cause, `redrive` sends these back. One may be here because it cannot be parsed.
    let dead = jobs.dead_letters().await?;
    for letter in DeadLetters::new(&dead, &jobs).list(100, |_| true).await? {
        let job = letter.record.json::<SendInvoice>();
        println!("dead letter {job:?}: {}", letter.origin.reason);
    }
    Ok(backend.close().await?)
}

async fn send_invoice(delivery: Delivery, send_time: Duration) -> HandlerResult {
    let SendInvoice { order, email } = delivery.json()?;
    if !email.contains('@') {
        return Err(HandlerError::permanent("not an email address"));
    }

    // Stands in for your mail provider. A crash repeats the job, so pass `order` as an idempotency key.
    println!("sending invoice {order}");
    tokio::time::sleep(send_time).await;
    println!("sent invoice {order}");
    Ok(())
}
