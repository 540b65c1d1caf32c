//! Opens a queue or a store of recipients on a server, for the service and for the load test.

use std::{sync::Arc, time::Duration};

use backends::Storage;
use bench::Usage;
use notification::{ServerQueue, ServerQueueOptions, backend::RecipientStore};

/// The server on which a load test has its queue, and the name of that queue.
#[derive(Debug)]
pub(crate) struct RemoteQueue {
    pub(crate) server: Storage,
    pub(crate) name: String,
}

/// The queue of a load test on a server, which is removed after the run.
pub(crate) struct Remote {
    pub(crate) server: RemoteQueue,
    pub(crate) queue: ServerQueue,
}

impl RemoteQueue {
    pub(crate) fn options(&self) -> anyhow::Result<ServerQueueOptions> {
        /// No other process wants this queue, so the lease can be long.
        const LEASE: Duration = Duration::from_mins(1);

        options(&self.server, &self.name, LEASE)
    }
}

/// Prepares to open the queue called `name` on a server.
pub(crate) fn options(server: &Storage, name: &str, lease: Duration) -> anyhow::Result<ServerQueueOptions> {
    let options = match server {
        Storage::Redis(redis) => ServerQueue::redis(redis.clone(), name),
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => ServerQueue::kafka(kafka.clone(), name),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => ServerQueue::postgres(postgres.clone(), name),
        other => return Err(other.not_compiled("notification-bin").into()),
    };

    Ok(options
        .map_err(|error| Usage(format!("--name: {error}")))?
        .lease(lease))
}

/// The recipients in the database that `--people-url` names.
#[cfg(feature = "scylla")]
pub(crate) async fn recipients(url: &str, name: &str) -> anyhow::Result<Arc<dyn RecipientStore>> {
    let config = binkit::servers::config("--people-url", url)?;
    if config.scheme() != backends::Scheme::Scylla {
        return Err(Usage("--people-url takes scylla://..".to_owned()).into());
    }
    let store = notification::CqlRecipientStore::open(backends::Cql::connect(&config).await?, name);
    Ok(Arc::new(store.await?))
}

#[cfg(not(feature = "scylla"))]
#[expect(
    clippy::unused_async,
    reason = "the signature is the same with and without the feature"
)]
pub(crate) async fn recipients(_: &str, _: &str) -> anyhow::Result<Arc<dyn RecipientStore>> {
    Err(binkit::Backend::Scylla
        .not_built_in("notification", "serve --people-url URL")
        .into())
}
