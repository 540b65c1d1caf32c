//! A saga has one owner at a time, and an earlier owner cannot change it.
//!
//! These are conformance cases. `f.log` and `f.other` are two handles on one log. `f.begin` starts a saga
//! in epoch 1, owned by `one` until the time 100. `record(n, ..)` is an append of the record `n` in that
//! epoch.
//!
//! `claim` makes the caller the owner in the next epoch, if the saga is still as in the given head. `append`
//! returns whether a cancel was requested. An append without a record changes only the phase and the lease.

use super::{Case, Fixture, lease, record};
use crate::{Append, ErrorKind, Phase, Retry};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_former_owner_changes_nothing,
        a_saga_is_claimed_as_it_was_seen,
        a_renewed_lease_holds,
        of_many_that_claim_one_wins,
        a_new_owner_gets_every_record,
        a_cancel_reaches_the_owner_and_the_next_one,
        a_cancel_keeps_a_record_from_ending_the_saga,
        what_does_not_run_cannot_be_cancelled,
        a_parked_saga_goes_on,
    ]
}

async fn a_former_owner_changes_nothing(f: Fixture) {
    let saga = f.begin("a").await;
    let claimed = f
        .other
        .claim(&f.head(&saga).await, &lease("two", 300))
        .await
        .unwrap()
        .unwrap();

    assert_eq!((claimed.head.epoch, &claimed.head.lease), (2, &lease("two", 300)));

    let ends = Append {
        phase: Phase::Ended,
        until: Some(900),
        ..record(1, b"stale")
    };

    for append in [record(1, b"stale"), ends, Append { record: None, ..ends }] {
        let error = f.log.append(&saga, append).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Conflict, Retry::Never),
            "{error}"
        );
    }

    let append = Append {
        epoch: 2,
        ..record(1, b"fresh")
    };
    f.other.append(&saga, append).await.unwrap();

    // The saga now has a record 1, so this looks like a repeated append. Its epoch is still rejected.
    f.log.append(&saga, record(1, b"stale")).await.unwrap_err();
    assert_eq!(f.records(&saga).await, [b"first", b"fresh"]);

    let head = f.head(&saga).await;
    assert_eq!((head.phase, head.lease), (Phase::Running, lease("two", 300)));
}

async fn a_saga_is_claimed_as_it_was_seen(f: Fixture) {
    let saga = f.begin("a").await;
    let seen = f.head(&saga).await;
    assert!(f.log.claim(&seen, &lease("two", 300)).await.unwrap().is_some());
    assert_eq!(f.other.claim(&seen, &lease("three", 300)).await.unwrap(), None);
    assert_eq!(f.head(&saga).await.lease, lease("two", 300));
}

async fn a_renewed_lease_holds(f: Fixture) {
    let saga = f.begin("a").await;
    let seen = f.head(&saga).await;

    let append = Append {
        record: None,
        until: Some(200),
        ..record(1, b"")
    };
    f.log.append(&saga, append).await.unwrap();

    assert_eq!(f.other.claim(&seen, &lease("two", 300)).await.unwrap(), None);
    let head = f.head(&saga).await;
    assert_eq!((head.length, head.lease), (1, lease("one", 200)));
    f.log.append(&saga, record(1, b"second")).await.unwrap();
}

async fn of_many_that_claim_one_wins(f: Fixture) {
    let saga = f.begin("a").await;
    let seen = f.head(&saga).await;

    let claim = |n: usize| {
        let log = if n.is_multiple_of(2) {
            f.log.clone()
        } else {
            f.other.clone()
        };

        let seen = seen.clone();
        tokio::spawn(async move { log.claim(&seen, &lease(&n.to_string(), 300)).await.unwrap() })
    };

    let claims: Vec<_> = (0..16).map(claim).collect();
    let mut winners = Vec::new();
    for claim in claims {
        winners.extend(claim.await.unwrap());
    }

    assert_eq!(winners.len(), 1);
    assert_eq!(f.head(&saga).await, winners[0].head);
}

async fn a_new_owner_gets_every_record(f: Fixture) {
    let saga = f.begin("a").await;
    for index in 1..100 {
        f.log.append(&saga, record(index, &[index as u8])).await.unwrap();
    }

    let claimed = f
        .other
        .claim(&f.head(&saga).await, &lease("two", 300))
        .await
        .unwrap()
        .unwrap();

    assert_eq!((claimed.head.length, claimed.records.len()), (100, 100));

    assert!(
        claimed.records[1..]
            .iter()
            .zip(1..)
            .all(|(record, index)| *record == [index])
    );
}

async fn a_cancel_reaches_the_owner_and_the_next_one(f: Fixture) {
    let saga = f.begin("a").await;
    assert!(!f.log.append(&saga, record(1, b"second")).await.unwrap());
    assert!(f.other.cancel(&saga).await.unwrap());
    assert!(f.other.cancel(&saga).await.unwrap());
    assert!(f.log.append(&saga, record(2, b"third")).await.unwrap());

    assert!(
        f.log
            .append(
                &saga,
                Append {
                    record: None,
                    ..record(3, b"")
                }
            )
            .await
            .unwrap()
    );

    let claimed = f
        .other
        .claim(&f.head(&saga).await, &lease("two", 300))
        .await
        .unwrap()
        .unwrap();
    assert!(claimed.head.is_cancelled);
}

async fn a_cancel_keeps_a_record_from_ending_the_saga(f: Fixture) {
    let saga = f.begin("a").await;
    assert!(f.other.cancel(&saga).await.unwrap());

    let end = Append {
        phase: Phase::Ended,
        ..record(1, b"last")
    };

    for _ in 0..2 {
        assert!(f.log.append(&saga, end).await.unwrap());
        assert_eq!(f.head(&saga).await.phase, Phase::Running);
    }

    let append = Append {
        record: None,
        ..Append { place: 2, ..end }
    };
    f.log.append(&saga, append).await.unwrap();

    assert_eq!(f.head(&saga).await.phase, Phase::Ended);
    assert_eq!(f.records(&saga).await.len(), 2);
}

async fn what_does_not_run_cannot_be_cancelled(f: Fixture) {
    for (id, phase) in [("a", Phase::Parked), ("b", Phase::Ended)] {
        let saga = f.begin(id).await;
        let append = Append {
            phase,
            ..record(1, b"second")
        };
        f.log.append(&saga, append).await.unwrap();

        assert!(!f.other.cancel(&saga).await.unwrap());
        assert!(!f.head(&saga).await.is_cancelled);
    }
}

async fn a_parked_saga_goes_on(f: Fixture) {
    let saga = f.begin("a").await;
    let append = Append {
        phase: Phase::Parked,
        ..record(1, b"parked")
    };
    f.log.append(&saga, append).await.unwrap();

    let claimed = f
        .other
        .claim(&f.head(&saga).await, &lease("two", 300))
        .await
        .unwrap()
        .unwrap();

    assert_eq!(claimed.head.phase, Phase::Parked);

    let append = Append {
        epoch: 2,
        ..record(2, b"retried")
    };
    f.other.append(&saga, append).await.unwrap();

    assert_eq!(f.head(&saga).await.phase, Phase::Running);
}
