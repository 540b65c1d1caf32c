//! Keeps a read model in your own PostgreSQL table: `read_model postgres://HOST/DATABASE`.
//! Keep the table in the same database as the events, so that a restore rolls both back together.
//!
//! Needs `cqrs` (features `json`, `tokio-postgres-0_7`), `anyhow`, `serde` (`derive`) and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{convert::Infallible, env, time::Duration};

use anyhow::Context;
use cqrs::connection::{Config, Postgres};
use cqrs::{
    Aggregate, Aggregates, Backend, CommandIds, ErrorKind, EventHandler, HandlerResult, Reactor, Recorded,
};
use serde::{Deserialize, Serialize};

const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS balances (account text PRIMARY KEY, cents int8, version int8)";

/// A reactor repeats events after a crash or a timeout, so each row stores the version of its last event.
const ADD: &str = "INSERT INTO balances VALUES ($1, $2, $3) ON CONFLICT (account) DO UPDATE
    SET cents = balances.cents + $2, version = $3 WHERE balances.version < $3";

/// Holds a pool, because a single connection would stay broken after a restart of the server.
struct Balances(Postgres);

impl EventHandler for Balances {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        if event.category() == Account::CATEGORY {
            let AccountEvent::Deposited { cents } = event.decode()?;
            let version = i64::try_from(event.version())?;

            let connection = self.0.connection().await?;
            connection.execute(ADD, &[&event.key(), &cents, &version]).await?;
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let url = env::args().nth(1).context("usage: read_model POSTGRES_URL")?;
    let store = cqrs::open(&Backend::open(&url).await?, "bank").await?;
    let pool = Postgres::connect(&Config::parse(&url)?).await?;
    pool.connection().await?.batch_execute(CREATE).await?;

    // A new table needs the old events too. Each call takes one of the pool's 16 connections, so leave some for requests.
    let builder = Reactor::builder("balances").start_at_beginning().max_calls(4);
    let reactor = builder.start(&store, &store, Balances(pool.clone())).await?;

    // Stands in for your request handlers. The table lags behind, so wait before you read your own write.
    let done = Aggregates::<Account, _>::new(&store).execute("ann", 500).await?;
    reactor.wait(done.position, Duration::from_secs(30)).await?;
    let select = "SELECT cents FROM balances WHERE account = $1";
    let row = pool.connection().await?.query_one(select, &[&"ann"]).await?;
    println!("ann has {} cents", row.try_get::<_, i64>(0)?);

    // In a service, keep the reactor until `SIGTERM`, because dropping it stops it. A `Timeout` is normal in a
    // deployment: the next process gets the unfinished events.
    match reactor.close().await {
        Err(error) if error.kind() == ErrorKind::Timeout => println!("some events are unfinished: {error}"),
        result => result?,
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
enum AccountEvent {
    Deposited { cents: i64 },
}

cqrs::json_event!(AccountEvent { Deposited = "deposited" 1 });

/// Stands in for your aggregate.
#[derive(Clone, Default)]
struct Account;

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = i64;
    type Event = AccountEvent;
    type Error = Infallible;

    fn handle(&self, &cents: &i64) -> Result<Vec<AccountEvent>, Infallible> {
        Ok(vec![AccountEvent::Deposited { cents }])
    }

    fn apply(&mut self, _: &AccountEvent) {}
}
