//! The tables of links in SQLite.
//!
//! | table | holds |
//! |---|---|
//! | `short_key` | the key that turns the number of a link into its code |
//! | `short_links` | a link, by its number; lists are sorted by `position`; it `is_shared` if every request of its owner for its URL gets it |
//! | `short_requests` | the response to a request with an idempotency key, for a day |
//! | `short_clicks` | the clicks by code, hour since 1970, and referrer |
//! | `short_click_totals` | the totals of all clicks |
//! | `short_click_batches` | the latest batches of clicks that each process has added |
//!
//! Times are seconds since 1970.

/// The migrations, in order. Append to them, and never change an earlier one.
pub(super) const MIGRATIONS: &[&str] = &[
    "
CREATE TABLE short_key (one INTEGER PRIMARY KEY CHECK (one = 1), key BLOB NOT NULL) STRICT;
CREATE TABLE short_links (
    number INTEGER PRIMARY KEY,
    alias TEXT UNIQUE,
    owner TEXT NOT NULL,
    url TEXT NOT NULL,
    created INTEGER NOT NULL,
    expires INTEGER,
    is_shared INTEGER NOT NULL,
    is_removed INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE UNIQUE INDEX short_links_shared ON short_links (owner, url) WHERE is_shared;
CREATE INDEX short_links_owner ON short_links (owner, number) WHERE NOT is_removed;
CREATE TABLE short_requests (
    owner TEXT NOT NULL,
    key TEXT NOT NULL,
    digest INTEGER NOT NULL,
    code TEXT NOT NULL,
    is_new INTEGER NOT NULL,
    at INTEGER NOT NULL,
    PRIMARY KEY (owner, key)
) STRICT, WITHOUT ROWID;
CREATE INDEX short_requests_at ON short_requests (at);
CREATE TABLE short_clicks (
    code TEXT NOT NULL,
    hour INTEGER NOT NULL,
    referrer TEXT NOT NULL,
    clicks INTEGER NOT NULL,
    PRIMARY KEY (code, hour, referrer)
) STRICT, WITHOUT ROWID;
CREATE TABLE short_click_totals (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    offered INTEGER NOT NULL,
    counted INTEGER NOT NULL,
    dropped INTEGER NOT NULL
) STRICT;
INSERT INTO short_click_totals VALUES (1, 0, 0, 0);
CREATE TABLE short_click_batches (
    writer INTEGER NOT NULL,
    number INTEGER NOT NULL,
    is_last INTEGER NOT NULL,
    PRIMARY KEY (writer, number)
) STRICT, WITHOUT ROWID;
",
    "
ALTER TABLE short_links ADD COLUMN title TEXT NOT NULL DEFAULT '';
ALTER TABLE short_links ADD COLUMN passes_query INTEGER NOT NULL DEFAULT 0;
",
];

/// Migrations after which earlier releases still open the directory. They are counted apart from [`MIGRATIONS`], since a release refuses a
/// directory with more of those than it knows.
///
/// A link with a [spare number](crate::rewind) has the counter's number in `counter`.
pub(super) const ADDITIONS: &[&str] = &["
ALTER TABLE short_links ADD COLUMN counter INTEGER;
ALTER TABLE short_links ADD COLUMN position INTEGER AS (coalesce(counter, number));
CREATE INDEX short_links_counter ON short_links (counter) WHERE counter IS NOT NULL;
CREATE INDEX short_links_list ON short_links (owner, position) WHERE NOT is_removed;
DROP INDEX short_links_owner;
"];
