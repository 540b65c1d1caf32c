//! A saga has one owner at a time, and an earlier owner cannot change it.
//!
//! These are conformance cases. `fixture.log` and `fixture.second_handle` are two handles on one log.
//! `fixture.begin` starts a saga in epoch 1, owned by `one` until the time 100. `append_at(n, ..)` is an
//! append of the record `n` in that epoch.
//!
//! `fixture.take_over` claims a saga for the owner `two` until the time 300.
//!
//! `claim` makes the caller the owner in the next epoch, if the saga is still as in the given head. `append`
//! returns whether a cancel was requested. An append without a record changes only the phase and the lease.

use super::{Case, Fixture, append_at, lease};
use crate::{ErrorKind, Phase, Retry, backend::Append};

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

/// After a takeover, appends of the old epoch fail: with a record, without one, and if they end the saga.
async fn a_former_owner_changes_nothing(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let claimed = fixture.take_over(&saga).await;

    assert_eq!((claimed.head.epoch, &claimed.head.lease), (2, &lease("two", 300)));

    let ends = Append {
        phase: Phase::Ended,
        until: Some(900),
        ..append_at(1, b"stale")
    };

    for append in [append_at(1, b"stale"), ends, Append { record: None, ..ends }] {
        let error = fixture.log.append(&saga, append).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Conflict, Retry::Never),
            "{error}"
        );
    }

    let append = Append {
        epoch: 2,
        ..append_at(1, b"fresh")
    };
    fixture.second_handle.append(&saga, append).await.unwrap();

    // The saga now has a record 1, so this looks like a repeated append. Its epoch is still rejected.
    fixture
        .log
        .append(&saga, append_at(1, b"stale"))
        .await
        .unwrap_err();
    assert_eq!(fixture.records(&saga).await, [b"first", b"fresh"]);

    let head = fixture.head(&saga).await;
    assert_eq!((head.phase, head.lease), (Phase::Running, lease("two", 300)));
}

/// Two claims use the same head. The first one changes the saga, so the second fails.
async fn a_saga_is_claimed_as_it_was_seen(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let seen = fixture.head(&saga).await;
    assert!(
        fixture
            .log
            .claim(&seen, &lease("two", 300))
            .await
            .unwrap()
            .is_some()
    );
    assert_eq!(
        fixture
            .second_handle
            .claim(&seen, &lease("three", 300))
            .await
            .unwrap(),
        None
    );
    assert_eq!(fixture.head(&saga).await.lease, lease("two", 300));
}

/// A claim fails if the owner has renewed its lease since the head was read. The owner can still append.
async fn a_renewed_lease_holds(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let seen = fixture.head(&saga).await;

    let append = Append {
        record: None,
        until: Some(200),
        ..append_at(1, b"")
    };
    fixture.log.append(&saga, append).await.unwrap();

    assert_eq!(
        fixture
            .second_handle
            .claim(&seen, &lease("two", 300))
            .await
            .unwrap(),
        None
    );
    let head = fixture.head(&saga).await;
    assert_eq!((head.length, head.lease), (1, lease("one", 200)));
    fixture.log.append(&saga, append_at(1, b"second")).await.unwrap();
}

async fn of_many_that_claim_one_wins(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let seen = fixture.head(&saga).await;

    let claim = |n: usize| {
        let log = if n.is_multiple_of(2) {
            fixture.log.clone()
        } else {
            fixture.second_handle.clone()
        };

        let seen = seen.clone();
        tokio::spawn(async move { log.claim(&seen, &lease(&n.to_string(), 300)).await.unwrap() })
    };

    let claims: Vec<_> = (0..16).map(claim).collect();
    let mut winners = Vec::new();
    for claim in claims {
        // A claim that has lost returns `None`, which adds nothing.
        winners.extend(claim.await.unwrap());
    }

    assert_eq!(winners.len(), 1);
    assert_eq!(fixture.head(&saga).await, winners[0].head);
}

async fn a_new_owner_gets_every_record(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    for index in 1..100 {
        fixture
            .log
            .append(&saga, append_at(index, &[index as u8]))
            .await
            .unwrap();
    }

    let claimed = fixture.take_over(&saga).await;

    assert_eq!((claimed.head.length, claimed.records.len()), (100, 100));

    assert!(
        // Record 0 comes from `begin`. Each later record is the one byte of its index.
        claimed.records[1..]
            .iter()
            .zip(1..)
            .all(|(record, index)| *record == [index])
    );
}

/// `cancel` returns whether the saga is running, also when it is repeated. Each later append reports the
/// cancel, and so does the head that the next owner claims.
async fn a_cancel_reaches_the_owner_and_the_next_one(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    assert!(!fixture.log.append(&saga, append_at(1, b"second")).await.unwrap());
    assert!(fixture.second_handle.cancel(&saga).await.unwrap());
    assert!(fixture.second_handle.cancel(&saga).await.unwrap());
    assert!(fixture.log.append(&saga, append_at(2, b"third")).await.unwrap());

    let without_record = Append {
        record: None,
        ..append_at(3, b"")
    };
    assert!(fixture.log.append(&saga, without_record).await.unwrap());

    let claimed = fixture.take_over(&saga).await;
    assert!(claimed.head.is_cancelled);
}

/// After a cancel, only an append without a record ends the saga.
async fn a_cancel_keeps_a_record_from_ending_the_saga(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    assert!(fixture.second_handle.cancel(&saga).await.unwrap());

    let end = Append {
        phase: Phase::Ended,
        ..append_at(1, b"last")
    };

    // After a cancel, the owner may have to turn back, so an append with a record leaves the saga running. So
    // does a repetition of that append.
    for _ in 0..2 {
        assert!(fixture.log.append(&saga, end).await.unwrap());
        assert_eq!(fixture.head(&saga).await.phase, Phase::Running);
    }

    let append = Append {
        record: None,
        index: 2,
        ..end
    };
    fixture.log.append(&saga, append).await.unwrap();

    assert_eq!(fixture.head(&saga).await.phase, Phase::Ended);
    assert_eq!(fixture.records(&saga).await.len(), 2);
}

async fn what_does_not_run_cannot_be_cancelled(fixture: Fixture) {
    for (id, phase) in [("a", Phase::Parked), ("b", Phase::Ended)] {
        let saga = fixture.begin(id).await;
        let append = Append {
            phase,
            ..append_at(1, b"second")
        };
        fixture.log.append(&saga, append).await.unwrap();

        assert!(!fixture.second_handle.cancel(&saga).await.unwrap());
        assert!(!fixture.head(&saga).await.is_cancelled);
    }
}

/// A *parked* saga waits for an operator. A claim leaves it parked, and the next append makes it run again.
async fn a_parked_saga_goes_on(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let append = Append {
        phase: Phase::Parked,
        ..append_at(1, b"parked")
    };
    fixture.log.append(&saga, append).await.unwrap();

    let claimed = fixture.take_over(&saga).await;

    assert_eq!(claimed.head.phase, Phase::Parked);

    let append = Append {
        epoch: 2,
        ..append_at(2, b"retried")
    };
    fixture.second_handle.append(&saga, append).await.unwrap();

    assert_eq!(fixture.head(&saga).await.phase, Phase::Running);
}
