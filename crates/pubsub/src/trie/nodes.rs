//! Records how patterns with wildcards continue after each prefix.

use hashbrown::HashTable;

use crate::topic::name::{Name, ROOT, extend};

/// The prefixes of patterns with wildcards, by the hash of their tokens. Prefixes with equal hashes share a
/// node. This may cause needless look-ups but no wrong results, because patterns are compared in the end.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    /// The empty prefix.
    root: Node,
    /// All other prefixes.
    below: HashTable<Node>,
    /// The number of patterns with wildcards.
    patterns: u32,
    /// Whether the pattern `>` exists.
    pub(super) is_open: bool,
}

/// Counts how patterns continue after a prefix.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) hash: u64,
    /// The next token is a literal.
    pub(super) literal: Step,
    /// The next token is `*`.
    pub(super) star: Step,
}

/// Counts patterns by what follows the next token.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Step {
    /// Nothing follows.
    pub(super) ends: u32,
    /// `>` follows.
    pub(super) opens: u32,
    /// A final `*` follows. This is common enough to do without a node.
    pub(super) ends_with_star: u32,
    /// Other tokens follow. If a pattern has more than one further token, the longer prefix has a node.
    pub(super) goes_on: u32,
}

impl Nodes {
    pub(super) fn new() -> Self {
        Self {
            root: Node::new(ROOT),
            below: HashTable::new(),
            patterns: 0,
            is_open: false,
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
        self.below.len()
    }

    pub(super) fn get(&self, hash: u64) -> Option<&Node> {
        self.below.find(hash, |node| node.hash == hash)
    }

    /// Counts a new pattern with 1, or a removed one with -1. Patterns without wildcards need no nodes.
    pub(super) fn count(&mut self, pattern: &Name, by: i32) {
        if pattern.is_literal() {
            return;
        }

        self.patterns = self.patterns.wrapping_add_signed(by);
        if pattern.as_str() == ">" {
            self.is_open = by > 0;
            return;
        }

        let tokens = pattern.tokens();
        let mut hash = ROOT;
        for (place, token) in tokens.iter().enumerate() {
            let behind = &tokens[place + 1..];
            let last = if let [last] = behind {
                pattern.text_of(*last)
            } else {
                ""
            };

            let count = |node: &mut Node| {
                let step = if pattern.text_of(*token) == "*" {
                    &mut node.star
                } else {
                    &mut node.literal
                };

                let count = match last {
                    ">" => &mut step.opens,
                    "*" => &mut step.ends_with_star,
                    _ if behind.is_empty() => &mut step.ends,
                    _ => &mut step.goes_on,
                };

                *count = count.wrapping_add_signed(by);
            };

            if place == 0 {
                count(&mut self.root);
            } else {
                let entry = self.below.entry(hash, |node| node.hash == hash, |node| node.hash);
                let mut entry = entry.or_insert_with(|| Node::new(hash));
                count(entry.get_mut());
                if entry.get().is_empty() {
                    entry.remove();
                }
            }

            // No further node is needed: the search finds the last token by the hash of the whole pattern.
            if behind.len() <= 1 {
                return;
            }
            hash = extend(hash, token.hash);
        }
    }
}

impl Node {
    fn new(hash: u64) -> Self {
        Self {
            hash,
            literal: Step::default(),
            star: Step::default(),
        }
    }

    fn is_empty(&self) -> bool {
        [&self.literal, &self.star]
            .into_iter()
            .all(|step| *step == Step::default())
    }
}
