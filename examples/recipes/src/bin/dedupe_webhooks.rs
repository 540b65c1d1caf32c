//! Verifies webhooks, and skips those that you have already handled: `dedupe_webhooks [STORAGE [ADDRESS]]`.
//! With an address, it receives [Standard Webhooks](https://www.standardwebhooks.com) that are signed with
//! `WEBHOOK_SECRET`, such as those of `send_webhooks`. Without one, it plays through three kinds of duplicates.
//!
//! A crash between your work and the inbox's write repeats the work. If the work is a transaction in
//! PostgreSQL, `PostgresInbox::once_tx` (for sqlx) or `once_in` (for tokio-postgres) closes that gap.
//!
//! Needs `streams` (feature `disk`, `redis` or `postgres`), `anyhow`, `axum`, `base64`, `jiff`, `ring` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, sync::Arc, time::Duration};

use anyhow::Context;
use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use ring::hmac;
use streams::{
    Backend, Error, Inbox,
    inbox::{Id, SharedInboxStore},
};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

/// Returns the id of a webhook if its signature is valid and recent. Pass the body as it came, without parsing it.
fn verify<'a>(secret: &hmac::Key, headers: &'a HeaderMap, body: &[u8]) -> Option<&'a str> {
    let header = |name| headers.get(name)?.to_str().ok();
    let (id, timestamp) = (header("webhook-id")?, header("webhook-timestamp")?);

    // Otherwise, a recorded request could be replayed once the inbox has forgotten its id.
    if Timestamp::now().as_second().abs_diff(timestamp.parse().ok()?) > 5 * 60 {
        return None;
    }

    // While a sender changes its secret, it sends a signature for each. `hmac::verify` compares in constant time.
    let signed = [format!("{id}.{timestamp}.").as_bytes(), body].concat();
    let is_valid = header("webhook-signature")?
        .split(' ')
        .filter_map(|signature| BASE64_STANDARD.decode(signature.strip_prefix("v1,")?).ok())
        .any(|signature| hmac::verify(secret, &signed, &signature).is_ok());
    is_valid.then_some(id)
}

/// Does the work of a verified webhook, unless it is a duplicate.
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
    let retention = Duration::from_hours(7 * 24);
    let store = SharedInboxStore::open(&backend, "payments", retention).await?;
    let inbox = Arc::new(Inbox::new(store));

    match env::args().nth(2) {
        Some(address) => serve(inbox, &address).await?,
        None => play_duplicates(&inbox).await?,
    }
    Ok(backend.close().await?)
}

async fn serve(inbox: Arc<Inbox<SharedInboxStore>>, address: &str) -> anyhow::Result<()> {
    let secret = env::var("WEBHOOK_SECRET").context("WEBHOOK_SECRET")?;
    let secret = BASE64_STANDARD.decode(secret.trim_start_matches("whsec_"))?;
    anyhow::ensure!(secret.len() >= 24, "WEBHOOK_SECRET needs at least 24 bytes");
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret);

    let route = async move |headers: HeaderMap, body: Bytes| {
        let Some(id) = verify(&secret, &headers, &body) else {
            return StatusCode::UNAUTHORIZED;
        };

        // A duplicate gets 200 too. After an error, the sender tries again.
        match receive(&inbox, id, credit(id.to_owned())).await {
            Ok(()) => StatusCode::OK,
            Err(error) => {
                println!("{id} failed: {error}");
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    };

    let listener = TcpListener::bind(address).await?;
    println!("receiving at http://{}/webhooks", listener.local_addr()?);
    let server = axum::serve(listener, Router::new().route("/webhooks", post(route)));
    Ok(server.with_graceful_shutdown(streams::shutdown_signal()).await?)
}

async fn play_duplicates(inbox: &Arc<Inbox<SharedInboxStore>>) -> anyhow::Result<()> {
    let deliver = |id: &'static str| receive(inbox, id, credit(id.to_owned()));

    // Two copies arrive at once.
    tokio::try_join!(deliver("evt_1"), deliver("evt_1"))?;

    // The first copy fails, so the second is no duplicate.
    let outage = async { Err(Error::transient("the database is down")) };
    if receive(inbox, "evt_2", outage).await.is_err() {
        deliver("evt_2").await?;
    }

    // The sender gives up on the first copy while you are handling it.
    _ = timeout(Duration::from_millis(10), deliver("evt_3")).await;
    deliver("evt_3").await
}

/// Stands in for your work. Convert your errors with `map_err(Error::transient)`.
async fn credit(webhook_id: String) -> streams::Result<()> {
    println!("credited {webhook_id}");
    sleep(Duration::from_millis(50)).await;
    Ok(())
}
