//! A step of a saga with `sqlx`: the payment, the mark of the step and a record for other services commit
//! together. `cargo run --manifest-path examples/sqlx/Cargo.toml -- postgres://127.0.0.1/postgres`

use std::{env, error::Error};

use saga::tokio_postgres_0_7::PostgresBarrier;
use sqlx::PgPool;
use streams::{Consumer, Options, PostgresStream};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::args()
        .nth(1)
        .ok_or("usage: sqlx_example postgres://HOST/DATABASE")?;
    let pool = PgPool::connect(&url).await?;

    // In a service, these are part of the migrations: `patterns migration saga-barrier streams` prints them.
    for migration in [
        PostgresBarrier::migration("patterns"),
        PostgresStream::migration("patterns"),
    ] {
        sqlx::raw_sql(&migration).execute(&pool).await?;
    }

    let own = "CREATE TABLE IF NOT EXISTS example_payments (id bigserial PRIMARY KEY, saga text, cents int8)";
    sqlx::raw_sql(own).execute(&pool).await?;
    let postgres = backends::Postgres::connect(&backends::Config::parse(&url)?).await?;
    let payments = PostgresStream::open(postgres, "example_payments").await?;
    let mails = Consumer::join(&payments, "mails", Options::new()).await?;

    let saga = format!("order-{}", std::process::id());
    let payment = charge(&pool, &saga, 500).await?;

    // The response was lost, so the saga repeats the step.
    let again = charge(&pool, &saga, 500).await?;
    println!("{saga} is paid by payment {payment}; asked again, by payment {again}");

    for record in mails.take(1).await? {
        println!("to be mailed: {}", String::from_utf8_lossy(record.payload()));
        mails.ack(&record);
    }
    Ok(mails.close().await?)
}

/// Charges an order once, however often it is called, and returns the payment.
async fn charge(pool: &PgPool, saga: &str, cents: i64) -> Result<i64, Box<dyn Error>> {
    let mut tx = pool.begin().await?;
    let answer: Option<String> = sqlx::query_scalar("SELECT patterns.saga_act1('bank', $1, 'charge')")
        .bind(saga)
        .fetch_one(&mut *tx)
        .await?;

    match answer.as_deref() {
        None => {}
        Some("") => return Err("the step was undone before it came".into()),
        // It was applied before.
        Some(payment) => return Ok(payment.parse()?),
    }

    let payment: i64 =
        sqlx::query_scalar("INSERT INTO example_payments (saga, cents) VALUES ($1, $2) RETURNING id")
            .bind(saga)
            .bind(cents)
            .fetch_one(&mut *tx)
            .await?;

    sqlx::query("SELECT patterns.saga_acted1('bank', $1, 'charge', $2)")
        .bind(saga)
        .bind(payment.to_string())
        .execute(&mut *tx)
        .await?;

    // Consumers get the record only if this transaction commits.
    sqlx::query("SELECT patterns.stream_append1('example_payments', $1, $2)")
        .bind(saga.as_bytes())
        .bind(format!("{saga} is paid by payment {payment}").into_bytes())
        .execute(&mut *tx)
        .await?;

    tx.commit().await?;
    Ok(payment)
}
