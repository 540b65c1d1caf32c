//! The tables and the prepared statements.

use std::sync::Arc;

use ::scylla::{
    client::session::Session,
    statement::{
        Consistency, SerialConsistency,
        batch::{Batch, BatchType},
        prepared::PreparedStatement,
    },
};
use backends::{Cql, ErrorKind, Result, scylla_1};

/// Format version 1. Later releases must be able to open these tables.
const TABLES: [(&str, &str); 8] = [
    ("short1_stores", "(name text PRIMARY KEY, key blob, next bigint)"),
    (
        "short1_links",
        "(name text, code text, owner text, url text, number bigint, created timestamp, expires timestamp, is_removed boolean, \
         PRIMARY KEY ((name, code)))",
    ),
    (
        "short1_urls",
        "(name text, owner text, url text, code text, PRIMARY KEY ((name, owner, url)))",
    ),
    (
        "short1_requests",
        "(name text, owner text, key text, digest bigint, code text, is_new boolean, at bigint, \
         PRIMARY KEY ((name, owner, key)))",
    ),
    // Reads scan tombstones until they are dropped, so drop them after an hour. If a deleted row comes back,
    // its link shows that it was removed.
    (
        "short1_owners",
        "(name text, owner text, part bigint, number bigint, code text, PRIMARY KEY ((name, owner, part), number)) \
         WITH CLUSTERING ORDER BY (number DESC) AND gc_grace_seconds = 3600",
    ),
    (
        "short1_parts",
        "(name text, kind text, key text, part bigint, PRIMARY KEY ((name, kind, key), part)) \
         WITH CLUSTERING ORDER BY (part DESC)",
    ),
    (
        "short1_clicks",
        "(name text, code text, part bigint, hour bigint, writer bigint, up_to bigint, clicks frozen<map<text, bigint>>, \
         PRIMARY KEY ((name, code, part), hour, writer))",
    ),
    // The row of an ended writer is deleted. If its last batch is repeated within this time, a month, the
    // tombstone still covers it.
    (
        "short1_writers",
        "(name text, writer bigint, up_to bigint, is_last boolean, offered bigint, counted bigint, dropped bigint, \
         folds bigint static, old_offered bigint static, old_counted bigint static, old_dropped bigint static, \
         PRIMARY KEY (name, writer)) WITH gc_grace_seconds = 2592000",
    ),
];

/// A table that earlier releases do not have. Without it, links have no details.
const DETAILS: (&str, &str) = (
    "short1_details",
    "(name text, code text, title text, passes_query boolean, PRIMARY KEY ((name, code)))",
);

/// The statements for the details of links.
pub(super) struct DetailsStatements {
    pub(super) one: PreparedStatement,
    pub(super) each: PreparedStatement,
    pub(super) add: PreparedStatement,
    pub(super) remove: PreparedStatement,
}

/// The prepared statements. All reads and writes use a majority of the replicas.
pub(super) struct Statements {
    pub(super) key: PreparedStatement,
    pub(super) begin: PreparedStatement,
    pub(super) next: PreparedStatement,
    pub(super) take: PreparedStatement,

    pub(super) link: PreparedStatement,
    pub(super) links: PreparedStatement,
    pub(super) put: PreparedStatement,
    pub(super) undo: PreparedStatement,
    pub(super) remove: PreparedStatement,
    pub(super) change: PreparedStatement,

    /// `None` if the user may not create the table.
    pub(super) details: Option<DetailsStatements>,

    pub(super) claimed: PreparedStatement,
    pub(super) claim: PreparedStatement,
    pub(super) release: PreparedStatement,

    pub(super) answered: PreparedStatement,
    pub(super) answer: PreparedStatement,

    pub(super) owned: PreparedStatement,
    pub(super) show: PreparedStatement,
    pub(super) hide: PreparedStatement,

    pub(super) parts_to: PreparedStatement,
    pub(super) parts_from: PreparedStatement,
    pub(super) add_part: PreparedStatement,
    pub(super) drop_parts: PreparedStatement,

    pub(super) row: PreparedStatement,
    pub(super) add: PreparedStatement,
    pub(super) clicks: PreparedStatement,
    pub(super) forget: PreparedStatement,
    pub(super) counted: PreparedStatement,
    pub(super) forget_row: PreparedStatement,

    pub(super) writer: PreparedStatement,
    pub(super) account: PreparedStatement,
    pub(super) writers: PreparedStatement,
    pub(super) fold: Batch,
}

impl Statements {
    /// Creates missing tables, and prepares the statements.
    pub(super) async fn new(cql: &Cql) -> Result<Self> {
        for (table, definition) in TABLES {
            cql.table("open", table, definition).await?;
        }

        let has_details = match cql.table("open", DETAILS.0, DETAILS.1).await {
            Err(error) if error.kind() != ErrorKind::Config => return Err(error),
            made => made.is_ok(),
        };

        let session = &cql.session()?;
        let plain = |statement| prepare(session, statement, false);
        let transaction = |statement| prepare(session, statement, true);
        let mut fold = Batch::new(BatchType::Unlogged);
        fold.set_consistency(Consistency::Quorum);
        fold.set_serial_consistency(Some(SerialConsistency::Serial));

        let sum = "UPDATE short1_writers SET folds = ?, old_offered = ?, old_counted = ?, old_dropped = ? WHERE name = ? IF folds = ?";
        fold.append_statement(transaction(sum).await?);
        fold.append_statement(plain("DELETE FROM short1_writers WHERE name = ? AND writer = ?").await?);

        Ok(Self {
            key: plain("SELECT key FROM short1_stores WHERE name = ?").await?,
            begin: transaction("INSERT INTO short1_stores (name, key, next) VALUES (?, ?, 0) IF NOT EXISTS").await?,
            next: plain("SELECT next FROM short1_stores WHERE name = ?").await?,
            take: transaction("UPDATE short1_stores SET next = ? WHERE name = ? IF next = ?").await?,

            link: plain(
                "SELECT code, owner, url, number, created, expires, is_removed FROM short1_links WHERE name = ? AND code = ?",
            )
            .await?,
            links: plain(
                "SELECT code, owner, url, number, created, expires, is_removed FROM short1_links WHERE name = ? AND code IN ?",
            )
            .await?,
            put: transaction(
                "INSERT INTO short1_links (name, code, owner, url, number, created, expires) VALUES (?, ?, ?, ?, ?, ?, ?) \
                 IF NOT EXISTS",
            )
            .await?,
            undo: transaction("DELETE FROM short1_links WHERE name = ? AND code = ? IF number = ?").await?,
            remove: transaction(
                "UPDATE short1_links SET url = '', is_removed = true WHERE name = ? AND code = ? \
                 IF owner = ? AND is_removed = null",
            )
            .await?,
            change: transaction(
                "UPDATE short1_links SET url = ? WHERE name = ? AND code = ? IF owner = ? AND is_removed = null",
            )
            .await?,

            details: if has_details { Some(DetailsStatements::new(session).await?) } else { None },

            claimed: plain("SELECT code FROM short1_urls WHERE name = ? AND owner = ? AND url = ?").await?,
            claim: transaction("INSERT INTO short1_urls (name, owner, url, code) VALUES (?, ?, ?, ?) IF NOT EXISTS").await?,
            release: transaction("DELETE FROM short1_urls WHERE name = ? AND owner = ? AND url = ? IF code = ?").await?,

            answered: plain(
                "SELECT digest, code, is_new, at FROM short1_requests WHERE name = ? AND owner = ? AND key = ?",
            )
            .await?,
            // Twice the validity of an answer, since the clocks of the client and the server may differ.
            answer: transaction(
                "UPDATE short1_requests USING TTL 172800 SET digest = ?, code = ?, is_new = ?, at = ? \
                 WHERE name = ? AND owner = ? AND key = ? IF at = ?",
            )
            .await?,

            owned: plain(
                "SELECT number, code FROM short1_owners WHERE name = ? AND owner = ? AND part = ? AND number < ? LIMIT ?",
            )
            .await?,
            show: plain(
                "INSERT INTO short1_owners (name, owner, part, number, code) VALUES (?, ?, ?, ?, ?) USING TIMESTAMP 1",
            )
            .await?,
            hide: plain(
                "DELETE FROM short1_owners USING TIMESTAMP 2 WHERE name = ? AND owner = ? AND part = ? AND number = ?",
            )
            .await?,

            parts_to: plain("SELECT part FROM short1_parts WHERE name = ? AND kind = ? AND key = ? AND part <= ?").await?,
            parts_from: plain("SELECT part FROM short1_parts WHERE name = ? AND kind = ? AND key = ? AND part >= ?").await?,
            add_part: plain("INSERT INTO short1_parts (name, kind, key, part) VALUES (?, ?, ?, ?) USING TIMESTAMP 1").await?,
            drop_parts: plain("DELETE FROM short1_parts WHERE name = ? AND kind = ? AND key = ?").await?,

            row: plain(
                "SELECT up_to, clicks FROM short1_clicks WHERE name = ? AND code = ? AND part = ? AND hour = ? AND writer = ?",
            )
            .await?,
            add: plain(
                "INSERT INTO short1_clicks (name, code, part, hour, writer, up_to, clicks) VALUES (?, ?, ?, ?, ?, ?, ?) \
                 USING TIMESTAMP ?",
            )
            .await?,
            clicks: plain("SELECT hour, clicks FROM short1_clicks WHERE name = ? AND code = ? AND part = ? AND hour >= ?")
                .await?,
            forget: plain("DELETE FROM short1_clicks WHERE name = ? AND code = ? AND part = ?").await?,
            counted: plain("SELECT hour, writer, up_to FROM short1_clicks WHERE name = ? AND code = ? AND part = ?").await?,
            forget_row: plain(
                "DELETE FROM short1_clicks USING TIMESTAMP ? \
                 WHERE name = ? AND code = ? AND part = ? AND hour = ? AND writer = ?",
            )
            .await?,

            writer: plain(
                "SELECT up_to, offered, counted, dropped FROM short1_writers WHERE name = ? AND writer = ?",
            )
            .await?,
            account: plain(
                "INSERT INTO short1_writers (name, writer, up_to, is_last, offered, counted, dropped) VALUES (?, ?, ?, ?, ?, ?, ?) \
                 USING TIMESTAMP ?",
            )
            .await?,
            writers: plain(
                "SELECT writer, is_last, offered, counted, dropped, folds, old_offered, old_counted, old_dropped \
                 FROM short1_writers WHERE name = ?",
            )
            .await?,
            fold,
        })
    }
}

impl DetailsStatements {
    async fn new(session: &Arc<Session>) -> Result<Self> {
        let plain = |statement| prepare(session, statement, false);
        Ok(Self {
            one: plain("SELECT title, passes_query FROM short1_details WHERE name = ? AND code = ?").await?,
            each: plain("SELECT code, title, passes_query FROM short1_details WHERE name = ? AND code IN ?")
                .await?,
            add: plain("INSERT INTO short1_details (name, code, title, passes_query) VALUES (?, ?, ?, ?)")
                .await?,
            remove: plain("DELETE FROM short1_details WHERE name = ? AND code = ?").await?,
        })
    }
}

async fn prepare(
    session: &Arc<Session>,
    statement: &'static str,
    is_transaction: bool,
) -> Result<PreparedStatement> {
    let mut prepared = scylla_1::prepare(session, "open", statement).await?;
    // The driver may repeat all statements except transactions.
    prepared.set_is_idempotent(!is_transaction);
    Ok(prepared)
}
