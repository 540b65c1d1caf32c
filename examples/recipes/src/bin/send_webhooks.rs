//! Sends webhooks in order for each endpoint, and retries them for three days: `send_webhooks [STORAGE [URL]]`.
//! It runs until Ctrl-C or `SIGTERM`. If customers choose the URLs, send through a proxy that blocks your
//! internal addresses (`ALL_PROXY`).
//!
//! Requests follow [Standard Webhooks](https://www.standardwebhooks.com), so receivers can verify them with its
//! libraries, or as in `dedupe_webhooks`. To try that, give both recipes the same secret:
//! `export WEBHOOK_SECRET=whsec_$(openssl rand -base64 32)`.
//!
//! Needs `streams` (features `json`, `tracing`, and `disk` or a server), `anyhow`, `base64`, `jiff`, `reqwest`,
//! `ring`, `serde` (`derive`), `tokio` (`full`), `tracing` and `tracing-subscriber`.

use std::{
    collections::{HashMap, HashSet},
    env, io,
    sync::Arc,
    time::Duration,
};

use anyhow::anyhow;
use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use reqwest::{
    Client, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
    redirect::Policy,
};
use ring::{hmac, rand::SystemRandom};
use serde::{Deserialize, Serialize};
use streams::{
    Backend, Backoff, Consumer, Delivery, ErrorKind, HandlerError, HandlerResult, Options, Record, Stream,
};
use tokio::sync::{Mutex, Semaphore};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

/// The requests that each tenant may still start.
type Slots = Mutex<HashMap<u64, Arc<Semaphore>>>;

#[derive(Serialize, Deserialize)]
struct Webhook {
    /// The same for every attempt, so that the receiver can skip duplicates. It must not contain a dot.
    id: String,
    tenant: u64,
    url: String,
    /// The event, in JSON.
    body: String,
}

/// Stands in for your table of endpoints. Give each endpoint a secret of its own, because whoever has one can
/// forge webhooks with it.
struct Endpoints {
    secret: hmac::Key,
    disabled: Mutex<HashSet<String>>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // A consumer waits out an outage of its store, so without logs you would see nothing.
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let stop = streams::shutdown_signal();

    let endpoints = Endpoints {
        secret: secret()?,
        disabled: Mutex::default(),
    };
    let backend = Backend::open(&env::args().nth(1).unwrap_or("memory:".into())).await?;
    let webhooks = streams::open(&backend, "webhooks").await?;

    // Stands in for your request handlers.
    if let Some(url) = env::args().nth(2) {
        let webhook = Webhook {
            id: "order-7-paid".into(),
            tenant: 1,
            url,
            body: r#"{"type": "order.paid", "timestamp": "2027-01-05T12:00:00Z", "data": {"order": 7}}"#
                .into(),
        };
        let record = Record::from_json(&webhook)?.with_key(webhook.url);
        webhooks.append_one(record.with_max_age(3 * DAY)).await?;
    }

    let options = Options::new()
        .parallel(256)
        .retry(Backoff::lasting(3 * DAY).first(5 * SECOND).max_delay(DAY))
        // A request can take 20 s, and would be sent again if a shutdown interrupted it.
        .drain(25 * SECOND);
    let sender = Consumer::join(&webhooks, "senders", options).await?;

    // Following a redirect can turn the POST into a GET, whose success would hide that the body was lost.
    let client = Client::builder()
        .redirect(Policy::none())
        .user_agent("shop-webhooks/1")
        .timeout(20 * SECOND)
        .build()?;
    let slots = Slots::default();
    let handler = |delivery| send(&client, &endpoints, &slots, delivery);

    // A `Timeout` is normal in a deployment: the next worker gets the unfinished records.
    match sender.process_until(stop, handler).await {
        Err(error) if error.kind() == ErrorKind::Timeout => tracing::warn!("the worker stopped: {error}"),
        result => result?,
    }
    Ok(backend.close().await?)
}

async fn send(client: &Client, endpoints: &Endpoints, slots: &Slots, delivery: Delivery) -> HandlerResult {
    let webhook: Webhook = delivery.json()?;
    if endpoints.disabled.lock().await.contains(&webhook.url) {
        return Err(HandlerError::permanent("the endpoint is disabled"));
    }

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

    // Receivers refuse old timestamps, so each attempt is signed anew.
    let timestamp = Timestamp::now().as_second();
    let signed = format!("{}.{timestamp}.{}", webhook.id, webhook.body);
    let signature = BASE64_STANDARD.encode(hmac::sign(&endpoints.secret, signed.as_bytes()));

    let request = client
        .post(&webhook.url)
        .header(CONTENT_TYPE, "application/json")
        .header("webhook-id", webhook.id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", format!("v1,{signature}"));
    let response = request.body(webhook.body).send().await?;

    match (response.status(), retry_after(&response)) {
        (status, _) if status.is_success() => Ok(()),
        (status @ StatusCode::GONE, _) => {
            endpoints.disabled.lock().await.insert(webhook.url);
            Err(HandlerError::permanent(status))
        }
        (status, Some(delay)) => {
            Err(HandlerError::transient(status).with_retry_after(delay.clamp(SECOND, DAY)))
        }
        (status, None) => Err(HandlerError::transient(status)),
    }
}

/// The pause that an overloaded endpoint asks for, in seconds or as a date.
fn retry_after(response: &Response) -> Option<Duration> {
    if !matches!(response.status().as_u16(), 429 | 502..=504) {
        return None;
    }

    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = DateTimeParser::new().parse_timestamp(text).ok()?;
    date.duration_since(Timestamp::now()).try_into().ok()
}

fn secret() -> anyhow::Result<hmac::Key> {
    let Ok(secret) = env::var("WEBHOOK_SECRET") else {
        tracing::warn!("WEBHOOK_SECRET is not set, so no receiver can verify the signatures");
        let random = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        return random.map_err(|_| anyhow!("the system has no random numbers"));
    };

    let bytes = BASE64_STANDARD.decode(secret.trim_start_matches("whsec_"))?;
    anyhow::ensure!(bytes.len() >= 24, "WEBHOOK_SECRET needs at least 24 bytes");
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}
