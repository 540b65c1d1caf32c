//! The texts of links in memory, so that a search need not read all links of an owner from the store.
//!
//! The *text* of a link is its code, title and URL. The texts of an owner are read in the background, and
//! read again when they are old. In between, each search adds the newest links with `add_newest`.

use std::{
    cmp::Reverse, collections::HashMap, num::NonZero, slice, sync::Arc, thread::available_parallelism,
    time::Duration,
};

use clock::{Clock, Time, WallClock};
use memchr::memmem::Finder;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::spawn_blocking};

use super::block::Block;
use crate::{Code, DetailedLink, details::Pattern};

/// The texts by owner.
#[derive(Debug)]
pub(super) struct Texts {
    owners: Mutex<HashMap<Box<str>, OwnerTexts>>,
    /// Limits long scans to half of the CPUs, so that redirects keep the others.
    scans: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct OwnerTexts {
    /// The oldest block first; `None` until all were read. A search scans clones of them, without the lock.
    blocks: Option<Vec<Arc<Block>>>,
    loaded_at: Time,
    is_loading: bool,
    /// Changes that must be applied again once the load in progress has finished.
    changed_while_loading: Vec<Arc<DetailedLink>>,
}

/// Texts are dropped at this age, because other processes may have changed links meanwhile.
const MAX_AGE: Duration = Duration::from_mins(10);
/// Texts of this age are read again in the background. Searches use the old ones until then.
const REFRESH_AFTER: Duration = Duration::from_mins(1);
/// The maximum number of links of an owner whose texts are kept. With texts of 100 bytes, that is 150 MB.
pub(super) const MAX_LINKS: usize = 1 << 20;
/// A scan of this many blocks takes less time than handing it to another thread.
const MAX_INLINE_BLOCKS: usize = 4;

impl Texts {
    pub(super) fn new() -> Self {
        let cpus = available_parallelism().map_or(1, NonZero::get);
        Self {
            owners: Mutex::default(),
            scans: Arc::new(Semaphore::new(cpus.div_ceil(2))),
        }
    }

    /// Whether the links of an owner have to be read now. The caller then reads them, and calls
    /// [`finish_loading`](Self::finish_loading).
    pub(super) fn start_loading(&self, owner: &str) -> bool {
        let now = WallClock.now();
        let mut owners = self.owners.lock();
        // Drop the expired texts of all owners, so that those who no longer search take no memory.
        owners.retain(|_, texts| texts.is_loading || now.since(texts.loaded_at) < MAX_AGE);

        let texts = owners.entry(owner.into()).or_default();
        // After a load that failed or found too many links, the next one waits longer.
        let reload_after = if texts.blocks.is_some() {
            REFRESH_AFTER
        } else {
            MAX_AGE
        };
        if texts.is_loading || now.since(texts.loaded_at) < reload_after {
            return false;
        }

        texts.is_loading = true;
        true
    }

    /// Stores the links that were read, the newest first; `None` if they could not be read, or are too many.
    pub(super) fn finish_loading(&self, owner: &str, blocks: Option<Vec<Arc<Block>>>) {
        let mut owners = self.owners.lock();
        let Some(texts) = owners.get_mut(owner) else {
            return;
        };

        texts.is_loading = false;
        texts.loaded_at = WallClock.now();
        texts.blocks = blocks.map(|mut blocks| {
            blocks.reverse();
            blocks
        });

        for changed in std::mem::take(&mut texts.changed_while_loading) {
            texts.change(changed);
        }
    }

    /// Drops the texts of an owner whose links were reassigned; the next search loads them again.
    pub(super) fn forget(&self, owner: &str) {
        self.owners.lock().remove(owner);
    }

    /// Replaces the text of a link that this process has changed.
    pub(super) fn change(&self, link: &Arc<DetailedLink>) {
        if let Some(texts) = self.owners.lock().get_mut(&*link.link.owner) {
            texts.change(Arc::clone(link));
        }
    }

    /// Adds those links in `newest` that have no text yet. `newest` has the latest links of the owner from
    /// the store, the newest first. `limit` is how many were requested, so the store may have more if the
    /// list is full. Returns `false` if the texts cannot be used.
    pub(super) fn add_newest(&self, owner: &str, newest: &[Arc<DetailedLink>], limit: usize) -> bool {
        let mut owners = self.owners.lock();
        let Some(blocks) = owners.get_mut(owner).and_then(|texts| texts.blocks.as_mut()) else {
            return false;
        };

        // Look at twice `limit` texts, since the latest ones may belong to links that were removed since.
        let has_text = |code: Code| {
            let newest_first = blocks.iter().rev().flat_map(|block| block.codes().iter().rev());
            newest_first.take(2 * limit).any(|other| *other == code)
        };

        // The links before the first one that has a text are new.
        let new_count = match newest.iter().position(|found| has_text(found.link.code)) {
            Some(index) => index,
            // More links may be new than were read, so the texts would have a gap.
            None if newest.len() == limit => return false,
            None => newest.len(),
        };

        for link in newest[..new_count].iter().rev() {
            match blocks.last_mut() {
                Some(last) if last.codes().len() < Block::CAPACITY => Arc::make_mut(last).push(link),
                _ => blocks.push(Arc::new(Block::of_newest_first(slice::from_ref(link)))),
            }
        }
        true
    }

    /// Up to `limit` links of an owner whose text may match, the newest first, behind `after`; `None` if the
    /// texts cannot be used.
    pub(super) async fn find(
        &self,
        owner: &str,
        pattern: &Pattern,
        after: Option<Code>,
        limit: usize,
    ) -> Option<Vec<Code>> {
        let blocks = self.owners.lock().get(owner)?.blocks.clone()?;
        if blocks.len() <= MAX_INLINE_BLOCKS {
            return scan(&blocks, pattern, after, limit);
        }

        // The scan owns the permit, since it goes on if the caller is dropped.
        let permit = Arc::clone(&self.scans).acquire_owned().await.ok()?;
        let pattern = pattern.clone();
        let found = spawn_blocking(move || {
            let _permit = permit;
            scan(&blocks, &pattern, after, limit)
        });
        found.await.ok()?
    }
}

impl OwnerTexts {
    /// Replaces the text of a link. A load in progress may have read the old text, so it is replaced again
    /// then.
    fn change(&mut self, changed: Arc<DetailedLink>) {
        if let Some(blocks) = &mut self.blocks
            && let Some((index, position)) = locate(blocks, &changed.link.code)
        {
            Arc::make_mut(&mut blocks[index]).replace(position, &changed);
        }

        if self.is_loading {
            self.changed_while_loading.push(changed);
        }
    }
}

/// The newest `limit` links behind `after` whose text may match; `None` if `after` has no text.
fn scan(blocks: &[Arc<Block>], pattern: &Pattern, after: Option<Code>, limit: usize) -> Option<Vec<Code>> {
    let (last_index, last_end) = match after {
        Some(after) => locate(blocks, &after)?,
        None => (blocks.len(), 0),
    };

    // The longest word is probably the rarest.
    let mut finders: Vec<_> = pattern.words().map(Finder::new).collect();
    finders.sort_by_key(|finder| Reverse(finder.needle().len()));

    let partial = blocks.get(last_index).map(|block| (block, last_end));
    let whole = blocks[..last_index]
        .iter()
        .rev()
        .map(|block| (block, block.codes().len()));

    let newest_first = partial.into_iter().chain(whole);
    let matching = newest_first.flat_map(|(block, end)| block.find(&finders, end));
    Some(matching.take(limit).collect())
}

/// The index of the block that has a link, and the position of the link in it.
fn locate(blocks: &[Arc<Block>], code: &Code) -> Option<(usize, usize)> {
    let mut newest_first = blocks.iter().enumerate().rev();
    newest_first.find_map(|(index, block)| Some((index, block.position(code)?)))
}
