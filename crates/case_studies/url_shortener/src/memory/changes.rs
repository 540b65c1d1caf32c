//! The titles and changed URLs of the store in memory. Few links have them, so they are in a hash table and
//! not in the slot of each link. A link is identified by its number, which is the index of its slot.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use parking_lot::RwLock;

use crate::{Details, backend::Change};

/// The links that were changed after they were created, by number.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Whether there are any. While there are none, look-ups take no lock.
    has_any: AtomicBool,
    by_number: RwLock<HashMap<u32, ChangedLink>>,
}

#[derive(Debug, Default)]
struct ChangedLink {
    /// The number of the slot that has the current URL.
    url_slot: Option<u32>,
    details: Details,
}

impl Changes {
    pub(super) fn details(&self, number: u32) -> Details {
        if !self.has_any.load(SeqCst) {
            return Details::default();
        }

        self.by_number
            .read()
            .get(&number)
            .map(|changed| changed.details.clone())
            .unwrap_or_default()
    }

    /// Calls `read` with the title of a link, which saves a copy.
    pub(super) fn with_title<T>(&self, number: u32, read: impl FnOnce(&str) -> T) -> T {
        if !self.has_any.load(SeqCst) {
            return read("");
        }

        match self.by_number.read().get(&number) {
            Some(changed) => read(&changed.details.title),
            None => read(""),
        }
    }

    /// The number of the slot with the current URL of a link, if its URL was changed.
    pub(super) fn url_slot(&self, number: u32) -> Option<u32> {
        self.by_number.read().get(&number)?.url_slot
    }

    /// Changes a link, unless `is_live`, which is called under the lock, returns `false`. Returns whether it
    /// did. `url_slot` is the slot of its new URL.
    pub(super) fn apply(
        &self,
        number: u32,
        change: &Change<'_>,
        url_slot: Option<u32>,
        is_live: impl FnOnce() -> bool,
    ) -> bool {
        // The flag is set before the entry exists, so that no look-up skips the table once it does.
        self.has_any.store(true, SeqCst);
        let mut by_number = self.by_number.write();

        if !is_live() {
            return false;
        }

        let changed = by_number.entry(number).or_default();
        if url_slot.is_some() {
            changed.url_slot = url_slot;
        }
        if let Some(title) = change.title {
            changed.details.title = title.into();
        }
        if let Some(passes_query) = change.passes_query {
            changed.details.passes_query = passes_query;
        }

        true
    }
}
