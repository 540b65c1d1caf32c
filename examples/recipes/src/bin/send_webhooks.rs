//! Sends webhooks in order for each endpoint, and retries them for three days: `send_webhooks [STORAGE [URL]]`.
//! It runs until Ctrl-C or `SIGTERM`. If customers choose the URLs, send through a proxy that blocks your
//! internal addresses (`ALL_PROXY`).
//!
//! Needs `streams` (features `json`, `tracing`, and `disk` or a server), `anyhow`, `reqwest`, `serde` (`derive`),
//! `tokio` (`full`), `tracing` and `tracing-subscriber`.

use std::{collections::HashMap, env, io, sync::Arc, time::Duration};

use reqwest::{Client, StatusCode, header::RETRY_AFTER, redirect::Policy};
use serde::{Deserialize, Serialize};
use streams::{Backend, Consumer, Delivery, ErrorKind, HandlerError, HandlerResult, Options, Record, Stream};
use tokio::signal::{ctrl_c, unix};
use tokio::sync::{Mutex, Semaphore};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);

/// The requests that each tenant may still start.
type Slots = Mutex<HashMap<u64, Arc<Semaphore>>>;

#[derive(Serialize, Deserialize)]
struct Webhook {
    id: String,
    tenant: u64,
    url: String,
    body: String,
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

    let backend = Backend::open(&env::args().nth(1).unwrap_or("memory:".into())).await?;
    let webhooks = streams::open(&backend, "webhooks").await?;

    // Stands in for your request handlers.
    if let Some(url) = env::args().nth(2) {
        let webhook = Webhook {
            id: "order-7-paid".into(),
            tenant: 1,
            url,
            body: "paid".into(),
        };
        let record = Record::from_json(&webhook)?.with_key(webhook.url);
        webhooks.append_one(record.with_max_age(3 * DAY)).await?;
    }

    let options = Options::new()
        .parallel(256)
        // The delay doubles from 5 s to a day, so these attempts take about three days.
        .attempts(17)
        .retry_backoff(5 * SECOND, DAY)
        // A request can take 10 s, and would be sent again if a shutdown interrupted it.
        .drain(15 * SECOND);
    let sender = Consumer::join(&webhooks, "senders", options).await?;

    // Following a redirect can turn the POST into a GET, whose success would hide that the body was lost.
    let client = Client::builder().redirect(Policy::none()).build()?;
    let slots = Slots::default();
    let handler = |delivery| send(&client, &slots, delivery);

    // A `Timeout` is normal in a deployment: the next worker gets the unfinished jobs.
    match sender.process_until(stop, handler).await {
        Err(error) if error.kind() == ErrorKind::Timeout => tracing::warn!("the worker stopped: {error}"),
        result => result?,
    }
    Ok(backend.close().await?)
}

async fn send(client: &Client, slots: &Slots, delivery: Delivery) -> HandlerResult {
    let webhook: Webhook = delivery.json()?;

    // A tenant gets 16 of the 256 handlers, so its hanging endpoints do not delay other tenants. Do not wait
    // for a slot, because that would occupy a handler too.
    let new_tenant = || Arc::new(Semaphore::new(16));
    let tenant = Arc::clone(
        slots
            .lock()
            .await
            .entry(webhook.tenant)
            .or_insert_with(new_tenant),
    );
    let Ok(_slot) = tenant.try_acquire() else {
        return Err(HandlerError::not_sent("the tenant is busy", SECOND));
    };

    let request = client.post(webhook.url).header("webhook-id", webhook.id);
    let response = request.body(webhook.body).timeout(10 * SECOND).send().await?;
    let retry_after = response.headers().get(RETRY_AFTER);
    let seconds = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());

    match (response.status(), seconds) {
        (status, _) if status.is_success() => Ok(()),
        (status @ StatusCode::GONE, _) => Err(HandlerError::permanent(status)),
        (status @ StatusCode::TOO_MANY_REQUESTS, Some(seconds)) => {
            let delay = Duration::from_secs(seconds).clamp(SECOND, DAY);
            Err(HandlerError::transient(status).with_retry_after(delay))
        }
        (status, _) => Err(HandlerError::transient(status)),
    }
}
