//! Conformance cases for rebuilds: the keys that a rebuild keeps, and those that it drops.
//!
//! A rebuild reads all keys from a *scan* of the database, and starts a new *epoch*. A key is *announced*
//! before its row is written, and *settled* once the database has responded. A rebuild *carries over*
//! unsettled keys, because its scan may miss their rows.
//!
//! `fixture` wraps the filter. `fixture.rebuild(n, scan)` builds it for `n` keys. `assert_maybe` checks that
//! the filter reports keys as possibly present, and `assert_absent` that it denies them, apart from false
//! positives. `keys(seed, count)` returns the first `count` hashes of a fixed sequence for each seed, and
//! `absent_keys()` some that are never added. A [`ScriptedScan`] runs steps in the middle of a rebuild; each
//! returns the next batch of keys.

use std::{
    future::{poll_fn, ready},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use super::{Case, Fixture, ScriptedScan, absent_keys, expect_ok, keys, kind_of, plan};
use crate::{ErrorKind, Result, Scan, backend::BoxFuture};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        each_rebuild_is_another_epoch,
        deleted_rows_are_gone_after_a_rebuild,
        a_rebuild_without_rows_denies_every_key,
        the_smallest_filter_works,
        rows_that_a_scan_gives_twice_count_once,
        rows_that_come_with_the_end_of_a_scan_are_found,
        the_old_filter_serves_while_the_next_is_built,
        a_key_announced_during_a_rebuild_is_found_before_and_after,
        keys_announced_at_every_step_of_a_rebuild_are_found,
        an_unsettled_write_is_carried_over,
        a_write_in_doubt_is_carried_over,
        an_unsettled_write_is_carried_over_twice,
        a_write_before_the_first_filter_is_carried_over,
        a_failed_scan_leaves_the_old_filter,
        a_failed_first_scan_leaves_nothing_known,
        a_key_announced_during_a_failed_rebuild_is_found,
        a_dropped_rebuild_leaves_the_old_filter,
        a_key_announced_during_a_dropped_rebuild_is_found,
        a_second_rebuild_is_a_conflict,
        a_filter_grows_and_shrinks,
    ]
}

async fn each_rebuild_is_another_epoch(fixture: Fixture) {
    for epoch in 1..=4 {
        assert_eq!(fixture.rebuild(100, keys(epoch, 100)).await.epoch, epoch);
        assert_eq!(fixture.state().await.epoch, epoch);
        fixture.assert_maybe(&keys(epoch, 100)).await;
    }
}

async fn deleted_rows_are_gone_after_a_rebuild(fixture: Fixture) {
    fixture.rebuild(4_000, keys(1, 4_000)).await;
    fixture.assert_maybe(&keys(1, 4_000)).await;
    fixture.rebuild(4_000, keys(1, 2_000)).await;
    fixture.assert_maybe(&keys(1, 2_000)).await;
    fixture.assert_absent(&keys(1, 4_000)[2_000..]).await;
}

async fn a_rebuild_without_rows_denies_every_key(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    fixture.rebuild(1_000, ScriptedScan::default()).await;
    assert_eq!(fixture.maybe_ratio(&keys(1, 1_000)).await, 0.0);
    assert_eq!(fixture.state().await.len, 0);
}

async fn the_smallest_filter_works(fixture: Fixture) {
    fixture.rebuild(1, keys(1, 1)).await;
    fixture.assert_maybe(&keys(1, 1)).await;
    fixture.announce(&keys(2, 1)).await.settle();
    fixture.assert_maybe(&keys(2, 1)).await;
    fixture.rebuild(1, keys(1, 1)).await;
    fixture.assert_maybe(&keys(1, 1)).await;
}

async fn rows_that_a_scan_gives_twice_count_once(fixture: Fixture) {
    let twice = ScriptedScan::from(keys(1, 5_000))
        .then_return(keys(1, 5_000))
        .then_return(Vec::new())
        .then_return(keys(1, 10));
    fixture.rebuild(10_000, twice).await;
    fixture.assert_maybe(&keys(1, 5_000)).await;

    let state = fixture.state().await;
    // The count of 5,000 keys may be an estimate.
    assert!((4_700..=5_300).contains(&state.len), "{state:?}");
}

/// A scan that returns all keys in one call, and reports its end (`false`) in the same call.
struct SingleBatchScan(Vec<u64>);

impl Scan for SingleBatchScan {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        hashes.append(&mut self.0);
        Box::pin(ready(Ok(false)))
    }
}

async fn rows_that_come_with_the_end_of_a_scan_are_found(fixture: Fixture) {
    let rebuilt = expect_ok(
        fixture
            .filter
            .rebuild(plan(1_000), &mut SingleBatchScan(keys(1, 1_000)))
            .await,
    );

    assert_eq!(rebuilt.scanned, 1_000);
    fixture.assert_maybe(&keys(1, 1_000)).await;
    fixture.assert_absent(&absent_keys()).await;
}

async fn the_old_filter_serves_while_the_next_is_built(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    let in_scan = fixture.clone();

    let scan = ScriptedScan::default()
        .then_return(keys(2, 500))
        .then(move || async move {
            in_scan.assert_maybe(&keys(1, 1_000)).await;
            in_scan.assert_absent(&absent_keys()).await;
            in_scan.assert_absent(&keys(2, 1_000)).await;
            let state = in_scan.state().await;
            assert!(state.rebuilding && state.epoch == 1, "{state:?}");
            Ok(keys(2, 1_000))
        });

    fixture.rebuild(1_000, scan).await;
    fixture.assert_maybe(&keys(2, 1_000)).await;
    fixture.assert_absent(&keys(1, 1_000)).await;
    assert!(!fixture.state().await.rebuilding);
}

async fn a_key_announced_during_a_rebuild_is_found_before_and_after(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    let in_scan = fixture.clone();

    let scan = ScriptedScan::default()
        .then_return(keys(1, 500))
        .then(move || async move {
            let announced = in_scan.announce(&keys(2, 100)).await;
            in_scan.assert_maybe(&keys(2, 100)).await;
            announced.settle();
            Ok(keys(1, 1_000))
        });

    fixture.rebuild(1_000, scan).await;
    fixture.assert_maybe(&keys(2, 100)).await;
    fixture.assert_maybe(&keys(1, 1_000)).await;
    fixture.assert_absent(&absent_keys()).await;
}

async fn keys_announced_at_every_step_of_a_rebuild_are_found(fixture: Fixture) {
    for capacity in [2_000, 20_000] {
        let mut scan = ScriptedScan::default();
        for step in 0..20 {
            let in_scan = fixture.clone();
            scan = scan.then(move || async move {
                // The write is settled, and the scan never returns its keys. So only the announcement can
                // bring them into the new filter.
                in_scan.announce(&keys(100 + step, 50)).await.settle();
                in_scan.assert_maybe(&keys(100 + step, 50)).await;
                Ok(keys(1, 50))
            });
        }

        fixture.rebuild(capacity, scan).await;
        for step in 0..20 {
            fixture.assert_maybe(&keys(100 + step, 50)).await;
        }
        fixture.assert_maybe(&keys(1, 50)).await;
    }
}

async fn an_unsettled_write_is_carried_over(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 100)).await;
    let announced = fixture.announce(&keys(2, 10)).await;
    let rebuilt = fixture.rebuild(1_000, keys(1, 100)).await;
    assert_eq!(rebuilt.carried, 10);
    fixture.assert_maybe(&keys(2, 10)).await;
    announced.settle();
    fixture.assert_maybe(&keys(2, 10)).await;
    fixture.assert_absent(&absent_keys()).await;
}

/// A write is *in doubt* if its announcement is dropped without being settled.
async fn a_write_in_doubt_is_carried_over(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 100)).await;
    drop(fixture.announce(&keys(2, 10)).await);
    assert_eq!(fixture.rebuild(1_000, keys(1, 100)).await.carried, 10);
    fixture.assert_maybe(&keys(2, 10)).await;
}

async fn an_unsettled_write_is_carried_over_twice(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 100)).await;
    let announced = fixture.announce(&keys(2, 10)).await;

    for _ in 0..2 {
        fixture.rebuild(1_000, keys(1, 100)).await;
        fixture.assert_maybe(&keys(2, 10)).await;
    }
    announced.settle();
}

async fn a_write_before_the_first_filter_is_carried_over(fixture: Fixture) {
    let announced = fixture.announce(&keys(2, 10)).await;
    assert_eq!(fixture.rebuild(1_000, keys(1, 100)).await.carried, 10);
    fixture.assert_maybe(&keys(2, 10)).await;
    fixture.assert_absent(&absent_keys()).await;
    announced.settle();
}

async fn a_failed_scan_leaves_the_old_filter(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    let failed = fixture
        .try_rebuild(9_000, ScriptedScan::from(keys(2, 3_000)).then_fail())
        .await;
    assert_eq!(kind_of(failed), ErrorKind::Unavailable);

    let state = fixture.state().await;
    assert!(
        !state.rebuilding && state.epoch == 1 && state.planned == 1_000,
        "{state:?}"
    );
    fixture.assert_maybe(&keys(1, 1_000)).await;
    fixture.assert_absent(&keys(2, 3_000)).await;
    fixture.rebuild(9_000, keys(2, 3_000)).await;
    fixture.assert_maybe(&keys(2, 3_000)).await;
    fixture.assert_absent(&keys(1, 1_000)).await;
}

async fn a_failed_first_scan_leaves_nothing_known(fixture: Fixture) {
    let failed = fixture
        .try_rebuild(9_000, ScriptedScan::from(keys(2, 3_000)).then_fail())
        .await;
    assert_eq!(kind_of(failed), ErrorKind::Unavailable);
    fixture.assert_maybe(&absent_keys()).await;

    let state = fixture.state().await;
    // Epoch 0 means that there is no filter, which is why no key was denied above.
    assert!(state.epoch == 0 && !state.rebuilding, "{state:?}");
    fixture.rebuild(100, keys(1, 100)).await;
    fixture.assert_absent(&absent_keys()).await;
}

async fn a_key_announced_during_a_failed_rebuild_is_found(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 100)).await;
    let in_scan = fixture.clone();
    let scan = ScriptedScan::default().then(move || async move {
        in_scan.announce(&keys(2, 100)).await.settle();
        Ok(keys(1, 100))
    });

    assert_eq!(
        kind_of(fixture.try_rebuild(1_000, scan.then_fail()).await),
        ErrorKind::Unavailable
    );
    fixture.assert_maybe(&keys(2, 100)).await;
    fixture.announce(&keys(3, 100)).await.settle();
    fixture.assert_maybe(&keys(3, 100)).await;
}

/// Starts a rebuild, and drops it as soon as it has read all batches of `scan`.
async fn drop_rebuild_after(fixture: &Fixture, capacity: u64, scan: ScriptedScan) {
    let is_scan_read = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_scan_read);

    // A last step sets the flag and never completes, so the rebuild cannot finish.
    let mut scan = scan.then(move || {
        flag.store(true, Ordering::Relaxed);
        std::future::pending()
    });

    let mut rebuild = pin!(fixture.filter.rebuild(plan(capacity), &mut scan));
    poll_fn(|context| {
        assert!(
            rebuild.as_mut().poll(context).is_pending(),
            "a rebuild must not finish before its scan does"
        );

        if is_scan_read.load(Ordering::Relaxed) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

async fn a_dropped_rebuild_leaves_the_old_filter(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    drop_rebuild_after(&fixture, 9_000, ScriptedScan::from(keys(2, 3_000))).await;
    assert_eq!(fixture.state().await.epoch, 1);
    fixture.assert_maybe(&keys(1, 1_000)).await;
    fixture.assert_absent(&keys(2, 3_000)).await;
    fixture.rebuild(9_000, keys(3, 3_000)).await;
    fixture.assert_maybe(&keys(3, 3_000)).await;
    fixture.assert_absent(&keys(2, 3_000)).await;
    fixture.assert_absent(&keys(1, 1_000)).await;
}

async fn a_key_announced_during_a_dropped_rebuild_is_found(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    let in_scan = fixture.clone();
    let scan = ScriptedScan::default().then(move || async move {
        in_scan.announce(&keys(2, 100)).await.settle();
        Ok(Vec::new())
    });

    drop_rebuild_after(&fixture, 9_000, scan).await;
    fixture.assert_maybe(&keys(2, 100)).await;
    fixture.announce(&keys(4, 100)).await.settle();
    fixture
        .rebuild(9_000, [keys(2, 100), keys(4, 100)].concat())
        .await;
    fixture.assert_maybe(&keys(2, 100)).await;
    fixture.assert_maybe(&keys(4, 100)).await;
}

async fn a_second_rebuild_is_a_conflict(fixture: Fixture) {
    let in_scan = fixture.clone();
    let scan = ScriptedScan::default().then(move || async move {
        assert_eq!(
            kind_of(in_scan.try_rebuild(10, keys(2, 10)).await),
            ErrorKind::Conflict
        );
        Ok(keys(1, 100))
    });

    assert_eq!(fixture.rebuild(100, scan).await.epoch, 1);
    fixture.assert_maybe(&keys(1, 100)).await;
    expect_ok(fixture.try_rebuild(10, keys(2, 10)).await);
    fixture.assert_maybe(&keys(2, 10)).await;
}

async fn a_filter_grows_and_shrinks(fixture: Fixture) {
    let mut sizes = Vec::new();
    for capacity in [100, 50_000, 800] {
        fixture.rebuild(capacity, keys(capacity, capacity)).await;
        fixture.assert_maybe(&keys(capacity, capacity)).await;
        fixture.assert_absent(&absent_keys()).await;
        let state = fixture.state().await;
        assert_eq!(state.planned, capacity);
        sizes.push(state.size_bytes);
    }

    assert!(sizes[1] > sizes[0] && sizes[1] > sizes[2], "{sizes:?}");
}
