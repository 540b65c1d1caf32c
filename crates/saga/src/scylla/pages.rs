//! Lists a page of sagas of a CQL log in the order of their ids.
//!
//! The index has an *entry* for each saga, in *parts* that are each sorted by id. A listing merges the parts,
//! and reads the *head* (the current state) of each candidate, because an entry is only a hint. On the way,
//! it repairs what killed processes have left.
//!
//! The parts are named in two lists: `ALL_PARTS` has every part, and `OPEN_PARTS` those that may have
//! unfinished sagas.

use std::{collections::BTreeMap, sync::Arc};

use backends::Result;

use super::{
    CallContext, Inner,
    index::{ALL_PARTS, MAX_PART_ENTRIES, NOT_ENDED, OPEN_PARTS, map_concurrently},
    rows::{BEFORE_FIRST_ENTRY, EntryId, IndexRow},
};
use crate::{Head, ListFilter, Phase, SagaId};

/// A part that is being read.
struct PartCursor {
    part: Arc<str>,
    /// Whether the part gets no more entries.
    is_finished: bool,
    /// The saga of the last entry that was read.
    last_id: String,
    /// The number of that entry, which tells entries with the same id apart.
    last_number: i32,
    /// Whether the part may have unread entries.
    has_more: bool,
}

/// Orders the entries of all parts by the ids of their sagas.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CandidateKey {
    id: String,
    /// The index of the cursor that found the entry.
    cursor: usize,
    /// The number of the entry in its part.
    number: i32,
}

/// A listing in progress: a merge of the parts of the index.
struct Merge<'a> {
    inner: &'a Arc<Inner>,
    filter: ListFilter,
    cursors: Vec<PartCursor>,
    /// Entries whose sagas have not been read yet, in the order of their ids.
    candidates: BTreeMap<CandidateKey, IndexRow>,
    /// How many entries are read from a part at a time.
    entries_per_read: usize,
}

/// Returns the first `limit` sagas after the id `after` that match `filter`.
pub(super) async fn list(
    inner: &Arc<Inner>,
    filter: ListFilter,
    after: Option<&SagaId>,
    limit: usize,
) -> Result<Vec<Head>> {
    let context = inner.context("list").await?;
    let mut heads = Vec::new();
    if limit == 0 {
        return Ok(heads);
    }

    let lists_all = filter == ListFilter::All;
    let list = if lists_all { ALL_PARTS } else { OPEN_PARTS };
    // A list is stored like a part: each of its entries names a part.
    let parts = inner
        .read_entries(&context, list, BEFORE_FIRST_ENTRY, usize::MAX)
        .await?;
    let after = after.map_or("", SagaId::as_str);
    let cursors: Vec<_> = parts
        .into_iter()
        .map(|part| PartCursor {
            is_finished: part.is_finished(),
            part: part.name.into(),
            last_id: after.to_owned(),
            // The highest number skips all entries of that id.
            last_number: i32::MAX,
            has_more: true,
        })
        .collect();

    // All parts contribute about equally to a page of all sagas; 16 more allow for uneven parts. The other
    // filters match few entries, so they read whole parts.
    let entries_per_read = if lists_all {
        (limit / cursors.len().max(1)).saturating_add(16)
    } else {
        usize::MAX
    };
    let mut merge = Merge {
        inner,
        filter,
        cursors,
        candidates: BTreeMap::new(),
        entries_per_read,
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
        // The id of the last candidate that is needed; `None` if there are too few candidates, in which case
        // every part with unread entries counts.
        let last_needed = self.candidates.keys().nth(needed - 1).map(|key| &key.id);

        let mut lagging = Vec::new();
        for (index, cursor) in self.cursors.iter().enumerate() {
            if cursor.has_more && last_needed.is_none_or(|last| cursor.last_id <= *last) {
                lagging.push(index);
            }
        }
        lagging
    }

    /// Reads the next entries of these cursors, and adds them to the candidates.
    async fn advance(&mut self, context: &CallContext<'_>, cursors: Vec<usize>) -> Result<()> {
        let entries_per_read = self.entries_per_read;

        let pages = map_concurrently(cursors, |index| {
            let inner = Arc::clone(self.inner);
            let part = Arc::clone(&self.cursors[index].part);
            let id = self.cursors[index].last_id.clone();
            let number = self.cursors[index].last_number;

            async move {
                let context = inner.context("list").await?;
                let page = inner
                    .read_entries(&context, &part, (&id, number), entries_per_read)
                    .await?;
                Ok((index, page))
            }
        })
        .await?;

        for (index, page) in pages {
            self.add_page(context, index, page).await?;
        }

        // Only the first reads are small. A part that is needed again is read to its end.
        self.entries_per_read = entries_per_read.max(MAX_PART_ENTRIES as usize);
        Ok(())
    }

    /// Adds the entries that the cursor `index` has read to the candidates, and moves it behind them.
    async fn add_page(&mut self, context: &CallContext<'_>, index: usize, page: Vec<IndexRow>) -> Result<()> {
        let lists_all = self.filter == ListFilter::All;
        let cursor = &mut self.cursors[index];
        let began_at_start = cursor.last_id.is_empty();

        cursor.has_more = page.len() >= self.entries_per_read;
        if let Some(last) = page.last() {
            cursor.last_id = last.name.clone();
            cursor.last_number = last.number;
        }

        let candidates_before = self.candidates.len();
        for entry in page {
            // The other filters match only sagas that have not ended.
            if lists_all || entry.ended == NOT_ENDED {
                let key = CandidateKey {
                    id: entry.name.clone(),
                    cursor: index,
                    number: entry.number,
                };
                self.candidates.insert(key, entry);
            }
        }

        // If all sagas of a finished part have ended, later searches need not read it.
        let is_whole_part = began_at_start && !cursor.has_more;
        let have_all_ended = is_whole_part && self.candidates.len() == candidates_before;
        if !lists_all && cursor.is_finished && have_all_ended {
            self.inner
                .remove_from_list(context, OPEN_PARTS, &cursor.part)
                .await?;
        }
        Ok(())
    }

    /// Takes the first `count` candidates, and returns the heads of those that match the filter.
    async fn take_heads(&mut self, count: usize) -> Result<Vec<Head>> {
        let mut entries = Vec::new();
        while entries.len() < count
            && let Some((key, entry)) = self.candidates.pop_first()
        {
            entries.push((Arc::clone(&self.cursors[key.cursor].part), entry));
        }

        let heads = map_concurrently(entries, |(part, entry)| {
            check_entry(Arc::clone(self.inner), self.filter, part, entry)
        })
        .await?;
        Ok(heads.into_iter().flatten().collect())
    }
}

/// Reads the head of a listed saga, and returns it if it matches `filter`. Repairs the entry if a process was
/// killed before it could.
async fn check_entry(
    inner: Arc<Inner>,
    filter: ListFilter,
    part: Arc<str>,
    row: IndexRow,
) -> Result<Option<Head>> {
    let context = inner.context("list").await?;
    let saga = SagaId::from(row.name);
    let entry = EntryId {
        part,
        number: row.number,
    };

    // A head names its own entry. Any other entry with that id does not belong to the saga.
    let found = inner.read_head(&context, &context.statements.head, &saga).await?;
    let Some(found) = found.filter(|found| found.entry == entry) else {
        // The entry has no saga: that was forgotten, never began, or is about to begin. The entry is removed
        // only if it is so old that the call which wrote it must be over.
        if row.is_old {
            inner.remove_entry(&context, saga.as_str(), &entry).await?;
        }
        return Ok(None);
    };

    // The saga has ended, but its entry does not say so yet.
    if found.head.phase == Phase::Ended && row.ended == NOT_ENDED {
        inner
            .write_end_time(&context, saga.as_str(), &entry, found.head.changed)
            .await?;
    }

    let is_wanted = filter.matches(&found.head);
    Ok(is_wanted.then_some(found.head))
}
