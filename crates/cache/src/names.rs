//! Detects caches of this process that would read each other's rows.

use std::{
    any::TypeId,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use crate::Source;

static CACHES: Mutex<Vec<Registration>> = Mutex::new(Vec::new());

struct Registration {
    /// Where the entries are stored, and in which format.
    place: Option<String>,
    /// The server, if the user has not chosen a name for the entries.
    unnamed: Option<String>,
    rows: SourceId,
    cache: Weak<()>,
}

/// Distinguishes the rows of different caches.
#[derive(Clone, Debug)]
pub(crate) struct SourceId {
    source: TypeId,
    address: usize,
    table: Option<String>,
    /// The table that the user has declared for the cache.
    declared: Option<String>,
}

impl SourceId {
    pub(crate) fn of<K, V>(source: &impl Source<K, V>, declared: Option<String>) -> Self {
        Self {
            source: source.source_type(),
            address: source.source_address(),
            table: source.table(),
            declared,
        }
    }
}

/// Reserves the place of a cache for its rows, for as long as `cache` exists. Returns `false` if a cache that
/// may have other rows uses it.
pub(crate) fn register(
    cache: &Arc<()>,
    place: Option<String>,
    unnamed: Option<String>,
    rows: SourceId,
) -> bool {
    if place.is_none() && unnamed.is_none() {
        return true;
    }

    let new = Registration {
        place,
        unnamed,
        rows,
        cache: Arc::downgrade(cache),
    };

    let mut caches = CACHES.lock();
    caches.retain(|other| other.cache.strong_count() > 0);

    if caches.iter().any(|other| other.conflicts_with(&new)) {
        return false;
    }

    caches.push(new);
    true
}

impl Registration {
    /// Returns whether `other` lies inside of this place, as the name `shop:eu` does in `shop`.
    fn contains(&self, other: &Self) -> bool {
        let places = self.place.as_ref().zip(other.place.as_ref());
        places.is_some_and(|(ours, theirs)| ours != theirs && theirs.starts_with(ours))
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        if self.contains(other) || other.contains(self) {
            return true;
        }

        let meets_by_default = self.unnamed.is_some() && self.unnamed == other.unnamed;
        let meets_by_name = self.place.is_some() && self.place == other.place;
        if !meets_by_default && !meets_by_name {
            return false;
        }

        let ours = &self.rows;
        let theirs = &other.rows;
        if ours.declared.is_some() && theirs.declared.is_some() {
            return ours.declared != theirs.declared;
        }

        if ours.source != theirs.source || ours.table != theirs.table {
            return true;
        }

        // Two sources of one type may differ in their fields. Only a name that the user gave to both says
        // that they do not.
        meets_by_default && ours.table.is_none() && ours.address != theirs.address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_for_the_rows_of_one_table_as_long_as_its_cache_lives() {
        let take = |server: &str, table: &str, address| {
            let table = Some(table.to_owned());
            let rows = SourceId {
                source: TypeId::of::<u8>(),
                address,
                table,
                declared: None,
            };

            let cache = Arc::new(());
            register(&cache, None, Some(server.to_owned()), rows).then_some(cache)
        };

        let server = "a server that only this test has";

        let users = take(server, "users", 1).unwrap();
        assert!(take(server, "users", 2).is_some(), "two sources of one table");
        assert!(take(server, "orders", 3).is_none());
        assert!(take("another", "orders", 3).is_some());

        drop(users);
        assert!(take(server, "orders", 3).is_some());
    }
}
