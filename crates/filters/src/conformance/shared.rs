//! Conformance cases for two handles on one filter, which stand for two processes. `fixture` has one
//! handle, and `fixture.other_handle()` the other.
//!
//! A key is *announced* before its row is written, and *settled* once the database has responded.
//! `keys(seed, count)` returns a set of hashes, and `absent_keys()` some that are never added. A
//! [`ScriptedScan`] runs steps in the middle of a rebuild; each step returns further keys for the scan.
//!
//! `rebuild(capacity, scan)` replaces the filter by one with the keys of the scan, and raises its `epoch`.
//! `assert_maybe` asserts that all keys are found, and `assert_absent` that nearly none is.

use super::{Case, Fixture, ScriptedScan, absent_keys, expect_ok, keys, kind_of};
use crate::{ErrorKind, backend::Capability};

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
        a_handle_that_is_closed_closes_no_other.needs(shared_between_processes)
    ]);

    cases
}

/// Returns what a backend lacks for a case that closes only one handle.
const fn shared_between_processes(capability: &Capability) -> Result<(), &'static str> {
    if capability.shared {
        Ok(())
    } else {
        Err("a filter that processes share")
    }
}

async fn a_key_announced_by_another_is_found_at_once(fixture: Fixture) {
    let other = fixture.other_handle();
    fixture.rebuild(1_000, keys(1, 100)).await;

    for key in keys(2, 100) {
        fixture.announce(&[key]).await.settle();
        other.assert_maybe(&[key]).await;
    }

    for key in keys(3, 100) {
        other.announce(&[key]).await.settle();
        fixture.assert_maybe(&[key]).await;
    }
}

async fn a_key_announced_by_another_is_found_without_a_filter(fixture: Fixture) {
    let other = fixture.other_handle();
    // The scan below lacks these keys. They must survive the first build, because their write is unsettled.
    let unsettled = other.announce(&keys(1, 10)).await;
    fixture.assert_maybe(&keys(1, 10)).await;
    fixture.rebuild(100, keys(2, 10)).await;
    fixture.assert_maybe(&keys(1, 10)).await;
    other.assert_maybe(&keys(1, 10)).await;
    unsettled.settle();
}

async fn a_handle_uses_the_filter_that_another_built(fixture: Fixture) {
    let other = fixture.other_handle();
    // Before the first build, nothing is known, so no key may be denied.
    other.assert_maybe(&absent_keys()).await;
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    other.assert_maybe(&keys(1, 1_000)).await;
    other.assert_absent(&absent_keys()).await;
    assert_eq!(other.state().await.epoch, 1);
}

async fn a_handle_follows_the_rebuilds_of_another(fixture: Fixture) {
    let other = fixture.other_handle();
    for seed in 1..5 {
        fixture.rebuild(1_000, keys(seed, 1_000)).await;
        other.assert_maybe(&keys(seed, 1_000)).await;
        other.assert_absent(&keys(seed + 1, 1_000)).await;
    }
}

async fn a_handle_works_while_another_resizes_the_filter(fixture: Fixture) {
    let other = fixture.other_handle();
    fixture.rebuild(500, keys(1, 500)).await;
    other.assert_maybe(&keys(1, 500)).await;

    // Grow the filter, then shrink it. The capacity also serves as the seed of each round's new keys.
    for capacity in [20_000, 800] {
        let in_scan = other.clone();
        let scan = ScriptedScan::from(keys(1, 500)).then(move || async move {
            in_scan.assert_maybe(&keys(1, 500)).await;
            in_scan.announce(&keys(capacity, 300)).await.settle();
            in_scan.assert_maybe(&keys(capacity, 300)).await;
            Ok(Vec::new())
        });

        fixture.rebuild(capacity, scan).await;

        for handle in [&fixture, &other] {
            handle.assert_maybe(&keys(1, 500)).await;
            handle.assert_maybe(&keys(capacity, 300)).await;
            handle.assert_absent(&absent_keys()).await;
            assert_eq!(handle.state().await.planned, capacity);
        }
    }
}

async fn a_key_announced_by_another_during_a_rebuild_is_found(fixture: Fixture) {
    let other = fixture.other_handle();
    fixture.rebuild(1_000, keys(1, 100)).await;

    // `other` gets to know the old filter. It is not told when the build of the new one begins.
    other.announce(&keys(2, 100)).await.settle();
    let in_scan = other.clone();

    let scan = ScriptedScan::from(keys(1, 100)).then(move || async move {
        in_scan.announce(&keys(3, 100)).await.settle();
        in_scan.assert_maybe(&keys(3, 100)).await;
        // These rows were written before the rebuild, so the scan has to return them.
        Ok(keys(2, 100))
    });

    fixture.rebuild(1_000, scan).await;

    for handle in [&fixture, &other] {
        for seed in 1..=3 {
            handle.assert_maybe(&keys(seed, 100)).await;
        }
        handle.assert_absent(&absent_keys()).await;
    }
}

async fn a_key_announced_by_another_right_after_a_rebuild_is_found(fixture: Fixture) {
    let other = fixture.other_handle();
    for seed in 1..5 {
        // `other` is used before the rebuild, and not during it.
        other.check(&[]).await;
        fixture.rebuild(1_000, keys(1, 100)).await;

        // `other` has not learned of the rebuild, and still takes the old filter for the current one.
        other.announce(&keys(10 + seed, 100)).await.settle();
        fixture.assert_maybe(&keys(10 + seed, 100)).await;
        other.assert_maybe(&keys(10 + seed, 100)).await;
    }
}

async fn an_unsettled_write_of_another_is_carried_over(fixture: Fixture) {
    let other = fixture.other_handle();
    fixture.rebuild(1_000, keys(1, 100)).await;
    let announced = other.announce(&keys(2, 10)).await;
    // The scan lacks the ten unsettled keys, so the rebuild has to carry them over.
    assert_eq!(fixture.rebuild(1_000, keys(1, 100)).await.carried, 10);
    fixture.assert_maybe(&keys(2, 10)).await;
    other.assert_maybe(&keys(2, 10)).await;
    announced.settle();
}

async fn a_second_rebuild_of_another_is_a_conflict(fixture: Fixture) {
    let other = fixture.other_handle();
    let in_scan = other.clone();

    let scan = ScriptedScan::default().then(move || async move {
        assert_eq!(
            kind_of(in_scan.try_rebuild(10, keys(2, 10)).await),
            ErrorKind::Conflict
        );
        Ok(keys(1, 100))
    });

    assert_eq!(fixture.rebuild(100, scan).await.epoch, 1);
    fixture.assert_maybe(&keys(1, 100)).await;
    assert_eq!(expect_ok(other.try_rebuild(10, keys(2, 10)).await).epoch, 2);
    fixture.assert_maybe(&keys(2, 10)).await;
}

async fn other_handles_recover_from_a_failed_rebuild(fixture: Fixture) {
    let other = fixture.other_handle();
    fixture.rebuild(1_000, keys(1, 100)).await;
    let in_scan = other.clone();

    let scan = ScriptedScan::default().then(move || async move {
        in_scan.announce(&keys(2, 100)).await.settle();
        assert!(in_scan.state().await.rebuilding);
        Ok(Vec::new())
    });

    assert_eq!(
        kind_of(fixture.try_rebuild(1_000, scan.then_fail()).await),
        ErrorKind::Unavailable
    );
    assert!(!other.state().await.rebuilding);
    other.announce(&keys(3, 100)).await.settle();

    for handle in [&fixture, &other] {
        handle.assert_maybe(&keys(2, 100)).await;
        handle.assert_maybe(&keys(3, 100)).await;
        handle.assert_absent(&absent_keys()).await;
    }

    // The failed rebuild must not block the next one.
    other.rebuild(1_000, keys(1, 100)).await;
}

async fn a_handle_that_is_closed_closes_no_other(fixture: Fixture) {
    let other = fixture.other_handle();
    fixture.rebuild(100, keys(1, 100)).await;
    expect_ok(fixture.filter.close().await);
    other.assert_maybe(&keys(1, 100)).await;
    other.rebuild(100, keys(2, 100)).await;
    other.assert_maybe(&keys(2, 100)).await;
}
