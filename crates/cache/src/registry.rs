//! A registry of the caches in this process, which detects two that would read each other's rows.
//!
//! A cache registers the *namespace* of its keys (server, codec and prefix), and the identity of its source.
//! Two caches conflict if their namespaces overlap while their rows may differ.

use std::{
    any::TypeId,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use crate::{Source, backend::Namespace};

static CACHES: Mutex<Vec<Registration>> = Mutex::new(Vec::new());

struct Registration {
    namespace: Namespace,
    source_id: SourceId,
    /// Has no strong references once the cache is dropped.
    cache: Weak<()>,
}

/// Distinguishes the rows of different caches.
#[derive(Clone, Debug)]
pub(crate) struct SourceId {
    source_type: TypeId,
    /// The address of the source, or 0 if its type has no fields.
    address: usize,
    /// The table that the source itself reports.
    table: Option<String>,
    /// The table that the user has declared for the cache.
    declared_table: Option<String>,
}

impl SourceId {
    pub(crate) fn of<K, V>(source: &impl Source<K, V>, declared_table: Option<String>) -> Self {
        Self {
            source_type: source.source_type(),
            address: source.source_address(),
            table: source.table(),
            declared_table,
        }
    }
}

/// Reserves the namespace of a cache for its rows, for as long as `cache` exists. Returns `false` if a cache
/// that may have other rows uses it.
pub(crate) fn register(cache: &Arc<()>, namespace: Namespace, source_id: SourceId) -> bool {
    let new = Registration {
        namespace,
        source_id,
        cache: Arc::downgrade(cache),
    };

    let mut caches = CACHES.lock();
    // A cache never unregisters, so the registrations of dropped caches are removed here.
    caches.retain(|other| other.cache.strong_count() > 0);

    if caches.iter().any(|other| other.conflicts_with(&new)) {
        return false;
    }

    caches.push(new);
    true
}

impl Registration {
    /// Returns whether `other` lies inside of this namespace, as the name `shop:eu` does in `shop`.
    fn contains(&self, other: &Self) -> bool {
        let (outer, inner) = (&self.namespace.path, &other.namespace.path);
        outer != inner && inner.starts_with(outer)
    }

    /// Returns whether the two caches could read each other's entries although their rows may differ.
    fn conflicts_with(&self, other: &Self) -> bool {
        // Nested namespaces always conflict: a key of the outer one can spell a key of the inner one.
        if self.contains(other) || other.contains(self) {
            return true;
        }

        let default_server = &self.namespace.default_server;
        let share_default_prefix =
            default_server.is_some() && *default_server == other.namespace.default_server;
        let share_namespace = self.namespace.path == other.namespace.path;
        if !share_default_prefix && !share_namespace {
            return false;
        }

        let ours = &self.source_id;
        let theirs = &other.source_id;
        // If the user has declared both tables, that alone decides.
        if ours.declared_table.is_some() && theirs.declared_table.is_some() {
            return ours.declared_table != theirs.declared_table;
        }

        if ours.source_type != theirs.source_type || ours.table != theirs.table {
            return true;
        }

        // Two sources of one type that name no table may still have different rows. If the user gave both
        // caches the same name, that is intended. Under the default prefix, it may be an accident.
        let may_have_other_rows = ours.table.is_none() && ours.address != theirs.address;
        share_default_prefix && may_have_other_rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_reserved_for_one_table_until_its_cache_is_dropped() {
        // Returns the handle that keeps the registration alive, or `None` after a conflict.
        let try_register = |server: &str, table: &str, address| {
            let table = Some(table.to_owned());
            let source_id = SourceId {
                source_type: TypeId::of::<u8>(),
                address,
                table,
                declared_table: None,
            };

            let namespace = Namespace {
                path: format!("{server}\n"),
                default_server: Some(server.to_owned()),
            };

            let cache = Arc::new(());
            register(&cache, namespace, source_id).then_some(cache)
        };

        let server = "a server that only this test has";

        let users = try_register(server, "users", 1).unwrap();
        assert!(
            try_register(server, "users", 2).is_some(),
            "two sources of one table"
        );
        assert!(try_register(server, "orders", 3).is_none());
        assert!(try_register("another", "orders", 3).is_some());

        drop(users);
        assert!(try_register(server, "orders", 3).is_some());
    }
}
