//! Compares random sets of patterns with a matcher that tries every pattern. `PUBSUB_SETS` sets the number of
//! sets.

use std::env;

use pubsub::{__private::Trie, Pattern, Topic};
use testkit::SplitMix64;

/// The default number of sets.
const SETS: u64 = 5_000;

/// There are few tokens, so that patterns overlap.
const TOKENS: [&str; 3] = ["a", "b", "long-enough-to-need-room-elsewhere"];
const DEPTH: u64 = 4;
/// The number of steps for each set. A step inserts or removes a value, and then matches a topic.
const STEPS: u64 = 24;
const VALUES: u64 = 3;

fn text(random: &mut SplitMix64, is_pattern: bool) -> String {
    let depth = 1 + random.below(DEPTH);
    let token = |index| match random.below(8) {
        0 | 1 if is_pattern => "*",
        2 if is_pattern && index + 1 == depth => ">",
        _ => random.of(&TOKENS),
    };

    (0..depth).map(token).collect::<Vec<_>>().join(".")
}

/// The definition of a match, as simple as possible.
fn matches(pattern: &[&str], topic: &[&str]) -> bool {
    match (pattern, topic) {
        ([], []) | ([">"], [_, ..]) => true,
        (["*", pattern @ ..], [_, topic @ ..]) => matches(pattern, topic),
        ([own, pattern @ ..], [other, topic @ ..]) => own == other && matches(pattern, topic),
        _ => false,
    }
}

fn set(seed: u64) {
    let mut random = SplitMix64(seed);
    let mut trie = Trie::new();

    let mut all: Vec<(Pattern, u64)> = Vec::new();
    for _ in 0..STEPS {
        // Sometimes choose a pattern that is or was in the set.
        let pattern = match all.get(random.below(1 + 2 * all.len() as u64) as usize) {
            Some((pattern, _)) => pattern.clone(),
            None => Pattern::parse(&text(&mut random, true)).unwrap(),
        };

        let value = random.below(VALUES);
        if random.below(5) < 2 {
            let index = all.iter().position(|own| *own == (pattern.clone(), value));
            assert_eq!(
                trie.remove(&pattern, &value),
                index.is_some(),
                "seed {seed}: removal of {pattern}"
            );

            index.map(|index| all.swap_remove(index));
        } else {
            trie.insert(&pattern, value);
            all.push((pattern, value));
        }

        let topic = Topic::parse(&text(&mut random, false)).unwrap();
        let tokens: Vec<_> = topic.tokens().collect();
        let mut expected = Vec::new();
        let mut found = Vec::new();

        for (pattern, value) in &all {
            let is_match = matches(&pattern.tokens().collect::<Vec<_>>(), &tokens);
            assert_eq!(
                pattern.matches(&topic),
                is_match,
                "seed {seed}: {pattern} and {topic}"
            );

            expected.extend(is_match.then_some(*value));
        }

        trie.for_each(&topic, |value| found.push(*value));
        expected.sort_unstable();
        found.sort_unstable();
        assert_eq!(found, expected, "seed {seed}: {topic} among {all:?}");

        assert_eq!(
            (trie.len(), trie.is_empty()),
            (all.len(), all.is_empty()),
            "seed {seed}"
        );
    }

    for (pattern, value) in all {
        assert!(trie.remove(&pattern, &value), "seed {seed}: removal of {pattern}");
    }

    assert!(trie.is_empty(), "seed {seed}");

    assert_eq!(
        format!("{trie:?}"),
        format!("{:?}", Trie::<u64>::new()),
        "seed {seed}: something is left"
    );
}

#[test]
fn a_trie_finds_what_a_look_at_every_pattern_finds() {
    let sets =
        env::var("PUBSUB_SETS").map_or(SETS, |number| number.parse().expect("PUBSUB_SETS is a number"));
    (0..sets).for_each(set);
}
