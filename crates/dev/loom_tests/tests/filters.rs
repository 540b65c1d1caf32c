//! Runs every interleaving of threads that add keys to the same filter:
//! `RUSTFLAGS="--cfg patterns_loom" cargo test --release -p loom_tests --test filters`.
#![cfg(patterns_loom)]

use std::sync::Arc;

use filters::{AnyFilter, Blocked, Bloom, Counting, Filter, Insert, Kind, Merge, Plan, RFilter, Remove};
use loom::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// The kinds of filters that support concurrent inserts.
const KINDS: [Kind; 4] = [Kind::Bloom, Kind::Blocked, Kind::Counting, Kind::RFilter];

/// The smallest filter, with two positions for each key. If the kind allows it, the filter is a single word,
/// so that all inserts conflict.
fn plan() -> Plan {
    Plan::for_bits(1, 1.0).unwrap().with_positions(2).unwrap()
}

fn empty(kind: Kind) -> Arc<AnyFilter> {
    Arc::new(AnyFilter::build(kind, plan(), &[]).unwrap())
}

fn insert(filter: &AnyFilter, hash: u64) -> bool {
    filter.as_insert().unwrap().insert_hash(hash)
}

/// Returns well-distributed hashes. Those of keys 0 and 1 set different bits in all kinds of filters.
fn hash(key: u64) -> u64 {
    (key + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Starts a thread that runs `work` on the shared value.
fn spawn<T: Send + Sync + 'static, R: 'static>(
    shared: &Arc<T>,
    work: impl FnOnce(&T) -> R + 'static,
) -> thread::JoinHandle<R> {
    let shared = Arc::clone(shared);
    thread::spawn(move || work(&shared))
}

#[test]
fn concurrent_inserts_keep_both_keys() {
    for kind in KINDS {
        loom::model(move || {
            let filter = empty(kind);
            let other = spawn(&filter, move |filter| insert(filter, hash(1)));
            assert!(insert(&filter, hash(0)) && other.join().unwrap(), "{kind}");
            assert!((0..2).all(|key| filter.contains_hash(hash(key))), "{kind}");
            assert_eq!(filter.len(), 2, "{kind}");
        });
    }
}

#[test]
fn a_key_inserted_twice_at_once_is_new_at_least_once() {
    for kind in KINDS {
        loom::model(move || {
            let filter = empty(kind);
            let other = spawn(&filter, |filter| insert(filter, hash(0)));
            let ours = insert(&filter, hash(0));
            assert!(other.join().unwrap() || ours, "{kind}");
            assert!(
                filter.contains_hash(hash(0)) && !insert(&filter, hash(0)),
                "{kind}"
            );
        });
    }
}

#[test]
fn a_key_is_visible_after_its_insert_returned() {
    for kind in KINDS {
        loom::model(move || {
            let shared = Arc::new((empty(kind), AtomicBool::new(false)));
            let other = spawn(&shared, |(filter, is_inserted)| {
                insert(filter, hash(0));
                is_inserted.store(true, Ordering::Release);
            });

            insert(&shared.0, hash(1));
            if shared.1.load(Ordering::Acquire) {
                assert!(shared.0.contains_hash(hash(0)), "{kind}");
            }
            other.join().unwrap();
        });
    }
}

#[test]
fn an_encoded_filter_has_all_earlier_keys() {
    for kind in KINDS {
        loom::model(move || {
            let filter = empty(kind);
            insert(&filter, hash(0));
            let other = spawn(&filter, |filter| insert(filter, hash(1)));
            let stored = AnyFilter::decode(&filter.encode(7), 7).unwrap();
            assert!(stored.contains_hash(hash(0)), "{kind}");
            other.join().unwrap();
        });
    }
}

fn merges<F: Merge + Insert>(make: fn(Plan) -> filters::Result<F>) {
    loom::model(move || {
        let filter = Arc::new(make(plan()).unwrap());
        let source = make(plan()).unwrap();
        source.insert_hash(hash(0));

        let other = spawn(&filter, |filter| filter.insert_hash(hash(1)));
        filter.merge(&source).unwrap();
        other.join().unwrap();

        assert!(
            [0, 1].iter().all(|key| filter.contains_hash(hash(*key))),
            "{}",
            filter.kind()
        );
    });
}

#[test]
fn merging_keeps_concurrent_inserts() {
    merges(Bloom::new);
    merges(Blocked::new);
    merges(Counting::new);
    merges(RFilter::new);
}

#[test]
fn removing_a_key_keeps_concurrent_inserts() {
    loom::model(|| {
        let filter = Arc::new(Counting::new(plan()).unwrap());
        filter.insert_hash(hash(0));
        let other = spawn(&filter, |filter| filter.insert_hash(hash(1)));
        assert!(filter.remove_hash(hash(0)));
        other.join().unwrap();
        assert!(filter.contains_hash(hash(1)) && filter.remove_hash(hash(1)));
        assert!(
            !filter.contains_hash(hash(0)) && !filter.contains_hash(hash(1)),
            "each key was removed as often as it was inserted"
        );
    });
}
