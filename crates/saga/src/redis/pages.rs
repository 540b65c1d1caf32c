//! Lists a page of sagas in the order of their ids.
//!
//! The ids are spread over the partitions of the log. Each round queries every partition for its next ids,
//! merges the replies, and drops the partitions that cannot contribute to the page any more.

use backends::{Result, redis_1::kit::run_each};

use super::{Inner, keys::Keys, reply};
use crate::{Head, ListFilter, SagaId};

/// The maximum number of ids that a script examines: the server handles no other request meanwhile.
const MAX_SCANNED: usize = 1_000;

/// A partition that may have more sagas.
struct PartitionCursor<'a> {
    keys: &'a Keys,
    /// The last id that was examined.
    after: Option<SagaId>,
}

/// Returns the first `limit` sagas after the id `after` that match `filter`.
pub(super) async fn list(
    shared: &Inner,
    filter: ListFilter,
    after: Option<&SagaId>,
    limit: usize,
) -> Result<Vec<Head>> {
    let mut heads: Vec<Head> = Vec::new();
    if limit == 0 {
        return Ok(heads);
    }

    let mut cursors: Vec<_> = shared
        .partitions
        .iter()
        .map(|keys| PartitionCursor {
            keys,
            after: after.cloned(),
        })
        .collect();

    // The share of a partition in a page is about Poisson distributed, with a standard deviation of the root
    // of its mean. The quota adds three of those, and 8 for small pages, so one round is nearly always
    // enough.
    let mean = limit / cursors.len();
    let quota = (mean + 3 * mean.isqrt() + 8).min(MAX_SCANNED);

    while !cursors.is_empty() {
        let calls: Vec<_> = cursors
            .iter()
            .map(|cursor| script_call(cursor, filter, quota))
            .collect();
        let replies = run_each(&shared.redis, "list", &shared.scripts.list, &calls).await?;

        let mut unfinished = Vec::with_capacity(cursors.len());
        for (cursor, reply) in cursors.into_iter().zip(replies) {
            let page = reply::page(reply).ok_or_else(|| shared.unexpected_reply("list"))?;
            // If few leases have ended, the script returns all of them, even those before the cursor.
            heads.extend(
                page.heads
                    .into_iter()
                    .filter(|head| Some(&head.saga) > cursor.after.as_ref()),
            );

            if let Some(last) = page.last {
                if Some(&last) <= cursor.after.as_ref() {
                    return Err(shared.unexpected_reply("list"));
                }

                unfinished.push(PartitionCursor {
                    after: Some(last),
                    ..cursor
                });
            }
        }

        heads.sort_unstable_by(|a, b| a.saga.cmp(&b.saga));
        heads.truncate(limit);

        if heads.len() == limit {
            // A partition that is already past the end of this page has nothing to add.
            let end = heads.last().map(|head| &head.saga);
            unfinished.retain(|cursor| cursor.after.as_ref() < end);
        }

        cursors = unfinished;
    }

    Ok(heads)
}

/// The keys and arguments of `list.lua`. It examines at most `max_scanned` ids, and returns at most `quota`
/// heads. With a time `at`, it returns only sagas whose lease has ended by then; an empty `at` returns all.
fn script_call<'a>(
    cursor: &PartitionCursor<'a>,
    filter: ListFilter,
    quota: usize,
) -> (Vec<&'a str>, Vec<String>) {
    let keys = cursor.keys;
    let (ids, max_scanned, at) = match filter {
        ListFilter::Due(at) => (&keys.running, MAX_SCANNED, at.to_string()),
        ListFilter::Parked => (&keys.parked, quota, String::new()),
        ListFilter::All => (&keys.all, quota, String::new()),
    };

    // In a range of Redis, `-` is the start, and `(` excludes the id that follows it.
    let from = cursor
        .after
        .as_ref()
        .map_or_else(|| "-".to_owned(), |after| format!("({after}"));

    let arguments = vec![
        keys.heads.clone(),
        from,
        quota.to_string(),
        max_scanned.to_string(),
        at,
    ];
    (vec![ids, &keys.leases], arguments)
}
