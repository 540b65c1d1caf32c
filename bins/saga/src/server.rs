//! A run with its saga log on a server, and the saga logs that an operator opens.
//!
//! A *parked* saga is one that cannot continue until an operator decides.

use std::{sync::Arc, time::Duration};

use anyhow::bail;
use backends::{__private::excerpt, Storage};
use bench::{ExitStatus, Usage};
use binkit::{Backend, LoadRun, Target};
use clock::{Clock, WallClock};
use saga::{DynSagaLog, ListFilter, RedisLog, SagaLog, backend::BoxFuture};
use tokio::time::interval;

use crate::{
    Args,
    drive::measure,
    shop::{InMemory, Ledger},
    timeline::without_control_chars,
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
        Storage::Redis(redis) => opened!(target.block_on(RedisLog::open(redis, name))?),
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => opened!(target.block_on(saga::KafkaLog::open(kafka, name))?),
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => opened!(target.block_on(saga::CqlLog::open(cql, name))?),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => opened!(saga::PostgresLog::open(postgres, name)?),
        _ => return Err(target.not_built_in()),
    })
}

/// Removes sagas that have ended, as an engine with a retention does. Millions of them would fill the memory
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

/// Opens a log that has a saga. If there is none of this name, the error names those that exist.
pub(crate) fn open_existing(target: &Target, name: &str) -> anyhow::Result<Log> {
    let names = || target.block_on(saga::log_names(target.backend()));

    // Opening a log may create its topic or its tables, which an operator's command must not. On Redis it creates
    // nothing, and finding the names takes a scan of all keys.
    if matches!(target.storage(), Storage::Redis(_)) || names()?.contains(name) {
        let log = match target.storage() {
            Storage::Disk(_) => target.block_on(saga::open(target.backend(), name))?,
            _ => open(target, name)?.log,
        };

        // On CQL, the name has to suffice, because the first page of all sagas takes a request for every 1,000 of them.
        let first_page = || target.block_on(SagaLog::list(&log, ListFilter::All, None, 1));
        if target.storage().name() == "scylla" || !first_page()?.is_empty() {
            return Ok(log);
        }
    }

    let others = match names() {
        Ok(names) => {
            let others = names.iter().filter(|other| *other != name);
            others
                .map(|other| without_control_chars(other))
                .collect::<Vec<_>>()
                .join(", ")
        }
        Err(error) => format!("unknown ({error})"),
    };
    let others = if others.is_empty() { "none" } else { &others };
    bail!(Usage(format!(
        "--log {}: this log has no sagas; other logs here: {others}",
        excerpt(name)
    )))
}
