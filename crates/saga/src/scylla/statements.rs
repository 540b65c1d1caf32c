//! The tables and the prepared statements.

use ::scylla::statement::{
    Consistency, SerialConsistency,
    batch::{Batch, BatchType},
    prepared::PreparedStatement,
};
use backends::{Cql, Result, scylla_1::prepare};

const SAGAS: &str = "(log text, saga text, place bigint, phase tinyint static, epoch bigint static, \
    length bigint static, owner text static, until bigint static, cancelled boolean static, changed bigint static, \
    claim bigint static, part text static, entry int static, record blob, PRIMARY KEY ((log, saga), place))";
/// A deleted entry may reappear after an hour. It is then handled like any other outdated entry.
const INDEX: &str = "(log text, part text, name text, entry int, ended bigint, \
    PRIMARY KEY ((log, part), name, entry)) WITH gc_grace_seconds = 3600";

/// In the order in which `rows.rs` reads the columns.
const HEAD: &str = "phase, epoch, length, owner, until, cancelled, changed, claim, part, entry";

pub(super) struct Statements {
    pub(super) begin: PreparedStatement,
    /// Appends a record.
    pub(super) append: PreparedStatement,
    /// Changes only the head.
    pub(super) change: PreparedStatement,
    pub(super) claim: PreparedStatement,
    pub(super) cancel: PreparedStatement,
    /// Removes a saga.
    pub(super) remove: Batch,
    /// Reads the head as of the last acknowledged write.
    pub(super) head: PreparedStatement,
    /// Also waits for transactions in progress, as do the other statements whose names end in `_now`.
    pub(super) head_now: PreparedStatement,
    pub(super) first_now: PreparedStatement,
    pub(super) load: PreparedStatement,
    pub(super) load_now: PreparedStatement,
    /// Writes an entry of the index.
    pub(super) enter: PreparedStatement,
    /// Removes an entry of the index.
    pub(super) leave: PreparedStatement,
    pub(super) entries: PreparedStatement,
}

impl Statements {
    /// Creates the tables if they do not exist, and prepares the statements.
    pub(super) async fn new(cql: &Cql, op: &'static str) -> Result<Self> {
        let sagas = cql.table(op, "sagas1", SAGAS).await?;
        let index = cql.table(op, "saga_index1", INDEX).await?;
        let session = cql.session()?;
        let it = "log = ? AND saga = ?";
        let prepare = async |statement: String| prepare(&session, op, statement).await;
        let head = prepare(format!("SELECT DISTINCT {HEAD} FROM {sagas} WHERE {it}")).await?;
        let load = prepare(format!("SELECT {HEAD}, place, record FROM {sagas} WHERE {it}")).await?;
        let first = prepare(format!(
            "SELECT part, entry, record FROM {sagas} WHERE {it} AND place = 0"
        ))
        .await?;

        let as_seen = "epoch = ? AND length = ? AND cancelled = ? AND phase < 2";
        // A conditional batch can delete a partition only together with a condition on a static column.
        let of_entry = format!("DELETE phase FROM {sagas} WHERE {it} IF part = ? AND entry = ?");
        let of_entry = prepare(of_entry).await?;
        let all = prepare(format!("DELETE FROM {sagas} WHERE {it}")).await?;
        let mut remove = Batch::new_with_statements(BatchType::Unlogged, vec![of_entry.into(), all.into()]);
        remove.set_consistency(Consistency::Quorum);
        remove.set_serial_consistency(Some(SerialConsistency::Serial));

        Ok(Self {
            begin: prepare(format!(
                "UPDATE {sagas} SET record = ?, phase = 0, epoch = 1, length = 1, owner = ?, until = ?, cancelled = false, \
                 changed = ?, part = ?, entry = ? WHERE {it} AND place = 0 IF epoch = null"
            ))
            .await?,
            append: prepare(format!(
                "UPDATE {sagas} SET record = ?, length = ?, phase = ?, changed = ?, until = ? \
                 WHERE {it} AND place = ? IF {as_seen}"
            ))
            .await?,
            change: prepare(format!(
                "UPDATE {sagas} SET phase = ?, changed = ?, until = ? WHERE {it} IF {as_seen}"
            ))
            .await?,
            claim: prepare(format!(
                "UPDATE {sagas} SET epoch = ?, owner = ?, until = ?, claim = ? WHERE {it} \
                 IF epoch = ? AND until = ? AND length = ? AND cancelled = ? AND phase < 2"
            ))
            .await?,
            cancel: prepare(format!("UPDATE {sagas} SET cancelled = true WHERE {it} IF phase = 0")).await?,
            remove,
            head_now: serial(&head),
            head,
            first_now: serial(&first),
            load_now: serial(&load),
            load,
            enter: prepare(format!(
                "INSERT INTO {index} (log, part, name, entry, ended) VALUES (?, ?, ?, ?, ?)"
            ))
            .await?,
            leave: prepare(format!(
                "DELETE FROM {index} WHERE log = ? AND part = ? AND name = ? AND entry = ?"
            ))
            .await?,
            entries: prepare(format!(
                "SELECT name, entry, ended, WRITETIME(ended), toTimestamp(now()) FROM {index} \
                 WHERE log = ? AND part = ? AND (name, entry) > (?, ?) LIMIT ?"
            ))
            .await?,
        })
    }
}

/// Returns the read with serial consistency, which waits for transactions in progress.
fn serial(read: &PreparedStatement) -> PreparedStatement {
    let mut read = read.clone();
    read.set_consistency(Consistency::Serial);
    read
}
