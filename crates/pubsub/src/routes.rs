//! A set of patterns that threads can match against while it changes.
//!
//! A [`Trie`] maps patterns, such as `orders.*`, to values. A *match* finds the values for one topic.

use std::{
    fmt, mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::{__private::Trie, Pattern, Topic};

/// The approximate time to copy a pattern with its value.
const COPY_TIME_PER_PATTERN: Duration = Duration::from_nanos(100);

/// The last version that was given out. All [`Routes`] share the counter, so no two have the same version.
static LAST_VERSION: AtomicU64 = AtomicU64::new(0);

/// A concurrent [`Trie`]: many threads can match topics without a lock, even while patterns are inserted or removed.
///
/// It keeps two copies of the trie. Readers use the active copy, while a change is applied to the standby copy. Then
/// the copies are swapped, and the change is applied to the other one too. A change therefore costs twice as much as
/// on a single trie, regardless of the number of patterns.
///
/// A reader that started before a swap may still be using the standby copy. The writer waits briefly for that reader,
/// and clones the whole trie if the reader does not finish in time. A slow reader causes at most one such clone.
///
/// Each call to [`for_each`](Self::for_each) sees a snapshot of the patterns, which includes every `insert` and
/// `remove` that returned before the call. The callback of `for_each` may insert and remove patterns.
///
/// ```
/// let routes = pubsub::__private::Routes::new();
/// routes.insert(&"orders.>".parse()?, "audit");
/// routes.for_each(&"orders.eu.created".parse()?, |name| assert_eq!(*name, "audit"));
/// # Ok::<(), pubsub::Error>(())
/// ```
pub struct Routes<T> {
    /// The copy that is read.
    current: ArcSwap<Trie<T>>,
    version: AtomicU64,
    standby: Mutex<StandbyTrie<T>>,
}

/// The copy that is changed. Only matches that began before the last swap still read it.
struct StandbyTrie<T> {
    trie: Arc<Trie<T>>,
    /// The last change, if this copy does not have it yet.
    pending: Option<Change<T>>,
}

/// An insertion or a removal.
struct Change<T> {
    pattern: Pattern,
    value: T,
    /// Whether the value is inserted; otherwise it is removed.
    is_insert: bool,
}

/// A change that both copies have. It is kept only to be dropped without the lock.
struct AppliedChange<T> {
    _change: Change<T>,
    _removed: Option<T>,
}

impl<T> Routes<T> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        let standby = StandbyTrie {
            trie: Arc::default(),
            pending: None,
        };

        Self {
            current: ArcSwap::default(),
            version: AtomicU64::new(next_version()),
            standby: Mutex::new(standby),
        }
    }

    /// Calls `visit` once for each value whose pattern matches `topic`, in no particular order.
    pub fn for_each(&self, topic: &Topic, visit: impl FnMut(&T)) {
        self.current.load().for_each(topic, visit);
    }

    /// Returns a number that no other routes have, and that differs after each change. A match that begins
    /// after this call sees all changes of the version.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the number of values. If a pattern has several values, each of them is counted.
    #[must_use]
    pub fn len(&self) -> usize {
        self.current.load().len()
    }

    /// Returns whether there are no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T: Clone + PartialEq> Routes<T> {
    /// Inserts `value` under `pattern`, even if the pattern already has an equal value.
    pub fn insert(&self, pattern: &Pattern, value: T) {
        self.apply_to_both(Change {
            pattern: pattern.clone(),
            value,
            is_insert: true,
        });
    }

    /// Removes one occurrence of `value` from the values stored under `pattern`. Returns whether it was found.
    ///
    /// The value is dropped immediately, unless a running [`for_each`](Self::for_each) call is still using it. In
    /// that case, the next `insert` or `remove` drops it.
    pub fn remove(&self, pattern: &Pattern, value: &T) -> bool {
        self.apply_to_both(Change {
            pattern: pattern.clone(),
            value: value.clone(),
            is_insert: false,
        })
    }

    /// Applies a change to both copies. Returns `false` for the removal of a value that does not exist.
    fn apply_to_both(&self, change: Change<T>) -> bool {
        let mut standby = self.standby.lock();
        // Get exclusive access to the standby copy, bring it up to date, and change it.
        standby.wait_for_readers();
        let replaced_copy = standby.replace_if_in_use(&self.current);
        let earlier_change = standby.apply_pending();
        // No thread reads the standby copy now, so `make_mut` does not clone it.
        let removed = change.apply(Arc::make_mut(&mut standby.trie));
        let has_changed = change.is_insert || removed.is_some();

        // Swap the copies. The one that was read gets the change now, or with the next change if it is still
        // read.
        let mut this_change = None;
        if has_changed {
            let previous = self.current.swap(Arc::clone(&standby.trie));
            self.version.store(next_version(), Ordering::Release);
            standby.trie = previous;
            standby.pending = Some(change);
            this_change = standby.apply_pending();
        }

        drop(standby);
        // Drop these without the lock: dropping the last reference to a value may call this type again.
        drop((replaced_copy, earlier_change, removed, this_change));
        has_changed
    }
}

impl<T: Clone + PartialEq> StandbyTrie<T> {
    /// Returns whether a thread still reads this copy.
    fn is_in_use(&mut self) -> bool {
        Arc::get_mut(&mut self.trie).is_none()
    }

    /// Waits until no thread reads this copy, but no longer than it takes to create a new one.
    #[expect(
        clippy::disallowed_methods,
        reason = "the time affects only how long it waits"
    )]
    fn wait_for_readers(&mut self) {
        let started_at = Instant::now();
        let timeout = COPY_TIME_PER_PATTERN * self.trie.len() as u32;
        while self.is_in_use() && started_at.elapsed() < timeout {
            thread::yield_now();
        }
    }

    /// If threads still read this copy, replaces it by a new one and returns the old one.
    fn replace_if_in_use(&mut self, current: &ArcSwap<Trie<T>>) -> Option<Self> {
        if !self.is_in_use() {
            return None;
        }
        // The current copy has all changes, so nothing is pending for its clone.
        let trie = Arc::new(Trie::clone(&current.load()));
        Some(mem::replace(self, Self { trie, pending: None }))
    }

    /// Applies the pending change, unless a thread reads this copy.
    fn apply_pending(&mut self) -> Option<AppliedChange<T>> {
        let trie = Arc::get_mut(&mut self.trie)?;
        let change = self.pending.take()?;
        let removed = change.apply(trie);
        Some(AppliedChange {
            _change: change,
            _removed: removed,
        })
    }
}

impl<T: Clone + PartialEq> Change<T> {
    /// Applies the change, and returns the removed value.
    fn apply(&self, trie: &mut Trie<T>) -> Option<T> {
        if self.is_insert {
            trie.insert(&self.pattern, self.value.clone());
            None
        } else {
            trie.take(&self.pattern, &self.value)
        }
    }
}

fn next_version() -> u64 {
    LAST_VERSION.fetch_add(1, Ordering::Relaxed) + 1
}

impl<T> Default for Routes<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Routes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Routes").field(&*self.current.load()).finish()
    }
}
