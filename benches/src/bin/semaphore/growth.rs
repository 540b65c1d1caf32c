//! How the cost of a request on a server grows with the permits and the waiters of its key.

use std::time::Duration;

use bench::BoxError;
use peers::server::{self, timed};
use rate_limiter::{Backend, Semaphore};
use tokio::task::JoinSet;

/// With ten times the permits or waiters, a request may take ten times as long.
const BAR: f64 = 0.1;
const REQUESTS: u64 = 200;

const KEY: &str = "upstream";
/// No renewal falls into a measurement.
const LEASE: Duration = Duration::from_mins(10);

/// Prints the rows of the server at `url`, and returns whether they meet the bar.
pub(crate) async fn measure(url: &str, rounds: u32) -> Result<bool, BoxError> {
    // These stand for two processes.
    let backends = [Backend::open(url).await?, Backend::open(url).await?];
    let scheme = url.split(':').next().unwrap_or_default();

    let mut met = true;
    for (what, few, many) in [
        ("100 and 10 permits", (10, 10), (100, 100)),
        ("600 and 60 permits", (60, 60), (600, 600)),
        ("10,000 and 1,000 waiters", (10, 1_000), (10, 10_000)),
    ] {
        let with_many = async || rate(&backends, many).await;
        let with_few = async || rate(&backends, few).await;
        met &= server::compare(&format!("{scheme}, {what}"), rounds, BAR, with_many, with_few).await?;
    }
    Ok(met)
}

/// Returns the requests per second of a process that has the `waiters`, while another holds all permits.
async fn rate([first, second]: &[Backend; 2], (limit, waiters): (u32, u32)) -> Result<f64, BoxError> {
    let holder = Semaphore::open(first, "growth", limit).await?.lease(LEASE)?;
    let waiter = Semaphore::open(second, "growth", limit).await?.lease(LEASE)?;

    let mut takers = JoinSet::new();
    for _ in 0..limit {
        let holder = holder.clone();
        takers.spawn(async move { holder.try_acquire(KEY).await });
    }
    let permits = takers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;

    let mut waiting = JoinSet::new();
    for _ in 0..waiters {
        let waiter = waiter.clone();
        waiting.spawn(async move { waiter.acquire(KEY, LEASE).await });
    }
    // The runtime has one thread, so this task runs after the waiters have begun.
    tokio::spawn(async {}).await?;
    waiter.held(KEY).await?;

    // Each request also polls for the waiters.
    let requests = async {
        for _ in 0..REQUESTS {
            waiter.held(KEY).await?;
        }
        Ok(())
    };
    let rate = timed(REQUESTS, requests).await?;
    if waiting.try_join_next().is_some() {
        return Err("a waiter has not waited".into());
    }

    waiting.shutdown().await;
    waiter.held(KEY).await?;
    drop(permits);
    holder.held(KEY).await?;
    Ok(rate)
}
