//! Step 7 of the tutorial: tests of the service's own code, each in a new database.

#![cfg(test)]

use backends::{Backend, Config, HandlerResult, Postgres};
use sqlx::{ConnectOptions, PgPool};
use streams::jobs::Jobs;

use crate::{
    billing::Billing,
    orders::{Bill, place},
};

#[sqlx::test]
async fn a_committed_order_is_queued_and_billed_once(pool: PgPool) -> HandlerResult {
    let url = pool.connect_options().to_url_lossy();
    let postgres = Postgres::connect(&Config::parse(url.as_str())?).await?;
    let jobs = Jobs::open(&Backend::from(postgres.clone()), "shop").await?;

    let mut tx = pool.begin().await?;
    place(&mut tx, &jobs, 1).await?;
    tx.rollback().await?;
    assert_eq!(jobs.counts::<Bill>().await?.waiting, 0);

    let mut tx = pool.begin().await?;
    let order = place(&mut tx, &jobs, 1).await?.ok_or("no such product")?;
    tx.commit().await?;
    assert_eq!(jobs.counts::<Bill>().await?.waiting, 1);

    let billing = Billing::open(pool.clone(), postgres).await?;
    billing.bill(order).await?;
    billing.bill(order).await?;
    let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM invoices");
    assert_eq!(count.fetch_one(&pool).await?, 1);
    Ok(())
}
