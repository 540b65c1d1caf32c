//! A transactional outbox: an order and its record commit together in PostgreSQL, and a relay copies the record to
//! another server. Usage: `outbox postgres://127.0.0.1 redis://127.0.0.1`.

#![expect(clippy::print_stdout, reason = "it is a command")]

use std::env;

use backends::{Backend, Config, Postgres};
use streams::{PostgresStream, Record, relay};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [database, target] = &arguments[..] else {
        return Err("usage: outbox DATABASE TARGET".into());
    };

    let postgres = Postgres::connect(&Config::parse(database)?).await?;
    let outbox = PostgresStream::open(postgres.clone(), "orders").await?;
    let mut connection = postgres.connection().await?;
    connection
        .batch_execute("CREATE TABLE IF NOT EXISTS example_orders (id bigserial PRIMARY KEY, cents bigint)")
        .await?;

    let tx = connection.transaction().await?;
    let row = tx
        .query_one(
            "INSERT INTO example_orders (cents) VALUES (500) RETURNING id",
            &[],
        )
        .await?;

    let order: i64 = row.get(0);
    let record = Record::new(r#"{"cents": 500}"#).with_key(format!("order-{order}"));
    outbox.enqueue_in(&tx, &[record]).await?;
    tx.commit().await?;

    // In a service, run this in its own task. Any number of processes may run it.
    println!("order-{order} is stored; copying records to {target} until Ctrl-C");
    let topic = streams::open(&Backend::open(target).await?, "orders").await?;
    relay(&outbox, "relay", &topic, streams::shutdown_signal()).await?;
    Ok(())
}
