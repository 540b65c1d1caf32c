//! Merges filters of the same shape.

use filters::{Blocked, Bloom, ErrorKind, Filter, Insert, Keyed, Merge, Plan, RFilter, Split, Xxh3};
use proptest::prelude::*;

use crate::common::hash;

fn is_union<F: Insert + Merge>(new: impl Fn() -> F, left: &[u64], right: &[u64]) -> bool {
    let of = |keys: &[u64]| {
        let filter = new();
        keys.iter().for_each(|key| _ = filter.insert_hash(hash(*key)));
        filter
    };

    let merged = of(left);
    merged.merge(&of(right)).expect("one shape");
    let union = of(&[left, right].concat());

    // Skip the header, where the number of keys is only an estimate.
    merged.encode(7)[64..] == union.encode(7)[64..]
}

/// Returns the count of two filters with 500 keys in all, after each of five mutual merges.
fn counts_after_merges<F: Insert + Merge>(new: impl Fn() -> F) -> [u64; 5] {
    let (left, right) = (new(), new());
    (0..300).for_each(|key| _ = left.insert_hash(hash(key)));
    (200..500).for_each(|key| _ = right.insert_hash(hash(key)));

    left.merge(&new()).expect("one shape");
    assert_eq!(left.len(), 300, "an empty filter adds nothing");

    [(); 5].map(|()| {
        left.merge(&right).and(right.merge(&left)).expect("one shape");
        left.len()
    })
}

#[test]
fn keys_of_both_filters_count_once() {
    let plan = Plan::for_bits(1_000, 16.0).unwrap();
    for counts in [
        counts_after_merges(|| Bloom::new(plan).unwrap()),
        counts_after_merges(|| Blocked::new(plan).unwrap()),
        counts_after_merges(|| Split::new(plan).unwrap()),
    ] {
        assert!(counts[0].abs_diff(500) <= 15, "{counts:?}");
        assert_eq!(counts, [counts[0]; 5]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn merged_filters_are_that_of_all_keys(
        left in prop::collection::vec(0..2_000_u64, 0..300),
        right in prop::collection::vec(0..2_000_u64, 0..300),
        bits in 1.0..30.0_f64,
    ) {
        let plan = Plan::for_bits(300, bits).unwrap();
        prop_assert!(is_union(|| Bloom::new(plan).unwrap(), &left, &right));
        prop_assert!(is_union(|| Blocked::new(plan).unwrap(), &left, &right));
        prop_assert!(is_union(|| RFilter::new(plan).unwrap(), &left, &right));
    }
}

#[test]
fn filters_of_other_seeds_are_refused() {
    let plan = Plan::for_bits(1_000, 10.0).unwrap();
    let of = |seed| Keyed::new(Bloom::new(plan).unwrap(), Xxh3::seeded(seed));
    let one = of(1);
    let same = of(1);
    let other = of(2);

    same.insert("ann");
    other.insert("dan");
    one.merge(&same).unwrap();
    assert!(one.contains("ann"));
    assert_eq!(one.merge(&other).unwrap_err().kind(), ErrorKind::Invalid);
}

#[test]
fn filters_of_other_shapes_are_refused() {
    let plan = Plan::for_bits(1_000, 10.0).unwrap();
    for other in [
        Plan::for_bits(2_000, 10.0).unwrap(),
        plan.with_positions(3).unwrap(),
    ] {
        let bloom = Bloom::new(plan).unwrap();
        let blocked = Blocked::new(plan).unwrap();
        (0..100).for_each(|key| _ = (bloom.insert_hash(hash(key)), blocked.insert_hash(hash(key))));

        let before = (bloom.encode(7), blocked.encode(7));
        assert!(bloom.merge(&Bloom::new(other).unwrap()).is_err());
        assert!(blocked.merge(&Blocked::new(other).unwrap()).is_err());
        assert_eq!((bloom.encode(7), blocked.encode(7)), before);
    }

    let small = RFilter::new(plan).unwrap();
    assert!(
        small
            .merge(&RFilter::new(Plan::for_bits(9_000, 10.0).unwrap()).unwrap())
            .is_err()
    );
}
