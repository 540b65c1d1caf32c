//! Lists the sagas of all parts of the index.

use std::{collections::BTreeMap, sync::Arc};

use backends::Result;

use super::{
    Inner,
    index::{ALL, MOST, OPEN, each},
    rows::{Entry, IndexEntry, START},
};
use crate::{Head, Phase, SagaId, Which};

/// A part that is being read.
struct PartCursor {
    part: Arc<str>,
    /// Whether the part gets no more entries.
    is_finished: bool,
    /// The last entry that was read.
    after: (String, i32),
    has_more: bool,
}

pub(super) async fn list(
    shared: &Arc<Inner>,
    which: Which,
    after: Option<&SagaId>,
    most: usize,
) -> Result<Vec<Head>> {
    let link = shared.link("list").await?;
    let mut heads = Vec::new();
    let after = (after.map_or("", SagaId::as_str), i32::MAX);

    if most == 0 {
        return Ok(heads);
    }

    let is_all = which == Which::All;
    let parts = shared
        .entries(&link, if is_all { ALL } else { OPEN }, START, usize::MAX)
        .await?;

    let walk = |part: IndexEntry| PartCursor {
        is_finished: part.is_finished(),
        part: part.name.into(),
        after: (after.0.to_owned(), after.1),
        has_more: true,
    };

    let mut walks: Vec<_> = parts.into_iter().map(walk).collect();
    // All parts contribute about equally to a page of all sagas. Few sagas are unfinished, so those lists
    // read whole parts.
    let mut share = if is_all {
        (most / walks.len().max(1)).saturating_add(16)
    } else {
        usize::MAX
    };

    // Entries whose sagas have not been read yet, in order.
    let mut waiting: BTreeMap<(String, usize, i32), IndexEntry> = BTreeMap::new();
    while heads.len() < most {
        // The page needs this many entries, and a part may have more that precede the last of them.
        let end = waiting.keys().nth(most - heads.len() - 1).map(|(name, ..)| name);
        let is_behind = |walk: &PartCursor| walk.has_more && end.is_none_or(|end| walk.after.0 <= *end);
        let behind: Vec<_> = (0..walks.len())
            .filter(|place| is_behind(&walks[*place]))
            .collect();

        if behind.is_empty() {
            let mut next = Vec::new();
            while next.len() < most - heads.len()
                && let Some(((_, place, _), listed)) = waiting.pop_first()
            {
                next.push((Arc::clone(&walks[place].part), listed));
            }

            if next.is_empty() {
                break;
            }

            let looked = each(next, |(part, listed)| {
                look(Arc::clone(shared), which, part, listed)
            })
            .await?;
            heads.extend(looked.into_iter().flatten());
            continue;
        }

        let ask = |place: &usize| {
            (
                *place,
                Arc::clone(&walks[*place].part),
                walks[*place].after.clone(),
            )
        };

        let pages = each(
            behind.iter().map(ask).collect::<Vec<_>>(),
            |(place, part, after)| {
                let shared = Arc::clone(shared);
                async move {
                    let link = shared.link("list").await?;
                    Ok((
                        place,
                        shared.entries(&link, &part, (&after.0, after.1), share).await?,
                    ))
                }
            },
        );

        for (place, page) in pages.await? {
            let walk = &mut walks[place];
            walk.has_more = page.len() >= share;
            let is_through = !walk.has_more && walk.after.0.is_empty();

            if let Some(last) = page.last() {
                walk.after = (last.name.clone(), last.number);
            }

            let wanted = page.into_iter().filter(|listed| is_all || listed.ended == 0);
            let before = waiting.len();
            waiting.extend(wanted.map(|listed| ((listed.name.clone(), place, listed.number), listed)));

            if !is_all && is_through && walk.is_finished && waiting.len() == before {
                shared.drop_part(&link, OPEN, &walk.part).await?;
            }
        }

        share = share.max(MOST as usize);
    }

    Ok(heads)
}

/// Reads the head of a listed saga, and returns it if it matches `which`. Repairs the entry if a process was
/// killed before it could.
async fn look(shared: Arc<Inner>, which: Which, part: Arc<str>, listed: IndexEntry) -> Result<Option<Head>> {
    let link = shared.link("list").await?;
    let saga = SagaId::from(listed.name);
    let entry = Entry {
        part,
        number: listed.number,
    };

    let found = shared.find(&link, &link.statements.head, &saga).await?;
    let Some(found) = found.filter(|found| found.entry == entry) else {
        // The saga was forgotten, never began, or is about to begin.
        if listed.is_old {
            shared.leave(&link, saga.as_str(), &entry).await?;
        }
        return Ok(None);
    };

    if found.head.phase == Phase::Ended && listed.ended == 0 {
        shared
            .mark(&link, saga.as_str(), &entry, found.head.changed)
            .await?;
    }

    let is_wanted = match which {
        Which::Due(at) => found.head.phase == Phase::Running && found.head.lease.until <= at,
        Which::Parked => found.head.phase == Phase::Parked,
        Which::All => true,
    };

    Ok(is_wanted.then_some(found.head))
}
