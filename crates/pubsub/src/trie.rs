//! Finds the patterns that match a topic.
//!
//! The simple approach compares the topic with each pattern, as `examples/textbook_wildcards.rs` does, and gets
//! slower with every pattern. This index avoids that.
//!
//! A topic consists of tokens separated by dots. In a pattern, `*` (a *star*) matches one token, and a final
//! `>` (the *tail*) matches one or more. Only a few patterns can match a given topic. For `a.b`, these
//! [`Candidate`]s are `a.b`, `a.*`, `*.b`, `*.*`, `a.>`, `*.>` and `>`.
//!
//! Patterns are stored in a hash table, and their hash is computed token by token. The hash of each candidate
//! therefore follows from the tokens of the topic, and no lookup waits for the previous one. [`Nodes`] record
//! how patterns with wildcards continue after each prefix, so that a match skips most candidates that do not
//! exist.

use std::fmt;

use hashbrown::{HashTable, hash_table::Entry as Slot};

use crate::{
    Pattern, Topic,
    topic::name::{EMPTY_HASH, Name, STAR_HASH, TAIL_HASH, extend_hash},
};

mod nodes;
mod pattern_text;
mod values;

use nodes::{Continuations, Node, Nodes};
use pattern_text::{Candidate, PatternText};
use values::Values;

/// A mask has one bit for each token of a topic that `*` replaces. This one replaces none.
const NO_STARS: u32 = 0;

/// A set of patterns, each with the values that were inserted with it. `T` is usually a handle to a
/// subscriber.
///
/// Matching does not allocate. Its time depends on the number of tokens in the topic and of wildcards in the
/// patterns, not on the number of patterns.
///
/// ```
/// let mut trie = pubsub::__private::Trie::new();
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

    /// Returns the number of values. If a pattern has several values, each of them is counted.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no values.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Inserts `value` under `pattern`, even if the pattern already has an equal value.
    pub fn insert(&mut self, pattern: &Pattern, value: T) {
        self.len += 1;
        let name = pattern.name();

        match self
            .entries
            .entry(name.hash, |entry| entry.has_pattern(name), |entry| entry.hash)
        {
            Slot::Occupied(entry) => entry.into_mut().values.push(value),
            Slot::Vacant(slot) => {
                let pattern = PatternText::new(name.as_str());
                slot.insert(Entry {
                    hash: name.hash,
                    pattern,
                    values: Values::One(value),
                });

                self.nodes.add(name);
            }
        }
    }

    /// Removes one occurrence of `value` from the values stored under `pattern`. Returns whether it was found.
    ///
    /// This takes linear time in the number of values under `pattern`.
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
        let mut entry = self
            .entries
            .find_entry(name.hash, |entry| entry.has_pattern(name))
            .ok()?;
        let index = entry
            .get()
            .values
            .as_slice()
            .iter()
            .position(|stored| stored == value)?;

        self.len -= 1;

        // The pattern stays if it has other values.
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
        self.nodes.remove(name);
        let (removed, _slot) = entry.remove();
        match removed.values {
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
        if self.entries.len() > self.nodes.wildcard_patterns() {
            search.visit_candidate(topic.hash, Candidate::exact(NO_STARS, topic.tokens().len()));
        }

        // The pattern `>`, which has no tokens before its tail.
        if self.nodes.has_lone_tail {
            search.visit_candidate(
                extend_hash(EMPTY_HASH, TAIL_HASH),
                Candidate::with_tail(NO_STARS, 0),
            );
        }

        // All other patterns with wildcards, beginning with the first token.
        if let Some(root) = self.nodes.root() {
            search.descend(root, 0, NO_STARS);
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
    /// Visits the patterns that begin with the prefix of `node`. That prefix is the first `prefix_len` tokens
    /// of the topic, with `*` for each token whose bit is set in `stars`.
    fn descend(&mut self, node: &Node, prefix_len: usize, stars: u32) {
        let len = prefix_len + 1;

        // A pattern continues either with the next token of the topic, or with `*` in its place.
        let with_token = extend_hash(node.hash, self.topic.tokens()[prefix_len].hash);
        self.visit_continuations(&node.literal, with_token, len, stars);

        let with_star = extend_hash(node.hash, STAR_HASH);
        self.visit_continuations(&node.star, with_star, len, add_star(stars, prefix_len));
    }

    /// Visits the patterns that begin with a prefix of `len` tokens, whose hash is `hash`. `counts` says how
    /// such patterns may continue.
    #[inline(always)]
    fn visit_continuations(&mut self, counts: &Continuations, hash: u64, len: usize, stars: u32) {
        let tokens_left = self.topic.tokens().len() - len;

        // The topic ends here, so the pattern must too.
        if tokens_left == 0 {
            if counts.ends > 0 {
                self.visit_candidate(hash, Candidate::exact(stars, len));
            }
            return;
        }

        // The pattern ends with `>`.
        if counts.ends_with_tail > 0 {
            self.visit_candidate(extend_hash(hash, TAIL_HASH), Candidate::with_tail(stars, len));
        }

        // The pattern ends with a `*` for the last token of the topic.
        if counts.ends_with_star > 0 && tokens_left == 1 {
            let candidate = Candidate::exact(add_star(stars, len), len + 1);
            self.visit_candidate(extend_hash(hash, STAR_HASH), candidate);
        }

        // The remaining patterns continue after this prefix in some other way.
        if counts.continues == 0 {
            return;
        }

        if tokens_left > 1 {
            if let Some(node) = self.trie.nodes.get(hash) {
                self.descend(node, len, stars);
            }
        } else if stars != NO_STARS {
            // The pattern ends with the last token of the topic. Without a star it would be the topic itself,
            // which was visited first.
            let last_token = self.topic.tokens()[len];
            self.visit_candidate(
                extend_hash(hash, last_token.hash),
                Candidate::exact(stars, len + 1),
            );
        }
    }

    /// Visits the values of the candidate pattern with this hash, if it exists.
    fn visit_candidate(&mut self, hash: u64, candidate: Candidate) {
        let is_candidate =
            |entry: &Entry<T>| entry.hash == hash && entry.pattern.is_candidate(self.topic, candidate);
        if let Some(entry) = self.trie.entries.find(hash, is_candidate) {
            entry.values.as_slice().iter().for_each(&mut *self.visit);
        }
    }
}

/// Returns the mask in which `*` also replaces the token at `index`.
const fn add_star(stars: u32, index: usize) -> u32 {
    stars | (1 << index)
}

impl<T> Entry<T> {
    fn has_pattern(&self, name: &Name) -> bool {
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
