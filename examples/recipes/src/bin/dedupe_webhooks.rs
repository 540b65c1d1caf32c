//! Skips webhooks that you have already handled: `dedupe_webhooks [STORAGE]`.
//!
//! A crash between your work and the inbox's write repeats the work. If the work is a transaction in
//! PostgreSQL, `PostgresInbox::once_tx` (for sqlx) or `once_in` (for tokio-postgres) closes that gap.
//!
//! Needs `streams` (feature `disk`, `redis` or `postgres`), `anyhow` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, sync::Arc, time::Duration};

use streams::{
    Backend, Error, Inbox,
    inbox::{Id, SharedInboxStore},
};
use tokio::time::{sleep, timeout};

/// Call this from your route, after you have verified the sender's signature. Answer `Ok` with 200, also for a
/// duplicate. Answer an error with 503, so that the sender tries again.
async fn receive(
    inbox: &Arc<Inbox<SharedInboxStore>>,
    webhook_id: &str,
    work: impl Future<Output = streams::Result<()>> + Send + 'static,
) -> anyhow::Result<()> {
    let inbox = Arc::clone(inbox);
    let id = Id::from_text(webhook_id);

    // A server drops your handler when the sender disconnects. Without a task, that could stop the call after
    // the work has taken effect, but before the id is stored.
    tokio::spawn(async move { inbox.once(id, work).await }).await??;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let backend = Backend::open(&storage).await?;

    // Give each sender its own inbox, and keep ids for longer than it retries.
    let retention = Duration::from_secs(7 * 86_400);
    let store = SharedInboxStore::open(&backend, "payments", retention).await?;
    let inbox = Arc::new(Inbox::new(store));
    let deliver = |id| receive(&inbox, id, credit(id));

    // Two copies arrive at once.
    tokio::try_join!(deliver("evt_1"), deliver("evt_1"))?;

    // The first copy fails, so the second is no duplicate.
    let outage = async { Err(Error::transient("the database is down")) };
    if receive(&inbox, "evt_2", outage).await.is_err() {
        deliver("evt_2").await?;
    }

    // The sender gives up on the first copy while you are handling it.
    _ = timeout(Duration::from_millis(10), deliver("evt_3")).await;
    deliver("evt_3").await?;
    Ok(backend.close().await?)
}

/// Stands in for your work. Convert your errors with `map_err(Error::transient)`.
async fn credit(webhook_id: &str) -> streams::Result<()> {
    println!("credited {webhook_id}");
    sleep(Duration::from_millis(50)).await;
    Ok(())
}
