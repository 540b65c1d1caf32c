//! What is particular to a semaphore on PostgreSQL: its pool, its plans, and the function of earlier releases.

use std::time::Duration;

use backends::{__private::postgres::migration, Storage};
use rate_limiter::{Backend, Semaphore};
use testkit::{Backend as Server, PostgresServer, Test, Trials, block_on_threads, tests};
use tokio::time::timeout;

use super::{DEADLINE, Fixture, HOUR, KEY, Outcome, assert_denied, is_ready, start_waiting};

pub(super) fn trials() -> Trials {
    let shared = tests![|test, url| block_on_threads(2, test(Fixture::new(url)))?;
        borrowers_of_the_pool_cost_no_permit_its_lease,
    ];
    let own = tests![|test, program| block_on_threads(2, test(start(program)?))?;
        a_plan_for_the_empty_table_does_not_scan_it,
        an_earlier_release_shares_the_permits,
    ];

    shared
        .on(Server::Postgres, Test::setup())
        .and(own.on(Server::Postgres, Test::setup().at(PostgresServer::find())))
        .into()
}

fn start(program: &str) -> Outcome<PostgresServer> {
    Ok(PostgresServer::start(
        program,
        &["fsync=off"],
        "host all all 127.0.0.1/32 trust",
    )?)
}

/// The call with which every release takes a permit of `key` in the semaphore `calls`, whose limit is 2.
fn take_in_sql(key: &str, id: &str) -> String {
    format!(
        "patterns.semaphore_exchange1('calls', ARRAY[{key}::bytea], '{{1}}', '{{3}}', ARRAY[decode(md5({id}), 'hex')], '{{2}}', '{{3600000}}')"
    )
}

async fn borrowers_of_the_pool_cost_no_permit_its_lease(fixture: Fixture) -> Outcome {
    const LEASE: Duration = Duration::from_secs(4);
    const POOL: usize = 4;

    let separator = if fixture.url.contains('?') { '&' } else { '?' };
    let backend = Backend::open(&format!(
        "{}{separator}max_connections={POOL}&timeout=60s",
        fixture.url
    ))
    .await?;
    let Storage::Postgres(postgres) = &backend.storages()[0] else {
        return Err("it is no PostgreSQL".into());
    };
    let one = Semaphore::open(&backend, &fixture.name, 2).await?.lease(LEASE)?;
    let other = fixture.process(2).await?;

    let (permit, of_other) = (one.try_acquire(KEY).await?, other.try_acquire(KEY).await?);
    let unrelated = one.try_acquire("tenant-8").await?;

    // All that the pool lends is borrowed, and one more borrower waits. So does a poll for the key of the permit.
    let mut borrowed = Vec::new();
    for _ in 1..POOL {
        borrowed.push(postgres.connection().await?);
    }
    let mut last_borrower = Box::pin(postgres.connection());
    assert!(!is_ready(last_borrower.as_mut()));
    let waiter = start_waiting(&one);

    assert_denied(other.acquire(KEY, LEASE + LEASE / 8).await);
    assert!(!is_ready(permit.lost()));
    timeout(DEADLINE / 2, unrelated.release()).await??;

    drop((last_borrower, borrowed));
    assert_eq!(one.held(KEY).await?, 2);
    of_other.release().await?;
    waiter.await?.release().await?;
    Ok(permit.release().await?)
}

async fn a_plan_for_the_empty_table_does_not_scan_it(server: PostgresServer) -> Outcome {
    server.sql(&Semaphore::postgres_migration("patterns"))?;
    server.sql("VACUUM ANALYZE")?;

    // This session has none of our settings, like one behind a pooler.
    let take = take_in_sql("n::text", "n::text");
    let counts = server.sql(&format!(
        "SELECT count(*) FROM generate_series(1, 200) n, {take};
        SELECT seq_scan FROM pg_stat_xact_user_tables WHERE relname = 'semaphores1'"
    ))?;
    assert_eq!(counts.split_whitespace().collect::<Vec<_>>(), ["200", "0"]);
    Ok(())
}

async fn an_earlier_release_shares_the_permits(server: PostgresServer) -> Outcome {
    let first_step = include_str!("../../../src/semaphore/semaphores1.sql");
    let earlier_migration = migration("patterns", "semaphore", &[first_step]);
    let take = |id| server.sql(&format!("SELECT {}", take_in_sql(&format!("'{KEY}'"), id)));

    server.sql(&earlier_migration)?;
    assert_eq!(take("'before'")?.trim(), "{1,1}");

    let backend = Backend::open(&server.url()).await?;
    let semaphore = Semaphore::open(&backend, "calls", 2).await?.lease(HOUR)?;
    let permit = semaphore.try_acquire(KEY).await?;
    assert_denied(semaphore.try_acquire(KEY).await);

    server.sql(&earlier_migration)?;
    assert_eq!(take("'after'")?.trim(), "{2,0}");
    permit.release().await?;
    assert_eq!(take("'after'")?.trim(), "{2,2}");
    Ok(())
}
