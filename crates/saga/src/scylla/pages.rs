//! Lists a page of sagas of a CQL log in the order of their ids.
//!
//! The index has an *entry* for each saga, in *parts* that are each sorted by id. A listing merges the
//! parts, and reads the head of each candidate, because an entry is only a hint. On the way, it repairs
//! what killed processes have left.
//!
//! The parts are named in two lists: `ALL` has every part, and `OPEN` those that may have unfinished sagas.
//! The `ended` of an entry is 0 until its saga has ended.

use std::{collections::BTreeMap, sync::Arc};

use backends::Result;

use super::{
    CallContext, Inner,
    index::{ALL, MAX_PART_ENTRIES, OPEN, map_concurrently},
    rows::{Entry, IndexEntry, START},
};
use crate::{Head, ListFilter, Phase, SagaId};

/// A part that is being read.
struct PartCursor {
    part: Arc<str>,
    /// Whether the part gets no more entries.
    is_finished: bool,
    /// The id and the number of the last entry that was read.
    after: (String, i32),
    has_more: bool,
}

/// An entry by the id of its saga, the index of the cursor that found it, and its number in the part.
type Candidates = BTreeMap<(String, usize, i32), IndexEntry>;

/// A listing in progress: a merge of the parts of the index.
struct Merge<'a> {
    shared: &'a Arc<Inner>,
    filter: ListFilter,
    cursors: Vec<PartCursor>,
    /// Entries whose sagas have not been read yet, in the order of their ids.
    candidates: Candidates,
    /// How many entries are read from a part at a time.
    quota: usize,
}

/// Returns the first `limit` sagas after the id `after` that match `filter`.
pub(super) async fn list(
    shared: &Arc<Inner>,
    filter: ListFilter,
    after: Option<&SagaId>,
    limit: usize,
) -> Result<Vec<Head>> {
    let context = shared.context("list").await?;
    let mut heads = Vec::new();
    if limit == 0 {
        return Ok(heads);
    }

    let is_all = filter == ListFilter::All;
    let list = if is_all { ALL } else { OPEN };
    let parts = shared.entries(&context, list, START, usize::MAX).await?;
    let after = after.map_or("", SagaId::as_str);
    let cursors: Vec<_> = parts
        .into_iter()
        .map(|part| PartCursor {
            is_finished: part.is_finished(),
            part: part.name.into(),
            // The highest number skips all entries of the id `after`.
            after: (after.to_owned(), i32::MAX),
            has_more: true,
        })
        .collect();

    // All parts contribute about equally to a page of all sagas; 16 more allow for uneven parts. The other
    // filters match few entries, so they read whole parts.
    let quota = if is_all {
        (limit / cursors.len().max(1)).saturating_add(16)
    } else {
        usize::MAX
    };
    let mut merge = Merge {
        shared,
        filter,
        cursors,
        candidates: Candidates::new(),
        quota,
    };

    while heads.len() < limit {
        let needed = limit - heads.len();
        // The first candidates are final only when no part can have an unread entry before them.
        let lagging = merge.lagging_cursors(needed);

        if !lagging.is_empty() {
            merge.advance(&context, lagging).await?;
        } else if merge.candidates.is_empty() {
            break;
        } else {
            heads.extend(merge.take_heads(needed).await?);
        }
    }

    Ok(heads)
}

impl Merge<'_> {
    /// The indices of the cursors whose parts may have entries among the next `needed` ones.
    fn lagging_cursors(&self, needed: usize) -> Vec<usize> {
        let last_needed = self.candidates.keys().nth(needed - 1).map(|(id, ..)| id);

        let mut lagging = Vec::new();
        for (index, cursor) in self.cursors.iter().enumerate() {
            if cursor.has_more && last_needed.is_none_or(|last| cursor.after.0 <= *last) {
                lagging.push(index);
            }
        }
        lagging
    }

    /// Reads the next entries of these cursors, and adds them to the candidates.
    async fn advance(&mut self, context: &CallContext<'_>, cursors: Vec<usize>) -> Result<()> {
        let is_all = self.filter == ListFilter::All;
        let quota = self.quota;

        let pages = map_concurrently(cursors, |index| {
            let shared = Arc::clone(self.shared);
            let part = Arc::clone(&self.cursors[index].part);
            let (id, number) = self.cursors[index].after.clone();

            async move {
                let context = shared.context("list").await?;
                let page = shared.entries(&context, &part, (&id, number), quota).await?;
                Ok((index, page))
            }
        })
        .await?;

        for (index, page) in pages {
            let cursor = &mut self.cursors[index];
            cursor.has_more = page.len() >= quota;
            // This one read has covered the part from its first entry to its last.
            let is_whole_part = !cursor.has_more && cursor.after.0.is_empty();
            if let Some(last) = page.last() {
                cursor.after = (last.name.clone(), last.number);
            }

            let known = self.candidates.len();
            for entry in page {
                if is_all || entry.ended == 0 {
                    self.candidates
                        .insert((entry.name.clone(), index, entry.number), entry);
                }
            }

            // All sagas of this part have ended, so later searches need not read it.
            if !is_all && is_whole_part && cursor.is_finished && self.candidates.len() == known {
                self.shared.drop_part(context, OPEN, &cursor.part).await?;
            }
        }

        // After the first reads, a part that is needed again is read to its end.
        self.quota = quota.max(MAX_PART_ENTRIES as usize);
        Ok(())
    }

    /// Takes the first `count` candidates, and returns the heads of those that match the filter.
    async fn take_heads(&mut self, count: usize) -> Result<Vec<Head>> {
        let mut entries = Vec::new();
        while entries.len() < count
            && let Some(((_, cursor, _), entry)) = self.candidates.pop_first()
        {
            entries.push((Arc::clone(&self.cursors[cursor].part), entry));
        }

        let heads = map_concurrently(entries, |(part, entry)| {
            check_entry(Arc::clone(self.shared), self.filter, part, entry)
        })
        .await?;
        Ok(heads.into_iter().flatten().collect())
    }
}

/// Reads the head of a listed saga, and returns it if it matches `filter`. Repairs the entry if a process was
/// killed before it could.
async fn check_entry(
    shared: Arc<Inner>,
    filter: ListFilter,
    part: Arc<str>,
    listed: IndexEntry,
) -> Result<Option<Head>> {
    let context = shared.context("list").await?;
    let saga = SagaId::from(listed.name);
    let entry = Entry {
        part,
        number: listed.number,
    };

    let found = shared.find(&context, &context.statements.head, &saga).await?;
    let Some(found) = found.filter(|found| found.entry == entry) else {
        // The saga was forgotten, never began, or is about to begin.
        if listed.is_old {
            shared.remove_entry(&context, saga.as_str(), &entry).await?;
        }
        return Ok(None);
    };

    if found.head.phase == Phase::Ended && listed.ended == 0 {
        shared
            .mark(&context, saga.as_str(), &entry, found.head.changed)
            .await?;
    }

    let is_wanted = match filter {
        ListFilter::Due(at) => found.head.phase == Phase::Running && found.head.lease.until <= at,
        ListFilter::Parked => found.head.phase == Phase::Parked,
        ListFilter::All => true,
    };

    Ok(is_wanted.then_some(found.head))
}
