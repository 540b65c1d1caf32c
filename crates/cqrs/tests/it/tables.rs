//! Read models in SQL tables.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::sync_channel,
    },
    time::Duration,
};

use backends::{__private::disk::rusqlite, Disk};
use cqrs::{
    Aggregates, Checkpoint, DiskStore, ErrorKind, NewEvents, Recorded, StreamId, TableError, TableProjection,
    Tables, View,
};
use rusqlite::Connection;
use testkit::Scratch;

use crate::bank::{Account, Balances, BankCommand, Happened, SOON};

/// The balances of accounts. `V` is the version of the tables.
#[derive(Default)]
pub(crate) struct Rows<const V: u32> {
    /// If set, deposits of 13 fail after they have changed a row.
    pub(crate) is_cursed: Arc<AtomicBool>,
}

impl<const V: u32> TableProjection for Rows<V> {
    const NAME: &'static str = "balances";
    const VERSION: u32 = V;

    fn create(&self, connection: &Connection) -> rusqlite::Result<()> {
        connection.execute_batch(
            "DROP TABLE IF EXISTS balances;
            CREATE TABLE balances (account TEXT PRIMARY KEY, balance INTEGER NOT NULL, events INTEGER NOT NULL) STRICT",
        )
    }

    fn apply(&self, connection: &Connection, event: &Recorded<'_>) -> Result<(), TableError> {
        if event.category() != "account" {
            return Ok(());
        }

        let change = match event.decode()? {
            Happened::Deposited(amount) => amount as i64,
            Happened::Withdrawn(amount) => -(amount as i64),
        };

        let sql = "INSERT INTO balances VALUES (?1, ?2, 1)
            ON CONFLICT DO UPDATE SET balance = balance + ?2, events = events + 1";
        connection
            .prepare_cached(sql)?
            .execute(rusqlite::params![event.key(), change])?;

        if change == 13 && self.is_cursed.load(Ordering::Relaxed) {
            Err("cursed".into())
        } else {
            Ok(())
        }
    }
}

/// Returns the balance and the number of events of each account.
pub(crate) async fn rows(disk: &Disk) -> Vec<(String, i64, i64)> {
    let read = disk.read("rows", |connection| {
        let mut rows =
            connection.prepare("SELECT account, balance, events FROM balances ORDER BY account")?;
        rows.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?
            .collect()
    });
    read.await.unwrap()
}

fn row(account: &str, balance: i64, events: i64) -> (String, i64, i64) {
    (account.to_owned(), balance, events)
}

#[tokio::test]
async fn tables_go_on_where_they_were_and_are_built_anew_in_another_version() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let store = DiskStore::open(&disk, "bank").await.unwrap();
    let accounts = Aggregates::<Account, _>::new(&store);

    let mut last = Checkpoint::default();
    for round in 1..=3 {
        let tables = Tables::follow(&store, Rows::<1>::default()).await.unwrap();
        for _ in 0..10 {
            last.advance(
                accounts
                    .execute("a", BankCommand::Deposit(2))
                    .await
                    .unwrap()
                    .position,
            );
        }
        tables.wait(last.clone(), SOON).await.unwrap();
        assert_eq!(rows(&disk).await, [row("a", 20 * round, 10 * round)]);
    }

    // The events of another store are not in these tables.
    let other = DiskStore::open(&disk, "another").await.unwrap();
    Aggregates::<Account, _>::new(&other)
        .execute("a", BankCommand::Deposit(5))
        .await
        .unwrap();

    let tables = Tables::follow(&store, Rows::<2>::default()).await.unwrap();
    tables.wait(last, SOON).await.unwrap();
    assert_eq!(rows(&disk).await, [row("a", 60, 30)]);
}

#[tokio::test]
async fn an_event_that_fails_leaves_nothing_in_the_tables_and_parks_its_stream() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let store = DiskStore::open(&disk, "bank").await.unwrap();
    let accounts = Aggregates::<Account, _>::new(&store);
    let is_cursed = Arc::new(AtomicBool::new(true));

    let tables = Tables::follow(
        &store,
        Rows::<1> {
            is_cursed: Arc::clone(&is_cursed),
        },
    )
    .await
    .unwrap();

    for amount in [1, 13, 2] {
        accounts.execute("a", BankCommand::Deposit(amount)).await.unwrap();
    }

    let last = accounts
        .execute("b", BankCommand::Deposit(7))
        .await
        .unwrap()
        .position;
    tables.wait(last, SOON).await.unwrap();
    assert_eq!(rows(&disk).await, [row("a", 1, 1), row("b", 7, 1)]);
    drop(tables);

    // The stream is still parked after a restart.
    let tables = Tables::follow(
        &store,
        Rows::<1> {
            is_cursed: Arc::clone(&is_cursed),
        },
    )
    .await
    .unwrap();

    assert_eq!(tables.replay().await.unwrap(), 1);
    let a = accounts.current("a").await.unwrap().position;
    assert_eq!(tables.wait(a, SOON).await.unwrap_err().kind(), ErrorKind::Corrupt);
    is_cursed.store(false, Ordering::Relaxed);
    assert_eq!(tables.replay().await.unwrap(), 0);
    assert_eq!(rows(&disk).await, [row("a", 16, 3), row("b", 7, 1)]);

    // A release that can apply the event does so when it starts.
    is_cursed.store(true, Ordering::Relaxed);
    let b = accounts
        .execute("b", BankCommand::Deposit(13))
        .await
        .unwrap()
        .position;
    assert_eq!(tables.wait(b, SOON).await.unwrap_err().kind(), ErrorKind::Corrupt);
    drop(tables);

    let tables = Tables::follow(&store, Rows::<1>::default()).await.unwrap();
    tables.wait(b, SOON).await.unwrap();
    assert_eq!(rows(&disk).await, [row("a", 16, 3), row("b", 20, 2)]);
}

/// A transaction with events is open for five seconds. Later appends follow it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_transaction_that_is_open_for_five_seconds_is_missed_by_no_reader() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let store = DiskStore::open(&disk, "bank").await.unwrap();
    let accounts = Aggregates::<Account, _>::new(&store);
    let tables = Tables::follow(&store, Rows::<1>::default()).await.unwrap();
    let view = View::follow(&store, Balances::default());

    let before = accounts
        .execute("before", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;

    let held = tokio::spawn({
        let disk = disk.clone();
        let store = store.clone();

        async move {
            let append = move |connection: &Connection| {
                let mut events = NewEvents::new();
                events.add(&[Happened::Deposited(1)], None).unwrap();
                let held =
                    store.append_in(connection, &StreamId::new("account", "held").unwrap(), 0, &events)?;
                let (_never, released) = sync_channel::<()>(1);
                let _ = released.recv_timeout(Duration::from_secs(5));

                Ok(held.unwrap())
            };

            disk.write("held", append).await.unwrap()
        }
    });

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

    view.wait(before, SOON).await.unwrap();
    let mut all = Checkpoint::from(held.await.unwrap().position);
    for other in others {
        all.advance(other.await.unwrap().position);
    }

    tables.wait(all.clone(), SOON).await.unwrap();
    assert_eq!(rows(&disk).await.len(), 102);
    view.wait(all, SOON).await.unwrap();
    assert_eq!(
        view.read(|balances| (balances.events, balances.accounts["held"])),
        (102, 1)
    );
}
