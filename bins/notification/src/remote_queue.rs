//! Opens a queue or a store of recipients on a server, for the service and for the load test.

use std::{sync::Arc, time::Duration};

use backends::{Config, Redis, Scheme, Storage};
use bench::{Durability, Usage};
use binkit::{Ceiling, Fact, Runtime, servers};
use notification::{ServerQueue, ServerQueueOptions, backend::RecipientStore};

/// The server on which a load test has its queue, and the name of that queue.
#[derive(Debug)]
pub(crate) struct RemoteQueue {
    config: Config,
    name: String,
    lease: Duration,
    server: Storage,
}

/// The queue of a load test on a server, which is removed after the run.
pub(crate) struct Remote {
    pub(crate) server: RemoteQueue,
    pub(crate) queue: ServerQueue,
}

impl RemoteQueue {
    /// Connects to the server that `--url` names.
    pub(crate) async fn connect(url: &str, name: &str, lease: Duration) -> anyhow::Result<Self> {
        let config = servers::config("--url", url)?;
        let server = match config.scheme() {
            Scheme::Redis | Scheme::RedisCluster => Storage::Redis(Redis::connect(&config).await?),
            #[cfg(feature = "kafka")]
            Scheme::Kafka => Storage::Kafka(backends::Kafka::connect(&config).await?),
            #[cfg(not(feature = "kafka"))]
            Scheme::Kafka => return Err(not_built_in("kafka")),
            #[cfg(feature = "postgres")]
            Scheme::Postgres => Storage::Postgres(backends::Postgres::connect(&config).await?),
            #[cfg(not(feature = "postgres"))]
            Scheme::Postgres => return Err(not_built_in("postgres")),
            _ => {
                let known = "redis://.., redis-cluster://.., kafka://.. or postgres://..";
                return Err(Usage(format!("--url takes {known}")).into());
            }
        };

        Ok(Self {
            config,
            name: name.to_owned(),
            lease,
            server,
        })
    }

    pub(crate) fn scheme(&self) -> Scheme {
        self.config.scheme()
    }

    /// Measures the throughput of the bare server, for the callers of `run` with `batch` notifications each.
    /// Returns `None` if that fails, since a run can do without.
    pub(crate) fn measure_ceiling(
        &self,
        run: &bench::Config,
        batch: usize,
        runtime: &Runtime,
    ) -> Option<Ceiling> {
        #[cfg(feature = "kafka")]
        if self.config.scheme() == Scheme::Kafka {
            return runtime.block_on(self.measure_producer(run.concurrency, batch));
        }

        let mut ceiling = binkit::bare_requests(&self.config, run, batch, runtime).ok()??;
        if self.config.scheme() == Scheme::Postgres {
            ceiling.label = ceiling.label.shown_as("bare SELECT, one for each batch");
        }
        Some(ceiling)
    }

    /// Measures a bare producer that sends a record for each notification, and then removes its topic.
    #[cfg(feature = "kafka")]
    async fn measure_producer(&self, workers: usize, batch: usize) -> Option<Ceiling> {
        use binkit::kafka::{Brokers, Traffic};

        /// About the length of a stored notification without content.
        const NOTIFICATION_BYTES: usize = 80;

        let traffic = Traffic {
            workers,
            messages_per_op: batch,
            payload_bytes: NOTIFICATION_BYTES,
        };

        let brokers = Brokers::with_config(self.config.clone(), "notification")
            .await
            .ok()?;
        let ceiling = brokers.ceiling(traffic).await;
        if let Err(error) = brokers.remove_topics().await {
            bench::print_error(&format!(
                "the topic of the bare producer was not removed: {error:#}"
            ));
        }
        ceiling.ok()
    }

    /// What the server's writes survive.
    pub(crate) async fn durability(&self) -> Durability {
        servers::durability(&self.config).await
    }

    /// The memory that the server uses, if it reports that.
    pub(crate) async fn memory(&self) -> Vec<Fact> {
        match &self.server {
            Storage::Redis(_) => servers::memory(&self.config).await,
            _ => Vec::new(),
        }
    }

    pub(crate) fn options(&self) -> anyhow::Result<ServerQueueOptions> {
        options(&self.server, &self.name, self.lease)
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
    let config = servers::config("--people-url", url)?;
    if config.scheme() != Scheme::Scylla {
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
    Err(not_built_in("scylla"))
}

#[cfg(not(all(feature = "kafka", feature = "postgres", feature = "scylla")))]
fn not_built_in(feature: &str) -> anyhow::Error {
    let command = format!("cargo run --release --bin notification --features {feature}");
    Usage(format!("{feature} is not built in; run: {command}")).into()
}
