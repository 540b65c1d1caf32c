//! A semaphore whose requests or replies are lost, whose server fails, and the round trips that it takes.

use std::{
    assert_matches,
    net::{SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use rate_limiter::{Backend, RateLimiter, Refusal, Retry, Semaphore};
use testkit::{
    Backend as Server, Direction, FaultProxy, PostgresServer, RedisServer, RoundTrips, Test, Trials,
    block_on, block_on_threads, fast_forward, tests,
};
use tokio::{task::JoinSet, time::Instant};

use super::{
    DEADLINE, Fixture, HOUR, KEY, Outcome, assert_denied, is_ready, on_single_servers, start_waiting, take,
    until, until_held,
};

pub(super) fn trials() -> Trials {
    let proxied = tests![|test, url| block_on_threads(2, test(Fixture::new(url)))?;
        a_lost_reply_of_an_acquire_leaks_nothing,
        a_release_that_fails_is_repeated,
        a_holder_that_is_cut_off_counts_its_lease_from_its_request,
        a_short_outage_fails_calls_and_loses_no_permit,
        acquiring_and_releasing_take_one_round_trip_each,
        waiters_share_a_few_polls,
        waiters_do_not_poll_while_their_process_holds_all_permits,
    ];
    let with_paused_clock = tests![|test, url| block_on(test(Fixture::new(url)))?;
        calls_for_many_keys_do_not_wait_in_turn_for_a_silent_server,
    ];
    let own_redis = tests![|test, program| block_on_threads(2, test(program))?;
        the_documented_permissions_are_enough,
        a_full_server_grants_renews_and_releases_permits,
    ];
    let own_postgres = tests![|test, program| block_on_threads(2, test(program))?;
        only_a_semaphore_creates_its_table_and_permits_survive_a_crash,
    ];

    on_single_servers(proxied)
        .and(on_single_servers(with_paused_clock))
        .and(own_redis.on_own_redis(Test::setup))
        .and(own_postgres.on(Server::Postgres, Test::setup().at(PostgresServer::find())))
        .into()
}

impl Fixture {
    /// The host and the port in the URL.
    fn authority(&self) -> &str {
        let rest = self.url.split_once("://").map_or("", |(_, rest)| rest);
        let with_login = rest.split(['/', '?']).next().unwrap_or_default();
        with_login.rsplit('@').next().unwrap_or_default()
    }

    pub(super) fn addr(&self) -> Outcome<SocketAddr> {
        Ok(self.authority().to_socket_addrs()?.next().ok_or("no address")?)
    }

    /// Opens the semaphore through `proxy`. It has made a request, so that the next one needs no preparation.
    pub(super) async fn process_behind(&self, proxy: SocketAddr, limit: u32) -> Outcome<Semaphore> {
        let backend = Backend::open(&self.url.replace(self.authority(), &proxy.to_string())).await?;
        let semaphore = Semaphore::open(&backend, &self.name, limit).await?.lease(HOUR)?;
        semaphore.held(KEY).await?;
        Ok(semaphore)
    }
}

async fn a_lost_reply_of_an_acquire_leaks_nothing(fixture: Fixture) -> Outcome {
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let (one, other) = (
        fixture.process_behind(proxy.addr(), 1).await?,
        fixture.process(1).await?,
    );

    proxy.drop_bytes(Direction::ToClient);
    let call = tokio::spawn(async move { one.try_acquire(KEY).await });
    until_held(&other, 1).await?;
    proxy.heal();

    let refusal = call.await?.err().ok_or("it got a permit")?;
    assert_matches!(refusal, Refusal::Failed(_));
    assert_eq!(refusal.retry(), Retry::Safe);
    until_held(&other, 0).await
}

async fn a_release_that_fails_is_repeated(fixture: Fixture) -> Outcome {
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let (one, other) = (
        fixture.process_behind(proxy.addr(), 1).await?,
        fixture.process(1).await?,
    );

    // The request does not arrive.
    let permit = one.try_acquire(KEY).await?;
    proxy.refuse();
    proxy.cut();
    assert!(permit.release().await.is_err());
    assert_eq!(other.held(KEY).await?, 1);
    proxy.heal();
    until_held(&other, 0).await?;

    // The reply does not arrive, and the repetition finds another process's permit.
    until_held(&one, 0).await?;
    let permit = one.try_acquire(KEY).await?;
    proxy.drop_bytes(Direction::ToClient);
    let release = tokio::spawn(permit.release());
    let successor = other.acquire(KEY, DEADLINE).await?;
    proxy.heal();

    assert!(release.await?.is_err());
    until_held(&one, 1).await?;
    Ok(successor.release().await?)
}

async fn a_holder_that_is_cut_off_counts_its_lease_from_its_request(fixture: Fixture) -> Outcome {
    const LEASE: Duration = Duration::from_secs(5);
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let holder = fixture.process_behind(proxy.addr(), 1).await?.lease(LEASE)?;
    let other = fixture.process(1).await?;

    // The reply takes a fifth of the lease, and no renewal arrives.
    proxy.delay(Direction::ToClient, HOUR);
    let call = tokio::spawn(async move { holder.try_acquire(KEY).await });
    until_held(&other, 1).await?;
    assert_denied(other.acquire(KEY, LEASE / 5).await);
    proxy.delay(Direction::ToServer, HOUR);
    proxy.delay(Direction::ToClient, Duration::ZERO);
    let permit = call.await??;

    let successor = other.acquire(KEY, DEADLINE).await?;
    assert!(is_ready(permit.lost()));
    Ok(successor.release().await?)
}

async fn a_short_outage_fails_calls_and_loses_no_permit(fixture: Fixture) -> Outcome {
    const LEASE: Duration = Duration::from_secs(10);
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let one = fixture.process_behind(proxy.addr(), 1).await?.lease(LEASE)?;
    let other = fixture.process(1).await?;

    let permit = one.try_acquire(KEY).await?;
    let waiters = [start_waiting(&one), start_waiting(&one)];
    proxy.refuse();
    proxy.cut();

    for waiter in waiters {
        assert_matches!(waiter.await, Err(Refusal::Failed(_)));
    }
    assert_matches!(one.try_acquire("other").await, Err(Refusal::Failed(_)));
    assert!(one.held(KEY).await.is_err());

    // A renewal falls into the outage.
    assert_denied(other.acquire(KEY, LEASE / 4).await);
    proxy.heal();
    assert_denied(other.acquire(KEY, LEASE - LEASE / 4).await);
    assert!(!is_ready(permit.lost()));
    Ok(permit.release().await?)
}

async fn calls_for_many_keys_do_not_wait_in_turn_for_a_silent_server(fixture: Fixture) -> Outcome {
    const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let semaphore = fixture.process_behind(proxy.addr(), 1).await?;
    proxy.black_hole();

    let (results, elapsed) = fast_forward(async {
        let start = Instant::now();
        let mut calls = JoinSet::new();
        // Several times as many keys as can be in flight.
        for key in 0..20_000_u32 {
            let semaphore = semaphore.clone();
            calls.spawn(async move { semaphore.try_acquire(key.to_be_bytes()).await });
        }
        (calls.join_all().await, start.elapsed())
    })
    .await;

    assert!(elapsed < 3 * DEFAULT_TIMEOUT, "{elapsed:?}");
    for result in results {
        assert_matches!(result, Err(Refusal::Failed(error)) if error.retry() == Retry::Safe);
    }
    Ok(())
}

async fn acquiring_and_releasing_take_one_round_trip_each(fixture: Fixture) -> Outcome {
    let relay = RoundTrips::start(fixture.addr()?)?;
    let semaphore = fixture.process_behind(relay.addr(), 1).await?;

    let before = relay.count();
    semaphore.try_acquire(KEY).await?.release().await?;
    semaphore.acquire(KEY, DEADLINE).await?.release().await?;
    assert_eq!(relay.count() - before, 4);
    Ok(())
}

async fn waiters_share_a_few_polls(fixture: Fixture) -> Outcome {
    let relay = RoundTrips::start(fixture.addr()?)?;
    let semaphore = fixture.process_behind(relay.addr(), 3).await?;
    let _permits = take(&fixture.process(3).await?, 3).await?;

    let (before, start) = (relay.count(), Instant::now());
    let _waiters: Vec<_> = (0..200).map(|_| start_waiting(&semaphore)).collect();
    assert_denied(semaphore.acquire(KEY, Duration::from_secs(2)).await);

    // The polls start at short intervals, and then slow down to five per second.
    let polls = u128::from(relay.count() - before);
    assert!(polls <= 25 + start.elapsed().as_millis() / 200, "{polls} polls");
    Ok(())
}

async fn waiters_do_not_poll_while_their_process_holds_all_permits(fixture: Fixture) -> Outcome {
    let relay = RoundTrips::start(fixture.addr()?)?;
    let semaphore = fixture.process_behind(relay.addr(), 2).await?;
    let mut permits = take(&semaphore, 2).await?;

    // One request joins the queue, and one leaves it.
    let before = relay.count();
    assert_denied(semaphore.acquire(KEY, Duration::from_millis(500)).await);
    let requests = relay.count() - before;
    assert!(requests <= 2, "{requests} requests");

    // The polls resume when a permit has gone to another process.
    let other = fixture.process(2).await?;
    let first = start_waiting(&other);
    other.held(KEY).await?;
    let second = start_waiting(&semaphore);
    semaphore.held(KEY).await?;

    drop(permits.pop());
    first.await?.release().await?;
    Ok(second.await?.release().await?)
}

async fn the_documented_permissions_are_enough(program: &str) -> Outcome {
    let page = include_str!("../../../../../docs/redis.md");
    let row = page
        .lines()
        .find(|line| line.starts_with("| semaphore |"))
        .ok_or("no row")?;
    let granted = row.replace("NAME", "calls");
    let granted = granted
        .split('`')
        .skip(1)
        .step_by(2)
        .flat_map(str::split_whitespace);

    let server = RedisServer::builder(program).start()?;
    let mut command = vec!["ACL", "SETUSER", "app", "on", ">s3cret", "+ping"];
    command.extend(granted);
    server.command(&command)?;

    let backend = Backend::open(&server.url().replace("://", "://app:s3cret@")).await?;
    let semaphore = Semaphore::open(&backend, "calls", 1).await?;
    Ok(semaphore.try_acquire(KEY).await?.release().await?)
}

async fn a_full_server_grants_renews_and_releases_permits(program: &str) -> Outcome {
    const LEASE: Duration = Duration::from_secs(4);
    let server = RedisServer::builder(program).start()?;
    let fixture = Fixture::new(&server.url());
    let (one, other) = (fixture.process(2).await?.lease(LEASE)?, fixture.process(2).await?);
    server.command(&["CONFIG", "SET", "maxmemory", "1"])?;

    let mut permits = take(&one, 2).await?;
    assert_denied(other.acquire(KEY, LEASE + LEASE / 8).await);
    assert!(permits.iter().all(|permit| !is_ready(permit.lost())));

    permits.remove(0).release().await?;
    assert_eq!(other.held(KEY).await?, 1);
    Ok(())
}

async fn only_a_semaphore_creates_its_table_and_permits_survive_a_crash(program: &str) -> Outcome {
    let mut server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let backend = Backend::open(&server.url()).await?;

    RateLimiter::open(&backend, "calls", "1/s").await?;
    assert_eq!(
        server
            .sql("SELECT to_regclass('patterns.semaphores1') IS NULL")?
            .trim(),
        "t"
    );

    let semaphore = Semaphore::open(&backend, "calls", 1).await?.lease(HOUR)?;
    let permit = semaphore.try_acquire(KEY).await?;
    server.kill()?;
    server.restart()?;

    until("the server is back", async || semaphore.held(KEY).await.is_ok()).await?;
    assert_denied(semaphore.try_acquire(KEY).await);
    Ok(permit.release().await?)
}
