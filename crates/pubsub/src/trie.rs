//! Finds the patterns that match a topic.
//!
//! The hash of a pattern is computed token by token. The patterns that can match a topic are the topic
//! itself, and the topic with some tokens replaced by `*` or its end replaced by `>`. Their hashes follow
//! from the topic's tokens, so no lookup waits for the previous one. [`Nodes`] record how patterns with
//! wildcards continue after each prefix, so that a match does not have to try every combination.
//!
//! A topic consists of tokens separated by dots. In a pattern, `*` (a *star*) matches one token, and a final
//! `>` (the *tail*) matches one or more. For `a.b`, the candidates are `a.b`, `a.*`, `*.b`, `*.*`, `a.>`,
//! `*.>` and `>`. A [`Derivation`] describes one candidate.

use std::fmt;

use hashbrown::{HashTable, hash_table::Entry as Slot};

use crate::{
    Pattern, Topic,
    topic::name::{EMPTY_HASH, Name, STAR_HASH, TAIL_HASH, extend_hash},
};

mod nodes;
mod pattern_text;
mod values;

use nodes::{Node, Nodes};
use pattern_text::{Derivation, PatternText};
use values::Values;

/// A set of patterns, each with the values that were inserted with it. `T` is usually a handle to a
/// subscriber.
///
/// A match allocates nothing. Its time depends on the number of tokens in the topic and of wildcards in the
/// patterns, not on the number of patterns.
///
/// ```
/// let mut trie = pubsub::Trie::new();
/// trie.insert(&"orders.*".parse()?, "billing");
///
/// let mut found = Vec::new();
/// trie.for_each(&"orders.created".parse()?, |name| found.push(*name));
/// assert_eq!(found, ["billing"]);
/// # Ok::<(), pubsub::Error>(())
/// ```
#[derive(Clone)]
pub struct Trie<T> {
    /// One entry for each distinct pattern, by the hash of the pattern.
    entries: HashTable<Entry<T>>,
    nodes: Nodes,
    /// The number of values.
    len: usize,
}

/// A pattern and its values, in one cache line. With many patterns, loading that line dominates the time of a
/// lookup.
#[repr(align(64))]
#[derive(Clone)]
struct Entry<T> {
    hash: u64,
    pattern: PatternText,
    values: Values<T>,
}

impl<T> Trie<T> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self {
            entries: HashTable::new(),
            nodes: Nodes::new(),
            len: 0,
        }
    }

    /// Returns the number of values. Values of equal patterns count separately.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no values.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds `value` to `pattern`, even if the pattern already has an equal one.
    pub fn insert(&mut self, pattern: &Pattern, value: T) {
        self.len += 1;
        let name = pattern.name();

        match self
            .entries
            .entry(name.hash, |entry| entry.is(name), |entry| entry.hash)
        {
            Slot::Occupied(entry) => entry.into_mut().values.push(value),
            Slot::Vacant(slot) => {
                let pattern = PatternText::new(name.as_str());
                slot.insert(Entry {
                    hash: name.hash,
                    pattern,
                    values: Values::One(value),
                });

                self.nodes.count(name, 1);
            }
        }
    }

    /// Removes one value that equals `value` from `pattern`. Returns whether there was one.
    ///
    /// This compares the values of the pattern one by one.
    pub fn remove(&mut self, pattern: &Pattern, value: &T) -> bool
    where
        T: PartialEq,
    {
        self.take(pattern, value).is_some()
    }

    /// Removes one value that equals `value` from `pattern`, and returns it.
    pub(crate) fn take(&mut self, pattern: &Pattern, value: &T) -> Option<T>
    where
        T: PartialEq,
    {
        let name = pattern.name();
        let mut entry = self.entries.find_entry(name.hash, |entry| entry.is(name)).ok()?;
        let index = entry
            .get()
            .values
            .as_slice()
            .iter()
            .position(|own| own == value)?;

        self.len -= 1;

        if let Values::Many(values) = &mut entry.get_mut().values
            && values.len() > 1
        {
            let value = values.swap_remove(index);
            // Give memory back once three quarters are unused, but leave room to grow.
            if values.len() < values.capacity() / 4 {
                values.shrink_to(values.len() * 2);
            }
            return Some(value);
        }

        // This was the last value, so the pattern goes too.
        self.nodes.count(name, -1);
        match entry.remove().0.values {
            Values::One(value) => Some(value),
            Values::Many(mut values) => values.pop(),
        }
    }

    /// Calls `visit` once for each value whose pattern matches `topic`, in no particular order.
    pub fn for_each<'a>(&'a self, topic: &Topic, mut visit: impl FnMut(&'a T)) {
        let topic = topic.name();
        let mut search = Search {
            trie: self,
            topic,
            visit: &mut visit,
        };

        // The topic itself, if any pattern has no wildcard.
        if self.entries.len() > self.nodes.patterns() {
            // The mask 0 replaces no token by `*`.
            search.visit(topic.hash, Derivation::exact(0, topic.tokens().len()));
        }

        // The pattern `>`.
        if self.nodes.has_tail {
            // No stars, and no tokens before the tail.
            search.visit(extend_hash(EMPTY_HASH, TAIL_HASH), Derivation::with_tail(0, 0));
        }

        if let Some(root) = self.nodes.root() {
            // Start with no tokens consumed and no stars.
            search.descend(root, 0, 0);
        }
    }
}

/// The search for the patterns of one topic.
struct Search<'a, 't, T, F> {
    trie: &'a Trie<T>,
    topic: &'t Name,
    visit: &'t mut F,
}

impl<'a, T, F: FnMut(&'a T)> Search<'a, '_, T, F> {
    /// Visits the patterns that begin like `node`: with the first `depth` tokens of the topic, and `*` for
    /// each token whose bit is set in `stars`.
    fn descend(&mut self, node: &Node, depth: usize, stars: u32) {
        let token = self.topic.tokens()[depth].hash;
        // The mask for the patterns that have `*` in place of this token.
        let star = stars | 1 << depth;
        let depth = depth + 1;
        let remaining = self.topic.tokens().len() - depth;

        // A pattern continues either with the token of the topic, or with `*`.
        for (step, token, stars) in [(&node.literal, token, stars), (&node.star, STAR_HASH, star)] {
            let hash = extend_hash(node.hash, token);
            // The topic ends with this token, so the pattern must too.
            if remaining == 0 {
                if step.ends > 0 {
                    self.visit(hash, Derivation::exact(stars, depth));
                }

                continue;
            }

            // The pattern ends with `>` after this token.
            if step.ends_with_tail > 0 {
                self.visit(extend_hash(hash, TAIL_HASH), Derivation::with_tail(stars, depth));
            }

            // The pattern ends with a `*` for the last token of the topic.
            if step.ends_with_star > 0 && remaining == 1 {
                self.visit(
                    extend_hash(hash, STAR_HASH),
                    Derivation::exact(stars | 1 << depth, depth + 1),
                );
            }

            if step.continues == 0 {
                continue;
            }

            if remaining == 1 {
                // Only the last token is left. Without a wildcard, the pattern is the topic itself, which was
                // visited first.
                if stars != 0 {
                    let last = self.topic.tokens()[depth].hash;
                    self.visit(extend_hash(hash, last), Derivation::exact(stars, depth + 1));
                }
            } else if let Some(node) = self.trie.nodes.get(hash) {
                self.descend(node, depth, stars);
            }
        }
    }

    /// Visits the values of the pattern that `derivation` derives from the topic, if it exists.
    fn visit(&mut self, hash: u64, derivation: Derivation) {
        let is_candidate = |entry: &Entry<T>| entry.hash == hash && entry.pattern.is(self.topic, derivation);
        if let Some(entry) = self.trie.entries.find(hash, is_candidate) {
            entry.values.as_slice().iter().for_each(&mut *self.visit);
        }
    }
}

impl<T> Entry<T> {
    fn is(&self, name: &Name) -> bool {
        self.hash == name.hash && self.pattern.as_bytes() == name.as_str().as_bytes()
    }
}

impl<T> Default for Trie<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Trie<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trie")
            .field("len", &self.len)
            .field("patterns", &self.entries.len())
            .field("nodes", &self.nodes.len())
            .finish()
    }
}

/// Runs the random sets of the integration tests again, with hashes that mostly collide.
#[cfg(test)]
#[path = "../tests/it/sets.rs"]
mod sets;
