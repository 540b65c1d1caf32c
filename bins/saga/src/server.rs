//! A run with its saga log on a server, and the saga logs that an operator opens there.
//!
//! A *parked* saga is one that cannot continue until an operator decides.

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use backends::Storage;
use bench::{ExitStatus, Usage};
use binkit::{Backend, LoadRun, Target};
use clock::{Clock, WallClock};
use saga::{DynSagaLog, ListFilter, RedisLog, SagaLog, backend::BoxFuture};
use tokio::time::interval;

use crate::{
    Args,
    drive::measure,
    shop::{InMemory, Ledger},
};

/// How long a saga can be shown after it has ended.
pub(crate) const RETENTION: Duration = Duration::from_secs(10);

pub(crate) type Log = Arc<dyn DynSagaLog>;

/// An open log.
struct OpenLog {
    log: Log,
    /// Deletes the log, once this is awaited.
    remove: BoxFuture<'static, saga::Result<()>>,
}

/// Runs the orders on a new log of the server, and removes it afterwards.
pub(crate) fn drive(args: &Args, run: &LoadRun<'_>) -> anyhow::Result<ExitStatus> {
    let target = run.target;
    let name = match args.location.kind() {
        // The name of a Kafka topic cannot have a colon.
        Backend::Kafka | Backend::KafkaCluster => target.name().replace(':', "."),
        _ => target.name().to_owned(),
    };
    let orders = open(target, &name)?;
    // The accounts and the stock of the shop stay in memory; only the saga log is on the server.
    let ledger = Ledger::Memory(InMemory::new(&args.shop));
    let operator_flags = format!("{} --log {name}", server_flags(args, target));

    let forget_task = target.runtime().spawn(forget_ended_sagas(orders.log.clone()));
    let status = measure(
        args,
        run,
        ledger,
        orders.log.clone(),
        "order-",
        Some(operator_flags),
    );
    forget_task.abort();

    // The log stays if parked sagas may wait for an operator. A temporary keyspace takes the log with it.
    let parked = target.block_on(SagaLog::list(&orders.log, ListFilter::Parked, None, 1));
    if !parked.as_ref().is_ok_and(Vec::is_empty) {
        target.keep_data();
    } else if target.temporary_keyspace().is_none() {
        target.defer(orders.remove);
    }

    let status = status?;
    parked?;
    Ok(status)
}

/// The flags with which an operator reaches the server.
fn server_flags(args: &Args, target: &Target) -> String {
    let backend = args.location.kind();

    // A given URL may have a password, so only a placeholder is shown.
    match (args.location.url(), target.temporary_keyspace()) {
        (None, None) => format!("--backend {backend}"),
        (None, Some(keyspace)) => format!("--backend {backend} --url {}/{keyspace}", backend.url()),
        (Some(_), None) => format!("--backend {backend} --url URL"),
        (Some(_), Some(keyspace)) => format!("--backend {backend} --url URL/{keyspace}"),
    }
}

fn open(target: &Target, name: &str) -> anyhow::Result<OpenLog> {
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

    Ok(match target.storage().clone() {
        Storage::Redis(redis) => opened!(RedisLog::open(redis, name)?),
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => opened!(target.block_on(saga::KafkaLog::open(kafka, name))?),
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => opened!(saga::CqlLog::open(cql, name)?),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => opened!(saga::PostgresLog::open(postgres, name)?),
        _ => return Err(target.not_built_in()),
    })
}

/// Removes sagas that have ended, as the engines of services do. Millions of them would fill the memory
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
pub(crate) fn open_existing(target: &Target, name: &str) -> anyhow::Result<Log> {
    let no_sagas = Usage(format!("--log {name}: the server has no sagas in this log"));

    // Opening a log may create its topic or its tables, which an operator's command must not.
    match target.storage() {
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            for topic in target.block_on(kafka.topics("list", vec![format!("saga.{name}")]))? {
                ensure!(topic?.is_some(), no_sagas);
            }
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => {
            let session = cql.session()?;
            let state = session.get_cluster_state();
            let keyspace = session.get_keyspace().and_then(|name| state.get_keyspace(&*name));
            let has_table = keyspace.is_some_and(|keyspace| keyspace.tables.contains_key("sagas1"));
            let no_table = Usage("--url: the keyspace has no table of sagas".to_owned());
            ensure!(has_table, no_table);
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            // A missing table gives an error that is not worth a retry.
            let select = postgres.query("list", "SELECT FROM patterns.saga_heads1 LIMIT 0", &[]);
            if let Err(error) = target.block_on(select) {
                ensure!(error.retry() != saga::Retry::Never, no_sagas);
                return Err(error.into());
            }
        }
        Storage::Redis(_) => {}
        _ => return Err(target.not_built_in()),
    }

    let log = open(target, name)?.log;
    let first = target.block_on(SagaLog::list(&log, ListFilter::All, None, 1))?;
    ensure!(!first.is_empty(), no_sagas);
    Ok(log)
}
