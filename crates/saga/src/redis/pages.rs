//! Lists a page of sagas in the order of their ids.
//!
//! The ids are spread over the partitions of the log. Each round queries every partition for its next ids,
//! merges the replies, and drops the partitions that cannot contribute to the page any more.

use backends::{__private::redis::run_each, Result};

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

impl PartitionCursor<'_> {
    /// Whether `id` comes after the last id that was examined.
    fn is_before(&self, id: &SagaId) -> bool {
        self.after.as_ref().is_none_or(|after| after < id)
    }
}

/// Returns the first `limit` sagas after the id `after` that match `filter`.
pub(super) async fn list(
    log: &Inner,
    filter: ListFilter,
    after: Option<&SagaId>,
    limit: usize,
) -> Result<Vec<Head>> {
    let mut heads: Vec<Head> = Vec::new();
    if limit == 0 {
        return Ok(heads);
    }

    let mut cursors: Vec<_> = log
        .partitions
        .iter()
        .map(|keys| PartitionCursor {
            keys,
            after: after.cloned(),
        })
        .collect();

    let quota = partition_quota(limit, cursors.len());
    while !cursors.is_empty() {
        let calls: Vec<_> = cursors
            .iter()
            .map(|cursor| script_call(cursor, filter, quota))
            .collect();
        let replies = run_each(&log.redis, "list", &log.scripts.list, &calls).await?;

        let mut unfinished = Vec::with_capacity(cursors.len());
        for (cursor, reply) in cursors.into_iter().zip(replies) {
            let page = reply::parse_page(reply).ok_or_else(|| log.unexpected_reply("list"))?;
            // If few leases have ended, the script returns all of them, even those before the cursor.
            heads.extend(page.heads.into_iter().filter(|head| cursor.is_before(&head.saga)));

            // `last` is the last id that the script has examined. It is `None` once the partition has no
            // more.
            if let Some(last) = page.last {
                // A cursor that does not advance would never end.
                if !cursor.is_before(&last) {
                    return Err(log.unexpected_reply("list"));
                }

                unfinished.push(PartitionCursor {
                    after: Some(last),
                    ..cursor
                });
            }
        }

        // Keeps the lowest ids so far. A later round may still replace some of them.
        heads.sort_unstable_by(|a, b| a.saga.cmp(&b.saga));
        heads.truncate(limit);

        if heads.len() == limit
            && let Some(last_head) = heads.last()
        {
            // A partition that is already past the end of this page has nothing to add.
            unfinished.retain(|cursor| cursor.is_before(&last_head.saga));
        }

        cursors = unfinished;
    }

    Ok(heads)
}

/// How many sagas are requested from each partition for a page of `limit`.
///
/// The share of a partition is about Poisson distributed. Three standard deviations above the mean, and 8
/// more for small pages, make one round nearly always enough.
fn partition_quota(limit: usize, partitions: usize) -> usize {
    let mean = limit / partitions;
    let standard_deviation = mean.isqrt();
    (mean + 3 * standard_deviation + 8).min(MAX_SCANNED)
}

/// The keys and arguments of `list.lua`. It examines at most `max_scanned` ids, and returns at most `quota`
/// heads. With a time `expired_by`, it returns only sagas whose lease has ended by then; an empty
/// `expired_by` returns all.
fn script_call<'a>(
    cursor: &PartitionCursor<'a>,
    filter: ListFilter,
    quota: usize,
) -> (Vec<&'a str>, Vec<String>) {
    let keys = cursor.keys;
    let (ids, max_scanned, expired_by) = match filter {
        // Only here does the script skip ids, so it may have to examine more than it returns.
        ListFilter::Due(expired_by) => (&keys.running, MAX_SCANNED, expired_by.to_string()),
        ListFilter::Parked => (&keys.parked, quota, String::new()),
        ListFilter::All => (&keys.all, quota, String::new()),
    };

    // In a range of Redis, `-` is the start, and `(` excludes the id that follows it.
    let from = cursor
        .after
        .as_ref()
        .map_or_else(|| "-".to_owned(), |after| format!("({after}"));

    let arguments = vec![
        keys.head_prefix.clone(),
        from,
        quota.to_string(),
        max_scanned.to_string(),
        expired_by,
    ];
    (vec![ids, &keys.leases], arguments)
}
