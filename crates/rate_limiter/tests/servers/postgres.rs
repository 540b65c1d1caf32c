//! What the conformance suite does not cover: rows of earlier versions, and several processes.

use std::{cell::Cell, sync::Arc, time::Duration};

use backends::{__private::postgres::tokio_postgres::types::Type, Config, Postgres};
use rate_limiter::{Limit, PostgresStore, RateLimiter};
use testkit::{
    Backend, Direction, Failed, FaultProxy, PostgresServer, SplitMix64, Test, Trials, tests, unique,
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

pub(crate) fn trials() -> Trials {
    let shared = tests![|test, url| testkit::block_on_cores(test(url))?;
        long_keys_of_0_1_0_keep_their_rows,
        processes_share_their_quotas_exactly,
        a_sweep_deletes_only_idle_rows_and_waits_for_no_lock,
    ];
    let on_one_thread = tests![|test, url| testkit::block_on(test(url))?;
        a_wrong_estimate_of_the_time_refills_nothing,
    ];
    let own = tests![|test, program| testkit::block_on(test(program))?;
        a_busy_process_is_interrupted_only_for_a_caller_that_still_waits,
        usage_survives_a_crash,
        no_write_waits_for_a_standby,
    ];

    shared
        .on(Backend::Postgres, Test::setup())
        .and(on_one_thread.on(Backend::Postgres, Test::setup()))
        .and(own.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .into()
}

async fn open(url: &str, name: &str, limit: &str) -> Result<RateLimiter<PostgresStore>, Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    Ok(RateLimiter::new(
        PostgresStore::open(postgres, name).await?,
        limit.parse::<Limit>()?,
    ))
}

/// Each process has several batches in flight, whose keys overlap with those of the others in any order.
async fn processes_share_their_quotas_exactly(url: &str) -> Result<(), Failed> {
    const KEYS: usize = 40;
    let name = unique("limits");

    let mut callers = JoinSet::new();
    for process in 0..3 {
        let limiter = Arc::new(open(url, &name, "10/day token-bucket").await?);
        for caller in 0..8 {
            let limiter = Arc::clone(&limiter);
            let first_key = 13 * process + 5 * caller;

            callers.spawn(async move {
                let mut allowed = Vec::new();
                for key in (first_key..first_key + KEYS).map(|key| key % KEYS) {
                    if limiter.allow(key.to_string().as_str()).await? {
                        allowed.push(key);
                    }
                }
                Ok::<_, Failed>(allowed)
            });
        }
    }

    let mut counts = [0; KEYS];
    for allowed in callers.join_all().await {
        for key in allowed? {
            counts[key] += 1;
        }
    }
    assert_eq!(counts, [10; KEYS]);
    Ok(())
}

/// The busy process writes once per round trip, and so between each read and write of the slightly slower one.
async fn a_busy_process_is_interrupted_only_for_a_caller_that_still_waits(
    program: &str,
) -> Result<(), Failed> {
    const QUOTA: u64 = 100_000;

    // An interruption must not wait for the standby either.
    let server = start_without_standby(program).await?;
    let open_at = async |millis| {
        let proxy = FaultProxy::start(server.addr())?;
        let url = format!("postgres://{}?options=-c%20synchronous_commit%3Don", proxy.addr());
        let limiter = open(&url, "api", &format!("1/day burst {QUOTA}")).await?;
        proxy.delay(Direction::ToClient, Duration::from_millis(millis));
        Ok::<_, Failed>((limiter, proxy))
    };
    let (busy, _near) = open_at(20).await?;
    let (quiet, far) = open_at(30).await?;
    assert!(busy.allow("tenant").await?);

    let is_done = Cell::new(false);
    let keep_busy = async {
        let mut allowed = 1;
        while !is_done.get() {
            allowed += u64::from(busy.allow::<bool>("tenant").await?);
        }
        Ok::<_, Failed>(allowed)
    };
    let compete = async {
        // Only the statement that interrupts has this text.
        far.drop_from(Direction::ToServer, "l.at | 15");
        for _ in 0..10 {
            let _ = timeout(Duration::from_millis(100), quiet.allow::<bool>("tenant")).await;
        }
        assert_eq!(far.traffic().dropped, 0);

        far.delay(Direction::ToServer, Duration::ZERO);
        assert!(quiet.allow("tenant").await?);
        is_done.set(true);
        Ok(11)
    };

    let (first, second) = tokio::try_join!(keep_busy, compete)?;
    assert_eq!(busy.remaining("tenant").await?.tokens, QUOTA - first - second);
    Ok(())
}

/// Starts a server that has the limiter's table, and whose synchronous standby is missing.
async fn start_without_standby(program: &str) -> Result<PostgresServer, Failed> {
    let server = PostgresServer::start_without_its_standby(program)?;
    open(&server.url(), "api", "1/h").await?;
    Ok(server)
}

async fn usage_survives_a_crash(program: &str) -> Result<(), Failed> {
    let mut server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let limiter = open(&server.url(), "api", "1000/365day token-bucket").await?;
    assert!(limiter.acquire("ann", 900).await?.is_allowed());

    // This commit writes the log of earlier ones, as the server would within a second.
    server.sql("CREATE TABLE later ()")?;
    server.kill()?;
    server.restart()?;

    let limiter = open(&server.url(), "api", "1000/365day token-bucket").await?;
    assert_eq!(limiter.remaining("ann").await?.tokens, 100);
    Ok(())
}

async fn no_write_waits_for_a_standby(program: &str) -> Result<(), Failed> {
    let server = start_without_standby(program).await?;
    server.sql("INSERT INTO patterns.limits1 VALUES ('api', 'idle', 0, '', 0, 0)")?;

    // The first decision starts a sweep.
    let limiter = open(&server.synchronous_url(), "api", "5/h").await?;
    let writes = async {
        limiter.check("ann").await?;
        limiter.check("ann").await?;
        limiter.reset("ann").await
    };
    timeout(Duration::from_secs(20), writes).await??;

    // Others see a commit only after its wait for the standby.
    let postgres = Postgres::connect(&Config::parse(&server.url())?).await?;
    wait_until(
        &postgres,
        "SELECT count(*) = 0 FROM patterns.limits1 WHERE key = 'idle'",
    )
    .await
}

/// The clock of the process leaps by an hour, and that of the server does not.
async fn a_wrong_estimate_of_the_time_refills_nothing(url: &str) -> Result<(), Failed> {
    let limiter = open(url, &unique("limits"), "1/h").await?;
    assert!(limiter.allow("ann").await?);

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3_601)).await;
    tokio::time::resume();

    assert!(!limiter.allow("ann").await?);
    Ok(())
}

async fn connect_to_new_schema(url: &str) -> Result<(Postgres, String), Failed> {
    let schema = unique("limits").replace('-', "_");
    let separator = if url.contains('?') { '&' } else { '?' };
    let config = Config::parse(&format!("{url}{separator}schema={schema}"))?;
    Ok((Postgres::connect(&config).await?, schema))
}

async fn wait_until(postgres: &Postgres, condition: &str) -> Result<(), Failed> {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !postgres.query("wait", condition, &[]).await?[0].get::<_, bool>(0) {
        assert!(Instant::now() < deadline, "still false: {condition}");
    }
    Ok(())
}

/// The transaction stands for a batch of decisions. A sweep that waited for its lock could deadlock with it.
async fn a_sweep_deletes_only_idle_rows_and_waits_for_no_lock(url: &str) -> Result<(), Failed> {
    let (postgres, schema) = connect_to_new_schema(url).await?;
    let store = PostgresStore::open(postgres.clone(), "api").await?;
    let fill = "INSERT INTO patterns.limits1 (name, key, rule, state, at, fresh)
        SELECT CASE n WHEN 1 THEN 'other' ELSE 'api' END, '', n, '', 0, CASE n WHEN 2 THEN 9e18 ELSE 0 END
        FROM generate_series(1, 101000) n";
    postgres.query("fill", fill, &[]).await?;

    let mut connection = postgres.connection().await?;
    let batch = connection.transaction().await?;
    let lock = "UPDATE patterns.limits1 SET at = 1 WHERE rule = 3";
    postgres.query_in(&batch, "lock", lock, &[]).await?;

    // The first decision starts a sweep.
    let limiter = RateLimiter::new(store, "1/h".parse::<Limit>()?);
    assert!(limiter.allow("ann").await?);

    let only_three_are_left =
        "SELECT array_agg(rule ORDER BY rule) = '{1,2,3}' FROM patterns.limits1 WHERE key = ''";
    wait_until(&postgres, only_three_are_left).await?;

    batch.rollback().await?;
    Ok(connection
        .batch_execute(&format!("DROP SCHEMA {schema} CASCADE"))
        .await?)
}

async fn long_keys_of_0_1_0_keep_their_rows(url: &str) -> Result<(), Failed> {
    let (postgres, schema) = connect_to_new_schema(url).await?;
    let limit = Limit::token_bucket("2/h".parse()?)?;

    // One key just fits, and one fits because it compresses well.
    let mut random = SplitMix64(1);
    let keys = [
        (0..2_600).map(|_| random.bits() as u8).collect(),
        vec![b'a'; 20_000],
    ];

    // The functions of 0.1.0, under a store that takes them for current.
    postgres
        .migrate(
            "rate_limiter",
            &[
                include_str!("../../src/postgres/limits1.sql"),
                "",
                include_str!("../../src/postgres/limits3.sql"),
                "",
            ],
        )
        .await?;

    let former = RateLimiter::new(PostgresStore::open(postgres.clone(), "api").await?, limit.clone());
    for key in &keys {
        assert!(former.allow(&key[..]).await?);
    }

    let connection = postgres.connection().await?;
    connection
        .batch_execute(&format!(
            "UPDATE {schema}.format1 SET steps = 1; DROP FUNCTION {schema}.limits_exchange1"
        ))
        .await?;
    connection
        .batch_execute(&PostgresStore::migration(&schema))
        .await?;

    let current = RateLimiter::new(PostgresStore::open(postgres.clone(), "api").await?, limit);
    for key in &keys {
        assert!(current.allow(&key[..]).await?);
        assert!(!former.allow(&key[..]).await?);

        let sql = "SELECT FROM patterns.limits1 WHERE key = $1";
        assert_eq!(postgres.query("find", sql, &[(key, Type::BYTEA)]).await?.len(), 1);
    }

    Ok(connection
        .batch_execute(&format!("DROP SCHEMA {schema} CASCADE"))
        .await?)
}
