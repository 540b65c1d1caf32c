//! Deletes sagas from a CQL log, with their entries in the index.
//!
//! The index lists the ids of sagas in *parts* of up to 1,000 entries. The lists [`ALL`] and [`OPEN`]
//! name the parts. A saga is deleted before its entry, so a crash in between leaves nothing that the next
//! call cannot find.
//!
//! `ALL` names every part, and `OPEN` those that may have unfinished sagas. Both kinds of rows are an
//! `IndexEntry`: its `name` is that of a part in a list, and the id of a saga in a part. A part is *finished*
//! when it gets no more entries.

use std::sync::Arc;

use backends::{Result, scylla_1::was_applied};

use super::{
    Inner,
    index::{ALL, OPEN, map_concurrently},
    rows::{Entry, IndexEntry, START},
};

/// The number of parts that are read at a time.
const PARTS: usize = 16;

/// Removes at most `limit` sagas that ended before `before`.
pub(super) async fn forget(shared: &Arc<Inner>, before: u64, limit: usize) -> Result<usize> {
    let context = shared.context("forget").await?;
    let mut forgotten = 0;
    let mut parts = shared.entries(&context, ALL, START, usize::MAX).await?;

    // The name of a part begins with the time of its first saga, in 14 hexadecimal digits. Parts from
    // `before` on cannot have sagas that ended earlier.
    let begins = format!("{before:014x}");
    parts.retain(|part| part.name < begins);

    for parts in parts.chunks(PARTS) {
        for (part, entries) in map_concurrently(parts.to_vec(), |part| read(Arc::clone(shared), part)).await?
        {
            let total = entries.len();
            // `ended` is 0 for a saga that has not ended.
            let is_due = |listed: &IndexEntry| (1..before).contains(&listed.ended);

            let due: Vec<_> = entries
                .into_iter()
                .filter(is_due)
                .take(limit - forgotten)
                .collect();

            let is_all = due.len() == total;
            let removed = remove_sagas(shared, &part.name, due).await?;
            forgotten += removed.sagas;

            if is_all && part.is_finished() {
                shared.drop_part(&context, ALL, &part.name).await?;
            }
        }

        if forgotten >= limit {
            break;
        }
    }

    Ok(forgotten)
}

/// Removes every saga.
pub(super) async fn remove(shared: &Arc<Inner>) -> Result<()> {
    let context = shared.context("remove").await?;
    shared.finish_part().await;

    for list in [OPEN, ALL] {
        for part in shared.entries(&context, list, START, usize::MAX).await? {
            let (part, entries) = read(Arc::clone(shared), part).await?;
            let removed = remove_sagas(shared, &part.name, entries).await?;
            // Other processes may still add entries to their parts.
            if removed.is_complete && part.is_finished() {
                shared.drop_part(&context, list, &part.name).await?;
            }
        }
    }

    Ok(())
}

/// Reads all entries of a part.
async fn read(shared: Arc<Inner>, part: IndexEntry) -> Result<(IndexEntry, Vec<IndexEntry>)> {
    let context = shared.context("forget").await?;
    let entries = shared.entries(&context, &part.name, START, usize::MAX).await?;
    Ok((part, entries))
}

struct Removed {
    sagas: usize,
    /// Whether all entries were removed.
    is_complete: bool,
}

/// Removes the sagas of these entries, and the entries.
async fn remove_sagas(shared: &Arc<Inner>, part: &str, entries: Vec<IndexEntry>) -> Result<Removed> {
    let part: Arc<str> = part.into();
    let removed = map_concurrently(entries, |listed| {
        let shared = Arc::clone(shared);
        let entry = Entry {
            part: Arc::clone(&part),
            number: listed.number,
        };

        async move {
            let context = shared.context("forget").await?;
            let log = &*shared.name;
            let saga = &*listed.name;

            // The batch deletes the saga only if it still belongs to this entry.
            let values = ((log, saga, &*entry.part, entry.number), (log, saga));
            let was_there = was_applied(
                context.op,
                context.session.batch(&context.statements.remove, values).await,
            )?;

            // An entry without a saga may belong to a `begin` in progress. It stays, unless it is marked as
            // ended or is a day old.
            let is_entry_removed = was_there || listed.ended > 0 || listed.is_old;
            if is_entry_removed {
                shared.remove_entry(&context, &listed.name, &entry).await?;
            }
            Ok((was_there, is_entry_removed))
        }
    });

    let removed = removed.await?;
    let sagas = removed.iter().filter(|(was_there, _)| *was_there).count();
    Ok(Removed {
        sagas,
        is_complete: removed.iter().all(|(_, is_entry_removed)| *is_entry_removed),
    })
}
