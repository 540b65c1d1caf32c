//! Logs as readers follow them: no event ever appears behind a reader.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::sync_channel,
    },
    time::Duration,
};

use tokio::{sync::oneshot, task::JoinSet};

use super::{Case, Fixture, LogEntry, TIMEOUT, expect_ok, new_events, stream_id, with_timeout};
use crate::{Checkpoint, DynStore, Polling, Position};

/// How long an append is delayed.
const APPEND_DELAY: Duration = Duration::from_millis(200);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_shard_has_its_events_in_order_and_without_gaps,
        a_log_is_read_in_parts,
        nothing_appears_behind_a_reader,
        an_append_that_is_held_open_is_missed_by_no_reader,
        news_come_at_once_when_there_are_any,
        new_events_wake_waiting_readers,
        news_come_from_the_other_handle_too,
    ]
}

async fn a_shard_has_its_events_in_order_and_without_gaps(fixture: Fixture) {
    for round in 0..10 {
        for stream in 0..20 {
            fixture.append(&stream.to_string(), round * 2, &["x", "y"]).await;
        }
    }

    let logs = fixture.logs().await;
    assert_eq!(logs.iter().map(Vec::len).sum::<usize>(), 400);

    let mut versions = HashMap::new();
    for log in &logs {
        assert!(
            (1..).zip(log).all(|(number, event)| event.number == number),
            "positions have gaps"
        );

        for LogEntry { stream, version, .. } in log {
            let last = versions.insert(stream.clone(), *version).unwrap_or(0);
            assert_eq!(*version, last + 1, "{stream} is out of order");
        }
    }

    assert_eq!(versions.len(), 20);
}

async fn a_log_is_read_in_parts(fixture: Fixture) {
    for version in 0..300 {
        fixture.append("a", version * 10, &["x"; 10]).await;
    }

    let end = fixture.append("a", 3_000, &["last"]).await.position;
    // The log has 3,001 events. A store may return fewer than `limit`, but at least one.
    for (after, limit) in [
        (0, 1),
        (0, 10_000),
        (1_000, 100),
        (1_023, 2),
        (1_024, 5),
        (2_999, 9),
        (3_000, 9),
    ] {
        let batch = expect_ok(fixture.store.read_shard(end.shard, after, limit).await);
        let remaining = end.number - after;
        assert!(
            (1..=remaining.min(limit as u64)).contains(&(batch.len() as u64)),
            "{limit} after {after}"
        );

        let numbers = batch.iter().map(|event| event.position().number);
        assert!(
            numbers.eq(after + 1..=after + batch.len() as u64),
            "{limit} after {after}"
        );

        assert_eq!(
            batch.is_end(),
            batch.len() as u64 == remaining,
            "{limit} after {after}"
        );
    }

    let beyond = expect_ok(fixture.store.read_shard(end.shard, end.number, 10).await);
    assert!(beyond.is_empty() && beyond.is_end());
}

/// Reads all shards repeatedly, and panics if an event was skipped. Ends when `writers_finished` is set and
/// everything is read.
async fn follow(store: Arc<dyn DynStore>, writers_finished: Arc<AtomicBool>) -> Checkpoint {
    let mut seen = Checkpoint::default();
    loop {
        // Read before the logs, so that the last pass begins after all appends.
        let had_finished = writers_finished.load(Ordering::Acquire);
        let before = seen.total();

        for shard in 0..store.capability().shards {
            let batch = expect_ok(store.read_shard(shard, seen.at(shard), 100).await);
            for event in batch.iter() {
                let Position { number, .. } = event.position();
                assert_eq!(number, seen.at(shard) + 1, "an event was passed over");
                seen.advance(event.position());
            }
        }

        if had_finished && seen.total() == before {
            return seen;
        }
        tokio::task::yield_now().await;
    }
}

/// Two readers follow the logs while 16 writers append, and miss no event.
async fn nothing_appears_behind_a_reader(fixture: Fixture) {
    let writers_finished = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = [&fixture.store, &fixture.other]
        .into_iter()
        .map(|store| tokio::spawn(follow(Arc::clone(store), Arc::clone(&writers_finished))))
        .collect();

    let mut writers = JoinSet::new();
    for writer in 0..16 {
        let store = Arc::clone(if writer % 2 == 0 {
            &fixture.store
        } else {
            &fixture.other
        });
        writers.spawn(async move {
            for round in 0..20 {
                expect_ok(
                    store
                        .append(
                            &stream_id(&writer.to_string()),
                            round * 3,
                            &new_events(&["x"; 3], None),
                        )
                        .await,
                );
            }
        });
    }

    with_timeout("appends", writers.join_all()).await;
    writers_finished.store(true, Ordering::Release);

    for reader in readers {
        assert_eq!(
            expect_ok(with_timeout("a reader", reader).await).total(),
            16 * 20 * 3
        );
    }
}

/// One append is paused halfway while 40 others are made. A reader must not move past its events.
async fn an_append_that_is_held_open_is_missed_by_no_reader(fixture: Fixture) {
    let writers_finished = Arc::new(AtomicBool::new(false));
    let reader = tokio::spawn(follow(Arc::clone(&fixture.store), Arc::clone(&writers_finished)));
    let (started_tx, started_rx) = oneshot::channel();

    // With several shards, some of the 40 writers below use another shard than the held append. At least one
    // must finish while it is held, and reports that on this channel.
    let has_other_shards = fixture.store.capability().shards > 1;
    let (finished_tx, finished_rx) = sync_channel(40);

    // `fixture.hold` calls this in the middle of an append, and completes the append only when it returns.
    let wait = move || {
        let _ = started_tx.send(());
        // Nothing is ever sent on this channel, so this blocks for the whole delay.
        let (_never, released) = sync_channel::<()>(1);
        let _ = released.recv_timeout(APPEND_DELAY);
        assert!(
            !has_other_shards || finished_rx.recv_timeout(TIMEOUT).is_ok(),
            "other writers were blocked"
        );
    };

    let held = tokio::spawn((fixture.hold)(
        stream_id("held"),
        new_events(&["1", "2", "3"], None),
        Box::new(wait),
    ));
    expect_ok(with_timeout("the append", started_rx).await);

    let mut others = JoinSet::new();
    for other in 0..40 {
        let store = Arc::clone(&fixture.store);
        let finished_tx = finished_tx.clone();
        others.spawn(async move {
            expect_ok(
                store
                    .append(&stream_id(&other.to_string()), 0, &new_events(&["x"], None))
                    .await,
            );
            // The receiver is gone once the held append continues.
            let _ = finished_tx.try_send(());
        });
    }

    expect_ok(expect_ok(with_timeout("the append", held).await));
    with_timeout("others", others.join_all()).await;
    writers_finished.store(true, Ordering::Release);
    // The 3 events of the delayed append, and 40 of the others.
    assert_eq!(expect_ok(with_timeout("the reader", reader).await).total(), 43);
}

/// `wait_for_events` waits until the store has events behind the given checkpoint.
async fn news_come_at_once_when_there_are_any(fixture: Fixture) {
    let first = fixture.append("a", 0, &["1"]).await.position;
    expect_ok(
        with_timeout(
            "news",
            fixture
                .store
                .wait_for_events(&Checkpoint::default(), Polling::default()),
        )
        .await,
    );
    let last = fixture.append("a", 1, &["2"]).await.position;
    expect_ok(
        with_timeout(
            "news",
            fixture.store.wait_for_events(&first.into(), Polling::default()),
        )
        .await,
    );
    let none = tokio::time::timeout(
        Duration::from_millis(20),
        fixture.store.wait_for_events(&last.into(), Polling::default()),
    )
    .await;
    assert!(none.is_err(), "there are no new events");
}

/// Checks that an append by `writer` wakes a reader on the first handle.
async fn assert_append_wakes_reader(fixture: &Fixture, writer: &Arc<dyn DynStore>) {
    let mut seen = Checkpoint::default();
    for round in 0..20 {
        let store = Arc::clone(&fixture.store);
        let before = seen.clone();
        // The yield lets the reader begin to wait before the append.
        let waiting = tokio::spawn(async move { store.wait_for_events(&before, Polling::default()).await });
        tokio::task::yield_now().await;

        // Five streams take turns, so each is at version `round / 5`.
        let appended = writer
            .append(
                &stream_id(&format!("a{}", round % 5)),
                round / 5,
                &new_events(&["x"], None),
            )
            .await;
        seen.advance(expect_ok(appended).position);
        expect_ok(expect_ok(with_timeout("news", waiting).await));
    }
}

async fn new_events_wake_waiting_readers(fixture: Fixture) {
    assert_append_wakes_reader(&fixture, &fixture.store).await;
}

async fn news_come_from_the_other_handle_too(fixture: Fixture) {
    assert_append_wakes_reader(&fixture, &fixture.other).await;
}
