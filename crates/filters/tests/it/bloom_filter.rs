//! The Bloom filter of keys.

use std::panic::{self, AssertUnwindSafe};

use filters::{BloomFilter, ErrorKind, Keyed, Xxh3};

#[test]
fn a_key_is_found_in_each_of_its_forms() {
    let mut filter = BloomFilter::new(100, 1e-6).unwrap();
    assert!(filter.is_empty());

    assert!(filter.insert("ann") && !filter.insert(String::from("ann")));
    filter.extend([7, -1]);

    assert!(filter.contains(b"ann") && filter.contains(7_u64) && filter.contains(-1_i64));
    assert!(!filter.contains("bob") && !filter.contains(8) && !filter.contains(u64::MAX));
    assert_eq!(filter.len(), 3);
}

/// The sizes of a filter that fits into the CPU's cache, and of one whose batches are prefetched.
const SIZES: [u64; 2] = [1_000, 4_000_000];

#[expect(clippy::unwrap_used, reason = "a test fails by a panic")]
fn inserted_one_by_one(size: u64, keys: impl Iterator<Item = u64>) -> BloomFilter {
    let filter = BloomFilter::with_seed(size, 0.01, 42).unwrap();
    keys.for_each(|key| _ = filter.insert(key));
    filter
}

#[test]
fn extend_gives_the_same_bytes_and_count_as_insert() {
    for size in SIZES {
        for count in [0, 255, 256, 3_000] {
            // Duplicates are not counted, whether they are in the same batch or not.
            let keys = (0..count).map(|key| key / 2 % 1_200);
            let mut filter = BloomFilter::with_seed(size, 0.01, 42).unwrap();
            filter.extend(keys.clone());

            let expected = inserted_one_by_one(size, keys);
            assert_eq!(filter.len(), expected.len(), "{count} of {size}");
            assert!(filter.encode() == expected.encode(), "{count} of {size}");
        }
    }
}

#[test]
fn extend_keeps_the_keys_that_came_before_a_panic() {
    for size in SIZES {
        for count in [1, 256, 700] {
            let mut filter = BloomFilter::with_seed(size, 0.01, 42).unwrap();
            let keys = (0..).inspect(|key| assert!(*key < count, "the source has failed"));
            assert!(panic::catch_unwind(AssertUnwindSafe(|| filter.extend(keys))).is_err());

            assert!((0..count).all(|key| filter.contains(key)), "{count} of {size}");
            assert_eq!(filter.len(), inserted_one_by_one(size, 0..count).len());
        }
    }
}

#[test]
fn an_encoded_filter_needs_its_seed() {
    let filter = BloomFilter::with_seed(100, 0.01, 42).unwrap();
    filter.insert("ann");
    filter.insert(7);

    let bytes = filter.encode();

    assert!(BloomFilter::decode(&bytes, 42).unwrap().contains("ann"));
    assert_eq!(
        BloomFilter::decode(&bytes, 0).unwrap_err().kind(),
        ErrorKind::Invalid
    );

    // Stored filters depend on the bytes of keys.
    let keyed = Keyed::decode(&bytes, Xxh3::seeded(42)).unwrap();
    assert!(keyed.contains("ann") && keyed.contains(7_u128.to_le_bytes()));
}

#[test]
fn only_filters_with_the_same_seed_are_merged() {
    let [ours, same, other] = [1, 1, 2].map(|seed| BloomFilter::with_seed(100, 0.01, seed).unwrap());
    same.insert("ann");

    ours.merge(&same).unwrap();

    assert!(ours.contains("ann"));
    assert_eq!(ours.merge(&other).unwrap_err().kind(), ErrorKind::Invalid);
}

#[cfg(feature = "serde")]
#[test]
fn serde_restores_a_filter_and_refuses_damage() {
    let filter = BloomFilter::with_seed(100, 0.01, u64::MAX).unwrap();
    filter.insert("ann");

    let json = serde_json::to_string(&filter).unwrap();
    let back: BloomFilter = serde_json::from_str(&json).unwrap();

    assert!(back.contains("ann") && !back.contains("bob") && back.insert("bob"));

    for damaged in [
        &json.replacen("255", "254", 1),
        &json.replace(']', ",0]"),
        "[1]",
        "7",
    ] {
        assert!(serde_json::from_str::<BloomFilter>(damaged).is_err(), "{damaged}");
    }
}

#[test]
fn a_clone_keeps_its_keys_when_the_original_is_cleared() {
    let filter = BloomFilter::with_seed(100, 0.01, 7).unwrap();
    let empty = filter.encode();
    filter.insert("ann");

    let clone = filter.clone();
    filter.clear();
    assert_eq!(filter.encode(), empty);

    assert!(clone.contains("ann") && clone.insert("bob"));
    assert_eq!((filter.len(), clone.len()), (0, 2));
    assert!(!filter.contains("bob") && filter.insert("ann"));
}
