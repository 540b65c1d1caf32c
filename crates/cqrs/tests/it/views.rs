//! Read models in memory: waiting, parked streams and rebuilds.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use cqrs::{
    Aggregates, Checkpoint, ErrorKind, EventError, EventStore as _, Feed, Memory, NewEvents, Position,
    Projection, Recorded, StreamId, View,
};
use futures_util::FutureExt as _;

use crate::{
    bank::{Account, Balances, BankCommand, Happened, SOON},
    link::{Link, SECOND},
};

/// Three accounts. One event in the middle of `b` cannot be applied.
async fn cursed() -> (Memory, Aggregates<Account>, View<Balances>, Arc<AtomicU64>) {
    let store = Memory::with_shards(16);
    let accounts = Aggregates::<Account, _>::new(&store);
    let cursed = Arc::new(AtomicU64::new(13));

    let view = View::follow(
        &store,
        Balances {
            cursed: Arc::clone(&cursed),
            ..Balances::default()
        },
    );

    for amount in 11..=15 {
        for account in ["a", "b", "c"] {
            let amount = if account == "b" { amount } else { 1 };
            accounts
                .execute(account, BankCommand::Deposit(amount))
                .await
                .unwrap();
        }
    }

    (store, accounts, view, cursed)
}

#[tokio::test]
async fn an_event_that_cannot_be_applied_parks_its_stream_and_is_reported() {
    let (_store, accounts, view, cursed) = cursed().await;
    let a = accounts
        .execute("a", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;
    let c = accounts
        .execute("c", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;
    let b = accounts
        .execute("b", BankCommand::Deposit(100))
        .await
        .unwrap()
        .position;
    view.wait(Checkpoint::from_iter([a, c]), SOON).await.unwrap();
    assert_eq!(
        view.read(|balances| (balances.accounts["a"], balances.accounts["c"])),
        (6, 6)
    );

    // A caller that waits for the parked stream gets an error, instead of reading an outdated value.
    let error = view.wait(b, SOON).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(
        error.to_string().contains("account-b waits since the event at"),
        "{error}"
    );
    assert!(error.to_string().contains("cursed"), "{error}");

    let parked = view.parked();
    assert_eq!(
        (parked.len(), parked[0].0.as_str(), parked[0].1.reason()),
        (1, "account-b", "this amount is cursed")
    );
    assert_eq!(view.read(|balances| balances.accounts["b"]), 11 + 12);

    // The event still cannot be applied.
    assert_eq!(view.replay().await.unwrap(), 1);
    assert_eq!(view.read(|balances| balances.accounts["b"]), 11 + 12);

    // Now a later event cannot be applied; after that, all can.
    cursed.store(15, Ordering::Relaxed);
    assert_eq!(view.replay().await.unwrap(), 1);
    assert_eq!(view.read(|balances| balances.accounts["b"]), 11 + 12 + 13 + 14);
    cursed.store(0, Ordering::Relaxed);
    assert_eq!(view.replay().await.unwrap(), 0);
    view.wait(b, SOON).await.unwrap();

    let next = accounts
        .execute("b", BankCommand::Withdraw(100))
        .await
        .unwrap()
        .position;
    assert_eq!(
        view.read_after(next, SOON, |balances| balances.accounts["b"])
            .await
            .unwrap(),
        65
    );
}

#[tokio::test]
async fn a_wait_that_takes_too_long_says_how_far_it_is() {
    let (store, accounts, view, _) = cursed().await;
    let last = accounts
        .execute("a", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;
    view.wait(last, SOON).await.unwrap();

    let beyond = Position {
        number: last.number + 3,
        ..last
    };
    let error = view.wait(beyond, Duration::from_millis(5)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(
        error.to_string().contains("Balances: still 3 events behind"),
        "{error}"
    );

    let waiting = tokio::spawn({
        let view = view.clone();
        async move { view.wait(beyond, SOON).await }
    });
    store.close().await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_model_is_rebuilt_while_others_read_and_write() {
    let store = Memory::with_shards(16);
    let accounts = Aggregates::<Account, _>::new(&store);
    let view = View::follow(&store, Balances::default());
    let is_over = Arc::new(AtomicBool::new(false));

    // Without a limit, each rebuild would take longer than the one before.
    let allowed = Arc::new(AtomicU64::new(0));
    let writers: Vec<_> = (0..2)
        .map(|writer| {
            let accounts = accounts.clone();
            let is_over = Arc::clone(&is_over);
            let allowed = Arc::clone(&allowed);

            tokio::spawn(async move {
                let mut count = 0_u64;
                while !is_over.load(Ordering::Relaxed) {
                    if count == allowed.load(Ordering::Relaxed) {
                        tokio::task::yield_now().await;
                        continue;
                    }

                    accounts
                        .execute(&format!("{writer}/{}", count % 50), BankCommand::Deposit(2))
                        .await
                        .unwrap();
                    count += 1;
                }

                count
            })
        })
        .collect();

    let reader = tokio::spawn({
        let view = view.clone();
        let is_over = Arc::clone(&is_over);

        async move {
            let mut last = 0;
            while !is_over.load(Ordering::Relaxed) {
                view.read(|balances| {
                    // Readers never go back to an earlier state, and never see parts of both models.
                    assert!(balances.events >= last, "{} after {last}", balances.events);
                    assert_eq!(balances.accounts.values().sum::<u64>(), 2 * balances.events);
                    last = balances.events;
                });

                tokio::task::yield_now().await;
            }
        }
    });

    for _ in 0..20 {
        allowed.fetch_add(2_000, Ordering::Relaxed);
        let written = accounts.execute("own", BankCommand::Deposit(2)).await.unwrap();
        view.wait(written.position, SOON).await.unwrap();
        assert!(view.rebuild(Balances::default()).await.unwrap() >= written.version);
        assert_eq!(
            view.read(|balances| balances.accounts["own"]),
            2 * written.version
        );
    }

    is_over.store(true, Ordering::Relaxed);
    reader.await.unwrap();

    let mut written = 20;
    for writer in writers {
        written += writer.await.unwrap();
    }

    let all: Checkpoint = (0..store.capability().shards)
        .map(|shard| {
            let batch = |after| {
                store
                    .read_shard(shard, after, 10_000)
                    .now_or_never()
                    .unwrap()
                    .unwrap()
            };
            let mut last = Position { shard, number: 0 };
            while let Some(event) = batch(last.number).last() {
                last = event.position();
            }
            last
        })
        .collect();

    view.wait(all, SOON).await.unwrap();
    assert_eq!(
        view.read(|balances| (balances.events, balances.total)),
        (written, 2 * written)
    );
}

/// A model that never reaches the end of the log, because it appends two events for each one that it applies.
/// The new one does not, but takes longer for each event.
struct Endless {
    store: Option<Memory>,
    version: u64,
}

impl Projection for Endless {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        if let Some(store) = &self.store {
            let mut events = NewEvents::new();
            events
                .add(&[Happened::Deposited(1), Happened::Deposited(1)], None)
                .unwrap();
            let stream = StreamId::new("account", "a").unwrap();
            self.version = store
                .append(&stream, self.version, &events)
                .now_or_never()
                .unwrap()
                .unwrap()
                .version;
        } else {
            (0..50).try_for_each(|_| event.decode::<Happened>().map(drop))?;
        }

        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_ends_although_events_arrive_faster_than_it_applies_them() {
    let store = Memory::with_shards(16);
    let view = View::follow(
        &store,
        Endless {
            store: Some(store.clone()),
            version: 1,
        },
    );

    let accounts = Aggregates::<Account, _>::new(&store);
    let first = accounts
        .execute("a", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;

    view.wait(
        Position {
            number: 20_000,
            ..first
        },
        SOON,
    )
    .await
    .unwrap();

    assert!(
        view.rebuild(Endless {
            store: None,
            version: 0
        })
        .await
        .unwrap()
            >= 20_000
    );
}

/// Five seconds, after which a reader might give up waiting and skip the events.
#[cfg(feature = "conformance")]
#[tokio::test(flavor = "multi_thread", worker_threads = 12)]
async fn an_append_that_is_open_for_five_seconds_is_missed_by_no_view() {
    let store = Memory::with_shards(16);
    let accounts = Aggregates::<Account, _>::new(&store);
    let views = [
        View::follow(&store, Balances::default()),
        View::follow(&store, Balances::default()),
    ];
    let (begun, has_begun) = tokio::sync::oneshot::channel();

    let held = tokio::task::spawn_blocking({
        let store = store.clone();
        move || {
            let mut events = NewEvents::new();
            events
                .add(&[Happened::Deposited(1), Happened::Deposited(1)], None)
                .unwrap();

            let (_never, released) = std::sync::mpsc::sync_channel::<()>(1);
            let wait = || {
                begun.send(()).unwrap();
                let _ = released.recv_timeout(Duration::from_secs(5));
            };

            store
                .append_held(&StreamId::new("account", "held").unwrap(), 0, &events, wait)
                .unwrap()
        }
    });

    has_begun.await.unwrap();

    let others: Vec<_> = (0..100)
        .map(|other: u32| {
            let accounts = accounts.clone();
            tokio::spawn(async move {
                accounts
                    .execute(&other.to_string(), BankCommand::Deposit(1))
                    .await
                    .unwrap()
            })
        })
        .collect();

    let mut all = Checkpoint::from(held.await.unwrap().position);
    for other in others {
        all.advance(other.await.unwrap().position);
    }

    for view in &views {
        view.wait(all.clone(), SOON).await.unwrap();
        assert_eq!(
            view.read(|balances| (balances.events, balances.accounts["held"])),
            (102, 2)
        );
    }
}

/// A service that starts must not serve from a model that is still empty.
#[tokio::test]
async fn a_new_view_says_when_it_has_caught_up() {
    let store = Memory::with_shards(16);
    View::follow(&store, Balances::default())
        .ready(SOON)
        .await
        .unwrap();

    let accounts = Aggregates::<Account, _>::new(&store);
    for n in 0..5_000_u64 {
        accounts
            .execute(&(n % 3).to_string(), BankCommand::Deposit(1))
            .await
            .unwrap();
    }

    let view = View::follow(&store, Balances::default());
    let sum = || view.read(|balances| balances.accounts.values().sum::<u64>());
    assert_eq!(sum(), 0);
    view.ready(SOON).await.unwrap();
    assert_eq!(sum(), 5_000);
}

#[tokio::test(start_paused = true)]
async fn read_after_waits_for_the_history_of_other_streams() {
    let link = Link::default();
    let mut history = NewEvents::new();
    history.add(&vec![Happened::Deposited(1); 5_000], None).unwrap();
    let bob = StreamId::new("account", "bob").unwrap();
    let old = link
        .store()
        .append(&bob, 0, &history)
        .now_or_never()
        .unwrap()
        .unwrap()
        .position;

    // Each process assigns names to shards in its own way.
    let shard_of = |key: &String| {
        let stream = StreamId::new("account", key).unwrap();
        Memory::with_shards(16)
            .append(&stream, 0, &history)
            .now_or_never()
            .unwrap()
            .unwrap()
            .position
            .shard
    };
    let mut keys = (0..).map(|number| format!("ann{number}"));
    let written = link
        .deposit(&keys.find(|key| shard_of(key) != old.shard).unwrap())
        .await;
    assert_ne!(written.shard, old.shard);

    // The view sees the write after 100 ms, and all of the history after 500 ms.
    link.has_slow_reads.store(true, Ordering::Relaxed);
    let view = View::follow(&link, Balances::default());
    let total = async |within| view.read_after(written, within, |balances| balances.total).await;

    assert_eq!(total(SECOND / 4).await.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(total(SECOND).await.unwrap(), 5_001);

    // Once it is ready, it serves what it has seen, even during an outage.
    link.is_down.store(true, Ordering::Relaxed);
    assert_eq!(total(Duration::ZERO).await.unwrap(), 5_001);
}
