//! Sends a batch of calls no faster than a partner's quota allows: `pace_calls [STORAGE]`.
//!
//! Needs `rate_limiter` (features `redis`, `wait`), `anyhow` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, time::Duration};

use anyhow::{Context, ensure};
use rate_limiter::{Backend, RateLimiter, Retry, SharedLimiter};
use tokio::{task::JoinSet, time::Instant};

/// Bounds the calls that wait or run at once, because a huge batch could overload the limiter's store.
const MAX_TASKS: usize = 16;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let backend = Backend::open(&storage).await?;

    // Without `burst 1`, the bucket starts with 50 tokens, so the first second has up to 100 calls. With it, you
    // stay below the quota, because a late call is never made up for.
    let limiter = RateLimiter::open(&backend, "partners", "50/s burst 1").await?;

    let start = Instant::now();
    let mut orders = 0..30;
    let mut tasks = JoinSet::new();
    let mut errors = Vec::new();
    loop {
        for order in orders.by_ref().take(MAX_TASKS - tasks.len()) {
            tasks.spawn(ship(limiter.clone(), order, start));
        }

        // Returning at the first error would cancel the calls that are in progress.
        match tasks.join_next().await {
            Some(result) => errors.extend(result?.err()),
            None => break,
        }
    }

    ensure!(errors.is_empty(), "some orders were not shipped: {errors:?}");
    Ok(())
}

async fn ship(limiter: SharedLimiter, order: u32, start: Instant) -> anyhow::Result<()> {
    loop {
        match limiter.wait("carrier", 1, Duration::MAX).await {
            // Wait until the store is back. Otherwise a short outage would fail the rest of the batch at once.
            Err(error) if error.retry() != Retry::Never => {
                println!("waiting for the store: {error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            result => break result.with_context(|| format!("order {order}"))?,
        }
    }

    // Stands in for your call to the partner, which needs a timeout. If you retry the call, wait again.
    println!("{} ms: shipped order {order}", start.elapsed().as_millis());
    Ok(())
}
