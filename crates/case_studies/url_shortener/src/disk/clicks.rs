//! Clicks in SQLite. Each process is a *writer* that sends numbered batches, and may repeat one. The table
//! `short_click_batches` remembers the latest batches of each writer, so that every batch counts once.

use backends::__private::disk::rusqlite::{self, Connection, params};

use super::rows::unsigned;
use crate::{
    ClickTotals, Clicks, Code, Referrer,
    backend::{Batch, Click, ClickCounts},
};

/// Adds a batch, unless it was added before. Runs in one write transaction.
pub(super) fn add(connection: &Connection, batch: &Batch) -> rusqlite::Result<()> {
    if !record_batch(connection, batch)? {
        return Ok(());
    }

    for (click, count) in &batch.clicks {
        add_row(connection, click, *count)?;
    }

    let sql = "UPDATE short_click_totals SET offered = offered + ?1, counted = counted + ?2, dropped = dropped + ?3";
    let sums = [batch.offered, batch.counted(), batch.dropped].map(u64::cast_signed);
    connection.prepare_cached(sql)?.execute(sums).map(drop)
}

/// Remembers a batch; returns `false` if it was added before.
fn record_batch(connection: &Connection, batch: &Batch) -> rusqlite::Result<bool> {
    let writer = batch.writer.cast_signed();
    let number = batch.number.cast_signed();
    let remembered = Batch::REMEMBERED.cast_signed();

    // The row of this batch may have been deleted already. That happens once the writer has sent its last
    // batch, or one that is more than `REMEMBERED` ahead. Batches arrive in order, so this one was added
    // before in both cases.
    let sql = "SELECT 1 FROM short_click_batches WHERE writer = ?1 AND (number > ?2 AND is_last OR number > ?2 + ?3)";
    let is_outdated = connection
        .prepare_cached(sql)?
        .exists([writer, number, remembered])?;
    if is_outdated {
        return Ok(false);
    }

    let mut insert =
        connection.prepare_cached("INSERT OR IGNORE INTO short_click_batches VALUES (?1, ?2, ?3)")?;
    let inserted_rows = insert.execute(params![writer, number, batch.is_last])?;
    if inserted_rows == 0 {
        return Ok(false);
    }

    // The last batch of a writer stands for all earlier ones.
    let oldest_kept = if batch.is_last {
        number
    } else {
        number - remembered
    };
    let mut delete =
        connection.prepare_cached("DELETE FROM short_click_batches WHERE writer = ?1 AND number < ?2")?;
    delete.execute([writer, oldest_kept])?;
    Ok(true)
}

/// Adds clicks to their row, or to that of "other" referrers if the hour has too many referrers.
fn add_row(connection: &Connection, click: &Click, count: u64) -> rusqlite::Result<()> {
    let code = click.code.as_str();

    // How many referrers the hour has, and whether that of the click is among them.
    let sql =
        "SELECT count(*), coalesce(max(referrer = ?3), 0) FROM short_clicks WHERE code = ?1 AND hour = ?2";
    let key = params![code, click.hour, click.referrer.as_str()];
    let (referrers, has_row): (u64, bool) = connection
        .prepare_cached(sql)?
        .query_row(key, |row| Ok((unsigned(row, 0)?, row.get(1)?)))?;

    // Bots and imported clicks are not limited, and always have their own row.
    let is_over_limit = click.referrer.is_limited() && referrers >= Referrer::MAX_PER_HOUR as u64;
    let gets_own_row = has_row || !is_over_limit;
    let referrer = if gets_own_row {
        &click.referrer
    } else {
        &Referrer::other()
    };

    let sql = "INSERT INTO short_clicks VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET clicks = clicks + excluded.clicks";
    let row = params![code, click.hour, referrer.as_str(), count.cast_signed()];
    connection.prepare_cached(sql)?.execute(row).map(drop)
}

/// The clicks on a link from `first_hour` on, in hours since 1970.
pub(super) fn of_link(
    connection: &Connection,
    code: &Code,
    first_hour: u32,
) -> rusqlite::Result<Vec<Clicks>> {
    let sql = "SELECT hour, referrer, clicks FROM short_clicks WHERE code = ?1 AND hour >= ?2 ORDER BY hour, referrer";
    let mut select = connection.prepare_cached(sql)?;

    let rows = select.query_map(params![code.as_str(), first_hour], |row| {
        Ok(Clicks {
            hour: row.get(0)?,
            referrer: Referrer::from_stored(row.get(1)?),
            clicks: unsigned(row, 2)?,
        })
    })?;
    rows.collect()
}

/// The sums of all clicks on each code.
pub(super) fn counts(connection: &Connection, codes: &[Code]) -> rusqlite::Result<Vec<ClickCounts>> {
    // Without a transaction, each statement would lock and unlock the file.
    let snapshot = connection.unchecked_transaction()?;
    let mut select = snapshot.prepare_cached("SELECT referrer, clicks FROM short_clicks WHERE code = ?1")?;

    let mut all_counts = Vec::with_capacity(codes.len());
    for code in codes {
        let mut counts = ClickCounts::default();
        let mut rows = select.query([code.as_str()])?;
        while let Some(row) = rows.next()? {
            counts.add(row.get_ref(0)?.as_str()?, unsigned(row, 1)?);
        }
        all_counts.push(counts);
    }
    Ok(all_counts)
}

pub(super) fn delete(connection: &Connection, code: &Code) -> rusqlite::Result<()> {
    let mut delete = connection.prepare_cached("DELETE FROM short_clicks WHERE code = ?1")?;
    delete.execute([code.as_str()]).map(drop)
}

/// The totals of all clicks. A writer is open until it has sent its last batch.
pub(super) fn totals(connection: &Connection) -> rusqlite::Result<ClickTotals> {
    let sql = "SELECT offered, counted, dropped,
        (SELECT count(DISTINCT writer) FROM short_click_batches WHERE NOT is_last) FROM short_click_totals";

    connection.prepare_cached(sql)?.query_row([], |row| {
        Ok(ClickTotals {
            offered: unsigned(row, 0)?,
            counted: unsigned(row, 1)?,
            dropped: unsigned(row, 2)?,
            // Clicks wait in the queue of the `Shortener`, which adds their number.
            waiting: 0,
            open_writers: unsigned(row, 3)?,
        })
    })
}
