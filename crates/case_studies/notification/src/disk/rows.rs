//! Notifications and recipients as rows of SQLite.
//!
//! | table | has a row for |
//! |---|---|
//! | `notification_queue` | each notification that is in progress or has a dead letter. `legs` is its state on each channel; `wall` and `zone` are its plan, such as a local time or a recurrence |
//! | `notification_ended` | each of the last notifications that have ended, with its final `legs` |
//! | `notification_dead` | each dead letter |
//! | `notification_keys` | each idempotency key, with the fingerprint of its request |
//! | `notification_people` | each recipient |
//! | `notification_secret` | the secret with which links are signed |
//! | `notification_values` | each other named value |
//! | `notification_categories` | the names of the categories, as one text |
//!
//! Times are nanoseconds since 1970. Writes may overtake each other, so `version` counts the changes of a
//! notification, and an older one never replaces a newer one.

use std::{sync::Arc, time::Duration};

use backends::__private::disk::rusqlite::{
    Connection, Error, OptionalExtension, Params, Result, Row, Statement, params, types::Type,
};
use clock::Time;

use crate::{
    content::Content,
    delivery_queue::{Change, Delivery, Entry, Progress},
    journal::{NewEntry, StoredDeadLetter, StoredQueue},
    notification::{Channel, Priority, RecipientId, Route},
    queue::{LINK_SECRET, Receipt},
    recipient_store::RecipientRecord,
    stored_entry::{self, StoredPlan, VERSION},
    stored_profile,
};

/// The migrations; each runs once in a directory. `AUTOINCREMENT` keeps ids from being reused, since the
/// names of messages are made from them. Since the second step, the values of `legs` and `content` begin with
/// the [version](VERSION) of their format, which is unrelated to the column `version`.
pub(super) const STEPS: &[&str] = &["
    CREATE TABLE notification_queue (
        id INTEGER PRIMARY KEY AUTOINCREMENT, version INTEGER NOT NULL, tenant INTEGER NOT NULL,
        person INTEGER NOT NULL, category INTEGER NOT NULL, priority INTEGER NOT NULL, route INTEGER NOT NULL,
        at INTEGER NOT NULL, expires INTEGER NOT NULL, wall TEXT, zone TEXT, legs BLOB NOT NULL, content BLOB
    ) STRICT;
    CREATE TABLE notification_dead (
        id INTEGER NOT NULL, channel INTEGER NOT NULL, at INTEGER NOT NULL, why TEXT NOT NULL,
        PRIMARY KEY (id, channel)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE notification_keys (key TEXT PRIMARY KEY, id INTEGER NOT NULL, at INTEGER NOT NULL) STRICT, WITHOUT ROWID;
    CREATE INDEX notification_keys_at ON notification_keys (at);
    CREATE TABLE notification_people (
        person INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, choices INTEGER NOT NULL, zone TEXT NOT NULL, quiet TEXT,
        email TEXT, phone TEXT, endpoint TEXT, p256dh TEXT, auth TEXT
    ) STRICT;
    CREATE TABLE notification_secret (secret BLOB NOT NULL) STRICT;
", "
    UPDATE notification_queue SET legs = CAST(x'01' || legs AS BLOB), content = CAST(x'01' || content AS BLOB);
    CREATE TABLE notification_ended (id INTEGER PRIMARY KEY, legs BLOB NOT NULL) STRICT;
"];

/// Migrations that earlier releases can ignore. They are counted apart from [`STEPS`], since a release refuses
/// a directory with more of those than it knows.
pub(super) const ADDITIONS: &[&str] = &["
    CREATE TABLE notification_categories (id INTEGER PRIMARY KEY CHECK (id = 0), names TEXT NOT NULL) STRICT;
    ALTER TABLE notification_keys ADD COLUMN fingerprint INTEGER;
"];

/// The table of named values. It is counted apart as well, since 0.1.12 refuses more [`ADDITIONS`].
pub(super) const VALUES: &[&str] =
    &["CREATE TABLE notification_values (name TEXT PRIMARY KEY, value BLOB NOT NULL) STRICT;"];

/// Reads everything but the recipients.
pub(super) fn load(connection: &Connection) -> Result<StoredQueue> {
    // SQLite keeps the highest id that the table has ever had, also after that row was deleted.
    let last_id = "SELECT seq FROM sqlite_sequence WHERE name = 'notification_queue'";
    let last_id = connection.query_row(last_id, [], |row| row.get(0)).optional()?;

    let entries = "SELECT id, version, tenant, person, category, priority, route, at, expires, wall, zone, legs, content
                   FROM notification_queue ORDER BY at, id";
    let dead_letters = "SELECT id, channel, at, why FROM notification_dead";
    let ended = "SELECT id, legs FROM notification_ended ORDER BY id";

    Ok(StoredQueue {
        last_id: unsigned(last_id.unwrap_or_default()),
        entries: query(connection, entries, [], read_entry)?,
        dead_letters: query(connection, dead_letters, [], read_dead_letter)?,
        ended: query(connection, ended, [], read_ended)?,
    })
}

fn read_entry(row: &Row<'_>) -> Result<Entry> {
    // Columns are read by position, which is several times as fast as by name.
    let (id, version, tenant, to, category, priority, route, at, expires, plan, zone, legs, content) =
        row.try_into()?;

    let mut entry = Entry {
        id: unsigned(id),
        // The queue sets it when it admits the entry.
        generation: 0,
        version,
        tenant,
        to: RecipientId(to),
        category,
        priority: variant_at(&Priority::ALL, priority).ok_or_else(|| damaged(row, "priority"))?,
        is_stopped: false,
        route: Route::from_bits(route),
        starts_at: time(at),
        first_queued: Time::ZERO,
        expires: time(expires),
        deliveries: decode_versioned(legs, stored_entry::decode_deliveries)
            .ok_or_else(|| damaged(row, "legs"))?,
        content: None,
        plan: None,
    };

    if let Some(bytes) = content {
        let content = decode_versioned(bytes, Content::from_bytes).ok_or_else(|| damaged(row, "content"))?;
        entry.content = Some(Arc::new(content));
    }
    if let (Some(text), Some(zone)) = (plan, zone) {
        StoredPlan { text, zone }.restore(&mut entry);
    }
    Ok(entry)
}

fn read_ended(row: &Row<'_>) -> Result<(u64, [Delivery; 3])> {
    let (id, legs) = row.try_into()?;
    let deliveries =
        decode_versioned(legs, stored_entry::decode_deliveries).ok_or_else(|| damaged(row, "legs"))?;
    Ok((unsigned(id), deliveries))
}

fn read_dead_letter(row: &Row<'_>) -> Result<StoredDeadLetter> {
    let channel = variant_at(&Channel::ALL, row.get("channel")?);

    Ok(StoredDeadLetter {
        id: unsigned(row.get("id")?),
        channel: channel.ok_or_else(|| damaged(row, "channel"))?,
        at: time(row.get("at")?),
        reason: row.get::<_, String>("why")?.into(),
    })
}

/// Stores new notifications, except those whose idempotency key was seen within `key_lifetime`.
pub(super) fn insert(
    connection: &Connection,
    entries: &[NewEntry],
    now: Time,
    key_lifetime: Duration,
) -> Result<Vec<Receipt>> {
    // Expired keys are deleted first, so that `claim_key` finds only valid ones.
    if entries.iter().any(|new| new.idempotency_key.is_some()) {
        let sql = "DELETE FROM notification_keys WHERE at < ?1";
        execute(connection, sql, [oldest_valid_key(now, key_lifetime)])?;
    }

    let mut insert = connection.prepare_cached(
        "INSERT INTO notification_queue
         (id, version, tenant, person, category, priority, route, at, expires, wall, zone, legs, content)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13)",
    )?;

    let mut receipts = Vec::with_capacity(entries.len());
    for NewEntry {
        entry,
        idempotency_key,
        fingerprint,
    } in entries
    {
        if let Some(key) = idempotency_key
            && let Some(earlier_id) = claim_key(connection, key, entry.id, *fingerprint, now)?
        {
            receipts.push(Receipt {
                id: earlier_id,
                known: true,
            });
            continue;
        }

        write_entry(&mut insert, entry)?;
        receipts.push(Receipt {
            id: entry.id,
            known: false,
        });
    }

    Ok(receipts)
}

/// Returns the id of an earlier notification with this idempotency key. If there is none, stores the key for
/// `id`.
fn claim_key(
    connection: &Connection,
    key: &str,
    id: u64,
    fingerprint: Option<u64>,
    now: Time,
) -> Result<Option<u64>> {
    let mut find = connection.prepare_cached("SELECT id FROM notification_keys WHERE key = ?1")?;
    if let Some(known) = find.query_row([key], |row| row.get(0)).optional()? {
        return Ok(Some(unsigned(known)));
    }

    let sql = "INSERT INTO notification_keys (key, id, at, fingerprint) VALUES (?1, ?2, ?3, ?4)";
    let fingerprint = fingerprint.map(|bits| bits as i64);
    execute(connection, sql, params![key, id as i64, nanos(now), fingerprint])?;
    Ok(None)
}

/// The fingerprint of each of `keys` that has one, and was seen within `key_lifetime`.
pub(super) fn fingerprints(
    connection: &Connection,
    keys: &[Box<str>],
    now: Time,
    key_lifetime: Duration,
) -> Result<Vec<Option<u64>>> {
    let sql =
        "SELECT fingerprint FROM notification_keys WHERE key = ?1 AND at >= ?2 AND fingerprint IS NOT NULL";
    let mut find = connection.prepare_cached(sql)?;
    let oldest = oldest_valid_key(now, key_lifetime);

    keys.iter()
        .map(|key| {
            find.query_row(params![&**key, oldest], |row| row.get(0).map(unsigned))
                .optional()
        })
        .collect()
}

/// The value of the column `at` below which a key has expired.
fn oldest_valid_key(now: Time, key_lifetime: Duration) -> i64 {
    let max_age = i64::try_from(key_lifetime.as_nanos()).unwrap_or(i64::MAX);
    nanos(now).saturating_sub(max_age)
}

/// Replaces a notification. A worker may have taken the replacement and stored its progress before this
/// write. The row then has a version at least as high, and keeps its progress (`at`, `expires`, `legs`).
pub(super) fn replace(connection: &Connection, entry: &Entry) -> Result<()> {
    let mut replace = connection.prepare_cached(
        "UPDATE notification_queue SET
             at = CASE WHEN version < ?2 THEN ?8 ELSE at END,
             expires = CASE WHEN version < ?2 THEN ?9 ELSE expires END,
             legs = CASE WHEN version < ?2 THEN ?12 ELSE legs END,
             version = max(version, ?2), tenant = ?3, person = ?4, category = ?5, priority = ?6, route = ?7,
             wall = ?10, zone = ?11, content = ?13
         WHERE id = ?1",
    )?;

    write_entry(&mut replace, entry)
}

/// Stores a whole entry, unless its row has the same or a later version, or the notification has ended.
fn upsert(connection: &Connection, entry: &Entry) -> Result<()> {
    let mut upsert = connection.prepare_cached(
        "INSERT INTO notification_queue
         (id, version, tenant, person, category, priority, route, at, expires, wall, zone, legs, content)
         SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13
         WHERE NOT EXISTS (SELECT 1 FROM notification_ended WHERE id = ?1)
         ON CONFLICT (id) DO UPDATE SET
             version = excluded.version, at = excluded.at, expires = excluded.expires, wall = excluded.wall,
             zone = excluded.zone, legs = excluded.legs, content = excluded.content
         WHERE version < excluded.version",
    )?;

    write_entry(&mut upsert, entry)
}

/// Runs a statement whose parameters are the columns of `notification_queue`: 1 `id`, 2 `version`, 3
/// `tenant`, 4 `person`, 5 `category`, 6 `priority`, 7 `route`, 8 `at`, 9 `expires`, 10 `wall`, 11 `zone`, 12
/// `legs`, 13 `content`.
fn write_entry(statement: &mut Statement<'_>, entry: &Entry) -> Result<()> {
    let plan = StoredPlan::of(entry);
    let content = entry
        .content
        .as_ref()
        .map(|content| versioned(&content.to_bytes()));

    statement.execute(params![
        entry.id as i64,
        entry.version,
        entry.tenant,
        entry.to.0,
        entry.category,
        entry.priority as u8,
        entry.route.to_bits(),
        nanos(entry.starts_at),
        nanos(entry.expires),
        plan.as_ref().map(|plan| &plan.text),
        plan.as_ref().map(|plan| &plan.zone),
        encode_legs(&entry.deliveries),
        content,
    ])?;
    Ok(())
}

/// Stores `changes`. Later changes may be stored already.
pub(super) fn store_changes(connection: &Connection, changes: &[Change]) -> Result<()> {
    for (index, change) in changes.iter().enumerate() {
        if !is_superseded(change, changes.get(index + 1)) {
            store_change(connection, change)?;
        }
    }

    Ok(())
}

/// Whether `change` is an update that the `next` change makes needless by ending the notification. That is so
/// for most updates.
fn is_superseded(change: &Change, next: Option<&Change>) -> bool {
    let Change::Updated { id: updated, .. } = change else {
        return false;
    };
    matches!(next, Some(Change::Removed { id } | Change::Completed { id, .. }) if id == updated)
}

fn store_change(connection: &Connection, change: &Change) -> Result<()> {
    match change {
        Change::Stored(entry) => upsert(connection, entry),
        Change::Updated { id, progress } => update(connection, *id, progress),
        Change::Completed { id, progress } => {
            delete(connection, *id)?;
            let sql = "INSERT OR REPLACE INTO notification_ended (id, legs) VALUES (?1, ?2)";
            execute(
                connection,
                sql,
                params![*id as i64, encode_legs(&progress.deliveries)],
            )
        }
        Change::Forgotten { id } => execute(
            connection,
            "DELETE FROM notification_ended WHERE id = ?1",
            [*id as i64],
        ),
        Change::Removed { id } => delete(connection, *id),
        Change::DeadLetterAdded {
            id,
            channel,
            at,
            reason,
        } => {
            let sql =
                "INSERT OR REPLACE INTO notification_dead (id, channel, at, why) VALUES (?1, ?2, ?3, ?4)";
            execute(
                connection,
                sql,
                params![*id as i64, *channel as u8, nanos(*at), &**reason],
            )
        }
        Change::DeadLetterRemoved { id, channel } => {
            let sql = "DELETE FROM notification_dead WHERE id = ?1 AND channel = ?2";
            execute(connection, sql, params![*id as i64, *channel as u8])
        }
    }
}

fn update(connection: &Connection, id: u64, progress: &Progress) -> Result<()> {
    let sql = "UPDATE notification_queue SET version = ?2, at = ?3, expires = ?4, legs = ?5
               WHERE id = ?1 AND version < ?2";
    let values = params![
        id as i64,
        progress.version,
        nanos(progress.starts_at),
        nanos(progress.expires),
        encode_legs(&progress.deliveries),
    ];
    execute(connection, sql, values)
}

fn delete(connection: &Connection, id: u64) -> Result<()> {
    execute(
        connection,
        "DELETE FROM notification_queue WHERE id = ?1",
        [id as i64],
    )
}

/// Returns the value with this name, which is `new` if there is none yet.
pub(super) fn get_or_insert_value(connection: &Connection, name: &str, new: &[u8]) -> Result<Box<[u8]>> {
    if let Some(stored) = get_value(connection, name)? {
        return Ok(stored);
    }

    set_value(connection, name, new)?;
    Ok(new.into())
}

/// Like [`get_value`], in a directory whose tables may be missing or from an earlier release.
pub(super) fn peek_value(connection: &Connection, name: &str) -> Result<Option<Box<[u8]>>> {
    let table = if name == LINK_SECRET {
        "notification_secret"
    } else {
        "notification_values"
    };
    if !connection.table_exists(None, table)? {
        return Ok(None);
    }
    get_value(connection, name)
}

fn get_value(connection: &Connection, name: &str) -> Result<Option<Box<[u8]>>> {
    let read = |row: &Row<'_>| row.get::<_, Vec<u8>>(0).map(Box::from);
    let stored = if name == LINK_SECRET {
        connection.query_row("SELECT secret FROM notification_secret", [], read)
    } else {
        connection.query_row(
            "SELECT value FROM notification_values WHERE name = ?1",
            [name],
            read,
        )
    };
    stored.optional()
}

pub(super) fn set_value(connection: &Connection, name: &str, value: &[u8]) -> Result<()> {
    if name == LINK_SECRET {
        execute(connection, "DELETE FROM notification_secret", [])?;
        return execute(
            connection,
            "INSERT INTO notification_secret (secret) VALUES (?1)",
            [value],
        );
    }

    let sql = "INSERT OR REPLACE INTO notification_values (name, value) VALUES (?1, ?2)";
    execute(connection, sql, params![name, value])
}

pub(super) fn load_recipients(
    connection: &Connection,
    from: RecipientId,
    max: usize,
) -> Result<Vec<RecipientRecord>> {
    let sql = "SELECT person, name, choices, zone, quiet, email, phone, endpoint, p256dh, auth
               FROM notification_people WHERE person >= ?1 ORDER BY person LIMIT ?2";
    let limit = i64::try_from(max).unwrap_or(i64::MAX);
    query(connection, sql, params![from.0, limit], read_recipient)
}

fn read_recipient(row: &Row<'_>) -> Result<RecipientRecord> {
    // The profile is the columns from `zone` to `auth`.
    const FIRST_PROFILE_COLUMN: usize = 3;

    let mut texts = stored_profile::Texts::default();
    for (column, text) in (FIRST_PROFILE_COLUMN..).zip(&mut texts) {
        *text = row.get(column)?;
    }

    Ok(RecipientRecord {
        person: RecipientId(row.get("person")?),
        name: row.get::<_, String>("name")?.into(),
        profile: stored_profile::decode(texts),
        // The opt-outs and the addresses that are gone, as bits.
        preferences: unsigned(row.get("choices")?),
    })
}

pub(super) fn save_recipient(connection: &Connection, record: &RecipientRecord) -> Result<()> {
    let [zone, quiet, email, phone, endpoint, p256dh, auth] = stored_profile::encode(&record.profile);

    let sql = "INSERT OR REPLACE INTO notification_people
               (person, name, choices, zone, quiet, email, phone, endpoint, p256dh, auth)
               VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)";
    let values = params![
        record.person.0,
        &*record.name,
        record.preferences as i64,
        zone,
        quiet,
        email,
        phone,
        endpoint,
        p256dh,
        auth
    ];
    execute(connection, sql, values)
}

pub(super) fn load_category_names(connection: &Connection) -> Result<Option<String>> {
    let sql = "SELECT names FROM notification_categories";
    connection.query_row(sql, [], |row| row.get(0)).optional()
}

pub(super) fn save_category_names(connection: &Connection, names: &str) -> Result<()> {
    let sql = "INSERT OR REPLACE INTO notification_categories (id, names) VALUES (0, ?1)";
    execute(connection, sql, [names])
}

fn execute(connection: &Connection, sql: &str, values: impl Params) -> Result<()> {
    connection.prepare_cached(sql)?.execute(values).map(drop)
}

fn query<T>(
    connection: &Connection,
    sql: &str,
    values: impl Params,
    read: impl FnMut(&Row<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    connection.prepare_cached(sql)?.query_map(values, read)?.collect()
}

/// The value of the column `legs`: the version of the format, then the state on each channel.
fn encode_legs(deliveries: &[Delivery; 3]) -> Vec<u8> {
    versioned(&stored_entry::encode_deliveries(deliveries))
}

fn versioned(bytes: &[u8]) -> Vec<u8> {
    [&[VERSION], bytes].concat()
}

/// Decodes a value that begins with the version of its format.
#[expect(
    clippy::needless_pass_by_value,
    reason = "it says as which type the column is read"
)]
fn decode_versioned<T>(bytes: Vec<u8>, decoder: fn(&[u8]) -> Option<T>) -> Option<T> {
    decoder(bytes.strip_prefix(&[VERSION])?)
}

fn variant_at<T: Copy>(all: &[T], index: u8) -> Option<T> {
    all.get(usize::from(index)).copied()
}

/// The error for a value of `column` that cannot be decoded.
fn damaged(row: &Row<'_>, column: &str) -> Error {
    let index = row.as_ref().column_index(column).unwrap_or_default();
    Error::FromSqlConversionFailure(index, Type::Blob, "this version cannot read the value".into())
}

/// SQLite has no unsigned integers; the bits stay the same.
const fn unsigned(stored: i64) -> u64 {
    stored as u64
}

fn nanos(time: Time) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

fn time(stored: i64) -> Time {
    Time::from_nanos(u64::try_from(stored).unwrap_or_default())
}
