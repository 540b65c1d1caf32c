//! Notices and recipients as rows.

use std::{sync::Arc, time::Duration};

use backends::rusqlite_0_39::rusqlite::{
    Connection, Error, OptionalExtension, Result, Row, Statement, params, types::Type,
};
use clock::Time;

use crate::{
    content::Content,
    delivery_queue::{Change, Delivery, Entry},
    form,
    journaled_queue::StoredQueue,
    moment::Moment,
    notice::{Channel, Notice, Person, Priority, Route},
    people::Record,
    queue::Receipt,
    stored_profile,
};

/// The migrations; each runs once in a folder. Ids are never reused, since the names of messages are made
/// from them. Since the second step, the values of `legs` and `content` begin with the
/// [version](form::VERSION) of their format.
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

pub(super) fn load(connection: &Connection) -> Result<StoredQueue> {
    let last = "SELECT seq FROM sqlite_sequence WHERE name = 'notification_queue'";
    let last: Option<i64> = connection.query_row(last, [], |row| row.get(0)).optional()?;
    let mut entries = connection.prepare(
        "SELECT id, version, tenant, person, category, priority, route, at, expires, wall, zone, legs, content
         FROM notification_queue ORDER BY at, id",
    )?;
    let entries = entries.query_map([], entry)?.collect::<Result<_>>()?;

    let mut dead = connection.prepare("SELECT id, channel, at, why FROM notification_dead")?;
    let dead = dead.query_map([], |row| {
        let channel = channel_at(row.get(1)?)?;
        Ok((
            number(row.get(0)?),
            channel,
            time(row.get(2)?),
            row.get::<_, String>(3)?.into(),
        ))
    })?;

    let mut ended = connection.prepare("SELECT id, legs FROM notification_ended ORDER BY id")?;
    let ended = ended.query_map([], |row| Ok((number(row.get(0)?), deliveries(row, 1)?)))?;
    let dead = dead.collect::<Result<_>>()?;
    let ended = ended.collect::<Result<_>>()?;

    Ok(StoredQueue {
        last: number(last.unwrap_or_default()),
        entries,
        dead,
        ended,
    })
}

fn deliveries(row: &Row<'_>, column: usize) -> Result<[Delivery; 3]> {
    let bytes: Vec<u8> = row.get(column)?;
    let deliveries = bytes
        .strip_prefix(&[form::VERSION])
        .and_then(form::deliveries_from);
    deliveries.ok_or_else(|| damaged(column))
}

fn entry(row: &Row<'_>) -> Result<Entry> {
    let mut entry = Entry {
        id: number(row.get(0)?),
        tag: 0,
        version: row.get(1)?,
        tenant: row.get(2)?,
        to: Person(row.get(3)?),
        category: row.get(4)?,
        priority: Priority::ALL
            .get(usize::from(row.get::<_, u8>(5)?))
            .copied()
            .ok_or_else(|| damaged(5))?,
        stopped: false,
        route: Route::from_bits(row.get(6)?),
        at: time(row.get(7)?),
        expires: time(row.get(8)?),
        deliveries: deliveries(row, 11)?,
        content: match row.get::<_, Option<Vec<u8>>>(12)? {
            Some(bytes) => {
                let content = bytes.strip_prefix(&[form::VERSION]).and_then(Content::from_bytes);
                Some(Arc::new(content.ok_or_else(|| damaged(12))?))
            }
            None => None,
        },
        plan: None,
    };

    if let Some((wall, zone)) = row
        .get::<_, Option<String>>(9)?
        .zip(row.get::<_, Option<String>>(10)?)
    {
        form::find_again(&mut entry, &wall, &zone);
    }

    Ok(entry)
}

pub(super) fn insert(
    connection: &Connection,
    new: &[(Entry, Notice)],
    now: Time,
    keys_for: Duration,
) -> Result<Vec<Receipt>> {
    if new.iter().any(|(_, notice)| notice.key.is_some()) {
        let old = i64::try_from(keys_for.as_nanos()).unwrap_or(i64::MAX);
        let mut forget = connection.prepare_cached("DELETE FROM notification_keys WHERE at < ?1")?;
        forget.execute([nanos(now).saturating_sub(old)])?;
    }

    let mut insert = connection.prepare_cached(
        "INSERT INTO notification_queue
         (id, version, tenant, person, category, priority, route, at, expires, wall, zone, legs, content)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13)",
    )?;

    let mut receipts = Vec::with_capacity(new.len());
    for (entry, notice) in new {
        if let Some(key) = &notice.key {
            let mut find = connection.prepare_cached("SELECT id FROM notification_keys WHERE key = ?1")?;
            if let Some(id) = find.query_row([&**key], |row| row.get(0)).optional()? {
                receipts.push(Receipt {
                    id: number(id),
                    known: true,
                });
                continue;
            }

            let mut claim = connection
                .prepare_cached("INSERT INTO notification_keys (key, id, at) VALUES (?1, ?2, ?3)")?;
            claim.execute(params![&**key, entry.id as i64, nanos(now)])?;
        }

        write(&mut insert, entry, Some(notice))?;
        receipts.push(Receipt {
            id: entry.id,
            known: false,
        });
    }

    Ok(receipts)
}

/// Replaces a notice. If a worker has taken the new one since, its state stays as it is.
pub(super) fn replace(connection: &Connection, entry: &Entry, notice: &Notice) -> Result<()> {
    let mut replace = connection.prepare_cached(
        "UPDATE notification_queue SET
             at = CASE WHEN version < ?2 THEN ?8 ELSE at END,
             expires = CASE WHEN version < ?2 THEN ?9 ELSE expires END,
             legs = CASE WHEN version < ?2 THEN ?12 ELSE legs END,
             version = max(version, ?2), tenant = ?3, person = ?4, category = ?5, priority = ?6, route = ?7,
             wall = ?10, zone = ?11, content = ?13
         WHERE id = ?1",
    )?;

    write(&mut replace, entry, Some(notice))
}

/// An entry that the queue has made itself has no notice and no local time.
fn write(statement: &mut Statement<'_>, entry: &Entry, notice: Option<&Notice>) -> Result<()> {
    let wall = notice
        .and_then(|notice| notice.at.as_ref())
        .and_then(Moment::wall);

    statement.execute(params![
        entry.id as i64,
        entry.version,
        entry.tenant,
        entry.to.0,
        entry.category,
        entry.priority as u8,
        entry.route.to_bits(),
        nanos(entry.at),
        nanos(entry.expires),
        wall.as_ref().map(|(wall, _)| wall),
        wall.as_ref().map(|(_, zone)| zone),
        versioned(&form::deliveries_to(&entry.deliveries)),
        entry
            .content
            .as_ref()
            .map(|content| versioned(&content.to_bytes())),
    ])?;

    Ok(())
}

fn versioned(bytes: &[u8]) -> Vec<u8> {
    [&[form::VERSION], bytes].concat()
}

/// Stores `changes`. Later changes may be stored already.
pub(super) fn record(connection: &Connection, changes: &[Change]) -> Result<()> {
    for (place, change) in changes.iter().enumerate() {
        match change {
            Change::Stored(entry) => {
                // The notice may have ended in a later change that is stored already.
                let mut store = connection.prepare_cached(
                    "INSERT INTO notification_queue
                     (id, version, tenant, person, category, priority, route, at, expires, wall, zone, legs, content)
                     SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13
                     WHERE NOT EXISTS (SELECT 1 FROM notification_ended WHERE id = ?1)
                     ON CONFLICT (id) DO UPDATE SET
                         version = excluded.version, at = excluded.at, expires = excluded.expires, wall = excluded.wall,
                         zone = excluded.zone, legs = excluded.legs, content = excluded.content
                     WHERE version < excluded.version",
                )?;

                write(&mut store, entry, None)?;
            }
            // The next change ends the notice, as most do, and is stored instead.
            Change::Updated { id, .. } if matches!(changes.get(place + 1), Some(Change::Removed { id: last } | Change::Completed { id: last, .. }) if last == id) =>
                {}
            Change::Updated {
                id,
                version,
                at,
                expires,
                deliveries,
            } => {
                let mut keep = connection.prepare_cached(
                    "UPDATE notification_queue SET version = ?2, at = ?3, expires = ?4, legs = ?5
                     WHERE id = ?1 AND version < ?2",
                )?;
                let deliveries = versioned(&form::deliveries_to(deliveries));

                keep.execute(params![
                    *id as i64,
                    version,
                    nanos(*at),
                    nanos(*expires),
                    deliveries
                ])?;
            }
            Change::Completed { id, deliveries, .. } => {
                end(connection, *id)?;
                let mut remember = connection
                    .prepare_cached("INSERT OR REPLACE INTO notification_ended (id, legs) VALUES (?1, ?2)")?;
                remember.execute(params![*id as i64, versioned(&form::deliveries_to(deliveries))])?;
            }
            Change::Forgotten { id } => {
                let mut forget = connection.prepare_cached("DELETE FROM notification_ended WHERE id = ?1")?;
                forget.execute([*id as i64])?;
            }
            Change::Removed { id } => end(connection, *id)?,
            Change::Died { id, channel, at, why } => {
                let mut bury = connection.prepare_cached(
                    "INSERT OR REPLACE INTO notification_dead (id, channel, at, why) VALUES (?1, ?2, ?3, ?4)",
                )?;
                bury.execute(params![*id as i64, *channel as u8, nanos(*at), &**why])?;
            }
            Change::Revived { id, channel } => {
                let mut revive = connection
                    .prepare_cached("DELETE FROM notification_dead WHERE id = ?1 AND channel = ?2")?;
                revive.execute(params![*id as i64, *channel as u8])?;
            }
        }
    }

    Ok(())
}

fn end(connection: &Connection, id: u64) -> Result<()> {
    connection
        .prepare_cached("DELETE FROM notification_queue WHERE id = ?1")?
        .execute([id as i64])
        .map(drop)
}

/// Returns the secret, which is `new` if there is none yet; `None` if it is damaged.
pub(super) fn secret(connection: &Connection, new: [u8; 32]) -> Result<Option<[u8; 32]>> {
    let known = "SELECT secret FROM notification_secret";
    let known: Option<Vec<u8>> = connection.query_row(known, [], |row| row.get(0)).optional()?;
    if let Some(known) = known {
        return Ok(known.try_into().ok());
    }

    connection.execute(
        "INSERT INTO notification_secret (secret) VALUES (?1)",
        [new.as_slice()],
    )?;
    Ok(Some(new))
}

pub(super) fn people(connection: &Connection, from: Person, most: usize) -> Result<Vec<Record>> {
    let mut people = connection.prepare_cached(
        "SELECT person, name, choices, zone, quiet, email, phone, endpoint, p256dh, auth
         FROM notification_people WHERE person >= ?1 ORDER BY person LIMIT ?2",
    )?;

    let record = |row: &Row<'_>| {
        let mut texts = stored_profile::Texts::default();
        for (column, text) in (3..).zip(&mut texts) {
            *text = row.get::<usize, _>(column)?;
        }

        let profile = stored_profile::read(texts);
        let name = row.get::<_, String>(1)?.into();

        Ok(Record {
            person: Person(row.get(0)?),
            name,
            profile,
            choices: number(row.get(2)?),
        })
    };

    people
        .query_map(params![from.0, i64::try_from(most).unwrap_or(i64::MAX)], record)?
        .collect()
}

pub(super) fn save(connection: &Connection, record: &Record) -> Result<()> {
    let Record {
        person,
        name,
        profile,
        choices,
    } = record;

    let [zone, quiet, email, phone, endpoint, p256dh, auth] = stored_profile::write(profile);
    let mut save = connection.prepare_cached(
        "INSERT OR REPLACE INTO notification_people
         (person, name, choices, zone, quiet, email, phone, endpoint, p256dh, auth)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)",
    )?;

    let row = params![
        person.0,
        &**name,
        *choices as i64,
        zone,
        quiet,
        email,
        phone,
        endpoint,
        p256dh,
        auth
    ];

    save.execute(row).map(drop)
}

fn channel_at(place: u8) -> Result<Channel> {
    Channel::ALL
        .get(usize::from(place))
        .copied()
        .ok_or_else(|| damaged(1))
}

fn damaged(column: usize) -> Error {
    Error::FromSqlConversionFailure(column, Type::Blob, "this release cannot read the value".into())
}

/// SQLite has no unsigned integers; the bits stay the same.
const fn number(stored: i64) -> u64 {
    stored as u64
}

fn nanos(time: Time) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

fn time(stored: i64) -> Time {
    Time::from_nanos(u64::try_from(stored).unwrap_or_default())
}
