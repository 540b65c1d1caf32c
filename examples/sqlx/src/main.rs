//! A step of a saga with `sqlx`: the payment, the mark of the step and a record for other services commit
//! together. `cargo run --manifest-path examples/sqlx/Cargo.toml -- postgres://127.0.0.1/postgres`

use std::env;

use backends::{Config, HandlerResult, Postgres};
use saga::{Key, PostgresBarrier};
use sqlx::PgPool;
use streams::{Consumer, Options, PostgresStream, Record};

struct Bank {
    pool: PgPool,
    barrier: PostgresBarrier,
    payments: PostgresStream,
}

#[tokio::main]
async fn main() -> HandlerResult {
    let url = env::args()
        .nth(1)
        .ok_or("usage: sqlx_example postgres://HOST/DATABASE")?;
    let pool = PgPool::connect(&url).await?;
    let table =
        "CREATE TABLE IF NOT EXISTS example_payments (id bigserial PRIMARY KEY, saga text, cents int8)";
    sqlx::raw_sql(table).execute(&pool).await?;

    // The patterns have a pool of their own, and create their tables when you open them.
    let postgres = Postgres::connect(&Config::parse(&url)?).await?;
    let bank = Bank {
        pool,
        barrier: PostgresBarrier::open(postgres.clone(), "bank").await?,
        payments: PostgresStream::open(postgres, "example_payments").await?,
    };
    let mails = Consumer::join(&bank.payments, "mails", Options::new()).await?;

    // In a step of a saga, you get this from `call.key()`.
    let saga = format!("order-{}", std::process::id());
    let key = Key {
        saga: &saga,
        step: "charge",
        is_undo: false,
    };
    let payment = bank.charge(key, 500).await?;

    // The response was lost, so the saga repeats the step.
    let again = bank.charge(key, 500).await?;
    println!("{saga} is paid by payment {payment}; asked again, by payment {again}");

    // A later step has failed, so the saga undoes this one.
    bank.refund(Key { is_undo: true, ..key }).await?;

    for _ in 0..2 {
        for record in mails.take(1).await? {
            println!("to be mailed: {}", String::from_utf8_lossy(record.payload()));
            mails.ack(&record);
        }
    }
    Ok(mails.close().await?)
}

impl Bank {
    /// Charges an order once, however often it is called, and returns the payment.
    async fn charge(&self, key: Key<'_>, cents: i64) -> HandlerResult<i64> {
        let mut tx = self.pool.begin().await?;
        let charge = self.barrier.act_tx(&mut tx, key, |tx| async move {
            let sql = "INSERT INTO example_payments (saga, cents) VALUES ($1, $2) RETURNING id";
            let insert = sqlx::query_scalar(sql).bind(key.saga).bind(cents);
            let payment: i64 = insert.fetch_one(&mut **tx).await?;

            // Consumers get the record only if this transaction commits.
            let record = mail(key, &format!("is paid by payment {payment}"));
            self.payments.enqueue_tx(tx, &[record]).await?;
            Ok((tx, payment))
        });

        let payment = charge.await?;
        tx.commit().await?;
        Ok(payment)
    }

    /// Refunds the order's payment once, if there is one. A charge that arrives later is refused.
    async fn refund(&self, key: Key<'_>) -> HandlerResult {
        let mut tx = self.pool.begin().await?;
        let refund = self.barrier.undo_tx(&mut tx, key, |tx, payment: i64| async move {
            let sql = "INSERT INTO example_payments (saga, cents)
                       SELECT saga, -cents FROM example_payments WHERE id = $1";
            sqlx::query(sql).bind(payment).execute(&mut **tx).await?;

            self.payments.enqueue_tx(tx, &[mail(key, "is refunded")]).await?;
            Ok(tx)
        });

        refund.await?;
        Ok(tx.commit().await?)
    }
}

fn mail(key: Key<'_>, news: &str) -> Record {
    Record::new(format!("{} {news}", key.saga)).with_key(key.saga.to_owned())
}
