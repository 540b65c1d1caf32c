//! Clicks over Kafka: this process sends its own clicks, and stores a part of the clicks of all processes.

use std::time::Duration;

use backends::{ErrorKind, Kafka};
use bench::Usage;
use binkit::servers;
use pubsub::{KafkaBus, Topic};
use tokio::time::sleep;
use url_shortener::{
    Builder, Cached, ClickWorker, Relay, Shortener,
    backend::{ClickStore, Store},
};

/// The timeout of an attempt. Requests for totals and the shutdown of the service wait for it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a failed worker starts again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Creates a shortener that sends its clicks over the Kafka of `--clicks`, which need not be available yet. A
/// worker moves clicks to `store` until the shortener is closed. The topic includes `store_id`, which
/// distinguishes links on different servers with the same name.
pub(crate) fn over_kafka<S: Store + ClickStore + Clone>(
    url: &str,
    name: &str,
    store_id: u32,
    cached: Cached<S>,
    store: S,
) -> anyhow::Result<Builder> {
    let config = servers::config("--clicks", url)?.request_timeout(REQUEST_TIMEOUT);
    let kafka = Kafka::connect_later(&config).map_err(|error| Usage(format!("--clicks: {error}")))?;
    let bus = KafkaBus::builder().prefix("short-clicks.").build(kafka)?;
    let topic = Topic::parse(&format!("{name}.{store_id:08x}"));
    let topic = topic.map_err(|error| Usage(format!("--name: {error}")))?;
    let relay = Relay::new(cached, bus.clone(), topic.clone())?;

    binkit::spawn(run_worker(bus, topic, store));
    Ok(Shortener::builder(relay))
}

/// Runs a worker, and restarts it after an error, until the bus is closed. Logs an error only if it differs
/// from the last one.
async fn run_worker(bus: KafkaBus, topic: Topic, store: impl ClickStore + Clone) {
    let mut last_logged = String::new();
    let mut on_error = |error: backends::Error| {
        let text = format!("counting clicks: {error}");
        if text != last_logged {
            tracing::warn!("{text}");
            last_logged = text;
        }
    };

    loop {
        let join_and_run = async {
            ClickWorker::join(&bus, &topic, store.clone())
                .await?
                .run(&mut on_error)
                .await
        };

        match join_and_run.await {
            Ok(()) => return,
            Err(error) if error.kind() == ErrorKind::Closed => return,
            Err(error) => on_error(error),
        }

        sleep(RESTART_DELAY).await;
    }
}
