//! Lists contain exactly the sagas that they should, and old sagas can be forgotten.
//!
//! These are conformance cases. `fixture.log` and `fixture.second_handle` are two handles on one log, and
//! `fixture.separate_log` is another log. `fixture.begin` starts a saga whose lease ends at the time 100.
//!
//! A running saga is *due* once its lease has ended. `append_at(n, ..)` is an append of the record `n`,
//! counted from 0. `forget(before, limit)` deletes sagas that ended before a time, and returns their number.

use super::{Case, Fixture, append_at, lease, list_ids};
use crate::{ListFilter, Phase, backend::Append};

/// Later than any lease ends.
const FAR_FUTURE: u64 = 1 << 53;

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_is_due_is_listed,
        parked_sagas_are_listed_apart,
        pages_have_each_saga_once,
        old_sagas_are_forgotten_once_they_ended,
        the_sagas_of_many_hours_are_forgotten_in_one_call,
    ]
}

async fn what_is_due_is_listed(fixture: Fixture) {
    for (id, until) in [("late", 99), ("now", 100), ("later", 101)] {
        assert!(
            fixture
                .log
                .begin(&id.into(), &lease("one", until), b"first", 1)
                .await
                .unwrap()
        );
    }

    // The leases of these two end at 100 as well, but only running sagas are due.
    for (id, phase) in [("ended", Phase::Ended), ("parked", Phase::Parked)] {
        let saga = fixture.begin(id).await;
        let append = Append {
            phase,
            ..append_at(1, b"second")
        };
        fixture.log.append(&saga, append).await.unwrap();
    }

    assert_eq!(
        list_ids(&fixture.second_handle, ListFilter::Due(100), 10).await,
        ["late", "now"]
    );
    assert_eq!(
        list_ids(&fixture.second_handle, ListFilter::Due(FAR_FUTURE), 10).await,
        ["late", "later", "now"]
    );

    // An append without a record only renews the lease, so `late` is no longer due.
    let renewal = Append {
        record: None,
        until: Some(500),
        ..append_at(1, b"")
    };

    fixture.log.append(&"late".into(), renewal).await.unwrap();
    assert_eq!(
        list_ids(&fixture.second_handle, ListFilter::Due(100), 10).await,
        ["now"]
    );
    assert!(
        list_ids(&fixture.separate_log, ListFilter::All, 10)
            .await
            .is_empty()
    );
}

async fn parked_sagas_are_listed_apart(fixture: Fixture) {
    for id in ["a", "b", "c"] {
        fixture.begin(id).await;
    }

    let append = Append {
        phase: Phase::Parked,
        ..append_at(1, b"parked")
    };
    fixture.log.append(&"b".into(), append).await.unwrap();

    assert_eq!(
        list_ids(&fixture.second_handle, ListFilter::Parked, 10).await,
        ["b"]
    );
    fixture
        .log
        // `append_at` sets the phase `Running`, so the saga is no longer parked.
        .append(&"b".into(), append_at(2, b"retried"))
        .await
        .unwrap();
    assert!(
        list_ids(&fixture.second_handle, ListFilter::Parked, 10)
            .await
            .is_empty()
    );
    assert_eq!(
        list_ids(&fixture.second_handle, ListFilter::All, 10).await,
        ["a", "b", "c"]
    );
}

async fn pages_have_each_saga_once(fixture: Fixture) {
    let name = |n: u32| format!("saga-{n:03}");
    // The sagas begin in reverse, so that a list in the order of creation would fail.
    for n in (0..150).rev() {
        fixture.begin(&name(n)).await;
    }

    let all: Vec<String> = (0..150).map(name).collect();
    for page in [1, 7, 50, 150, 1_000] {
        assert_eq!(
            list_ids(&fixture.second_handle, ListFilter::All, page).await,
            all,
            "pages of {page}"
        );
    }

    // Recovery claims the sagas of a page before it requests the next one.
    let mut claimed = Vec::new();
    let mut after = None;
    loop {
        let heads = fixture
            .log
            .list(ListFilter::Due(100), after.as_ref(), 7)
            .await
            .unwrap();
        let Some(last) = heads.last() else { break };
        after = Some(last.saga.clone());

        for head in heads {
            assert!(
                fixture
                    .log
                    .claim(&head, &lease("two", 900))
                    .await
                    .unwrap()
                    .is_some()
            );
            claimed.push(head.saga.to_string());
        }
    }

    assert_eq!(claimed, all);
}

async fn old_sagas_are_forgotten_once_they_ended(fixture: Fixture) {
    for (id, at, phase) in [
        ("old", 10, Phase::Ended),
        ("older", 9, Phase::Ended),
        ("new", 20, Phase::Ended),
        ("parked", 5, Phase::Parked),
        ("running", 5, Phase::Running),
    ] {
        let saga = fixture.begin(id).await;
        let append = Append {
            phase,
            at,
            ..append_at(1, b"second")
        };
        fixture.log.append(&saga, append).await.unwrap();
    }

    // Only `old` and `older` ended before the time 20. The limit of the first call leaves one for the second.
    assert_eq!(fixture.second_handle.forget(20, 1).await.unwrap(), 1);
    assert_eq!(fixture.second_handle.forget(20, 10).await.unwrap(), 1);
    assert_eq!(fixture.second_handle.forget(20, 10).await.unwrap(), 0);
    assert_eq!(
        list_ids(&fixture.log, ListFilter::All, 10).await,
        ["new", "parked", "running"]
    );

    // The id is free again, and the new saga has none of the old records.
    let saga = fixture.begin("old").await;
    assert_eq!(fixture.records(&saga).await, [b"first"]);
}

/// A log may group its sagas by the time at which they began.
async fn the_sagas_of_many_hours_are_forgotten_in_one_call(fixture: Fixture) {
    const HOUR: u64 = 3_600_000_000;

    for hour in 1..=20 {
        let (saga, at) = (hour.into(), hour * HOUR);
        assert!(
            fixture
                .log
                .begin(&saga, &lease("one", at), b"first", at)
                .await
                .unwrap()
        );

        // The oldest saga stays, and must not hide the later ones.
        let phase = if hour == 1 { Phase::Parked } else { Phase::Ended };
        let append = Append {
            phase,
            at,
            ..append_at(1, b"second")
        };
        fixture.log.append(&saga, append).await.unwrap();
    }

    assert_eq!(fixture.second_handle.forget(20 * HOUR, 100).await.unwrap(), 18);
    assert_eq!(list_ids(&fixture.log, ListFilter::All, 10).await, ["1", "20"]);
}
