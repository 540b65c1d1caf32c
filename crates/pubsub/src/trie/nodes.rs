//! Records how patterns with wildcards continue after each prefix.
//!
//! A pattern consists of tokens separated by dots. `*` (a *star*) matches one token of a topic, a final `>`
//! (the *tail*) one or more, and any other token (a *literal*) only itself.
//!
//! A search walks the tokens of a topic, and uses these counts to skip the patterns that do not exist. For
//! example, `a.*.c` is counted twice: at the empty prefix as "a literal, and more follows", and at the prefix
//! `a` as "a star, and more follows". Counts, rather than flags, let a pattern be removed again.

use hashbrown::HashTable;

use crate::topic::name::{EMPTY_HASH, Name, extend_hash};

/// The prefixes of patterns with wildcards, by the hash of their tokens. Prefixes with equal hashes share a
/// node. This may cause needless lookups but no wrong results, because patterns are compared in the end.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    /// The empty prefix.
    root: Node,
    /// All other prefixes.
    others: HashTable<Node>,
    /// The number of patterns with wildcards.
    wildcard_patterns: u32,
    /// Whether the pattern `>` exists.
    pub(super) has_lone_tail: bool,
}

/// Counts how patterns continue after a prefix.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The hash of the prefix.
    pub(super) hash: u64,
    /// The next token is a literal.
    pub(super) literal: Continuations,
    /// The next token is `*`.
    pub(super) star: Continuations,
}

/// Counts patterns by what follows the next token.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Continuations {
    /// Nothing follows.
    pub(super) ends: u32,
    /// `>` follows.
    pub(super) ends_with_tail: u32,
    /// A final `*` follows. This is common enough to do without a node.
    pub(super) ends_with_star: u32,
    /// Other tokens follow. If a pattern has more than one further token, the longer prefix has a node.
    pub(super) continues: u32,
}

impl Nodes {
    pub(super) fn new() -> Self {
        Self {
            root: Node::new(EMPTY_HASH),
            others: HashTable::new(),
            wildcard_patterns: 0,
            has_lone_tail: false,
        }
    }

    /// Returns the node of the empty prefix, if there is any pattern with a wildcard.
    pub(super) fn root(&self) -> Option<&Node> {
        (self.wildcard_patterns > 0).then_some(&self.root)
    }

    /// Returns the number of patterns with wildcards.
    pub(super) fn wildcard_patterns(&self) -> usize {
        self.wildcard_patterns as usize
    }

    /// Returns the number of nodes, without the root.
    pub(super) fn len(&self) -> usize {
        self.others.len()
    }

    pub(super) fn get(&self, hash: u64) -> Option<&Node> {
        self.others.find(hash, |node| node.hash == hash)
    }

    /// Counts a new pattern.
    pub(super) fn add(&mut self, pattern: &Name) {
        self.adjust_counts(pattern, 1);
    }

    /// Stops counting a pattern.
    pub(super) fn remove(&mut self, pattern: &Name) {
        self.adjust_counts(pattern, -1);
    }

    /// Adds `delta` to the count of a pattern at each of its prefixes.
    fn adjust_counts(&mut self, pattern: &Name, delta: i32) {
        // Patterns without wildcards need no nodes.
        if pattern.is_literal() {
            return;
        }

        self.wildcard_patterns = self.wildcard_patterns.wrapping_add_signed(delta);
        if pattern.as_str() == ">" {
            self.has_lone_tail = delta > 0;
            return;
        }

        self.root.adjust_count(pattern, 0, delta);

        // The longest prefix with a node leaves two tokens: the search finds the last token by the hash of
        // the whole pattern.
        let tokens = pattern.tokens();
        let mut hash = EMPTY_HASH;
        for prefix_len in 1..tokens.len() - 1 {
            hash = extend_hash(hash, tokens[prefix_len - 1].hash);

            let entry = self
                .others
                .entry(hash, |node| node.hash == hash, |node| node.hash);
            let mut entry = entry.or_insert_with(|| Node::new(hash));
            entry.get_mut().adjust_count(pattern, prefix_len, delta);
            if entry.get().is_empty() {
                entry.remove();
            }
        }
    }
}

impl Node {
    fn new(hash: u64) -> Self {
        Self {
            hash,
            literal: Continuations::default(),
            star: Continuations::default(),
        }
    }

    /// Adds `delta` to the count for the way in which `pattern` continues after `prefix_len` tokens.
    fn adjust_count(&mut self, pattern: &Name, prefix_len: usize, delta: i32) {
        let tokens = pattern.tokens();
        let counts = if pattern.text_of(tokens[prefix_len]) == "*" {
            &mut self.star
        } else {
            &mut self.literal
        };

        let count = match tokens[prefix_len + 1..] {
            [] => &mut counts.ends,
            [last] if pattern.text_of(last) == ">" => &mut counts.ends_with_tail,
            [last] if pattern.text_of(last) == "*" => &mut counts.ends_with_star,
            _ => &mut counts.continues,
        };

        *count = count.wrapping_add_signed(delta);
    }

    fn is_empty(&self) -> bool {
        let unused = Continuations::default();
        self.literal == unused && self.star == unused
    }
}
