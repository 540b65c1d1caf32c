use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use parking_lot::RwLock;

use crate::{Change, Details};

/// The links that were changed after they were created, by number.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Whether there are any. While there are none, look-ups take no lock.
    has_some: AtomicBool,
    known: RwLock<HashMap<u32, ChangedLink>>,
}

#[derive(Debug, Default)]
struct ChangedLink {
    /// The number of the slot that has the current URL.
    target: Option<u32>,
    details: Details,
}

impl Changes {
    pub(super) fn details(&self, number: u32) -> Details {
        if !self.has_some.load(SeqCst) {
            return Details::default();
        }

        self.known
            .read()
            .get(&number)
            .map(|changed| changed.details.clone())
            .unwrap_or_default()
    }

    pub(super) fn with_title<T>(&self, number: u32, read: impl FnOnce(&str) -> T) -> T {
        if !self.has_some.load(SeqCst) {
            return read("");
        }

        read(
            self.known
                .read()
                .get(&number)
                .map_or("", |changed| &changed.details.title),
        )
    }

    pub(super) fn target(&self, number: u32) -> Option<u32> {
        self.known.read().get(&number)?.target
    }

    /// Changes a link, unless `is_live` returns `false`. `target` is the slot of its new URL.
    pub(super) fn change(
        &self,
        number: u32,
        change: &Change<'_>,
        target: Option<u32>,
        is_live: impl FnOnce() -> bool,
    ) -> bool {
        self.has_some.store(true, SeqCst);
        let mut known = self.known.write();

        if !is_live() {
            return false;
        }

        let changed = known.entry(number).or_default();
        changed.target = target.or(changed.target);

        if let Some(title) = change.title {
            changed.details.title = title.into();
        }

        changed.details.passes_query = change.passes_query.unwrap_or(changed.details.passes_query);
        true
    }
}
