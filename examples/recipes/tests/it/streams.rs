//! The recipes for streams.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Redirect},
};
use streams::{Backend, DeadLetters, Record, Stream};
use testkit::{Failed, Scratch, eventually};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    time::timeout,
};

use crate::process::{DEADLINE, Process, run};

/// A schedule that does not fire during a test.
const LEAP_DAYS: &str = "'30 2 29 2 *'";

#[test]
fn many_edits_cause_one_job_and_a_bad_job_is_dead() {
    let worker = Process::start(
        env!("CARGO_BIN_EXE_job_queue"),
        &format!("memory: 600 {LEAP_DAYS}"),
    );
    worker.wait_for_log("not an email address");
    worker.wait_for("indexed /tea");
    assert_eq!(worker.terminate(), ["indexed /tea", "dead reminders: 1"]);
}

#[test]
fn a_delayed_job_survives_a_restart_and_waits_for_its_own_time_only() {
    let data = Scratch::new().unwrap();
    let start = |seconds: u32| {
        let arguments = format!("'{}' {seconds} {LEAP_DAYS}", data.path().display());
        let worker = Process::start(env!("CARGO_BIN_EXE_job_queue"), &arguments);
        worker.wait_for("indexed /tea");
        worker
    };

    // Only the second reminder becomes due, normally after its process has stopped.
    let mut lines = start(3_600).terminate();
    lines.extend(start(3).terminate());
    let last = start(3_600);
    let is_reminder = |line: &String| line.starts_with("reminded");
    if !lines.iter().any(is_reminder) {
        last.wait_for("reminded");
    }
    lines.extend(last.terminate());

    lines.retain(is_reminder);
    assert_eq!(lines, ["reminded ann@example.org"]);
}

#[test]
fn a_job_repeats_on_its_schedule() {
    let worker = Process::start(env!("CARGO_BIN_EXE_job_queue"), "memory: 600 '* * * * * *'");
    eventually(DEADLINE, "two runs", || {
        let lines = worker.lines();
        lines.iter().filter(|line| *line == "indexed /offers").count() >= 2
    });
    worker.terminate();
}

#[test]
fn a_webhook_takes_effect_once_after_a_copy_a_failure_and_a_disconnect() {
    let lines = run(env!("CARGO_BIN_EXE_dedupe_webhooks"), "");
    assert_eq!(lines, ["credited evt_1", "credited evt_2", "credited evt_3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_tenants_hanging_endpoints_do_not_hold_up_another_tenant() -> Result<(), Failed> {
    let mut endpoints = Endpoints::start().await?;
    let mut webhooks: Vec<_> = (0..300)
        .map(|number| endpoints.webhook(1, &format!("/hanging?{number}")))
        .collect();
    webhooks.push(endpoints.webhook(2, "/healthy"));

    let data = Scratch::new()?;
    let sender = start_sender(&data, webhooks).await?;

    // Without a limit for each tenant, hanging requests would first occupy all 256 handlers.
    let requests = endpoints.wait_for("/healthy", 1).await?;
    assert!(requests.len() < 128, "{} requests came first", requests.len());

    endpoints.hanging.close();
    sender.terminate();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_sender_disables_an_endpoint_on_410_retries_429_and_follows_no_redirect() -> Result<(), Failed> {
    let mut endpoints = Endpoints::start().await?;
    let mut webhooks =
        Vec::from(["/gone", "/gone", "/moved", "/busy"].map(|path| endpoints.webhook(1, path)));
    // With their key, this one shows that both webhooks to `/gone` have ended.
    let key = format!("http://{}/gone", endpoints.address);
    webhooks.push(endpoints.webhook(1, "/last").with_key(key));

    let data = Scratch::new()?;
    let sender = start_sender(&data, webhooks).await?;
    endpoints.wait_for("/busy", 2).await?;
    endpoints.wait_for("/moved", 1).await?;
    endpoints.wait_for("/last", 1).await?;
    sender.terminate();

    let requests = endpoints.wait_for("/moved", 1).await?;
    assert!(requests.iter().all(|uri| uri != "/healthy"), "{requests:?}");

    let backend = Backend::open(&data.path().to_string_lossy()).await?;
    let webhooks = streams::open(&backend, "webhooks").await?;
    let dead = streams::open(&backend, "webhooks.dead").await?;
    let letters = DeadLetters::new(&dead, &webhooks).list(10, |_| true).await?;
    let mut reasons: Vec<_> = letters.iter().map(|letter| &letter.origin.reason).collect();
    reasons.sort();
    assert_eq!(reasons, ["410 Gone", "the endpoint is disabled"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_sender_obeys_retry_after_with_503_and_as_a_date_but_not_with_500() -> Result<(), Failed> {
    let mut endpoints = Endpoints::start().await?;
    let paths = ["/down", "/closed", "/broken"];

    let data = Scratch::new()?;
    let sender = start_sender(&data, paths.map(|path| endpoints.webhook(1, path)).into()).await?;
    for path in paths {
        endpoints.wait_for(path, 1).await?;
    }
    sender.terminate();

    let backend = Backend::open(&data.path().to_string_lossy()).await?;
    let webhooks = streams::open(&backend, "webhooks").await?;
    let blocked = webhooks.blocked_keys("senders", 10).await?;
    let waits_long = paths.map(|path| {
        let blocked = blocked
            .iter()
            .find(|blocked| blocked.key.ends_with(path.as_bytes()));
        blocked.is_some_and(|blocked| blocked.retry_in.as_secs() > 1_800)
    });
    assert_eq!(waits_long, [true, true, false], "{blocked:?}");
    Ok(())
}

/// Stores the webhooks in `data`, and starts the sender there.
async fn start_sender(data: &Scratch, webhooks: Vec<Record>) -> Result<Process, Failed> {
    store_records(data, "webhooks", webhooks).await?;
    let arguments = format!("'{}'", data.path().display());
    Ok(Process::start(env!("CARGO_BIN_EXE_send_webhooks"), &arguments))
}

/// Appends to a stream in `data`, and closes it, so that a recipe can open it.
async fn store_records(data: &Scratch, name: &str, records: Vec<Record>) -> Result<(), Failed> {
    let backend = Backend::open(&data.path().to_string_lossy()).await?;
    let stream = streams::open(&backend, name).await?;
    for appended in stream.append(records).await {
        appended?;
    }
    stream.close().await?;
    Ok(backend.close().await?)
}

/// A server whose paths say how they answer.
struct Endpoints {
    address: SocketAddr,
    requests: watch::Receiver<Vec<Uri>>,
    /// Close this to let the hanging requests succeed.
    hanging: Arc<Semaphore>,
}

impl Endpoints {
    async fn start() -> Result<Self, Failed> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (log, requests) = watch::channel(Vec::new());
        let hanging = Arc::new(Semaphore::new(0));
        let endpoints = Self {
            address: listener.local_addr()?,
            requests,
            hanging: Arc::clone(&hanging),
        };

        let answer = move |uri: Uri| async move {
            log.send_modify(|log| log.push(uri.clone()));
            if uri.path() == "/hanging" {
                _ = hanging.acquire().await;
            }

            let retry_after =
                |status: StatusCode, value: &str| (status, [(header::RETRY_AFTER, value)]).into_response();
            match uri.path() {
                "/gone" => StatusCode::GONE.into_response(),
                "/moved" => Redirect::to("/healthy").into_response(),
                "/busy" => retry_after(StatusCode::TOO_MANY_REQUESTS, "1"),
                "/down" => retry_after(StatusCode::SERVICE_UNAVAILABLE, "3600"),
                "/closed" => retry_after(StatusCode::TOO_MANY_REQUESTS, "Fri, 01 Jan 2100 00:00:00 GMT"),
                "/broken" => retry_after(StatusCode::INTERNAL_SERVER_ERROR, "3600"),
                _ => StatusCode::OK.into_response(),
            }
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        Ok(endpoints)
    }

    fn webhook(&self, tenant: u64, path: &str) -> Record {
        let url = format!("http://{}{path}", self.address);
        let json = format!(r#"{{"id": "1", "tenant": {tenant}, "url": "{url}", "body": ""}}"#);
        Record::new(json).with_key(url)
    }

    /// Waits until `path` has had `count` requests, and returns all requests so far.
    async fn wait_for(&mut self, path: &str, count: usize) -> Result<Vec<Uri>, Failed> {
        let is_done = |log: &Vec<Uri>| log.iter().filter(|uri| uri.path() == path).count() >= count;
        Ok(timeout(DEADLINE, self.requests.wait_for(is_done)).await??.clone())
    }
}
