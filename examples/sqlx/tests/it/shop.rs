//! Checks what the tutorial promises of its service.

use backends::HandlerResult;
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, PgTransaction, raw_sql};
use streams::jobs::{Job, Jobs};

use crate::{
    connect, number,
    process::{Shop, eventually, response},
};

const ORDER: &str = "POST /products/1/orders";
const PRICE: &str = "GET /products/1/price";
const INVOICES: &str = "SELECT count(*) FROM invoices";
const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity
                       WHERE datname = current_database() AND wait_event_type = 'Lock'";

#[sqlx::test(migrations = false)]
async fn all_processes_share_the_quota_of_a_client(pool: PgPool) -> HandlerResult {
    let shops = [Shop::start(&pool).await?, Shop::start(&pool).await?];

    // The bucket refills meanwhile, so a few more than its 10 tokens may pass.
    let mut allowed = 0;
    while allowed < 20 && shops[allowed % 2].status("/products").await? == 200 {
        allowed += 1;
    }
    assert!((10..20).contains(&allowed), "{allowed} requests passed");

    // Each token takes a second, so only some of these find one.
    let mut statuses = Vec::new();
    for _ in 0..10 {
        statuses.push(shops[0].request(ORDER, "").await?.0);
        for path in ["/healthz", "/readyz", "/progress", "/products/1/price"] {
            assert_eq!(shops[0].status(path).await?, 200, "{path} has no quota");
        }
    }
    assert!(statuses.contains(&429), "{statuses:?}");
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_cached_price_changes_after_a_write_and_expires_in_other_processes(pool: PgPool) -> HandlerResult {
    let (writer, other) = (Shop::start(&pool).await?, Shop::start(&pool).await?);
    assert_eq!(writer.request(PRICE, "").await?, (200, "400".into()));
    assert_eq!(other.request(PRICE, "").await?, (200, "400".into()));

    assert_eq!(writer.request("PUT /products/1/price", "450").await?.0, 200);
    assert_eq!(writer.request(PRICE, "").await?.1, "450");
    assert_eq!(other.request(PRICE, "").await?.1, "400", "the price is cached");

    eventually("the old price expires", async || {
        Ok(other.request(PRICE, "").await?.1 == "450")
    })
    .await?;
    assert_eq!(writer.status("/products/2/price").await?, 404);
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn an_order_that_rolls_back_queues_nothing(pool: PgPool) -> HandlerResult {
    let mut shop = Shop::start(&pool).await?;

    // A deferred constraint fails at the commit, when the job has been enqueued.
    let constraint = "ALTER TABLE orders ADD UNIQUE (product_id) DEFERRABLE INITIALLY DEFERRED";
    raw_sql(constraint).execute(&pool).await?;
    assert_eq!(shop.request(ORDER, "").await?, (200, "1".into()));
    assert_eq!(shop.request(ORDER, "").await?, (500, String::new()));
    assert_eq!(shop.request("POST /products/2/orders", "").await?.0, 404);

    shop.wait_for_log("billing order=1").await?;
    let queued = sqlx::query_scalar::<_, i64>("SELECT (payload->>'order')::int8 FROM patterns.jobs");
    assert_eq!(queued.fetch_all(&pool).await?, [1]);
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_job_takes_effect_once_if_killed_before_and_after_its_commit(pool: PgPool) -> HandlerResult {
    // The first worker dies in its transaction, between the inbox's mark and the invoice.
    let mut shop = Shop::start(&pool).await?;
    let lock = block_invoices_and_order(&pool, &shop).await?;
    shop.stop("KILL").await?;
    end_blocked_sessions(&pool).await?;
    lock.rollback().await?;
    assert_eq!(number(&pool, INVOICES).await?, 0);

    // The second dies after its commit, before it can report that the job is done.
    let mut shop = Shop::start(&pool).await?;
    shop.wait_for_log("billing order=1").await?;
    let lock = hold(&pool, "LOCK patterns.job_rows1 IN EXCLUSIVE MODE").await?;
    assert_eq!(shop.wait_for_log("billed order=1 ").await?, "is_new=true");
    shop.stop("KILL").await?;
    end_blocked_sessions(&pool).await?;
    lock.rollback().await?;

    let mut shop = Shop::start(&pool).await?;
    let duplicate = shop.wait_for_log("billed order=1 ").await?;
    assert_eq!(number(&pool, INVOICES).await?, 1);
    assert_eq!(duplicate, "is_new=false");
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn sigterm_during_a_long_job_exits_with_0_and_hands_the_job_on(pool: PgPool) -> HandlerResult {
    let mut shop = Shop::start(&pool).await?;
    let lock = block_invoices_and_order(&pool, &shop).await?;

    assert_eq!(shop.stop("TERM").await?.code(), Some(0));
    shop.wait_for_log("stopped before some jobs were done").await?;
    lock.rollback().await?;

    // A job that ends within the time to drain is finished.
    let mut shop = Shop::start(&pool).await?;
    shop.wait_for_log("billing order=1").await?;
    assert_eq!(shop.stop("TERM").await?.code(), Some(0));
    assert_eq!(number(&pool, INVOICES).await?, 1);
    let done = "SELECT count(*) FROM patterns.jobs WHERE state = 'done'";
    assert_eq!(number(&pool, done).await?, 1);
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_job_that_waits_for_a_locked_table_frees_its_connection_before_its_retry(
    pool: PgPool,
) -> HandlerResult {
    let mut shop = Shop::start(&pool).await?;
    let lock = block_invoices_and_order(&pool, &shop).await?;
    let now = sqlx::query_scalar::<_, String>("SELECT now()::text");
    let blocked_at = now.fetch_one(&pool).await?;

    // If each attempt kept a connection, the worker would soon have the whole pool.
    shop.wait_for_log("billing order=1 attempt=2").await?;
    let first_attempt = format!("{BLOCKED} AND query_start < $1::timestamptz");
    let still_blocked = sqlx::query_scalar::<_, i64>(sqlx::AssertSqlSafe(first_attempt)).bind(blocked_at);
    assert_eq!(still_blocked.fetch_one(&pool).await?, 0);
    assert_eq!(shop.status("/products").await?, 200);
    assert_eq!(shop.status("/readyz").await?, 200);

    lock.rollback().await?;
    assert_eq!(shop.wait_for_log("billed order=1 ").await?, "is_new=true");
    assert_eq!(number(&pool, INVOICES).await?, 1);
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_peer_that_is_frozen_before_its_commit_blocks_no_other_order(pool: PgPool) -> HandlerResult {
    let (healthy, peer) = (Shop::start(&pool).await?, Shop::start(&pool).await?);
    wait_for_workers(&pool, 2).await?;

    // A deferred foreign key holds the peer's transaction open after it has stored its job.
    let setup = "ALTER TABLE orders ALTER CONSTRAINT orders_product_id_fkey DEFERRABLE INITIALLY DEFERRED;
                 INSERT INTO products (name, cents) VALUES ('coffee', 500)";
    raw_sql(setup).execute(&pool).await?;
    let lock = hold(&pool, "SELECT FROM products WHERE id = 2 FOR UPDATE").await?;
    let stalled = peer.send("POST /products/2/orders", "").await?;
    let committing = format!("{BLOCKED} AND query = 'COMMIT'");
    eventually("the commit hangs", async || {
        Ok(number(&pool, &committing).await? == 1)
    })
    .await?;
    peer.signal("STOP").await?;

    for _ in 0..3 {
        eventually("the quota allows an order", async || {
            Ok(healthy.request(ORDER, "").await?.0 == 200)
        })
        .await?;
    }
    eventually("the later orders are billed", async || {
        Ok(number(&pool, INVOICES).await? == 3)
    })
    .await?;

    // The peer's job commits after later jobs were handled, and must not be skipped.
    lock.rollback().await?;
    peer.signal("CONT").await?;
    assert_eq!(response(stalled).await?, (200, "1".into()));
    eventually("all orders are billed", async || {
        Ok(number(&pool, INVOICES).await? >= 4)
    })
    .await?;
    let billed = sqlx::query_scalar::<_, i64>("SELECT order_id FROM invoices ORDER BY order_id");
    assert_eq!(billed.fetch_all(&pool).await?, Vec::from_iter(1..=4));
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_job_that_cannot_be_parsed_waits_for_a_newer_worker(pool: PgPool) -> HandlerResult {
    #[derive(Serialize, Deserialize)]
    struct NewerBill {
        basket: i64,
    }

    impl Job for NewerBill {
        const KIND: &str = "bill";
    }

    let mut shop = Shop::start(&pool).await?;
    let jobs = Jobs::open(&connect(&pool).await?.into(), "shop").await?;
    jobs.push(&NewerBill { basket: 1 }).await?;

    shop.wait_for_log("a job cannot be parsed").await?;
    let waiting = "SELECT count(*) FROM patterns.jobs WHERE state = 'waiting' AND error IS NOT NULL";
    eventually("the job waits again", async || {
        Ok(number(&pool, waiting).await? == 1)
    })
    .await
}

#[sqlx::test(migrations = false)]
async fn jobs_that_keep_failing_fail_the_progress_check_but_not_readiness(pool: PgPool) -> HandlerResult {
    let shop = Shop::start(&pool).await?;
    let refuse = "ALTER TABLE invoices ADD CHECK (false)";
    raw_sql(refuse).execute(&pool).await?;
    assert_eq!(shop.request(ORDER, "").await?.0, 200);

    eventually("the check fails", async || {
        Ok(shop.status("/progress").await? == 503)
    })
    .await?;
    assert_eq!(shop.status("/readyz").await?, 200);
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn a_read_only_database_fails_readiness_but_not_liveness(pool: PgPool) -> HandlerResult {
    let shop = Shop::start(&pool).await?;
    wait_for_workers(&pool, 1).await?;
    assert_eq!(shop.status("/readyz").await?, 200);

    // The setting applies to new sessions, so end the old ones.
    let mut connection = pool.acquire().await?;
    let read_only = "DO $$ BEGIN
        EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database());
    END $$";
    let disconnect = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
                      WHERE datname = current_database() AND pid <> pg_backend_pid()";
    for sql in [read_only, disconnect] {
        raw_sql(sql).execute(&mut *connection).await?;
    }

    assert_eq!(shop.status("/readyz").await?, 503);
    assert_eq!(shop.status("/healthz").await?, 200);

    // The process applies the limit by itself.
    assert_eq!(shop.status("/products").await?, 200);
    let mut allowed = 1;
    while allowed < 30 && shop.status("/products").await? == 200 {
        allowed += 1;
    }
    assert!((10..30).contains(&allowed), "{allowed} requests passed");
    Ok(())
}

#[sqlx::test(migrations = false)]
async fn readiness_fails_while_the_sqlx_pool_is_exhausted(pool: PgPool) -> HandlerResult {
    let shop = Shop::start(&pool).await?;

    let lock = hold(&pool, "LOCK products IN EXCLUSIVE MODE").await?;
    let mut writes = Vec::new();
    for _ in 0..10 {
        writes.push(shop.send("PUT /products/1/price", "450").await?);
    }
    eventually("all connections hang", async || {
        Ok(number(&pool, BLOCKED).await? == 10)
    })
    .await?;
    assert_eq!(shop.status("/readyz").await?, 503);
    assert_eq!(shop.status("/healthz").await?, 200);

    lock.rollback().await?;
    for write in writes {
        assert_eq!(response(write).await?.0, 200);
    }
    assert_eq!(shop.status("/readyz").await?, 200);
    Ok(())
}

/// `PGAPPNAME`, which `Shop::start` sets, stands in for `PGSSLMODE` and the other variables.
#[sqlx::test(migrations = false)]
async fn the_pool_of_the_patterns_reads_the_environment(pool: PgPool) -> HandlerResult {
    let _shop = Shop::start(&pool).await?;

    let workers = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                   AND application_name = 'shop' AND query LIKE '%job_%'";
    eventually("the worker's connection has the name", async || {
        Ok(number(&pool, workers).await? > 0)
    })
    .await
}

/// A worker starts while its service already listens.
async fn wait_for_workers(pool: &PgPool, count: i64) -> HandlerResult {
    let idle = "SELECT coalesce(max(cardinality(idle)), 0)::int8 FROM patterns.job_heads1";
    eventually("the workers wait for jobs", async || {
        Ok(number(pool, idle).await? == count)
    })
    .await
}

/// Places an order whose job hangs in its transaction, until the returned transaction ends.
async fn block_invoices_and_order(pool: &PgPool, shop: &Shop) -> HandlerResult<PgTransaction<'static>> {
    let lock = hold(pool, "LOCK invoices IN EXCLUSIVE MODE").await?;
    assert_eq!(shop.request(ORDER, "").await?, (200, "1".into()));

    let blocked = format!("{BLOCKED} AND query LIKE 'INSERT INTO invoices%'");
    eventually("the job hangs", async || Ok(number(pool, &blocked).await? == 1)).await?;
    Ok(lock)
}

async fn hold(pool: &PgPool, lock: &'static str) -> HandlerResult<PgTransaction<'static>> {
    let mut tx = pool.begin().await?;
    raw_sql(lock).execute(&mut *tx).await?;
    Ok(tx)
}

/// The server would otherwise run a killed process's last statement once the lock is free.
async fn end_blocked_sessions(pool: &PgPool) -> HandlerResult {
    let sql = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
               WHERE datname = current_database() AND wait_event_type = 'Lock'";
    raw_sql(sql).execute(pool).await?;
    Ok(())
}
