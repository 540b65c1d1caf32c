//! Lists contain exactly the sagas that they should, and old sagas can be forgotten.
//!
//! These are conformance cases. `f.log` and `f.other` are two handles on one log, and `f.apart` is
//! another log. `f.begin` starts a saga whose lease ends at the time 100.
//!
//! A running saga is *due* once its lease has ended. `record(n, ..)` is an append of the record `n`, counted
//! from 0. `forget(before, limit)` deletes sagas that ended before a time, and returns their number.

use super::{Case, Fixture, ids, lease, record};
use crate::{Append, ListFilter, Phase};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_is_due_is_listed,
        parked_sagas_are_listed_apart,
        pages_have_each_saga_once,
        old_sagas_are_forgotten_once_they_ended,
    ]
}

async fn what_is_due_is_listed(f: Fixture) {
    for (id, until) in [("late", 99), ("now", 100), ("later", 101)] {
        assert!(
            f.log
                .begin(&id.into(), &lease("one", until), b"first", 1)
                .await
                .unwrap()
        );
    }

    for (id, phase) in [("ended", Phase::Ended), ("parked", Phase::Parked)] {
        let saga = f.begin(id).await;
        let append = Append {
            phase,
            ..record(1, b"second")
        };
        f.log.append(&saga, append).await.unwrap();
    }

    assert_eq!(ids(&f.other, ListFilter::Due(100), 10).await, ["late", "now"]);
    assert_eq!(
        ids(&f.other, ListFilter::Due(1 << 53), 10).await,
        ["late", "later", "now"]
    );

    let renewal = Append {
        record: None,
        until: Some(500),
        ..record(1, b"")
    };

    f.log.append(&"late".into(), renewal).await.unwrap();
    assert_eq!(ids(&f.other, ListFilter::Due(100), 10).await, ["now"]);
    assert_eq!(ids(&f.apart, ListFilter::All, 10).await, [""; 0]);
}

async fn parked_sagas_are_listed_apart(f: Fixture) {
    for id in ["a", "b", "c"] {
        f.begin(id).await;
    }

    let append = Append {
        phase: Phase::Parked,
        ..record(1, b"parked")
    };
    f.log.append(&"b".into(), append).await.unwrap();

    assert_eq!(ids(&f.other, ListFilter::Parked, 10).await, ["b"]);
    f.log.append(&"b".into(), record(2, b"retried")).await.unwrap();
    assert_eq!(ids(&f.other, ListFilter::Parked, 10).await, [""; 0]);
    assert_eq!(ids(&f.other, ListFilter::All, 10).await, ["a", "b", "c"]);
}

async fn pages_have_each_saga_once(f: Fixture) {
    let name = |n: u32| format!("saga-{n:03}");
    for n in (0..150).rev() {
        f.begin(&name(n)).await;
    }

    let all: Vec<String> = (0..150).map(name).collect();
    for page in [1, 7, 50, 150, 1_000] {
        assert_eq!(ids(&f.other, ListFilter::All, page).await, all, "pages of {page}");
    }

    // Recovery claims the sagas of a page before it requests the next one.
    let mut claimed = Vec::new();
    let mut after = None;
    loop {
        let heads = f.log.list(ListFilter::Due(100), after.as_ref(), 7).await.unwrap();
        let Some(last) = heads.last() else { break };
        after = Some(last.saga.clone());

        for head in heads {
            assert!(f.log.claim(&head, &lease("two", 900)).await.unwrap().is_some());
            claimed.push(head.saga.to_string());
        }
    }

    assert_eq!(claimed, all);
}

async fn old_sagas_are_forgotten_once_they_ended(f: Fixture) {
    for (id, at, phase) in [
        ("old", 10, Phase::Ended),
        ("older", 9, Phase::Ended),
        ("new", 20, Phase::Ended),
        ("parked", 5, Phase::Parked),
        ("running", 5, Phase::Running),
    ] {
        let saga = f.begin(id).await;
        let append = Append {
            phase,
            at,
            ..record(1, b"second")
        };
        f.log.append(&saga, append).await.unwrap();
    }

    assert_eq!(f.other.forget(20, 1).await.unwrap(), 1);
    assert_eq!(f.other.forget(20, 10).await.unwrap(), 1);
    assert_eq!(f.other.forget(20, 10).await.unwrap(), 0);
    assert_eq!(
        ids(&f.log, ListFilter::All, 10).await,
        ["new", "parked", "running"]
    );

    // The id is free again, and the new saga has none of the old records.
    let saga = f.begin("old").await;
    assert_eq!(f.records(&saga).await, [b"first"]);
}
