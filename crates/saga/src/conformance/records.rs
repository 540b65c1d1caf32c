//! A log returns the appended records once, and in order.
//!
//! These are conformance cases. `fixture.log` and `fixture.second_handle` are two handles on one log, and
//! `fixture.separate_log` is another log. `fixture.begin` starts a saga whose record 0 is `first`, with a
//! lease of the owner `one`. `append_at(n, bytes)` is an append of the record with the index `n`, and
//! `lease(owner, until)` is a lease.
//!
//! `begin` takes the id, the lease, the first record and the time. It returns `false` if the id belongs to a
//! saga with another first record. `append` returns whether a cancel was requested.

use super::{Case, Fixture, append_at, lease};
use crate::{ErrorKind, Phase, Retry, SagaId, backend::Append};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_saga_begins_once,
        records_keep_their_order_and_their_bytes,
        a_repeated_record_is_kept_once,
        a_record_that_leaves_a_gap_is_refused,
        nothing_follows_the_end,
        a_log_of_another_name_has_sagas_of_its_own,
        ids_are_any_text,
        many_sagas_grow_at_once,
        what_is_not_there_is_not_made_up,
        a_closed_log_says_so,
    ]
}

async fn a_saga_begins_once(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    // A repeated call, whose response was lost.
    assert!(
        fixture
            .second_handle
            .begin(&saga, &lease("one", 100), b"first", 1)
            .await
            .unwrap()
    );

    assert!(
        !fixture
            .second_handle
            // Another saga under the same id is refused, and changes nothing.
            .begin(&saga, &lease("two", 100), b"another", 1)
            .await
            .unwrap()
    );

    let stored = fixture.log.load(&saga).await.unwrap().unwrap();
    assert_eq!(stored.records, [b"first"]);
    assert_eq!(
        (stored.head.epoch, stored.head.length, &*stored.head.lease.owner),
        (1, 1, "one")
    );
}

async fn records_keep_their_order_and_their_bytes(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let long = vec![0xff; 300_000];

    let records: [&[u8]; 5] = [b"\0", b"{\"a\": 'b'}", &long, b"", b"last"];
    for (index, bytes) in (1..).zip(records) {
        assert!(!fixture.log.append(&saga, append_at(index, bytes)).await.unwrap());
    }

    let stored = fixture.second_handle.load(&saga).await.unwrap().unwrap();
    assert_eq!(stored.records[0], b"first");
    assert!(stored.records[1..].iter().eq(records));
    // `changed` is the time of the last append, and `append_at` always uses the time 2.
    assert_eq!((stored.head.length, stored.head.changed), (6, 2));
}

async fn a_repeated_record_is_kept_once(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    for _ in 0..3 {
        fixture.log.append(&saga, append_at(1, b"second")).await.unwrap();
    }

    let end = Append {
        phase: Phase::Ended,
        ..append_at(2, b"third")
    };

    for _ in 0..3 {
        fixture.log.append(&saga, end).await.unwrap();
    }
    assert_eq!(fixture.records(&saga).await, [&b"first"[..], b"second", b"third"]);
}

async fn a_record_that_leaves_a_gap_is_refused(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    // The next record would have the index 1.
    for index in [2, 3, 100] {
        let error = fixture
            .log
            .append(&saga, append_at(index, b"late"))
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Conflict, Retry::Never),
            "{error}"
        );
    }

    assert_eq!(fixture.records(&saga).await, [b"first"]);
}

async fn nothing_follows_the_end(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    let append = Append {
        phase: Phase::Ended,
        ..append_at(1, b"end")
    };
    fixture.log.append(&saga, append).await.unwrap();

    let error = fixture
        .log
        .append(&saga, append_at(2, b"more"))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);

    // An ended saga also refuses the renewal of its lease, and a claim.
    let renewal = Append {
        record: None,
        until: Some(500),
        ..append_at(2, b"")
    };

    assert_eq!(
        fixture.log.append(&saga, renewal).await.unwrap_err().kind(),
        ErrorKind::Conflict
    );

    let head = fixture.head(&saga).await;
    assert_eq!((head.phase, head.length), (Phase::Ended, 2));
    assert_eq!(
        fixture
            .second_handle
            .claim(&head, &lease("two", 200))
            .await
            .unwrap(),
        None
    );
}

async fn a_log_of_another_name_has_sagas_of_its_own(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    assert_eq!(fixture.separate_log.load(&saga).await.unwrap(), None);

    assert!(
        fixture
            .separate_log
            .begin(&saga, &lease("two", 5), b"another", 1)
            .await
            .unwrap()
    );

    fixture
        .separate_log
        .append(&saga, append_at(1, b"second"))
        .await
        .unwrap();
    assert_eq!(fixture.records(&saga).await, [b"first"]);
}

async fn ids_are_any_text(fixture: Fixture) {
    let long = "x".repeat(200);
    // Ids that a backend might take for a number, for SQL, for a hash tag or for a pattern.
    for id in [
        "1",
        "01",
        " ",
        "a/b",
        "Müller & Söhne",
        "'; DROP TABLE saga_heads; --",
        "{a}",
        "*",
        &long,
    ] {
        let saga = fixture.begin(id).await;
        fixture
            .log
            .append(&saga, append_at(1, id.as_bytes()))
            .await
            .unwrap();
    }

    assert_eq!(fixture.records(&"01".into()).await[1], b"01");
    assert_eq!(fixture.records(&"1".into()).await[1], b"1");
    assert_eq!(fixture.records(&long.as_str().into()).await[1], long.as_bytes());
}

async fn many_sagas_grow_at_once(fixture: Fixture) {
    let grow = |n: u64| {
        let fixture = fixture.clone();
        tokio::spawn(async move {
            let saga = fixture.begin(&n.to_string()).await;
            for index in 1..6 {
                fixture
                    .log
                    .append(&saga, append_at(index, &(n * index).to_le_bytes()))
                    .await
                    .unwrap();
            }
        })
    };

    let tasks: Vec<_> = (0..64).map(grow).collect();
    for task in tasks {
        task.await.unwrap();
    }

    for n in 0..64_u64 {
        let records = fixture.records(&SagaId::from(n)).await;
        assert!(
            records[1..]
                .iter()
                .zip(1..)
                .all(|(record, index)| **record == (n * index).to_le_bytes())
        );

        assert_eq!(records.len(), 6);
    }
}

async fn what_is_not_there_is_not_made_up(fixture: Fixture) {
    let saga = SagaId::from("a");
    assert_eq!(fixture.log.load(&saga).await.unwrap(), None);
    assert!(!fixture.log.cancel(&saga).await.unwrap());
    assert_eq!(
        fixture
            .log
            .append(&saga, append_at(0, b"x"))
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Conflict
    );
    assert_eq!(fixture.log.load(&saga).await.unwrap(), None);
}

async fn a_closed_log_says_so(fixture: Fixture) {
    let saga = fixture.begin("a").await;
    // Health is good before the close, and closing twice is no error.
    fixture.log.health().await.unwrap();
    fixture.log.close().await.unwrap();
    fixture.log.close().await.unwrap();

    let errors = [
        fixture.log.health().await.unwrap_err(),
        fixture.log.load(&saga).await.unwrap_err(),
        fixture.log.append(&saga, append_at(1, b"x")).await.unwrap_err(),
        fixture
            .log
            .begin(&saga, &lease("one", 1), b"x", 1)
            .await
            .unwrap_err(),
        fixture.log.cancel(&saga).await.unwrap_err(),
    ];

    assert!(
        errors.iter().all(|error| error.kind() == ErrorKind::Closed),
        "{errors:?}"
    );
}
