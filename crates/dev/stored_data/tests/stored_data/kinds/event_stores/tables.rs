//! A read model in tables, in the same directory as its events.

use backends::{
    Disk,
    rusqlite_0_39::rusqlite::{self, Connection},
};
use cqrs::{Aggregates, Checkpoint, DiskStore, Recorded, TableError, TableProjection, Tables};

use super::{Account, Booking, Command, POISON};
use crate::{
    Result,
    time::{DEADLINE, until},
};

/// The balance and the number of events of each account.
struct Balances {
    is_stored: bool,
}

/// Follows the events up to `end`.
pub(super) async fn write(disk: &Disk, end: &Checkpoint) -> Result {
    let store = DiskStore::open(disk, "bank").await?;
    let tables = Tables::follow(&store, Balances { is_stored: false }).await?;
    until("the tables have all events", async || {
        tables.status().seen.covers(end)
    })
    .await?;

    assert_eq!(tables.status().parked, 1);
    Ok(())
}

/// Runs after the checks of the aggregate and the reactor, whose events the tables have to catch up with.
pub(super) async fn check(disk: &Disk) -> Result {
    assert_eq!(
        rows(disk).await?,
        ["alice 2100 6", "bank 9 9", "bob 30 2", "carol 1 1"]
    );

    let store = DiskStore::open(disk, "bank").await?;
    let tables = Tables::follow(&store, Balances { is_stored: true }).await?;
    let parked = tables.parked();
    assert_eq!(
        parked.first().map(|(stream, _)| stream.as_str()),
        Some("account-carol")
    );

    let accounts = Aggregates::<Account, _>::new(&store);
    let deposit = accounts.execute("bob", Command::Deposit(1)).await.unwrap();
    tables.wait(deposit.position, DEADLINE).await?;
    assert_eq!(
        rows(disk).await?,
        ["alice 0 7", "bank 12 12", "bob 31 3", "carol 1 1"]
    );
    Ok(())
}

async fn rows(disk: &Disk) -> Result<Vec<String>> {
    let rows = disk.read("rows", |connection| {
        let query = "SELECT account || ' ' || cents || ' ' || events FROM balances ORDER BY account";
        connection
            .prepare(query)?
            .query_map([], |row| row.get(0))?
            .collect()
    });
    Ok(rows.await?)
}

impl TableProjection for Balances {
    const NAME: &'static str = "balances";
    const VERSION: u32 = 7;

    fn create(&self, connection: &Connection) -> rusqlite::Result<()> {
        assert!(!self.is_stored, "the stored tables are rebuilt");
        connection.execute_batch(
            "CREATE TABLE balances (account TEXT PRIMARY KEY, cents INTEGER, events INTEGER) STRICT",
        )
    }

    fn apply(&self, connection: &Connection, event: &Recorded<'_>) -> std::result::Result<(), TableError> {
        if event.category() != "account" {
            return Ok(());
        }

        let cents = match event.decode()? {
            Booking::Deposited { cents: POISON } => return Err("cursed".into()),
            Booking::Deposited { cents } => cents,
            Booking::Withdrawn { cents } => -cents,
        };
        let upsert = "INSERT INTO balances VALUES (?1, ?2, 1) \
                      ON CONFLICT DO UPDATE SET cents = cents + ?2, events = events + 1";
        connection.execute(upsert, (event.key(), cents))?;
        Ok(())
    }
}
