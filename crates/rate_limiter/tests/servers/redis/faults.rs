//! The cases, each of which has its own servers.

use std::{sync::Arc, time::Duration};

use rate_limiter::{
    RateLimiter, Store,
    backend::{BatchStore, Request},
    fallback::{Fallback, OnOutage},
};
use testkit::{FaultProxy, RedisServer};
use tokio::time::Instant;

use self::load::{Load, Outcome, Totals, connect, granted, limit, taken};

pub(crate) mod batches;
pub(crate) mod concurrent;
pub(crate) mod durability;
pub(crate) mod failover;
pub(crate) mod layer;
mod load;
pub(crate) mod names;
pub(crate) mod processes;
pub(crate) mod slot;
pub(crate) mod waits;

/// Starts a server that has each write on disk before it replies.
fn start(program: &str) -> std::io::Result<RedisServer> {
    RedisServer::builder(program)
        .arg("--appendfsync")
        .arg("always")
        .start()
}

pub(crate) async fn decisions_go_on_while_the_server_is_killed_in_time(program: &str) -> Outcome {
    let mut server = start(program)?;
    goes_on(&server.url(), || server.kill(), OnOutage::Deny).await
}

pub(crate) async fn decisions_go_on_while_the_server_is_frozen_in_time(program: &str) -> Outcome {
    let server = start(program)?;
    let result = goes_on(&server.url(), || server.freeze(), OnOutage::Allow).await;
    server.thaw()?;
    result
}

pub(crate) async fn decisions_go_on_while_no_server_answers_in_time(program: &str) -> Outcome {
    let server = start(program)?;
    let proxy = FaultProxy::start(server.addr())?;
    let url = format!("redis://{}", proxy.addr());

    let fault = || {
        proxy.cut();
        proxy.accept_only();
        Ok(())
    };

    goes_on(&url, fault, OnOutage::Local { fraction: 0.5 }).await
}

pub(crate) async fn a_killed_server_comes_back_with_what_it_persisted(program: &str) -> Outcome {
    let server = &mut start(program)?;
    let limit = limit("100000/day burst 100000");
    let load = Load::start(&Arc::new(connect(&server.url()).await?), "loaded", &limit);
    load.until(|load| load.granted() > 200).await;
    server.kill()?;
    load.until(|load| load.failed() > 0).await;
    server.restart()?;

    let before = load.granted();
    load.until(|load| load.granted() > before + 200).await;
    let Totals { granted, failed, .. } = load.stop().await;

    // Every write was on disk before its reply, so everything that was granted is taken. Failed requests may
    // be taken as well.
    let taken = taken(&connect(&server.url()).await?, b"loaded", &limit).await?;
    assert!(
        taken + 10 >= granted && taken <= granted + failed + 1,
        "{taken} taken, {granted} granted, {failed} failed"
    );
    Ok(())
}

pub(crate) async fn a_flushed_script_is_not_noticed(program: &str) -> Outcome {
    let server = &start(program)?;
    let limit = limit("1000000/day");
    let store = Arc::new(connect(&server.url()).await?);
    let load = Load::start(&store, "loaded", &limit);
    let flusher = backends::Redis::connect(&backends::Config::parse(&server.url())?).await?;

    let mut connection = flusher.connection()?;
    for round in 1..=20 {
        redis::cmd("SCRIPT")
            .arg("FLUSH")
            .query_async::<()>(&mut connection)
            .await?;

        let keys = [&b"a"[..], b"b", b"c"].map(|key| (key, Request::Take(1)));
        for response in store.decide_many(&limit, &keys).await {
            assert!(response?.decision.is_allowed());
        }
        load.until(|load| load.granted() > round * 50).await;
    }

    assert_eq!(load.stop().await.failed, 0, "callers noticed");
    Ok(())
}

pub(crate) async fn many_decisions_at_once_are_exact(program: &str) -> Outcome {
    let server = &start(program)?;
    let limiter = RateLimiter::new(connect(&server.url()).await?, limit("1/day burst 3"));
    let keys: Vec<String> = (0..5_000).map(|index| format!("{{}}{}", index % 1_000)).collect();
    let decisions = limiter.acquire_many(&keys, 1).await;
    let allowed: Vec<bool> = decisions
        .into_iter()
        .map(|decision| Ok(decision?.is_allowed()))
        .collect::<Result<_, backends::Error>>()?;

    // Each of a thousand keys was requested five times, in order.
    assert!(allowed[..3_000].iter().all(|allowed| *allowed) && !allowed[3_000..].contains(&true));

    assert!(
        limiter
            .acquire_many(&keys[..2], 0)
            .await
            .iter()
            .all(Result::is_err)
    );

    // A key that holds something else fails alone, and requests for different costs may be mixed.
    let store = connect(&server.url()).await?;
    server.command(&["RPUSH", "rl:a list", "1"])?;

    let asks = [
        (&b"x"[..], 1),
        (b"x", 1),
        (b"a list", 1),
        (b"x", 1),
        (b"y", 2),
        (b"z", 4),
        (b"x", 1),
    ];

    let asks = asks.map(|(key, cost)| (key, Request::Take(cost)));
    let answers = store.decide_many(&limit("1/day burst 3"), &asks).await;
    let taken: Vec<_> = answers
        .iter()
        .map(|response| response.as_ref().ok().map(|response| response.taken))
        .collect();

    assert_eq!(taken[..2], [Some(1); 2]);
    assert_eq!(taken[2], None);
    assert_eq!(taken[4..6], [Some(2), Some(0)]);

    assert_eq!(
        taken[3].unwrap_or(0) + taken[6].unwrap_or(0),
        1,
        "the last token: {taken:?}"
    );

    Ok(())
}

/// Decisions go on while the server is unavailable. `tests/it/fallback.rs` tests their deadline on a paused
/// clock.
async fn goes_on(url: &str, fault: impl FnOnce() -> std::io::Result<()>, on_error: OnOutage) -> Outcome {
    let limit = limit("1/day burst 100");
    let store = Fallback::builder(on_error).build(connect(url).await?)?;

    // On a busy machine, even a healthy server misses the deadline now and then.
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        assert!(Instant::now() < deadline, "the server never answered in time");
        let before = store.stats().decided_here;
        let _ = store.decide(b"before", &limit, Request::Take(1), None).await?;

        if store.stats().decided_here == before {
            break;
        }
        tokio::task::yield_now().await;
    }

    let before = store.stats().decided_here;
    fault()?;
    let mut longest = Duration::ZERO;

    let mut allowed = 0;
    for _ in 0..2_000 {
        let start = Instant::now();
        let response = store.decide(b"during", &limit, Request::Take(1), None).await?;
        longest = longest.max(start.elapsed());
        allowed += u64::from(response.decision.is_allowed());
    }

    let expected = match on_error {
        OnOutage::Allow => 2_000,
        OnOutage::Deny => 0,
        OnOutage::Local { .. } => 50,
    };

    assert_eq!(allowed, expected, "{on_error:?}");
    assert!(store.stats().is_down && store.stats().decided_here > before + 1_990);

    // No decision waits for the timeout of the connection.
    assert!(longest < Duration::from_secs(1), "{longest:?}");
    Ok(())
}

pub(crate) async fn there_is_no_burst_when_the_server_is_back(program: &str) -> Outcome {
    let server = &mut start(program)?;
    let limit = limit("1/day burst 100");

    // With the default deadline, one slow write to disk would count as a second outage and end the count early.
    let store = Fallback::builder(OnOutage::Local { fraction: 0.5 })
        .deadline(Duration::from_secs(10))
        .build(connect(&server.url()).await?)?;
    server.kill()?;

    assert_eq!(
        granted(&store, b"k", &limit).await,
        50,
        "half of it is enforced here"
    );

    // The server has lost its state, which was empty.
    server.restart()?;
    let deadline = Instant::now() + Duration::from_secs(20);

    let mut more = 0;
    while store.stats().is_down {
        assert!(Instant::now() < deadline, "the server was not found again");
        more += u64::from(
            store
                .decide(b"k", &limit, Request::Take(1), None)
                .await?
                .decision
                .is_allowed(),
        );
        let _ = store.decide(b"other", &limit, Request::Peek(1), None).await?;
        tokio::task::yield_now().await;
    }

    more += granted(&store, b"k", &limit).await;
    assert_eq!(more, 50, "what was granted here is not granted again");
    Ok(())
}
