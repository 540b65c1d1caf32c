//! The recipes for streams.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Redirect},
};
use streams::{Backend, DeadLetters, Record, Stream};
use testkit::{Failed, Scratch};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    time::timeout,
};

use crate::process::{DEADLINE, Process, run};

#[test]
fn a_bad_job_becomes_a_dead_letter_and_sigterm_lets_the_next_one_finish() {
    let worker = Process::start(env!("CARGO_BIN_EXE_job_queue"), "");
    worker.wait_for("sending invoice 2");

    let expected = [
        "sending invoice 2",
        "sent invoice 2",
        r#"dead letter Ok(SendInvoice { order: 1, email: "nowhere" }): not an email address"#,
    ];
    assert_eq!(worker.terminate(), expected);
}

#[test]
fn a_document_is_indexed_once_after_many_edits() {
    let worker = Process::start(env!("CARGO_BIN_EXE_reindex"), "");
    worker.wait_for("indexed");

    let expected = ["indexed version 100 of document 7", "skipped 99 copies"];
    assert_eq!(worker.terminate(), expected);
}

#[test]
fn a_webhook_takes_effect_once_after_a_copy_a_failure_and_a_disconnect() {
    let lines = run(env!("CARGO_BIN_EXE_dedupe_webhooks"), "");
    assert_eq!(lines, ["credited evt_1", "credited evt_2", "credited evt_3"]);
}

#[test]
fn a_delayed_job_survives_restarts_and_waits_for_its_own_time_only() {
    let data = Scratch::new().unwrap();
    let schedule = |seconds: u32| {
        let arguments = format!("'{}' {seconds}", data.path().display());
        let worker = Process::start(env!("CARGO_BIN_EXE_delayed_job"), &arguments);
        worker.wait_for("scheduled");
        worker
    };

    let mut lines = schedule(600).terminate();
    lines.extend(schedule(1).terminate());
    let last = schedule(2);
    last.wait_for("reminder: 2 s");
    lines.extend(last.terminate());

    lines.retain(|line| line.starts_with("reminder"));
    lines.sort();
    assert_eq!(lines, ["reminder: 1 s have passed", "reminder: 2 s have passed"]);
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
pub(crate) async fn store_records(data: &Scratch, name: &str, records: Vec<Record>) -> Result<(), Failed> {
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

mod extended {
    use crate::process::Process;

    /// Waits out the recipe's drain of 20 s.
    #[test]
    fn job_queue_logs_a_job_that_outlasts_the_drain_and_exits_successfully() {
        let worker = Process::start(env!("CARGO_BIN_EXE_job_queue"), "memory: 3600");
        worker.wait_for("sending invoice 2");

        worker.send_sigterm();
        worker.wait_for_log("entries were still being handled");

        // The recipe lists the dead letters after its worker has stopped.
        let expected = [
            "sending invoice 2",
            r#"dead letter Ok(SendInvoice { order: 1, email: "nowhere" }): not an email address"#,
        ];
        assert_eq!(worker.finish(), expected);
    }
}
