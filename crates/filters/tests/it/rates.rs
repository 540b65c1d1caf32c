//! A filter that is planned for a rate has it, or is refused.

use filters::{AnyFilter, Bloom, ErrorKind, Filter, Kind, Local, Membership, Plan};

use crate::common::hash;

fn full(kind: Kind, first: u64, keys: u64, rate: f64) -> filters::Result<AnyFilter> {
    let hashes: Vec<u64> = (first..first + keys).map(hash).collect();
    AnyFilter::build(kind, Plan::for_rate(keys, rate)?, &hashes)
}

#[test]
fn every_kind_has_the_planned_rate_or_is_refused() {
    let refusals: [(f64, &[Kind]); 4] = [
        (1e-2, &[]),
        (1e-3, &[Kind::Fuse8]),
        (1e-4, &[Kind::Fuse8, Kind::RFilter]),
        (1e-6, &[Kind::Fuse8, Kind::Fuse16, Kind::Ribbon, Kind::RFilter]),
    ];

    for (rate, refused) in refusals {
        for &kind in Kind::all() {
            match full(kind, 0, 20_000, rate) {
                Ok(filter) => {
                    // The fullest few blocks decide a low rate, so it varies with the keys.
                    let times = filter.expected_rate() / rate;
                    assert!(
                        times < 1.3 && !refused.contains(&kind),
                        "{kind} has {times} times {rate}"
                    );
                }
                Err(error) => {
                    assert!(
                        error.kind() == ErrorKind::Invalid && refused.contains(&kind),
                        "{error}"
                    );
                }
            }
        }
    }
}

/// Their positions overlap more often than theory says.
#[test]
fn small_filters_have_the_planned_rate() {
    for kind in [Kind::Bloom, Kind::Counting] {
        for keys in [1, 4] {
            let mut positives = 0;
            for round in 0..20 {
                let first = round << 32;
                let filter = full(kind, first, keys, 1e-5).unwrap();
                let absent = first + keys..first + keys + 10_000;
                positives += absent.filter(|key| filter.contains_hash(hash(*key))).count();
            }

            assert!(
                positives <= 8,
                "{kind} of {keys}: {positives} false positives, where 2 are planned"
            );
        }
    }
}

/// Filters that earlier releases stored can be merged with new ones only if they have the same size.
#[test]
fn a_bloom_filter_that_has_its_rate_keeps_the_size_of_its_plan() {
    for (keys, rate) in [(1_000, 1e-2), (1_000, 1e-3), (1_000_000, 1e-6)] {
        let plan = Plan::for_rate(keys, rate).unwrap();
        assert_eq!(
            Bloom::new(plan).unwrap().bits(),
            plan.total_bits().next_multiple_of(64)
        );
    }
}

#[tokio::test]
async fn a_rebuild_for_a_rate_that_the_kind_lacks_is_refused_before_its_scan() {
    let filter = Local::builder().kind(Kind::Fuse8).build().unwrap();
    let mut scan = filters::scan(async || Ok(vec![hash(1)]));

    let error = filter
        .rebuild(Plan::for_rate(100, 1e-3).unwrap(), &mut scan)
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    let rebuilt = filter.rebuild(Plan::for_rate(100, 1e-2).unwrap(), &mut scan);
    assert_eq!(rebuilt.await.unwrap().scanned, 1);
}
