//! The first request of a connection, which has to say why it fails.
//!
//! The driver tries again until a request times out, whatever the cause. It tells the cause only to the
//! context of a client, which is part of the type of the public producer. So a second client, the *witness*,
//! connects if the reply is late.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{Receiver, RecvTimeoutError, TryRecvError, sync_channel},
    },
    time::Duration,
};

use rdkafka::{
    ClientContext,
    config::RDKafkaLogLevel,
    error::KafkaError,
    metadata::Metadata,
    producer::{BaseProducer, DeliveryResult, ProducerContext},
    types::RDKafkaErrorCode as Code,
};
use tokio::{select, task::spawn_blocking, time::Instant};

use super::{BACKEND, client_config, drop_later};
use crate::{__private::warning::warn, Config, Error, ErrorKind, Result, reach};

/// A reply is late after this time, or after half of the request timeout.
const LATE: Duration = Duration::from_secs(2);
/// How soon the witness notices that the request has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for `request`, and checks that a broker can be reached at the address that it advertises. A refused
/// login or certificate ends the wait.
pub(super) async fn check(
    config: &Config,
    op: &'static str,
    request: impl Future<Output = Result<Metadata>>,
) -> Result<()> {
    let brokers = advertised_brokers(&explain_failure(config, op, request).await?);

    // A broker that advertises an address of the URL is known to be meant for this client.
    // The list is empty while the cluster starts.
    if brokers.is_empty() || config.addresses().any(|address| brokers.contains(&address)) {
        return Ok(());
    }

    let reached = reach::any_of(brokers, None, config.effective_connect_timeout()).await;
    reached.map_err(|failures| {
        let text = format!("no broker can be reached at its address in advertised.listeners: {failures}");
        error_about_brokers(config, op, ErrorKind::Unavailable, &text)
    })
}

async fn explain_failure(
    config: &Config,
    op: &'static str,
    request: impl Future<Output = Result<Metadata>>,
) -> Result<Metadata> {
    let observer = Observer::default();
    // Dropping the sender ends the witness, also if this call is dropped.
    let (_waiting, request_end) = sync_channel(0);
    let witness = {
        let config = config.clone();
        let observer = observer.clone();
        async { spawn_blocking(move || wait_for_refusal(&config, &observer, &request_end)).await }
    };

    let error = select! {
        biased;
        result = request => match result {
            Ok(metadata) => return Ok(metadata),
            Err(error) => error,
        },
        Ok(Some(refusal)) = witness => {
            return Err(error_about_brokers(config, op, ErrorKind::Config, &refusal));
        }
    };

    if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) {
        return Err(error);
    }

    let cause = observer.cause();
    let explained = error_about_brokers(config, op, error.kind(), &cause);
    Err(explained.with_retry(error.retry()).with_source(error))
}

/// Starts the witness once the reply is late, and returns the first refusal that it meets before the request
/// ends. It blocks.
fn wait_for_refusal(config: &Config, observer: &Observer, request_end: &Receiver<()>) -> Option<String> {
    let delay = LATE.min(config.effective_request_timeout() / 2);
    if request_end.recv_timeout(delay) != Err(RecvTimeoutError::Timeout) {
        return None;
    }

    let witness: BaseProducer<Observer> = client_config(config)
        // Connects to all brokers without a request.
        .set("enable.sparse.connections", "false")
        .set_log_level(RDKafkaLogLevel::Info)
        .create_with_context(observer.clone())
        .ok()?;

    let mut warning_time = Some(Instant::now() + config.effective_connect_timeout());
    while observer.seen().refusal.is_none() && request_end.try_recv() == Err(TryRecvError::Empty) {
        witness.poll(POLL_INTERVAL);

        // A long request timeout lets a service wait for brokers that are starting, but not in silence.
        if warning_time.take_if(|time| *time <= Instant::now()).is_some() {
            warn(config, &format!("still connecting: {}", observer.cause()));
        }
    }

    drop_later(witness);
    observer.seen().refusal.take()
}

fn advertised_brokers(metadata: &Metadata) -> Vec<String> {
    let brokers = metadata.brokers().iter();
    brokers
        .map(|broker| match (broker.host(), broker.port()) {
            (ipv6, port) if ipv6.contains(':') => format!("[{ipv6}]:{port}"),
            (host, port) => format!("{host}:{port}"),
        })
        .collect()
}

fn error_about_brokers(config: &Config, op: &'static str, kind: ErrorKind, text: &str) -> Error {
    Error::new(kind, BACKEND, op, text).about(&reach::list(config.addresses().collect()))
}

/// What the witness has seen.
#[derive(Default)]
struct Observations {
    /// Why a connection failed most recently, with the address of its broker.
    failure: Option<String>,
    /// A failure that no further attempt can avoid.
    refusal: Option<String>,
}

/// The context of the witness.
#[derive(Clone, Default)]
struct Observer(Arc<Mutex<Observations>>);

impl Observer {
    fn seen(&self) -> MutexGuard<'_, Observations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cause(&self) -> String {
        match &self.seen().failure {
            Some(failure) => format!("no broker can be used: {failure}"),
            None => "no broker replied in time".to_owned(),
        }
    }
}

impl ClientContext for Observer {
    /// Timeouts and closed connections are only logged.
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        if facility == "FAIL" {
            self.seen().failure = Some(plain_text(message));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if let Some(refusal) = refusal(error.rdkafka_error_code(), reason) {
            self.seen().refusal = Some(refusal);
        }
    }
}

impl ProducerContext for Observer {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// Describes an error of the driver if it is a refusal. The driver has the same codes for a connection that
/// breaks during the login or the handshake.
fn refusal(code: Option<Code>, reason: &str) -> Option<String> {
    let is_certificate = reason.contains("certificate") || reason.contains("unknown ca");
    let what = match code? {
        Code::Authentication if !reason.contains("Local: ") => "the login was refused",
        Code::SSL if is_certificate => "a certificate was refused",
        _ => return None,
    };
    Some(format!("{what}: {}", plain_text(reason)))
}

/// A message of the driver, without the name of its thread and the state of the connection.
fn plain_text(message: &str) -> String {
    let message = match message.strip_prefix("[thrd:") {
        Some(rest) => rest.split_once("]: ").map_or(rest, |(_, message)| message),
        None => message,
    };
    let message = message.split_once(" (after ").map_or(message, |(text, _)| text);
    message.to_lowercase().replace('\n', " ")
}
