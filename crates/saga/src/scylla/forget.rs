//! Removes sagas, each completely.

use std::sync::Arc;

use backends::{Result, scylla_1::was_applied};

use super::{
    Inner,
    index::{ALL, OPEN, each},
    rows::{Entry, IndexEntry, START},
};

/// The number of parts that are read at a time.
const PARTS: usize = 16;

/// Removes at most `most` sagas that ended before `before`.
pub(super) async fn forget(shared: &Arc<Inner>, before: u64, most: usize) -> Result<usize> {
    let link = shared.link("forget").await?;
    let mut forgotten = 0;
    let mut parts = shared.entries(&link, ALL, START, usize::MAX).await?;

    // The name of a part begins with the time of its first saga.
    let begins = format!("{before:014x}");
    parts.retain(|part| part.name < begins);

    for parts in parts.chunks(PARTS) {
        for (part, entries) in each(parts.to_vec(), |part| read(Arc::clone(shared), part)).await? {
            let there = entries.len();
            let is_due = |listed: &IndexEntry| (1..before).contains(&listed.ended);

            let due: Vec<_> = entries
                .into_iter()
                .filter(is_due)
                .take(most - forgotten)
                .collect();

            let is_all = due.len() == there;
            let taken = take(shared, &part.name, due).await?;
            forgotten += taken.sagas;

            if is_all && part.is_finished() {
                shared.drop_part(&link, ALL, &part.name).await?;
            }
        }

        if forgotten >= most {
            break;
        }
    }

    Ok(forgotten)
}

/// Removes every saga.
pub(super) async fn remove(shared: &Arc<Inner>) -> Result<()> {
    let link = shared.link("remove").await?;
    shared.finish_part().await;

    for list in [OPEN, ALL] {
        for part in shared.entries(&link, list, START, usize::MAX).await? {
            let (part, entries) = read(Arc::clone(shared), part).await?;
            let taken = take(shared, &part.name, entries).await?;
            // Other processes may still add entries to their parts.
            if taken.is_whole && part.is_finished() {
                shared.drop_part(&link, list, &part.name).await?;
            }
        }
    }

    Ok(())
}

async fn read(shared: Arc<Inner>, part: IndexEntry) -> Result<(IndexEntry, Vec<IndexEntry>)> {
    let link = shared.link("forget").await?;
    let entries = shared.entries(&link, &part.name, START, usize::MAX).await?;
    Ok((part, entries))
}

struct Removed {
    sagas: usize,
    /// Whether all entries were removed.
    is_whole: bool,
}

/// Removes the sagas of these entries, and the entries.
async fn take(shared: &Arc<Inner>, part: &str, entries: Vec<IndexEntry>) -> Result<Removed> {
    let part: Arc<str> = part.into();
    let taken = each(entries, |listed| {
        let shared = Arc::clone(shared);
        let entry = Entry {
            part: Arc::clone(&part),
            number: listed.number,
        };

        async move {
            let link = shared.link("forget").await?;
            let saga = (&*shared.name, &*listed.name);
            let values = ((saga.0, saga.1, &*entry.part, entry.number), saga);
            let was_there = was_applied(link.op, link.session.batch(&link.statements.remove, values).await)?;

            // An entry without a saga may belong to a `begin` in progress.
            let is_through = was_there || listed.ended > 0 || listed.is_old;
            if is_through {
                shared.leave(&link, &listed.name, &entry).await?;
            }
            Ok((was_there, is_through))
        }
    });

    let taken = taken.await?;
    let sagas = taken.iter().filter(|(was_there, _)| *was_there).count();
    Ok(Removed {
        sagas,
        is_whole: taken.iter().all(|(_, is_through)| *is_through),
    })
}
