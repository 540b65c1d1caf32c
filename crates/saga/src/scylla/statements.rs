//! The CQL tables of a saga log, and its prepared statements. `scylla.rs` describes the columns.
//!
//! Each statement that changes a saga is a lightweight transaction, conditional on the head that the
//! caller has seen.
//!
//! The *head* is the static columns of a saga. `phase` is 0 for running, 1 for parked and 2 for ended, so
//! `phase < 2` means not ended. `place` is the index of a record, from 0. The index table has an *entry* for
//! each saga, in partitions called *parts*.

use std::sync::Arc;

use ::scylla::statement::{
    Consistency, SerialConsistency,
    batch::{Batch, BatchStatement, BatchType},
    prepared::PreparedStatement,
};
use backends::{
    __private::{
        cql,
        cql::{TransactionRetryPolicy, prepare},
    },
    Cql, Result,
};

const SAGAS_SCHEMA: &str = "(log text, saga text, place bigint, phase tinyint static, epoch bigint static, \
    length bigint static, owner text static, until bigint static, cancelled boolean static, changed bigint static, \
    claim bigint static, part text static, entry int static, record blob, PRIMARY KEY ((log, saga), place))";
/// Tombstones are kept for only an hour, so a deleted entry may reappear after that. It is then handled like
/// any other outdated entry.
const INDEX_SCHEMA: &str = "(log text, part text, name text, entry int, ended bigint, \
    PRIMARY KEY ((log, part), name, entry)) WITH gc_grace_seconds = 3600";

/// In the order in which `rows.rs` reads the columns.
const HEAD_COLUMNS: &str = "phase, epoch, length, owner, until, cancelled, changed, claim, part, entry";

pub(super) struct Statements {
    /// Creates a saga with its first record, if the id is free.
    pub(super) begin: PreparedStatement,
    /// Appends a record.
    pub(super) append: PreparedStatement,
    /// Changes only the head.
    pub(super) update_head: PreparedStatement,
    /// Changes the owner, and starts the next epoch.
    pub(super) claim: PreparedStatement,
    /// Sets the cancel flag of a running saga.
    pub(super) cancel: PreparedStatement,
    /// Removes a saga.
    pub(super) remove: Batch,
    /// Reads the head as of the last acknowledged write.
    pub(super) head: PreparedStatement,
    /// Also waits for transactions in progress, as do the other statements whose names end in `_serial`.
    pub(super) head_serial: PreparedStatement,
    pub(super) first_record_serial: PreparedStatement,
    /// Reads the head and all records.
    pub(super) load: PreparedStatement,
    pub(super) load_serial: PreparedStatement,
    /// Writes an entry of the index.
    pub(super) add_entry: PreparedStatement,
    /// Adds a new entry by a transaction, if the server syncs nothing else to disk before it replies.
    pub(super) add_entry_synced: Option<PreparedStatement>,
    /// Removes an entry of the index.
    pub(super) remove_entry: PreparedStatement,
    /// Reads the entries of a part after a name and number, each with its write time and the time of the
    /// server.
    pub(super) entries: PreparedStatement,
}

impl Statements {
    /// Creates the tables if they do not exist, and prepares the statements.
    pub(super) async fn new(cql: &Cql, op: &'static str) -> Result<Self> {
        let sagas = cql.table(op, "sagas1", SAGAS_SCHEMA).await?;
        let index_table = cql.table(op, "saga_index1", INDEX_SCHEMA).await?;
        let session = cql.session()?;
        let by_saga = "log = ? AND saga = ?";
        let prepare = async |statement: String| prepare(&session, op, statement).await;
        let head = prepare(format!(
            "SELECT DISTINCT {HEAD_COLUMNS} FROM {sagas} WHERE {by_saga}"
        ))
        .await?;
        let load = prepare(format!(
            "SELECT {HEAD_COLUMNS}, place, record FROM {sagas} WHERE {by_saga}"
        ))
        .await?;
        let first_record = prepare(format!(
            "SELECT part, entry, record FROM {sagas} WHERE {by_saga} AND place = 0"
        ))
        .await?;

        let if_unchanged = "epoch = ? AND length = ? AND cancelled = ? AND phase < 2";
        // `remove` deletes a saga only if it still has this entry in the index. A conditional batch can
        // delete a partition only together with a condition on a static column, so the first statement exists
        // to carry that condition.
        let check_entry = format!("DELETE phase FROM {sagas} WHERE {by_saga} IF part = ? AND entry = ?");
        let check_entry = prepare(check_entry).await?;
        let delete_saga = prepare(format!("DELETE FROM {sagas} WHERE {by_saga}")).await?;
        let remove = transaction(vec![check_entry.into(), delete_saga.into()]);
        let add = format!("INSERT INTO {index_table} (log, part, name, entry, ended) VALUES (?, ?, ?, ?, ?)");

        Ok(Self {
            begin: prepare(format!(
                "UPDATE {sagas} SET record = ?, phase = 0, epoch = 1, length = 1, owner = ?, until = ?, cancelled = false, \
                 changed = ?, part = ?, entry = ? WHERE {by_saga} AND place = 0 IF epoch = null"
            ))
            .await?,
            append: prepare(format!(
                "UPDATE {sagas} SET record = ?, length = ?, phase = ?, changed = ?, until = ? \
                 WHERE {by_saga} AND place = ? IF {if_unchanged}"
            ))
            .await?,
            update_head: prepare(format!(
                "UPDATE {sagas} SET phase = ?, changed = ?, until = ? WHERE {by_saga} IF {if_unchanged}"
            ))
            .await?,
            claim: prepare(format!(
                "UPDATE {sagas} SET epoch = ?, owner = ?, until = ?, claim = ? WHERE {by_saga} \
                 IF epoch = ? AND until = ? AND length = ? AND cancelled = ? AND phase < 2"
            ))
            .await?,
            cancel: prepare(format!("UPDATE {sagas} SET cancelled = true WHERE {by_saga} IF phase = 0")).await?,
            remove,
            head_serial: serial(&head),
            head,
            first_record_serial: serial(&first_record),
            load_serial: serial(&load),
            load,
            add_entry_synced: cql::prepare_synced(cql, op, &add).await?,
            add_entry: prepare(add).await?,
            remove_entry: prepare(format!(
                "DELETE FROM {index_table} WHERE log = ? AND part = ? AND name = ? AND entry = ?"
            ))
            .await?,
            entries: prepare(format!(
                "SELECT name, entry, ended, WRITETIME(ended), toTimestamp(now()) FROM {index_table} \
                 WHERE log = ? AND part = ? AND (name, entry) > (?, ?) LIMIT ?"
            ))
            .await?,
        })
    }
}

/// Combines statements on one partition into a single transaction.
pub(super) fn transaction(statements: Vec<BatchStatement>) -> Batch {
    let mut batch = Batch::new_with_statements(BatchType::Unlogged, statements);
    batch.set_consistency(Consistency::Quorum);
    batch.set_serial_consistency(Some(SerialConsistency::Serial));
    batch.set_retry_policy(Some(Arc::new(TransactionRetryPolicy)));
    batch
}

/// Returns the read with serial consistency, which waits for transactions in progress.
fn serial(read: &PreparedStatement) -> PreparedStatement {
    let mut read = read.clone();
    read.set_consistency(Consistency::Serial);
    read
}
