//! Conformance cases for two handles on one filter, which stand for two processes. The fixture `f` has one
//! handle, and `f.other_handle()` the other.
//!
//! A key is *announced* before its row is written, and *settled* once the database has responded.
//! `keys(seed, count)` returns a set of hashes, and `absent_keys()` some that are never added. A
//! [`ScriptedScan`] runs steps in the middle of a rebuild.

use super::{Case, Fixture, ScriptedScan, absent_keys, expect_ok, keys, kind_of};
use crate::{Capability, ErrorKind};

pub(super) fn cases() -> Vec<Case> {
    let mut cases = backends::cases![
        a_key_announced_by_another_is_found_at_once,
        a_key_announced_by_another_is_found_without_a_filter,
        a_handle_uses_the_filter_that_another_built,
        a_handle_follows_the_rebuilds_of_another,
        a_handle_works_while_another_resizes_the_filter,
        a_key_announced_by_another_during_a_rebuild_is_found,
        a_key_announced_by_another_right_after_a_rebuild_is_found,
        an_unsettled_write_of_another_is_carried_over,
        a_second_rebuild_of_another_is_a_conflict,
        other_handles_recover_from_a_failed_rebuild,
    ];

    cases.extend(backends::cases![
        a_handle_that_is_closed_closes_no_other.needs(shared)
    ]);

    cases
}

const fn shared(capability: &Capability) -> Result<(), &'static str> {
    if capability.shared {
        Ok(())
    } else {
        Err("a filter that processes share")
    }
}

async fn a_key_announced_by_another_is_found_at_once(f: Fixture) {
    let other = f.other_handle();
    f.rebuild(1_000, keys(1, 100)).await;

    for key in keys(2, 100) {
        f.announce(&[key]).await.settle();
        other.assert_maybe(&[key]).await;
    }

    for key in keys(3, 100) {
        other.announce(&[key]).await.settle();
        f.assert_maybe(&[key]).await;
    }
}

async fn a_key_announced_by_another_is_found_without_a_filter(f: Fixture) {
    let other = f.other_handle();
    let unsettled = other.announce(&keys(1, 10)).await;
    f.assert_maybe(&keys(1, 10)).await;
    f.rebuild(100, keys(2, 10)).await;
    f.assert_maybe(&keys(1, 10)).await;
    other.assert_maybe(&keys(1, 10)).await;
    unsettled.settle();
}

async fn a_handle_uses_the_filter_that_another_built(f: Fixture) {
    let other = f.other_handle();
    other.assert_maybe(&absent_keys()).await;
    f.rebuild(1_000, keys(1, 1_000)).await;
    other.assert_maybe(&keys(1, 1_000)).await;
    other.assert_absent(&absent_keys()).await;
    assert_eq!(other.state().await.epoch, 1);
}

async fn a_handle_follows_the_rebuilds_of_another(f: Fixture) {
    let other = f.other_handle();
    for seed in 1..5 {
        f.rebuild(1_000, keys(seed, 1_000)).await;
        other.assert_maybe(&keys(seed, 1_000)).await;
        other.assert_absent(&keys(seed + 1, 1_000)).await;
    }
}

async fn a_handle_works_while_another_resizes_the_filter(f: Fixture) {
    let other = f.other_handle();
    f.rebuild(500, keys(1, 500)).await;
    other.assert_maybe(&keys(1, 500)).await;

    for items in [20_000, 800] {
        let during = other.clone();
        let scan = ScriptedScan::from(keys(1, 500)).then(move || async move {
            during.assert_maybe(&keys(1, 500)).await;
            during.announce(&keys(items, 300)).await.settle();
            during.assert_maybe(&keys(items, 300)).await;
            Ok(Vec::new())
        });

        f.rebuild(items, scan).await;

        for f in [&f, &other] {
            f.assert_maybe(&keys(1, 500)).await;
            f.assert_maybe(&keys(items, 300)).await;
            f.assert_absent(&absent_keys()).await;
            assert_eq!(f.state().await.planned, items);
        }
    }
}

async fn a_key_announced_by_another_during_a_rebuild_is_found(f: Fixture) {
    let other = f.other_handle();
    f.rebuild(1_000, keys(1, 100)).await;

    // This handle knows the old filter, but not that a new one is being built.
    other.announce(&keys(2, 100)).await.settle();
    let during = other.clone();

    let scan = ScriptedScan::from(keys(1, 100)).then(move || async move {
        during.announce(&keys(3, 100)).await.settle();
        during.assert_maybe(&keys(3, 100)).await;
        Ok(keys(2, 100))
    });

    f.rebuild(1_000, scan).await;

    for f in [&f, &other] {
        for seed in 1..=3 {
            f.assert_maybe(&keys(seed, 100)).await;
        }
        f.assert_absent(&absent_keys()).await;
    }
}

async fn a_key_announced_by_another_right_after_a_rebuild_is_found(f: Fixture) {
    let other = f.other_handle();
    for seed in 1..5 {
        other.assert_maybe(&keys(seed - 1, 0)).await;
        f.rebuild(1_000, keys(1, 100)).await;

        // This handle still believes that the old filter is in use, and never learned of the finished
        // rebuild.
        other.announce(&keys(10 + seed, 100)).await.settle();
        f.assert_maybe(&keys(10 + seed, 100)).await;
        other.assert_maybe(&keys(10 + seed, 100)).await;
    }
}

async fn an_unsettled_write_of_another_is_carried_over(f: Fixture) {
    let other = f.other_handle();
    f.rebuild(1_000, keys(1, 100)).await;
    let announced = other.announce(&keys(2, 10)).await;
    assert_eq!(f.rebuild(1_000, keys(1, 100)).await.carried, 10);
    f.assert_maybe(&keys(2, 10)).await;
    other.assert_maybe(&keys(2, 10)).await;
    announced.settle();
}

async fn a_second_rebuild_of_another_is_a_conflict(f: Fixture) {
    let other = f.other_handle();
    let during = other.clone();

    let scan = ScriptedScan::default().then(move || async move {
        assert_eq!(
            kind_of(during.try_rebuild(10, keys(2, 10)).await),
            ErrorKind::Conflict
        );
        Ok(keys(1, 100))
    });

    assert_eq!(f.rebuild(100, scan).await.epoch, 1);
    f.assert_maybe(&keys(1, 100)).await;
    assert_eq!(expect_ok(other.try_rebuild(10, keys(2, 10)).await).epoch, 2);
    f.assert_maybe(&keys(2, 10)).await;
}

async fn other_handles_recover_from_a_failed_rebuild(f: Fixture) {
    let other = f.other_handle();
    f.rebuild(1_000, keys(1, 100)).await;
    let during = other.clone();

    let scan = ScriptedScan::default().then(move || async move {
        during.announce(&keys(2, 100)).await.settle();
        assert!(during.state().await.rebuilding);
        Ok(Vec::new())
    });

    assert_eq!(
        kind_of(f.try_rebuild(1_000, scan.failing()).await),
        ErrorKind::Unavailable
    );
    assert!(!other.state().await.rebuilding);
    other.announce(&keys(3, 100)).await.settle();

    for f in [&f, &other] {
        f.assert_maybe(&keys(2, 100)).await;
        f.assert_maybe(&keys(3, 100)).await;
        f.assert_absent(&absent_keys()).await;
    }

    other.rebuild(1_000, keys(1, 100)).await;
}

async fn a_handle_that_is_closed_closes_no_other(f: Fixture) {
    let other = f.other_handle();
    f.rebuild(100, keys(1, 100)).await;
    expect_ok(f.filter.close().await);
    other.assert_maybe(&keys(1, 100)).await;
    other.rebuild(100, keys(2, 100)).await;
    other.assert_maybe(&keys(2, 100)).await;
}
