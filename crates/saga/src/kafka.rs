//! A log on Kafka. Feature `kafka`.
//!
//! Kafka cannot update a state, but it gives all readers the same order of records. So a record is a command,
//! not a result: every process reads all commands, and applies them in order by the same pure rule, with the
//! same outcome. Every process rejects the commands of an earlier owner, however late they arrive. A caller
//! gets the response to its command once its own process has applied it. A read first requests the end of the
//! topic, and waits until its process has applied all records before it.
//!
//! The log `NAME` is the topic `saga.NAME`, with one partition. More partitions would not help: every process
//! applies all records anyway, and a broker stores the requests of a connection one after the other, so the
//! requests would only be smaller.
//!
//! # Format
//!
//! These are the parts of a record of version 1. Numbers are LEB128. A string follows its length. The *epoch*
//! of a saga grows with each new owner, and its records are counted from 0. A lease
//! is the name of the owner and the end of the lease. A phase is a byte: 0 running, 1 parked, 2 ended.
//!
//! | part | holds |
//! |---|---|
//! | byte | the version |
//! | 8 bytes | a random number that identifies the writer |
//! | number | the number of the command among those of the writer |
//! | byte | the kind, which determines what follows |
//!
//! | kind | what follows |
//! |---|---|
//! | 0, begin | id, lease, time, record up to the end |
//! | 1, append | id, epoch, record index, phase, time, a byte 0, or 1 and the end of the lease; record up to the end |
//! | 2, append | the same without a record |
//! | 3, claim | id, the expected epoch and end of the lease, new lease |
//! | 4, cancel | id |
//! | 5, forget | a time, and ids up to the end: those that ended before the time are removed |
//! | 6, mark | nothing |
//! | 7, part | offset of a mark, and sagas in their state at the mark: see `snapshot.rs` |
//! | 8, complete | offset of a mark, and the number of sagas in all its parts |
//!
//! The rule is part of the format, since processes of different releases must come to the same result. A
//! release that changes the rule needs a new version of the records.
//!
//! # Compaction
//!
//! Forgotten sagas still take space in the topic. When they take most of it, the process that forgets sagas
//! compacts the topic. It writes a mark, then a snapshot of all sagas at the mark, in parts, and then a
//! record that the snapshot is complete. After that, it deletes all records before the mark. Other processes
//! write meanwhile.
//!
//! A reader that starts at the mark gets the same state as all others. Let S(n) be the state after all
//! records before the offset n, and m the mark. The snapshot is S(m), since its writer took it after applying
//! exactly these records. The reader finds the complete snapshot, since nothing is deleted before the
//! snapshot is complete. Until then it sets other records aside; afterwards it applies those behind the mark,
//! in order. Marks and snapshots do not change the state. So the reader has S(n) for every n from there on.
//!
//! A snapshot describes the past, so no later command can invalidate it, and it is never rejected. An
//! incomplete snapshot is ignored, and nothing was deleted for it. A reader that is overtaken by a deletion
//! starts again behind the gap. Brokers that are killed may forget how far they had deleted, and keep some of
//! the older files. So the topic may start with any record: the reader skips those before a mark, and may
//! find several marks, whose snapshots were made at the same time. If no snapshot is complete, something else
//! has deleted records, which is an error.

use std::sync::Arc;

use backends::{
    __private::{compile_once, kafka::Topic},
    Error, ErrorKind, Kafka, Result,
    text::check_name,
};
use tokio::time::Instant;

use crate::{
    Head, ListFilter, SagaId, SagaLog,
    backend::{Append, Capability, DefaultRetention, Lease, Stored},
    store::taken_over_error,
};

mod command;
mod compact;
mod follower;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod offsets;
mod pending_commands;
mod producer;
mod sagas;
mod snapshot;
mod state;
mod topic_log;

use command::Command;
use sagas::Response;
use topic_log::TopicLog;

const BACKEND: &str = "kafka";
/// The only partition of the topic.
const PARTITION: i32 = 0;
/// The longest record of a saga in bytes. An engine writes at most 1 MiB plus the plan of the saga's steps.
const MAX_RECORD_BYTES: usize = 1_100_000;
/// The longest message that the topic has to accept, in bytes: such a record with its other fields.
const MAX_MESSAGE_BYTES: usize = 1_200_000;
/// The maximum number of sagas that one record forgets.
const FORGET_BATCH: usize = 1_000;

/// A saga log on Apache Kafka, shared by all processes that connect to it. Clones share the log.
///
/// Every process keeps all sagas in memory, including finished ones, until they are
/// [forgotten](SagaLog::forget). Each saga takes about 300 bytes, plus up to twice the size of its records. So an
/// engine needs a [`retention`](crate::EngineBuilder::retention).
///
/// ```no_run
/// # async fn f() -> saga::Result<()> {
/// let config = backends::Config::parse("kafka://127.0.0.1:9092")?;
/// let log = saga::KafkaLog::open(backends::Kafka::connect(&config).await?, "orders").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct KafkaLog(Arc<Handle>);

/// Stops the thread that reads the topic when the last clone is dropped.
struct Handle {
    topic_log: Arc<TopicLog>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.topic_log.stop(Instant::now());
    }
}

impl KafkaLog {
    /// Opens the log `name`. Use a separate log for each kind of saga.
    ///
    /// This creates the topic if needed, and then reads the whole topic, however long that takes. A new topic has
    /// three replicas if there are that many brokers, or more if that is their default. Needs a Tokio runtime with
    /// timers.
    ///
    /// # Errors
    ///
    /// - [`Invalid`](crate::ErrorKind::Invalid) if the name is empty, is longer than 200 bytes, or contains
    ///   anything but letters, digits, dots, dashes and underscores.
    /// - [`Config`](crate::ErrorKind::Config) if the topic exists with more than one partition, or with
    ///   settings that would lose or reject records.
    /// - [`Corrupt`](crate::ErrorKind::Corrupt) if the topic has records that are not from a saga log, and
    ///   [`Unsupported`](crate::ErrorKind::Unsupported) if it has records from a newer version.
    /// - [`Timeout`](crate::ErrorKind::Timeout) if no record arrives within the request timeout.
    /// - Any error from the brokers.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the topic may have been created.
    pub async fn open(kafka: impl Into<Arc<Kafka>>, name: &str) -> Result<Self> {
        compile_once(Self::open_topic(kafka.into(), name)).await
    }

    async fn open_topic(kafka: Arc<Kafka>, name: &str) -> Result<Self> {
        let invalid = |text: String| Error::new(ErrorKind::Invalid, BACKEND, "open", text);
        check_name("a log", name).map_err(invalid)?;

        if name.contains(':') {
            return Err(invalid(format!(
                "{name:?} is not a valid name of a log on Kafka, because topics cannot contain colons"
            )));
        }

        let topic = format!("saga.{name}");
        Topic {
            kafka: &kafka,
            op: "open",
            name: &topic,
        }
        .open_log("sagas", MAX_MESSAGE_BYTES)
        .await?;

        // `read_all` starts the thread that reads the topic. The handle is made first, so that its `Drop`
        // stops that thread if this call fails or is dropped.
        let (topic_log, progress) = TopicLog::new(kafka, name, topic)?;
        let log = Self(Arc::new(Handle { topic_log }));
        log.topic_log().read_all(progress).await?;
        Ok(log)
    }

    /// Returns the name that the log was opened with.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.topic_log().name
    }

    /// The names of all logs that have a topic.
    pub(crate) async fn names(kafka: &Kafka) -> Result<Vec<String>> {
        let topics = kafka.topic_names("names").await?;
        let names = topics.iter().filter_map(|topic| topic.strip_prefix("saga."));
        Ok(names.map(str::to_owned).collect())
    }

    /// Writes a snapshot of all sagas to the topic, and deletes the records before it.
    /// [`forget`](SagaLog::forget) does this automatically when compacting would free more space than the
    /// snapshot needs.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`SagaLog::begin`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the topic may keep both the snapshot and the old records until the next
    /// compaction.
    pub async fn compact(&self) -> Result<()> {
        self.topic_log().compact("compact").await
    }

    /// Deletes the log with all its sagas, including running sagas, and closes it. Other processes that have
    /// it open get errors from then on.
    ///
    /// # Errors
    ///
    /// Returns an error if a request to the brokers fails.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the log may have been deleted.
    pub async fn remove(&self) -> Result<()> {
        let topic_log = self.topic_log();
        topic_log.check_open("remove")?;

        Topic {
            kafka: &topic_log.kafka,
            op: "remove",
            name: &topic_log.topic,
        }
        .remove()
        .await?;

        // Calls in progress cannot succeed any more.
        topic_log.stop(Instant::now());
        Ok(())
    }
}

impl SagaLog for KafkaLog {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND)
            .durable()
            .shared()
            .default_retention(DefaultRetention::MustBeChosen)
    }

    /// Returns [`Invalid`](crate::ErrorKind::Invalid) for a record of more than 1,100,000 bytes.
    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        check_length("begin", record)?;

        let command = Command::Begin {
            saga: saga.clone(),
            lease: lease.clone(),
            at,
            record,
        };
        self.send_for_flag("begin", command).await
    }

    /// Returns [`Invalid`](crate::ErrorKind::Invalid) for a record of more than 1,100,000 bytes.
    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        check_length("append", append.record.unwrap_or_default())?;
        let command = Command::Append {
            saga: saga.clone(),
            append,
        };

        match self.topic_log().send("append", command).await? {
            // The response says whether a cancel was requested. It is `None` if the append was rejected.
            Response::Appended(is_cancelled) => is_cancelled.ok_or_else(|| taken_over_error(BACKEND, saga)),
            _ => Err(Error::unexpected_reply(BACKEND, "append")),
        }
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        let command = Command::Claim {
            saga: head.saga.clone(),
            epoch: head.epoch,
            until: head.lease.until,
            lease: lease.clone(),
        };

        match self.topic_log().send("claim", command).await? {
            Response::Claimed(stored) => Ok(stored.map(|stored| stored.to_stored())),
            _ => Err(Error::unexpected_reply(BACKEND, "claim")),
        }
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        let topic_log = self.topic_log();
        // Wait until this process has applied all that is in the topic now, so that the read is not stale.
        topic_log.catch_up("load").await?;
        let stored = topic_log.state.lock().sagas().get(saga).cloned();
        Ok(stored.map(|stored| stored.to_stored()))
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        let topic_log = self.topic_log();
        topic_log.catch_up("list").await?;
        Ok(topic_log.state.lock().sagas().list(filter, after, limit))
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.send_for_flag("cancel", Command::Cancel { saga: saga.clone() })
            .await
    }

    /// If forgotten sagas take most of the topic, this also [compacts](Self::compact) it. Such a call takes
    /// longer, and needs the right to delete records. The sagas are forgotten even if the compaction fails.
    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        let topic_log = self.topic_log();
        topic_log.catch_up("forget").await?;

        let mut forgotten = 0;
        while forgotten < limit {
            let batch_size = (limit - forgotten).min(FORGET_BATCH);
            let sagas = topic_log.state.lock().sagas().ended_before(before, batch_size);

            if sagas.is_empty() {
                break;
            }

            match topic_log
                .send("forget", Command::Forget { before, sagas })
                .await?
            {
                Response::Forgotten(count) => forgotten += count,
                _ => return Err(Error::unexpected_reply(BACKEND, "forget")),
            }
        }

        let should_compact = topic_log.state.lock().should_compact();
        if should_compact {
            topic_log.compact("forget").await?;
        }
        Ok(forgotten)
    }

    async fn health(&self) -> Result<()> {
        // Catching up needs both the brokers and the thread that reads the topic.
        self.topic_log().catch_up("health").await
    }

    /// Waits for calls in progress, at most for the request timeout. The connection stays open for its other
    /// users.
    async fn close(&self) -> Result<()> {
        let topic_log = self.topic_log();
        topic_log
            .close(Instant::now() + topic_log.kafka.request_timeout())
            .await
    }
}

impl KafkaLog {
    fn topic_log(&self) -> &Arc<TopicLog> {
        &self.0.topic_log
    }

    /// Sends a command whose response is yes or no.
    async fn send_for_flag(&self, op: &'static str, command: Command<'_>) -> Result<bool> {
        match self.topic_log().send(op, command).await? {
            Response::Flag(flag) => Ok(flag),
            _ => Err(Error::unexpected_reply(BACKEND, op)),
        }
    }
}

fn check_length(op: &'static str, record: &[u8]) -> Result<()> {
    if record.len() <= MAX_RECORD_BYTES {
        return Ok(());
    }
    let text = format!(
        "a record of {} bytes is too large: the maximum is {MAX_RECORD_BYTES}",
        record.len()
    );
    Err(Error::new(ErrorKind::Invalid, BACKEND, op, text))
}

backends::impl_debug!(KafkaLog {
    name: 0.topic_log.name,
    kafka: 0.topic_log.kafka
});

#[cfg(test)]
mod tests;
