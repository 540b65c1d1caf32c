//! Ledgers in a directory that several processes and releases use.

use std::time::Duration;

use backends::Disk;
use streams::{
    DiskLedger, DiskStream, Inbox,
    inbox::{Id, InboxStore as _},
};
use testkit::{Backend, Scratch, Test, Trials, block_on, tests};
use tokio::{
    runtime::Builder,
    time::{Instant, interval},
};

use super::{ID, check_claims_after_a_clock_change};

pub(super) fn trials() -> Trials {
    tests![|test, _| block_on(test());
        an_inbox_knows_what_another_handled_after_both_were_opened,
        rows_without_a_time_are_known_and_forgotten_in_the_end,
        a_claim_ends_although_the_clock_was_set_back,
    ]
    .on(Backend::Disk, Test::setup())
    .and(
        tests![|test, _| test(); claims_are_renewed_and_awaited_on_a_runtime_without_timers]
            .on(Backend::Disk, Test::setup()),
    )
    .into()
}

fn claims_are_renewed_and_awaited_on_a_runtime_without_timers() {
    let scratch = Scratch::new().unwrap();

    Builder::new_current_thread().build().unwrap().block_on(async {
        let disk = Disk::open(scratch.path()).await.unwrap();
        let open = async || {
            let ledger = DiskLedger::open(disk.clone(), "billing").await.unwrap();
            Inbox::new(ledger)
        };
        let (first, second) = (open().await, open().await);

        let end_of_claim = async || {
            let query = "SELECT expires_at FROM streams_claim";
            let read = disk.read("test", |connection| {
                connection.query_row(query, [], |row| row.get::<_, i64>(0))
            });
            read.await.unwrap()
        };

        // The handler lasts until its claim was renewed, and a copy of the message arrives meanwhile.
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let handler = async {
            let first_end = end_of_claim().await;
            begun.send(()).unwrap();
            while end_of_claim().await == first_end {}
            Ok("first")
        };
        let copy = async {
            has_begun.await.unwrap();
            second.once(ID, async { Ok("second") }).await
        };

        let first = first.lease(Duration::from_secs(3));
        let results = tokio::join!(first.once(ID, handler), copy);
        assert_eq!((results.0.unwrap(), results.1.unwrap()), (Some("first"), None));
    });
}

async fn an_inbox_knows_what_another_handled_after_both_were_opened() {
    let scratch = Scratch::new().unwrap();
    let open = async || {
        let ledger = DiskLedger::open(Disk::open(scratch.path()).await.unwrap(), "billing");
        Inbox::new(ledger.await.unwrap())
    };

    let (first, second) = (open().await, open().await);
    assert_eq!(first.once(ID, async { Ok(50) }).await.unwrap(), Some(50));
    assert_eq!(second.once(ID, async { Ok(50) }).await.unwrap(), None);
}

async fn a_claim_ends_although_the_clock_was_set_back() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let ledger = DiskLedger::open(disk.clone(), "billing").await.unwrap();

    check_claims_after_a_clock_change(ledger, async || {
        let update = "UPDATE streams_claim SET expires_at = expires_at + 3600000";
        let moved = disk.write("test", move |connection| connection.execute(update, []));
        moved.await.unwrap();
    })
    .await;
}

/// Release 0.1.1 stores no time, also while it runs beside a later one.
async fn rows_without_a_time_are_known_and_forgotten_in_the_end() {
    const RETENTION: Duration = Duration::from_millis(100);

    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let insert_as_before = |sequence: i64| {
        let insert = "INSERT INTO streams_handled (inbox, publisher, sequence) VALUES ('billing', 7, ?1)";
        disk.write("insert", move |connection| connection.execute(insert, [sequence]))
    };

    // A stream creates the table as that release has it.
    DiskStream::open(disk.clone(), "orders").await.unwrap();
    insert_as_before(1).await.unwrap();
    let ledger = DiskLedger::open(disk.clone(), "billing").await.unwrap();
    let ledger = ledger.retention(RETENTION).unwrap();
    insert_as_before(2).await.unwrap();

    let began_at = Instant::now();
    let mut ticks = interval(RETENTION / 4);
    let mut newest = Id { sequence: 2, ..ID };
    assert!(ledger.contains(newest).await.unwrap());

    while ledger.contains(ID).await.unwrap() {
        assert!(
            began_at.elapsed() < Duration::from_secs(60),
            "the row is still stored"
        );
        ticks.tick().await;
        newest.sequence += 1;
        ledger.insert(newest).await.unwrap();
    }

    assert!(began_at.elapsed() >= RETENTION, "forgotten too early");
    assert!(!ledger.contains(Id { sequence: 2, ..ID }).await.unwrap());
}
