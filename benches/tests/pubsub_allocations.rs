//! Checks that matching a topic allocates no memory.

use allocation_counter::measure;
use pubsub::{
    __private::{Routes, Trie},
    Pattern, Topic,
};

const TOPICS: u64 = 1_000;

#[test]
fn nothing_is_allocated_by_a_match() {
    let (mut trie, routes) = (Trie::new(), Routes::new());
    for number in 0..TOPICS {
        for text in [
            format!("a.{number}.b"),
            format!("a.{number}.*"),
            "a.*.b".to_owned(),
            format!("*.{number}.>"),
        ] {
            let pattern = Pattern::parse(&text).unwrap();
            trie.insert(&pattern, number);
            routes.insert(&pattern, number);
        }
    }
    let topics = (0..2 * TOPICS).map(|number| Topic::parse(&format!("a.{number}.b")).unwrap());
    let topics: Vec<_> = topics.collect();
    // The first read of a thread registers it as a reader, which allocates.
    routes.for_each(&topics[0], |_| {});
    let mut found = 0;
    let info = measure(|| {
        for topic in &topics {
            trie.for_each(topic, |_| found += 1);
            routes.for_each(topic, |_| found += 1);
        }
    });
    // Half of the topics match three patterns of their own, and each topic matches the patterns for all numbers.
    assert_eq!(
        (info.count_total, found),
        (0, 2 * (3 * TOPICS + 2 * TOPICS * TOPICS)),
        "{info:?}"
    );
    let info = measure(|| _ = Topic::parse("a.b"));
    assert!(info.count_total > 0, "what is allocated is seen: {info:?}");
}
