//! Lists the sagas of all partitions.

use backends::{Result, redis_1::kit::run_each};

use super::{Inner, keys::Keys, reply};
use crate::{Head, SagaId, Which};

/// The most ids that a script examines: the server handles no other request meanwhile.
const LOOKED_AT: usize = 1_000;

/// A partition that may have more sagas.
struct PartitionCursor<'a> {
    keys: &'a Keys,
    /// The last id that was examined.
    after: Option<SagaId>,
}

pub(super) async fn list(
    shared: &Inner,
    which: Which,
    after: Option<&SagaId>,
    most: usize,
) -> Result<Vec<Head>> {
    let mut heads: Vec<Head> = Vec::new();
    if most == 0 {
        return Ok(heads);
    }

    let mut walks: Vec<_> = shared
        .partitions
        .iter()
        .map(|keys| PartitionCursor {
            keys,
            after: after.cloned(),
        })
        .collect();

    // The partitions contribute about equally to a page. Three standard deviations more are hardly ever
    // needed.
    let mean = most / walks.len();
    let share = (mean + 3 * mean.isqrt() + 8).min(LOOKED_AT);

    while !walks.is_empty() {
        let calls: Vec<_> = walks.iter().map(|walk| call(walk, which, share)).collect();
        let replies = run_each(&shared.redis, "list", &shared.scripts.list, &calls).await?;

        let mut open = Vec::with_capacity(walks.len());
        for (walk, reply) in walks.into_iter().zip(replies) {
            let page = reply::page(reply).ok_or_else(|| shared.unlike("list"))?;
            heads.extend(
                page.heads
                    .into_iter()
                    .filter(|head| Some(&head.saga) > walk.after.as_ref()),
            );

            if let Some(last) = page.last {
                if Some(&last) <= walk.after.as_ref() {
                    return Err(shared.unlike("list"));
                }

                open.push(PartitionCursor {
                    after: Some(last),
                    ..walk
                });
            }
        }

        heads.sort_unstable_by(|a, b| a.saga.cmp(&b.saga));
        heads.truncate(most);

        if heads.len() == most {
            // A partition that is already past the end of this page has nothing to add.
            let end = heads.last().map(|head| &head.saga);
            open.retain(|walk| walk.after.as_ref() < end);
        }

        walks = open;
    }

    Ok(heads)
}

/// The keys and arguments of the script.
fn call<'a>(walk: &PartitionCursor<'a>, which: Which, share: usize) -> (Vec<&'a str>, Vec<String>) {
    let keys = walk.keys;
    let (ids, looked_at, at) = match which {
        Which::Due(at) => (&keys.running, LOOKED_AT, at.to_string()),
        Which::Parked => (&keys.parked, share, String::new()),
        Which::All => (&keys.all, share, String::new()),
    };

    let from = walk
        .after
        .as_ref()
        .map_or_else(|| "-".to_owned(), |after| format!("({after}"));

    let arguments = vec![
        keys.heads.clone(),
        from,
        share.to_string(),
        looked_at.to_string(),
        at,
    ];
    (vec![ids, &keys.leases], arguments)
}
