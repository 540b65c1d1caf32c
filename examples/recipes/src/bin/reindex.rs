//! Reindexes a document once after many edits: `reindex [STORAGE]`. It runs until Ctrl-C or `SIGTERM`.
//!
//! Each edit queues a job, and the worker skips the copies of a job that is still waiting. An edit during a run
//! causes one more run, so the index always catches up. This saves work, but a job can still run more than once.
//!
//! Needs `streams` (features `json`, `tracing`, and `disk` or a server), `anyhow`, `serde` (`derive`),
//! `tokio` (`full`), `tracing` and `tracing-subscriber`.

#![expect(clippy::print_stdout, reason = "an example")]

use std::{
    env, io,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use streams::{Backend, Consumer, Delivery, ErrorKind, HandlerResult, Options, Record, Stream};
use tokio::signal::{ctrl_c, unix};

/// The job only names its document. With a version or a time in it, no two jobs would be copies.
#[derive(Serialize, Deserialize)]
struct Reindex {
    document: u64,
}

/// Stands in for the document in your database.
static VERSION: AtomicU64 = AtomicU64::new(0);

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
    let backend = Backend::open(&storage).await?;
    let jobs = streams::open(&backend, "reindex").await?;

    // Stands in for your request handlers. Commit the edit before you queue its job, or the run may miss the edit.
    // On PostgreSQL, `PostgresStream::enqueue_tx` commits both together, so that a crash cannot lose the job.
    let document = 7;
    for _ in 0..100 {
        VERSION.fetch_add(1, Ordering::SeqCst);
        let job = Record::from_json(&Reindex { document })?;
        jobs.append_one(job.with_key(document.to_string())).await?;
    }

    let options = Options::new().skip_copies().parallel(16);
    let worker = Consumer::join(&jobs, "indexers", options).await?;

    // A `Timeout` is normal in a deployment: the next worker gets the unfinished jobs.
    match worker.process_until(stop, reindex).await {
        Err(error) if error.kind() == ErrorKind::Timeout => tracing::warn!("the worker stopped: {error}"),
        result => result?,
    }

    println!("skipped {} copies", worker.stats().skipped);
    Ok(backend.close().await?)
}

async fn reindex(delivery: Delivery) -> HandlerResult {
    let Reindex { document } = delivery.json()?;

    // Read the current state from the primary. A replica or a cache may lack the edits whose jobs were skipped.
    let version = VERSION.load(Ordering::SeqCst);

    // Stands in for your search engine.
    tokio::time::sleep(Duration::from_millis(100)).await;
    println!("indexed version {version} of document {document}");
    Ok(())
}
