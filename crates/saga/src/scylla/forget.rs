//! Deletes sagas from a CQL log, with their entries in the index.
//!
//! The index lists the ids of sagas in *parts* of up to 1,000 entries. A part is *finished* when it gets no
//! more entries. Two lists name the parts: [`ALL_PARTS`] has every part, and [`OPEN_PARTS`] those that may
//! have unfinished sagas. An `IndexRow` is a row of a list or of a part: its `name` is then the name of a
//! part, or the id of a saga.
//!
//! A saga is deleted before its entry, so a crash in between leaves nothing that the next call cannot find.

use std::sync::Arc;

use backends::{
    __private::{compile_once, cql, cql::was_applied},
    Result,
};

use super::{
    Inner,
    index::{ALL_PARTS, NOT_ENDED, OPEN_PARTS, map_concurrently},
    rows::{BEFORE_FIRST_ENTRY, EntryId, IndexRow},
};

/// The number of parts that are read at a time.
const PARTS_PER_BATCH: usize = 16;

/// Removes at most `limit` sagas that ended before `before`.
pub(super) async fn forget(inner: &Arc<Inner>, before: u64, limit: usize) -> Result<usize> {
    let context = inner.context("forget").await?;
    let mut forgotten = 0;

    // The name of a part begins with the time of its first saga, in 14 hexadecimal digits. Parts from
    // `before` on cannot have sagas that ended earlier.
    let first_later_name = format!("{before:014x}");
    let mut last_name = String::new();

    while forgotten < limit {
        // With a long retention, the list is long, and only its start matters. The highest number skips `last_name`.
        let mut batch = inner
            .read_entries(&context, ALL_PARTS, (&last_name, i32::MAX), PARTS_PER_BATCH)
            .await?;
        batch.retain(|part| part.name < first_later_name);
        let Some(last) = batch.last() else { break };
        last_name.clone_from(&last.name);

        let read_parts = map_concurrently(batch, |part| read_part(Arc::clone(inner), part)).await?;
        for (part, mut entries) in read_parts {
            let entry_count = entries.len();
            // `ended` is the time at which the saga of the entry has ended.
            entries.retain(|entry| entry.ended != NOT_ENDED && entry.ended < before);
            entries.truncate(limit - forgotten);
            let empties_part = entries.len() == entry_count;

            forgotten += remove_sagas(inner, &part.name, entries).await?.sagas;
            if empties_part && part.is_finished() {
                inner.remove_from_list(&context, ALL_PARTS, &part.name).await?;
            }
        }
    }

    Ok(forgotten)
}

/// Removes every saga.
pub(super) fn remove(inner: &Arc<Inner>) -> impl Future<Output = Result<()>> {
    compile_once(remove_all(inner))
}

async fn remove_all(inner: &Arc<Inner>) -> Result<()> {
    let context = inner.context("remove").await?;
    // Only finished parts are taken off the lists below, so this process first finishes the one it writes to.
    inner.finish_current_part().await;

    for list in [OPEN_PARTS, ALL_PARTS] {
        for part in inner
            .read_entries(&context, list, BEFORE_FIRST_ENTRY, usize::MAX)
            .await?
        {
            let (part, entries) = read_part(Arc::clone(inner), part).await?;
            let removed = remove_sagas(inner, &part.name, entries).await?;
            // Other processes may still add entries to their parts.
            if removed.is_complete && part.is_finished() {
                inner.remove_from_list(&context, list, &part.name).await?;
            }
        }
    }

    Ok(())
}

/// Reads all entries of a part.
async fn read_part(inner: Arc<Inner>, part: IndexRow) -> Result<(IndexRow, Vec<IndexRow>)> {
    let context = inner.context("forget").await?;
    let entries = inner
        .read_entries(&context, &part.name, BEFORE_FIRST_ENTRY, usize::MAX)
        .await?;
    Ok((part, entries))
}

/// What was removed for a list of entries.
struct Removed {
    sagas: usize,
    /// Whether all entries were removed.
    is_complete: bool,
}

/// Removes the sagas of these entries, and the entries.
async fn remove_sagas(inner: &Arc<Inner>, part: &str, entries: Vec<IndexRow>) -> Result<Removed> {
    let part: Arc<str> = part.into();
    let results = map_concurrently(entries, |row| {
        remove_saga(Arc::clone(inner), Arc::clone(&part), row)
    })
    .await?;

    Ok(Removed {
        sagas: results.iter().map(|removed| removed.sagas).sum(),
        is_complete: results.iter().all(|removed| removed.is_complete),
    })
}

/// Removes the saga of one entry, and then the entry.
async fn remove_saga(inner: Arc<Inner>, part: Arc<str>, row: IndexRow) -> Result<Removed> {
    let context = inner.context("forget").await?;
    let entry = EntryId {
        part,
        number: row.number,
    };
    let log = &*inner.name;
    let saga = &*row.name;

    // The batch has two statements: the condition that the saga still belongs to this entry, and the
    // deletion.
    let condition_values = (log, saga, &*entry.part, entry.number);
    let delete_values = (log, saga);
    let response = cql::batch(
        &context.session,
        &context.statements.remove,
        &[&condition_values, &delete_values],
    )
    .await;
    let is_saga_removed = was_applied(context.op, response)?;

    // An entry without a saga may belong to a `begin` in progress. It stays, unless it is marked as ended or
    // is a day old.
    let is_entry_obsolete = is_saga_removed || row.ended != NOT_ENDED || row.is_old;
    if is_entry_obsolete {
        inner.remove_entry(&context, saga, &entry).await?;
    }

    Ok(Removed {
        sagas: usize::from(is_saga_removed),
        is_complete: is_entry_obsolete,
    })
}
