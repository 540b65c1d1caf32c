//! Runs a command and your own SQL in one transaction: `command_with_sql postgres://HOST/DATABASE`.
//! A withdrawal and its row in the table `payouts` commit together, and only once per request id.
//!
//! This costs more than `Aggregates::execute_once`, so use it only for commands that need it:
//!
//! - Each try makes two reads and has its own commit, which it shares with no other command.
//! - The state is not cached, so each try replays all events since this process last called `execute` or
//!   `execute_once` on the aggregate. If it never has, that is the whole stream.
//! - Concurrent commands on one aggregate conflict, and all but one start over.
//! - All other appends to the store wait for your SQL, and fail if that takes more than 2 s.
//!
//! Needs `cqrs` (features `json`, `tokio-postgres-0_7`), `anyhow`, `futures-util`, `serde` (`derive`) and
//! `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, time::Duration};

use anyhow::{Context, ensure};
use cqrs::connection::{Config, Postgres};
use cqrs::{Aggregate, Aggregates, AppendError, Appended, CommandId, ErrorKind, EventStore};
use cqrs::{NewEvents, PostgresStore, Retry, StreamId};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

const CREATE: &str = "CREATE TABLE IF NOT EXISTS payouts (wallet text, request text, cents int8, PRIMARY KEY (wallet, request))";
const INSERT: &str = "INSERT INTO payouts VALUES ($1, $2, $3)";

struct Bank {
    pool: Postgres,
    store: PostgresStore,
    wallets: Aggregates<Wallet, PostgresStore>,
}

impl Bank {
    /// The client chooses a new `request` id for each withdrawal. After a timeout or a lost connection, the
    /// withdrawal may have been committed, so the client has to repeat it with the same id.
    async fn withdraw(&self, wallet: &str, request: &str, cents: u32) -> anyhow::Result<Appended> {
        let tries = async {
            loop {
                if let Some(appended) = self.try_withdraw(wallet, request, cents).await? {
                    return Ok(appended);
                }
            }
        };
        timeout(Duration::from_secs(30), tries).await?
    }

    /// Returns `None` if another writer came first.
    async fn try_withdraw(
        &self,
        wallet: &str,
        request: &str,
        cents: u32,
    ) -> anyhow::Result<Option<Appended>> {
        let stream = StreamId::new(Wallet::CATEGORY, wallet)?;
        let id = CommandId::from_text(request);

        // Read before you take a connection. These reads need one too, so if 16 requests each held one of the
        // pool's 16 connections here, they would all wait for each other.
        let current = self.wallets.current(wallet).await?;

        // Look for the id after you read the state, and before you decide. Otherwise a repeated withdrawal could
        // be refused because its first copy has emptied the wallet.
        if let Some(first) = self.store.find(&stream, id).await? {
            return Ok(Some(first));
        }

        let decided = current.state.handle(&Command::Withdraw(cents));
        let decided = decided.map_err(anyhow::Error::msg)?;
        // The id is stored with the events, so without one, a repeated request would run your SQL again.
        ensure!(!decided.is_empty(), "the command has no events");
        let mut events = NewEvents::new();
        events.add(&decided, Some(id))?;

        // Returning without a commit rolls the transaction back.
        let mut connection = self.pool.connection().await?;
        let tx = connection.transaction().await?;

        // Append first, so that a concurrent copy of this request never reaches your SQL and its unique keys.
        let appended = match self.store.append_in(&tx, &stream, current.version, &events).await {
            Ok(appended) => appended,
            // The next try finds a repeated request by its id.
            Err(AppendError::Conflict { .. } | AppendError::Repeated { .. }) => return Ok(None),
            // This is how a conflict looks if your database's isolation level is above `READ COMMITTED`.
            Err(AppendError::Failed(error))
                if error.kind() == ErrorKind::Conflict && error.retry() == Retry::Safe =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };

        // Stands in for your SQL. Keep it short, and use only `tx`: call neither the store nor another service.
        tx.execute(INSERT, &[&wallet, &request, &i64::from(cents)])
            .await?;

        // If your SQL has ignored an error, `commit` rolls back and still returns `Ok`. This call fails instead.
        self.pool.verify_in(&tx).await?;
        tx.commit().await?;
        Ok(Some(appended))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let url = env::args()
        .nth(1)
        .context("usage: command_with_sql POSTGRES_URL")?;
    let pool = Postgres::connect(&Config::parse(&url)?).await?;
    pool.connection().await?.batch_execute(CREATE).await?;
    let store = PostgresStore::open(pool.clone(), "wallets").await?;
    let wallets = Aggregates::new(&store);
    let bank = Bank { pool, store, wallets };

    // Stands in for your request handlers: 20 withdrawals empty a wallet, and each arrives twice at once.
    let salary = CommandId::from_text("salary");
    bank.wallets
        .execute_once(salary, "ann", Command::Deposit(100))
        .await?;
    let requests: Vec<_> = (0..40).map(|number| format!("payout-{}", number / 2)).collect();
    let accepted = try_join_all(requests.iter().map(|request| bank.withdraw("ann", request, 5))).await?;
    println!("accepted {} requests", accepted.len());

    if let Err(error) = bank.withdraw("ann", "one-more", 5).await {
        println!("one more failed: {error}");
    }
    Ok(())
}

enum Command {
    Deposit(u32),
    Withdraw(u32),
}

#[derive(Serialize, Deserialize)]
enum WalletEvent {
    Deposited { cents: u32 },
    Withdrawn { cents: u32 },
}

cqrs::json_event!(WalletEvent { Deposited = "deposited" 1, Withdrawn = "withdrawn" 1 });

/// Stands in for your aggregate.
#[derive(Clone, Default)]
struct Wallet {
    cents: u64,
}

impl Aggregate for Wallet {
    const CATEGORY: &'static str = "wallet";
    type Command = Command;
    type Event = WalletEvent;
    type Error = &'static str;

    fn handle(&self, command: &Command) -> Result<Vec<WalletEvent>, &'static str> {
        match *command {
            Command::Deposit(cents) => Ok(vec![WalletEvent::Deposited { cents }]),
            Command::Withdraw(cents) if u64::from(cents) > self.cents => Err("not enough money"),
            Command::Withdraw(cents) => Ok(vec![WalletEvent::Withdrawn { cents }]),
        }
    }

    fn apply(&mut self, event: &WalletEvent) {
        match *event {
            WalletEvent::Deposited { cents } => self.cents += u64::from(cents),
            WalletEvent::Withdrawn { cents } => self.cents -= u64::from(cents),
        }
    }
}
