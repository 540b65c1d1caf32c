//! The CQL tables of an event store, and its prepared statements.
//!
//! All stores of a keyspace share three tables, whose rows `scylla.rs` describes in full:
//!
//! - The log has the events of each shard, in batches. `number` is that of the first event of a batch, and
//!   `lot` holds the batch itself. A *segment* is a partition of 4,096 events.
//! - The index finds events by stream and command. `part` is a segment of the stream or the id of a command,
//!   and the clustering key `place` is then a version of the stream.
//! - A *register* is a named value with a revision. `writer` is a random id of the last write, by which a
//!   writer whose request timed out learns whether it succeeded.
//!
//! The registers of a reserved store form the *catalogue*, which maps the name of each store to its number.

use ::scylla::statement::{Consistency, prepared::PreparedStatement};
use backends::{__private::cql, Cql, Error, ErrorKind, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::{BACKEND, registers};
use crate::CommandId;

/// The names and definitions. The module `scylla` describes the columns.
const TABLES: [(&str, &str); 3] = [
    (
        "events1_log",
        "(store bigint, shard int, segment bigint, number bigint, count bigint, lot blob, \
         PRIMARY KEY ((store, shard, segment), number))",
    ),
    (
        "events1_index",
        "(store bigint, name text, part blob, place bigint, number bigint, lot blob, \
         PRIMARY KEY ((store, name, part), place))",
    ),
    (
        "events1_registers",
        "(store bigint, name text, revision bigint, writer blob, value blob, PRIMARY KEY ((store, name)))",
    ),
];

/// A reserved store number. Its registers are the catalogue: each has the name of a store, and holds its
/// number (8 bytes) and its count of shards (4 bytes), big-endian.
const CATALOGUE: i64 = 0;

/// The access of one store to the tables.
pub(super) struct Tables {
    pub(super) cql: Cql,
    /// The number of the store, which is unique.
    pub(super) store: i64,
    pub(super) statements: Statements,
}

pub(super) struct Statements {
    /// Reads the batches of a log from a number on.
    pub(super) batches: PreparedStatement,
    /// Reads the last batch of a segment that begins at or before a number.
    pub(super) batch_before: PreparedStatement,
    /// Reads only the first numbers and the counts of the batches from a number on.
    pub(super) counts: PreparedStatement,
    pub(super) add_batch: PreparedStatement,
    /// Reads entries of the index from a `place` on.
    pub(super) entries: PreparedStatement,
    pub(super) last_entry: PreparedStatement,
    pub(super) add_entry: PreparedStatement,
    /// The same as a transaction, if the server syncs nothing else to disk before it replies.
    pub(super) add_entry_synced: Option<PreparedStatement>,
    /// Writes an entry of the index with an explicit timestamp. The highest timestamp wins, in whatever order
    /// the writes arrive.
    pub(super) add_entry_with_timestamp: PreparedStatement,
    pub(super) drop_entries: PreparedStatement,
    pub(super) read_register: PreparedStatement,
    /// The same read without serial consistency: it may miss a transaction in progress.
    pub(super) read_register_plain: PreparedStatement,
    /// Creates a register if it does not exist.
    pub(super) create_register: PreparedStatement,
    /// Writes a register if it is at the expected revision.
    pub(super) update_register: PreparedStatement,
}

impl Tables {
    /// Opens or creates the store of this name, and returns the number of its shards.
    pub(super) async fn open(cql: &Cql, name: &str, shards: u32) -> Result<(Self, u32)> {
        for (table, definition) in TABLES {
            cql.table("open", table, definition).await?;
        }

        let statements = Statements::new(cql).await?;
        // `tables` first points at the catalogue, to look up the store. It gets the store's own number at the
        // end.
        let mut tables = Self {
            cql: cql.clone(),
            store: CATALOGUE,
            statements,
        };

        if registers::load(&tables, name).await?.is_none() {
            tables.add_to_catalogue(name, shards).await?;
        }

        // Read again, because another process may have created the store first.
        let entry = registers::load(&tables, name).await?;
        let (store, shards) = entry
            .and_then(|entry| parse_catalogue_entry(&entry.register.value))
            .ok_or_else(|| Error::unexpected_reply(BACKEND, "open"))?;

        tables.store = store;
        Ok((tables, shards))
    }

    /// Gives a new store a random number, unless another process has just created it.
    async fn add_to_catalogue(&self, name: &str, shards: u32) -> Result<()> {
        // The hash reduces a unique id of 128 bits to the 64 bits of a store number.
        let number = xxh3_64(&CommandId::unique().0.to_le_bytes()).to_be_bytes();
        let entry = [&number[..], &shards.to_be_bytes()].concat();

        // Revision 0 creates the register. A conflict means that another process was faster, and its entry
        // counts.
        match registers::save(self, name, 0, entry).await {
            // Even if the entry was written, `open` is safe to repeat: it would find the entry.
            Err(error) if error.kind() != ErrorKind::Conflict => Err(error.mark_idempotent()),
            _ => Ok(()),
        }
    }
}

/// Returns the number of a store, and its count of shards.
fn parse_catalogue_entry(entry: &[u8]) -> Option<(i64, u32)> {
    let (number, shards) = entry.split_first_chunk()?;
    Some((
        i64::from_be_bytes(*number),
        u32::from_be_bytes(shards.try_into().ok()?),
    ))
}

impl Statements {
    async fn new(cql: &Cql) -> Result<Self> {
        let session = &*cql.connected("open").await?;
        let log = "FROM events1_log WHERE store = ? AND shard = ? AND segment = ? AND number";
        let index = "FROM events1_index WHERE store = ? AND name = ? AND part = ?";
        let add =
            "INSERT INTO events1_index (store, name, part, place, number, lot) VALUES (?, ?, ?, ?, ?, ?)";
        let registers = "events1_registers";

        // The driver may repeat idempotent statements on another node. A transaction is not idempotent: its
        // repetition would report a conflict with the first attempt.
        let prepare_transaction = async |statement: String| cql::prepare(session, "open", &*statement).await;
        let prepare = async |statement: String| {
            let mut prepared = cql::prepare(session, "open", &*statement).await?;
            prepared.set_is_idempotent(true);
            Ok::<_, Error>(prepared)
        };

        let read_register_plain = prepare(format!(
            "SELECT revision, writer, value FROM {registers} WHERE store = ? AND name = ?"
        ))
        .await?;
        // Serial consistency makes the read see all completed lightweight transactions.
        let mut read_register = read_register_plain.clone();
        read_register.set_consistency(Consistency::Serial);

        Ok(Self {
            batches: prepare(format!("SELECT number, count, lot {log} >= ? LIMIT ?")).await?,
            batch_before: prepare(format!(
                "SELECT number, count, lot {log} <= ? ORDER BY number DESC LIMIT 1"
            ))
            .await?,
            counts: prepare(format!("SELECT number, count {log} >= ?")).await?,
            add_batch: prepare_transaction(
                "INSERT INTO events1_log (store, shard, segment, number, count, lot) \
                 VALUES (?, ?, ?, ?, ?, ?) IF NOT EXISTS"
                    .to_owned(),
            )
            .await?,
            entries: prepare(format!("SELECT place, number, lot {index} AND place >= ? LIMIT ?")).await?,
            last_entry: prepare(format!("SELECT place, number {index} ORDER BY place DESC LIMIT 1")).await?,
            add_entry: prepare(add.to_owned()).await?,
            add_entry_synced: cql::prepare_synced(cql, "open", add).await?,
            add_entry_with_timestamp: prepare(format!("{add} USING TIMESTAMP ?")).await?,
            drop_entries: prepare(format!("DELETE {index}")).await?,
            read_register,
            read_register_plain,
            create_register: prepare_transaction(format!(
                "INSERT INTO {registers} (revision, writer, value, store, name) VALUES (?, ?, ?, ?, ?) IF NOT EXISTS"
            ))
            .await?,
            update_register: prepare_transaction(format!(
                "UPDATE {registers} SET revision = ?, writer = ?, value = ? WHERE store = ? AND name = ? IF revision = ?"
            ))
            .await?,
        })
    }
}
