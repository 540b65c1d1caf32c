//! Logs as readers follow them: no event ever appears behind a reader.
//!
//! These are conformance cases. `f.store` and `f.other` are two handles on one store, as two processes
//! would have them. `done` unwraps a result.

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

use super::{Case, Fixture, TIMEOUT, done, id, new_events, with_timeout};
use crate::{Checkpoint, DynStore, Position};

/// How long an append is delayed.
const HELD: Duration = Duration::from_millis(200);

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

async fn a_shard_has_its_events_in_order_and_without_gaps(f: Fixture) {
    for round in 0..10 {
        for stream in 0..20 {
            f.append(&stream.to_string(), round * 2, &["x", "y"]).await;
        }
    }

    let logs = f.logs().await;
    assert_eq!(logs.iter().map(Vec::len).sum::<usize>(), 400);

    let mut versions = HashMap::new();
    for log in &logs {
        assert!(
            (1..).zip(log).all(|(number, event)| event.0 == number),
            "positions have gaps"
        );

        for (_, stream, version) in log {
            let last = versions.insert(stream.clone(), *version).unwrap_or(0);
            assert_eq!(*version, last + 1, "{stream} is out of order");
        }
    }

    assert_eq!(versions.len(), 20);
}

async fn a_log_is_read_in_parts(f: Fixture) {
    for version in 0..300 {
        f.append("a", version * 10, &["x"; 10]).await;
    }

    let at = f.append("a", 3_000, &["last"]).await.position;
    for (after, limit) in [
        (0, 1),
        (0, 10_000),
        (1_000, 100),
        (1_023, 2),
        (1_024, 5),
        (2_999, 9),
        (3_000, 9),
    ] {
        let batch = done(f.store.read_shard(at.shard, after, limit).await);
        let left = at.number - after;
        assert!(
            (1..=left.min(limit as u64)).contains(&(batch.len() as u64)),
            "{limit} after {after}"
        );

        let numbers = batch.iter().map(|event| event.position().number);
        assert!(
            numbers.eq(after + 1..=after + batch.len() as u64),
            "{limit} after {after}"
        );

        assert_eq!(
            batch.is_end(),
            batch.len() as u64 == left,
            "{limit} after {after}"
        );
    }

    let beyond = done(f.store.read_shard(at.shard, at.number, 10).await);
    assert!(beyond.is_empty() && beyond.is_end());
}

/// Reads all shards repeatedly, and panics if an event was skipped. Ends when `is_over` is set and everything
/// is read.
async fn follow(store: Arc<dyn DynStore>, is_over: Arc<AtomicBool>) -> Checkpoint {
    let mut seen = Checkpoint::default();
    loop {
        // Read before the logs, so that the last pass begins after all appends.
        let was_over = is_over.load(Ordering::Acquire);
        let before = seen.total();

        for shard in 0..store.capability().shards {
            let batch = done(store.read_shard(shard, seen.at(shard), 100).await);
            for event in batch.iter() {
                let Position { number, .. } = event.position();
                assert_eq!(number, seen.at(shard) + 1, "an event was passed over");
                seen.advance(event.position());
            }
        }

        if was_over && seen.total() == before {
            return seen;
        }
        tokio::task::yield_now().await;
    }
}

async fn nothing_appears_behind_a_reader(f: Fixture) {
    let is_over = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = [&f.store, &f.other]
        .into_iter()
        .map(|store| tokio::spawn(follow(Arc::clone(store), Arc::clone(&is_over))))
        .collect();

    let mut writers = JoinSet::new();
    for writer in 0..16 {
        let store = Arc::clone(if writer % 2 == 0 { &f.store } else { &f.other });
        writers.spawn(async move {
            for round in 0..20 {
                done(
                    store
                        .append(&id(&writer.to_string()), round * 3, &new_events(&["x"; 3], None))
                        .await,
                );
            }
        });
    }

    with_timeout("appends", writers.join_all()).await;
    is_over.store(true, Ordering::Release);

    for reader in readers {
        assert_eq!(done(with_timeout("a reader", reader).await).total(), 16 * 20 * 3);
    }
}

async fn an_append_that_is_held_open_is_missed_by_no_reader(f: Fixture) {
    let is_over = Arc::new(AtomicBool::new(false));
    let reader = tokio::spawn(follow(Arc::clone(&f.store), Arc::clone(&is_over)));
    let (begun, has_begun) = oneshot::channel();

    // With several shards, writers to the others do not wait.
    let do_others_go_on = f.store.capability().shards > 1;
    let (finished_tx, finished_rx) = sync_channel(40);

    let wait = move || {
        let _ = begun.send(());
        // Never receives anything, so this waits for the whole time.
        let (_never, released) = sync_channel::<()>(1);
        let _ = released.recv_timeout(HELD);
        assert!(
            !do_others_go_on || finished_rx.recv_timeout(TIMEOUT).is_ok(),
            "other writers were blocked"
        );
    };

    let held = tokio::spawn((f.hold)(
        id("held"),
        new_events(&["1", "2", "3"], None),
        Box::new(wait),
    ));
    done(with_timeout("the append", has_begun).await);

    let mut others = JoinSet::new();
    for other in 0..40 {
        let store = Arc::clone(&f.store);
        let finished_tx = finished_tx.clone();
        others.spawn(async move {
            done(
                store
                    .append(&id(&other.to_string()), 0, &new_events(&["x"], None))
                    .await,
            );
            let _ = finished_tx.try_send(());
        });
    }

    done(done(with_timeout("the append", held).await));
    with_timeout("others", others.join_all()).await;
    is_over.store(true, Ordering::Release);
    // The 3 events of the delayed append, and 40 of the others.
    assert_eq!(done(with_timeout("the reader", reader).await).total(), 43);
}

async fn news_come_at_once_when_there_are_any(f: Fixture) {
    let first = f.append("a", 0, &["1"]).await.position;
    done(with_timeout("news", f.store.news(&Checkpoint::default())).await);
    let last = f.append("a", 1, &["2"]).await.position;
    done(with_timeout("news", f.store.news(&first.into())).await);
    let none = tokio::time::timeout(Duration::from_millis(20), f.store.news(&last.into())).await;
    assert!(none.is_err(), "there are no new events");
}

/// Checks that an append by `writer` wakes a reader on the first handle.
async fn wake(f: &Fixture, writer: &Arc<dyn DynStore>) {
    let mut seen = Checkpoint::default();
    for round in 0..20 {
        let store = Arc::clone(&f.store);
        let before = seen.clone();
        let waiting = tokio::spawn(async move { store.news(&before).await });
        tokio::task::yield_now().await;

        let appended = writer
            .append(
                &id(&format!("a{}", round % 5)),
                round / 5,
                &new_events(&["x"], None),
            )
            .await;
        seen.advance(done(appended).position);
        done(done(with_timeout("news", waiting).await));
    }
}

async fn new_events_wake_waiting_readers(f: Fixture) {
    wake(&f, &f.store).await;
}

async fn news_come_from_the_other_handle_too(f: Fixture) {
    wake(&f, &f.other).await;
}
