//! Step 5 of the tutorial: a worker that writes one invoice for each order.

use std::time::Duration;

use backends::Postgres;
use sqlx::PgPool;
use streams::{
    Delivery, HandlerResult, Options,
    inbox::{Id, PostgresInbox},
    jobs::Jobs,
};
use tokio_util::sync::CancellationToken;

use crate::orders::Bill;

#[derive(Clone)]
pub struct Billing {
    pool: PgPool,
    inbox: PostgresInbox,
}

impl Billing {
    pub async fn open(pool: PgPool, postgres: Postgres) -> backends::Result<Self> {
        // A duplicate that arrives later than this counts as a new job.
        let retention = Duration::from_hours(30 * 24);
        let inbox = PostgresInbox::open(postgres, "billing", retention).await?;
        Ok(Self { pool, inbox })
    }

    pub async fn run(self, jobs: Jobs, stop: CancellationToken) -> backends::Result<()> {
        // If the worker fails, this stops the server too.
        let _guard = stop.clone().drop_guard();

        // Each job takes one of the 10 connections of the sqlx pool, so leave some for requests.
        let options = Options::new().parallel(4);
        jobs.worker()
            .on_with(options, move |job, delivery| self.clone().handle(job, delivery))
            .run_until(stop.cancelled())
            .await
    }

    async fn handle(self, Bill { order }: Bill, delivery: Delivery) -> HandlerResult {
        tracing::info!(order, attempt = delivery.attempt(), "billing");

        // Stands in for slow work, such as rendering a PDF. Keep that outside the transaction.
        tokio::time::sleep(Duration::from_secs(3)).await;

        let is_new = self.bill(order).await?;
        tracing::info!(order, is_new, "billed");
        Ok(())
    }

    /// Writes the invoice. Returns `false` if the order was billed before.
    pub async fn bill(&self, order: i64) -> HandlerResult<bool> {
        let id = Id::from_text(&format!("order-{order}"));
        let insert = sqlx::query("INSERT INTO invoices (order_id) VALUES ($1)").bind(order);

        let mut tx = self.pool.begin().await?;

        // A cancelled job keeps its connection until its statement ends, so a locked table could use up the pool.
        // Do not set this limit on the pool, because that also runs the migrations.
        let time_limit = sqlx::query("SET LOCAL statement_timeout = '10s'");
        time_limit.execute(&mut *tx).await?;

        let once = self.inbox.once_tx(&mut tx, id, |tx| async move {
            insert.execute(&mut **tx).await?;
            Ok((tx, ()))
        });

        let is_new = once.await?.is_some();
        tx.commit().await?;
        Ok(is_new)
    }
}
