//! Records how patterns with wildcards continue after each prefix.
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
    patterns: u32,
    /// Whether the pattern `>` exists.
    pub(super) has_tail: bool,
}

/// Counts how patterns continue after a prefix.
#[derive(Clone, Debug)]
pub(super) struct Node {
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
            patterns: 0,
            has_tail: false,
        }
    }

    /// Returns the node of the empty prefix, if there is any pattern with a wildcard.
    pub(super) fn root(&self) -> Option<&Node> {
        (self.patterns > 0).then_some(&self.root)
    }

    /// Returns the number of patterns with wildcards.
    pub(super) fn patterns(&self) -> usize {
        self.patterns as usize
    }

    pub(super) fn len(&self) -> usize {
        self.others.len()
    }

    pub(super) fn get(&self, hash: u64) -> Option<&Node> {
        self.others.find(hash, |node| node.hash == hash)
    }

    /// Counts a new pattern with 1, or a removed one with -1. Patterns without wildcards need no nodes.
    pub(super) fn count(&mut self, pattern: &Name, delta: i32) {
        if pattern.is_literal() {
            return;
        }

        self.patterns = self.patterns.wrapping_add_signed(delta);
        if pattern.as_str() == ">" {
            self.has_tail = delta > 0;
            return;
        }

        let tokens = pattern.tokens();
        let mut hash = EMPTY_HASH;
        for (index, token) in tokens.iter().enumerate() {
            let following = &tokens[index + 1..];
            // The text of the last token, if it is the only one that follows.
            let only_following = if let [last] = following {
                pattern.text_of(*last)
            } else {
                ""
            };

            let update = |node: &mut Node| {
                let step = if pattern.text_of(*token) == "*" {
                    &mut node.star
                } else {
                    &mut node.literal
                };

                let count = match only_following {
                    ">" => &mut step.ends_with_tail,
                    "*" => &mut step.ends_with_star,
                    _ if following.is_empty() => &mut step.ends,
                    _ => &mut step.continues,
                };

                *count = count.wrapping_add_signed(delta);
            };

            if index == 0 {
                update(&mut self.root);
            } else {
                let entry = self
                    .others
                    .entry(hash, |node| node.hash == hash, |node| node.hash);
                let mut entry = entry.or_insert_with(|| Node::new(hash));
                update(entry.get_mut());
                if entry.get().is_empty() {
                    entry.remove();
                }
            }

            // No further node is needed: the search finds the last token by the hash of the whole pattern.
            if following.len() <= 1 {
                return;
            }
            hash = extend_hash(hash, token.hash);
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

    fn is_empty(&self) -> bool {
        [&self.literal, &self.star]
            .into_iter()
            .all(|step| *step == Continuations::default())
    }
}
