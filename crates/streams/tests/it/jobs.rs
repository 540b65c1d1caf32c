//! Jobs in memory, on a paused clock: what takes too long or is too precise for a server. This file has the helpers.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use streams::{
    Backend, Delivery, Options,
    jobs::{Job, JobId, Jobs, Status, Worker},
};
use tokio::{sync::mpsc, time::Instant};

use crate::link::pass;

mod attempts;
mod calls;
#[cfg(feature = "cron")]
mod cron;
mod health;
#[cfg(feature = "metrics-0_25")]
mod metrics;
mod periods;
mod schedules;
mod workers;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const WEEK: Duration = Duration::from_hours(7 * 24);

/// A job that takes this many seconds.
#[derive(Serialize, Deserialize)]
struct Work(u32);

impl Job for Work {
    const KIND: &str = "work";
}

/// The time at which a handler has ended, and its delivery.
type Done = mpsc::Receiver<(Instant, Delivery)>;

async fn open() -> (Backend, Jobs) {
    let backend = Backend::open("memory:").await.unwrap();
    let jobs = Jobs::open(&backend, "shop").await.unwrap();
    (backend, jobs)
}

fn worker(jobs: &Jobs, options: Options) -> (Worker, Done) {
    let (sender, done) = mpsc::channel(20_000);
    let worker = jobs.worker().on_with(options, move |Work(seconds), delivery| {
        let sender = sender.clone();
        async move {
            pass(seconds * SECOND).await;
            Ok(sender.send((Instant::now(), delivery)).await?)
        }
    });
    (worker, done)
}

/// The seconds after `start` at which the jobs so far have ended.
fn ends(done: &mut Done, start: Instant) -> Vec<u64> {
    std::iter::from_fn(|| done.try_recv().ok())
        .map(|(end, _)| (end - start).as_secs())
        .collect()
}

/// The deliveries of the jobs that have ended so far.
fn deliveries(done: &mut Done) -> Vec<Delivery> {
    std::iter::from_fn(|| done.try_recv().ok())
        .map(|(_, delivery)| delivery)
        .collect()
}

async fn status(jobs: &Jobs, id: JobId) -> Option<Status> {
    jobs.job::<Work>(id).status().await.unwrap()
}
