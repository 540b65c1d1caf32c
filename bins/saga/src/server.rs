//! A run with its saga log on a server, and the saga logs that an operator opens there.
//!
//! A run creates two logs: one for the orders, and one whose bare writes are measured for comparison (the
//! *ceiling*; its name ends in `.floor`). A *parked* saga is one that cannot continue until an operator
//! decides.

use std::{sync::Arc, time::Duration};

use backends::Redis;
use bench::{ExitStatus, Usage};
use binkit::{Backend, Fact, Runtime, defaults, servers};
use clock::{Clock, WallClock};
use saga::{BoxFuture, DynSagaLog, ListFilter, RedisLog, SagaLog};
use tokio::time::interval;

use crate::{
    Args,
    report::measure,
    shop::{InMemory, Ledger},
};

#[cfg(feature = "scylla")]
mod cql;
#[cfg(feature = "kafka")]
mod kafka;

/// The names of the backends that are servers.
pub(crate) const KINDS: [&str; 7] = [
    "redis",
    "redis-cluster",
    "kafka",
    "kafka-cluster",
    "scylla",
    "scylla-cluster",
    "postgres",
];

/// How long a saga can be shown after it has ended.
pub(crate) const RETENTION: Duration = Duration::from_secs(10);

pub(crate) type Log = Arc<dyn DynSagaLog>;

/// A connection to the server that has the logs.
enum Server {
    Redis(Arc<Redis>),
    #[cfg(feature = "kafka")]
    Kafka(Arc<backends::Kafka>),
    #[cfg(feature = "scylla")]
    Cql(Box<cql::Keyspace>),
    #[cfg(feature = "postgres")]
    Postgres(Box<backends::Postgres>),
}

/// An open log.
struct OpenLog {
    log: Log,
    /// Deletes the log, once this is awaited.
    remove: BoxFuture<'static, saga::Result<()>>,
}

/// Runs the orders on a new log of the server, and removes it afterwards.
pub(crate) fn drive(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let run = defaults::concurrency("saga", args.backend, &args.run);
    let args = Args { run, ..args.clone() };

    let is_for_run = true;
    let server = runtime.block_on(Server::connect(args.backend, args.url.as_deref(), is_for_run))?;

    let name = server.new_log_name();
    let orders = runtime.block_on(server.open(&name))?;
    let ceiling = runtime.block_on(server.open(&format!("{name}.floor")))?;
    // The accounts and the stock of the shop stay in memory; only the saga log is on the server.
    let ledger = Arc::new(Ledger::Memory(InMemory::new(&args.shop)));
    // With these flags, an operator can open the log after the run.
    let operator_flags = format!(
        "--backend {}{} --log {name}",
        args.backend,
        server.url_flag(&args)
    );

    let logs = [Arc::clone(&orders.log), ceiling.log];
    let forget_task = runtime.spawn(forget_ended_sagas(Arc::clone(&orders.log)));
    let status = measure(
        &args,
        runtime,
        ledger,
        logs,
        String::from("order-"),
        Some(operator_flags),
        || runtime.block_on(redis_memory(&args)),
    );
    forget_task.abort();

    let cleaned_up = runtime.block_on(async {
        // The log stays if parked sagas wait for an operator.
        let parked = SagaLog::list(&orders.log, ListFilter::Parked, None, 1).await?;
        if parked.is_empty() {
            server.clean_up([orders.remove, ceiling.remove]).await
        } else {
            Ok(ceiling.remove.await?)
        }
    });

    // An error of the run is returned only after the clean-up, and takes precedence over an error of that.
    let status = status?;
    cleaned_up?;
    Ok(status)
}

/// The memory of each Redis node; nothing for other servers.
async fn redis_memory(args: &Args) -> Vec<Fact> {
    match (args.backend, args.backend.config(args.url.as_deref())) {
        (Backend::Redis | Backend::RedisCluster, Ok(config)) => servers::memory(&config).await,
        _ => Vec::new(),
    }
}

impl Server {
    /// Connects to the server. If the URL of a CQL server names no keyspace, a run (`is_for_run`) creates a
    /// temporary one, and an operator gets an error.
    #[cfg_attr(not(feature = "scylla"), allow(unused_variables, reason = "for keyspaces"))]
    async fn connect(backend: Backend, url: Option<&str>, is_for_run: bool) -> anyhow::Result<Self> {
        let url = url.unwrap_or_else(|| backend.url());
        match backend {
            #[cfg(feature = "kafka")]
            Backend::Kafka | Backend::KafkaCluster => Ok(Self::Kafka(kafka::connect(url).await?)),
            #[cfg(feature = "scylla")]
            Backend::Scylla | Backend::ScyllaCluster => Ok(Self::Cql(Box::new(
                cql::Keyspace::connect(backend, url, is_for_run).await?,
            ))),
            #[cfg(feature = "postgres")]
            Backend::Postgres => {
                let postgres = backends::Postgres::connect(&servers::config("--url", url)?).await?;
                Ok(Self::Postgres(Box::new(postgres)))
            }
            // `Redis` and `RedisCluster`: one client serves both.
            _ => Ok(Self::Redis(Arc::new(
                Redis::connect(&servers::config("--url", url)?).await?,
            ))),
        }
    }

    async fn open(&self, name: &str) -> anyhow::Result<OpenLog> {
        // A macro, because `remove` is a method of each type of log, and not of a trait.
        macro_rules! opened {
            ($log:expr) => {{
                let log = $log;
                let log_to_remove = log.clone();
                OpenLog {
                    log: Arc::new(log),
                    remove: Box::pin(async move { log_to_remove.remove().await }),
                }
            }};
        }

        Ok(match self {
            Self::Redis(redis) => opened!(RedisLog::open(Arc::clone(redis), name)?),
            #[cfg(feature = "kafka")]
            Self::Kafka(kafka) => opened!(saga::KafkaLog::open(Arc::clone(kafka), name).await?),
            #[cfg(feature = "scylla")]
            Self::Cql(keyspace) => opened!(keyspace.open(name)?),
            #[cfg(feature = "postgres")]
            Self::Postgres(postgres) => opened!(saga::PostgresLog::open((**postgres).clone(), name)?),
        })
    }

    /// A name that no log has had.
    fn new_log_name(&self) -> String {
        let name = servers::run_name("saga");
        match self {
            // The name of a Kafka topic cannot have a colon.
            #[cfg(feature = "kafka")]
            Self::Kafka(_) => name.replace(':', "."),
            _ => name,
        }
    }

    /// Returns `false` if the log certainly does not exist. An operator checks this first, because opening a
    /// log may create it, and an operator's command must not.
    #[cfg_attr(not(feature = "kafka"), allow(unused_variables, reason = "for topics"))]
    async fn may_have_log(&self, name: &str) -> anyhow::Result<bool> {
        match self {
            #[cfg(feature = "kafka")]
            Self::Kafka(kafka) => kafka::has_log(kafka, name).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(postgres) => {
                // The query reads nothing, and only shows whether the table of sagas exists. A missing table
                // gives an error that is not worth a retry.
                let found = postgres
                    .query("list", "SELECT FROM patterns.saga_heads1 LIMIT 0", &[])
                    .await;

                match found {
                    Err(error) if error.retry() == saga::Retry::Never => Ok(false),
                    found => Ok(found.map(|_| true)?),
                }
            }
            _ => Ok(true),
        }
    }

    /// The flag with which an operator reaches the server.
    fn url_flag(&self, args: &Args) -> String {
        #[cfg(feature = "scylla")]
        if let Self::Cql(keyspace) = self {
            return keyspace.url_flag(args.backend, args.url.is_some());
        }

        // The URL may have a password, so only a placeholder is shown.
        if args.url.is_some() {
            " --url URL".to_owned()
        } else {
            String::new()
        }
    }

    /// Removes everything that the run has left.
    async fn clean_up(self, logs: [BoxFuture<'static, saga::Result<()>>; 2]) -> anyhow::Result<()> {
        #[cfg(feature = "scylla")]
        // Dropping a keyspace that the run has created removes both logs.
        if let Self::Cql(keyspace) = &self
            && keyspace.remove().await?
        {
            return Ok(());
        }

        for remove in logs {
            remove.await?;
        }
        Ok(())
    }
}

/// Removes sagas that have ended, as services do by `Engine::watch`. Millions of them would fill the memory
/// of the server.
async fn forget_ended_sagas(log: Log) {
    const BATCH: usize = 1_000;

    let mut ticks = interval(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        let before = WallClock
            .now()
            .as_micros()
            .saturating_sub(RETENTION.as_micros() as u64);

        // A full batch means that there may be more. After an error, the next tick tries again.
        while let Ok(BATCH) = SagaLog::forget(&log, before, BATCH).await {}
    }
}

/// Opens a log, which must have a saga.
pub(crate) async fn open_existing(backend: Backend, url: Option<&str>, name: &str) -> anyhow::Result<Log> {
    let is_for_run = false;
    let server = Server::connect(backend, url, is_for_run).await?;
    if server.may_have_log(name).await? {
        let log = server.open(name).await?.log;
        if !SagaLog::list(&log, ListFilter::All, None, 1).await?.is_empty() {
            return Ok(log);
        }
    }

    anyhow::bail!(Usage(format!(
        "--log {name}: the server has no sagas in this log"
    )))
}
