//! The tables and the prepared statements.
//!
//! - A *transaction* is a lightweight transaction, a statement with `IF`.
//! - The links of an owner, and the clicks on a link, are spread over several partitions. A *part* is the
//!   number of one of them.
//! - A *writer* is a process that sends numbered batches of clicks. `up_to` is the last batch that a row
//!   includes.
//!
//! Every key includes the name of the store, so any number of stores can share the tables. In the column
//! "key", a semicolon separates the partition key from the clustering columns.
//!
//! | table | key | holds | written by |
//! |---|---|---|---|
//! | `short1_stores` | name | the key that scatters codes, and the next number | transactions |
//! | `short1_links` | name, code | a link: owner, URL, number, times, whether it was removed | transactions |
//! | `short1_details` | name, code | the title of a link, and whether it passes on queries | plain writes; the last one wins |
//! | `short1_urls` | name, owner, URL | a *claim*: the code that an owner has for a URL | transactions |
//! | `short1_requests` | name, owner, key of the request | the response to the request, for two days | transactions |
//! | `short1_owners` | name, owner, part; number | the codes of an owner, the newest first | plain writes, timestamps 1 and 2 |
//! | `short1_parts` | name, kind, key; part | the partitions of an owner's links, or of a link's clicks | plain writes, timestamp 1 |
//! | `short1_clicks` | name, code, part; hour, writer | the clicks of a writer and hour, by referrer | plain writes, timestamp by batch |
//! | `short1_writers` | name; writer | the totals of a writer; static: the sum over ended writers | both |

use std::sync::Arc;

use ::scylla::{
    client::session::Session,
    statement::{
        Consistency, SerialConsistency,
        batch::{Batch, BatchType},
        prepared::PreparedStatement,
    },
};
use backends::{
    __private::{cql, cql::is_forbidden},
    Cql, Result,
};

/// Format version 1. Later releases must be able to open these tables.
///
/// In `short1_writers`, the static columns `old_*` are the sums over ended writers. `folds` counts these
/// writers, and the transaction that adds one compares it.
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
    // Reads scan tombstones until they are dropped, so drop them after an hour. A deleted row may then come
    // back. That does no harm, since its link is marked as removed in `short1_links`.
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

/// A table that is missing in keyspaces from before version 0.1.0. Without it, links have no details.
const DETAILS_TABLE: (&str, &str) = (
    "short1_details",
    "(name text, code text, title text, passes_query boolean, PRIMARY KEY ((name, code)))",
);

/// The statements for the details of links.
pub(super) struct DetailsStatements {
    pub(super) select: PreparedStatement,
    pub(super) select_many: PreparedStatement,
    pub(super) insert: PreparedStatement,
    pub(super) delete: PreparedStatement,
}

/// The prepared statements. All reads and writes use a majority of the replicas.
pub(super) struct Statements {
    // `short1_stores`. The key is the secret that turns the numbers of links into codes.
    pub(super) select_key: PreparedStatement,
    pub(super) insert_store: PreparedStatement,
    pub(super) select_next_number: PreparedStatement,
    pub(super) take_numbers: PreparedStatement,

    pub(super) select_link: PreparedStatement,
    pub(super) select_links: PreparedStatement,
    pub(super) insert_link: PreparedStatement,
    pub(super) delete_link: PreparedStatement,
    pub(super) mark_removed: PreparedStatement,
    pub(super) update_url: PreparedStatement,
    pub(super) update_owner: PreparedStatement,

    /// `None` if the user may not create the table.
    pub(super) details: Option<DetailsStatements>,

    // `short1_urls`.
    pub(super) select_claim: PreparedStatement,
    pub(super) insert_claim: PreparedStatement,
    pub(super) delete_claim: PreparedStatement,

    // `short1_requests`. `at` is when a response was stored; a transaction that replaces it compares that.
    pub(super) select_response: PreparedStatement,
    pub(super) store_response: PreparedStatement,

    // `short1_owners`. An insert has the timestamp 1 and a delete 2, so the delete wins in any order.
    pub(super) select_list: PreparedStatement,
    pub(super) insert_list_entry: PreparedStatement,
    pub(super) delete_list_entry: PreparedStatement,

    pub(super) select_parts_up_to: PreparedStatement,
    pub(super) select_parts_from: PreparedStatement,
    pub(super) insert_part: PreparedStatement,
    pub(super) select_part_keys: PreparedStatement,
    pub(super) delete_parts: PreparedStatement,

    // `short1_clicks`. A later batch has a higher timestamp, so a late write never replaces a newer one.
    pub(super) select_click_row: PreparedStatement,
    pub(super) insert_click_row: PreparedStatement,
    pub(super) select_clicks: PreparedStatement,
    pub(super) delete_click_partition: PreparedStatement,
    pub(super) select_click_batches: PreparedStatement,
    pub(super) delete_click_row: PreparedStatement,

    pub(super) select_writer: PreparedStatement,
    pub(super) insert_writer: PreparedStatement,
    pub(super) select_writers: PreparedStatement,
    /// Adds the totals of an ended writer to the static sums, and deletes its row.
    pub(super) fold_writer: Batch,
}

impl Statements {
    /// Creates missing tables, and prepares the statements.
    pub(super) async fn new(cql: &Cql) -> Result<Self> {
        for (table, definition) in TABLES {
            cql.table("open", table, definition).await?;
        }

        let (details_table, details_definition) = DETAILS_TABLE;
        let has_details = match cql.table("open", details_table, details_definition).await {
            Ok(_) => true,
            // The user may not create the table.
            Err(error) if is_forbidden(&error) => false,
            Err(error) => return Err(error),
        };

        let session = &cql.session()?;
        let plain = |statement| prepare(session, statement, Kind::Plain);
        let transaction = |statement| prepare(session, statement, Kind::Transaction);

        // To *fold* an ended writer is to add its totals to the static sums, and to delete its row. Both
        // statements are in one partition, so the condition of the first decides for the whole batch.
        let mut fold = Batch::new(BatchType::Unlogged);
        fold.set_consistency(Consistency::Quorum);
        fold.set_serial_consistency(Some(SerialConsistency::Serial));

        let sum = "UPDATE short1_writers SET folds = ?, old_offered = ?, old_counted = ?, old_dropped = ? WHERE name = ? IF folds = ?";
        fold.append_statement(transaction(sum).await?);
        fold.append_statement(plain("DELETE FROM short1_writers WHERE name = ? AND writer = ?").await?);

        Ok(Self {
            select_key: plain("SELECT key FROM short1_stores WHERE name = ?").await?,
            insert_store: transaction("INSERT INTO short1_stores (name, key, next) VALUES (?, ?, 0) IF NOT EXISTS").await?,
            select_next_number: plain("SELECT next FROM short1_stores WHERE name = ?").await?,
            take_numbers: transaction("UPDATE short1_stores SET next = ? WHERE name = ? IF next = ?").await?,

            select_link: plain(
                "SELECT code, owner, url, number, created, expires, is_removed FROM short1_links WHERE name = ? AND code = ?",
            )
            .await?,
            select_links: plain(
                "SELECT code, owner, url, number, created, expires, is_removed FROM short1_links WHERE name = ? AND code IN ?",
            )
            .await?,
            insert_link: transaction(
                "INSERT INTO short1_links (name, code, owner, url, number, created, expires) VALUES (?, ?, ?, ?, ?, ?, ?) \
                 IF NOT EXISTS",
            )
            .await?,
            delete_link: transaction("DELETE FROM short1_links WHERE name = ? AND code = ? IF number = ?").await?,
            mark_removed: transaction(
                "UPDATE short1_links SET url = '', is_removed = true WHERE name = ? AND code = ? \
                 IF owner = ? AND is_removed = null",
            )
            .await?,
            update_url: transaction(
                "UPDATE short1_links SET url = ? WHERE name = ? AND code = ? IF owner = ? AND is_removed = null",
            )
            .await?,
            update_owner: transaction(
                "UPDATE short1_links SET owner = ? WHERE name = ? AND code = ? IF owner = ? AND is_removed = null",
            )
            .await?,

            details: if has_details { Some(DetailsStatements::new(session).await?) } else { None },

            select_claim: plain("SELECT code FROM short1_urls WHERE name = ? AND owner = ? AND url = ?").await?,
            insert_claim: transaction("INSERT INTO short1_urls (name, owner, url, code) VALUES (?, ?, ?, ?) IF NOT EXISTS").await?,
            delete_claim: transaction("DELETE FROM short1_urls WHERE name = ? AND owner = ? AND url = ? IF code = ?").await?,

            select_response: plain(
                "SELECT digest, code, is_new, at FROM short1_requests WHERE name = ? AND owner = ? AND key = ?",
            )
            .await?,
            // The row lives for two days. That is twice the validity of a response, since the clocks of the
            // client and the server may differ.
            store_response: transaction(
                "UPDATE short1_requests USING TTL 172800 SET digest = ?, code = ?, is_new = ?, at = ? \
                 WHERE name = ? AND owner = ? AND key = ? IF at = ?",
            )
            .await?,

            select_list: plain(
                "SELECT number, code FROM short1_owners WHERE name = ? AND owner = ? AND part = ? AND number < ? LIMIT ?",
            )
            .await?,
            insert_list_entry: plain(
                "INSERT INTO short1_owners (name, owner, part, number, code) VALUES (?, ?, ?, ?, ?) USING TIMESTAMP 1",
            )
            .await?,
            delete_list_entry: plain(
                "DELETE FROM short1_owners USING TIMESTAMP 2 WHERE name = ? AND owner = ? AND part = ? AND number = ?",
            )
            .await?,

            select_parts_up_to: plain("SELECT part FROM short1_parts WHERE name = ? AND kind = ? AND key = ? AND part <= ?").await?,
            select_parts_from: plain("SELECT part FROM short1_parts WHERE name = ? AND kind = ? AND key = ? AND part >= ?").await?,
            insert_part: plain("INSERT INTO short1_parts (name, kind, key, part) VALUES (?, ?, ?, ?) USING TIMESTAMP 1").await?,
            select_part_keys: plain("SELECT key FROM short1_parts WHERE name = ? AND kind = ? ALLOW FILTERING").await?,
            delete_parts: plain("DELETE FROM short1_parts WHERE name = ? AND kind = ? AND key = ?").await?,

            select_click_row: plain(
                "SELECT up_to, clicks FROM short1_clicks WHERE name = ? AND code = ? AND part = ? AND hour = ? AND writer = ?",
            )
            .await?,
            insert_click_row: plain(
                "INSERT INTO short1_clicks (name, code, part, hour, writer, up_to, clicks) VALUES (?, ?, ?, ?, ?, ?, ?) \
                 USING TIMESTAMP ?",
            )
            .await?,
            select_clicks: plain("SELECT hour, clicks FROM short1_clicks WHERE name = ? AND code = ? AND part = ? AND hour >= ?")
                .await?,
            delete_click_partition: plain("DELETE FROM short1_clicks WHERE name = ? AND code = ? AND part = ?").await?,
            select_click_batches: plain("SELECT hour, writer, up_to FROM short1_clicks WHERE name = ? AND code = ? AND part = ?").await?,
            delete_click_row: plain(
                "DELETE FROM short1_clicks USING TIMESTAMP ? \
                 WHERE name = ? AND code = ? AND part = ? AND hour = ? AND writer = ?",
            )
            .await?,

            select_writer: plain(
                "SELECT up_to, offered, counted, dropped FROM short1_writers WHERE name = ? AND writer = ?",
            )
            .await?,
            insert_writer: plain(
                "INSERT INTO short1_writers (name, writer, up_to, is_last, offered, counted, dropped) VALUES (?, ?, ?, ?, ?, ?, ?) \
                 USING TIMESTAMP ?",
            )
            .await?,
            select_writers: plain(
                "SELECT writer, is_last, offered, counted, dropped, folds, old_offered, old_counted, old_dropped \
                 FROM short1_writers WHERE name = ?",
            )
            .await?,
            fold_writer: fold,
        })
    }
}

impl DetailsStatements {
    async fn new(session: &Arc<Session>) -> Result<Self> {
        let plain = |statement| prepare(session, statement, Kind::Plain);
        Ok(Self {
            select: plain("SELECT title, passes_query FROM short1_details WHERE name = ? AND code = ?")
                .await?,
            select_many: plain(
                "SELECT code, title, passes_query FROM short1_details WHERE name = ? AND code IN ?",
            )
            .await?,
            insert: plain("INSERT INTO short1_details (name, code, title, passes_query) VALUES (?, ?, ?, ?)")
                .await?,
            delete: plain("DELETE FROM short1_details WHERE name = ? AND code = ?").await?,
        })
    }
}

/// Whether a statement is a lightweight transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Transaction,
}

async fn prepare(session: &Arc<Session>, statement: &'static str, kind: Kind) -> Result<PreparedStatement> {
    let mut prepared = cql::prepare(session, "open", statement).await?;
    // The driver may repeat all statements except transactions.
    prepared.set_is_idempotent(kind == Kind::Plain);
    Ok(prepared)
}
