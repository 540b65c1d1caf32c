//! Quotas of a day or more on a server that would lose their usage.

use std::{io, mem, time::Duration};

use backends::{Backend, Config, Error, ErrorKind, Redis};
use http::Request as HttpRequest;
use rate_limiter::{
    Plan, RateLimiter, RedisStore, SharedLimiter,
    backend::Request,
    fallback::{Fallback, OnOutage},
    tower::RateLimitLayer,
};
use testkit::{Failed, RedisServer, eventually};
use tokio::{runtime::Handle, task::block_in_place};
use tower_layer::Layer as _;
use tower_service::Service as _;

use super::{
    layer::Hello,
    load::{LONG, Outcome, connect},
};

const MONTHLY: &str = "100/s and 1000/month";

pub(crate) async fn every_way_to_a_long_quota_checks_the_server(program: &str) -> Outcome {
    let server = RedisServer::builder(program).start()?;

    for (appendonly, policy, option, setting) in [
        ("no", "noeviction", "", Some("appendonly")),
        ("no", "volatile-lru", "?durable=false", None),
        ("yes", "volatile-lru", "", Some("maxmemory-policy")),
        ("yes", "noeviction", "", None),
    ] {
        server.command(&["CONFIG", "SET", "appendonly", appendonly])?;
        server.command(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", policy])?;
        let url = server.url() + option;

        for (limit, setting) in [(MONTHLY, setting), ("99/day gcra", setting), ("99/23h", None)] {
            for (way, error) in errors_of_each_way(&url, limit).await? {
                let case = format!("{way}, {limit}, {appendonly} {policy} {option}: {error:?}");
                assert_eq!(error.is_some(), setting.is_some(), "{case}");

                if let Some((error, setting)) = error.zip(setting) {
                    assert_eq!(error.kind(), ErrorKind::Config, "{case}");
                    assert!(error.to_string().contains(setting), "{case}");
                }
            }
        }

        let unchecked = Backend::open(&url).await?.unchecked();
        RateLimiter::open(&unchecked, "api", MONTHLY)
            .await?
            .check("ann")
            .await?;
    }
    Ok(())
}

pub(crate) async fn only_the_first_long_quota_costs_a_check(program: &str) -> Outcome {
    let server = RedisServer::builder(program).start()?;
    let backend = Backend::open(&server.url()).await?;
    let plan = Plan::counting("calls", "pro", MONTHLY.parse()?)?;

    // Counting the calls of `INFO` is one itself.
    let mut counted = server.calls("info")?;
    let mut has_read_settings = || {
        let before = mem::replace(&mut counted, server.calls("info")?);
        io::Result::Ok(counted > before + 1)
    };

    let limiter = RateLimiter::open(&backend, "api", "100/h").await?;
    limiter.check("ann").await?;
    assert!(!has_read_settings()?);

    for is_first in [true, false, false] {
        limiter.clone().under(&plan).check("ann").await?;
        assert_eq!(has_read_settings()?, is_first);
    }
    Ok(())
}

pub(crate) async fn a_refusal_outlasts_an_outage_and_ends_with_a_repair(program: &str) -> Outcome {
    let mut server = start_unsafe(program)?;
    let config = Config::parse(&server.url())?;
    server.kill()?;

    // The service starts while its server is down.
    let store = RedisStore::new(Redis::connect_later(&config)?);
    let store = Fallback::builder(OnOutage::Allow).deadline(LONG).build(store)?;
    let limiter = RateLimiter::new(store, "1000000/month".parse()?).into_shared();
    limiter.check("ann").await?;

    server.restart()?;
    wait_until(&limiter, "the server is refused", false);
    for _ in 0..10 {
        assert!(limiter.check("ann").await.is_err(), "a local decision");
    }

    server.command(&["CONFIG", "SET", "appendonly", "yes"])?;
    wait_until(&limiter, "the repair is noticed", true);
    Ok(())
}

pub(crate) async fn the_layer_does_not_hide_a_refusal(program: &str) -> Outcome {
    let server = start_unsafe(program)?;

    for (limit, status) in [(MONTHLY, 503), ("100/h", 200)] {
        let limiter = RateLimiter::new(connect(&server.url()).await?, limit.parse()?);
        let ann = |_: &HttpRequest<()>| Some("ann".to_owned());
        let layer = RateLimitLayer::builder(limiter.into_shared(), ann).build()?;

        let response = layer.layer(Hello).call(HttpRequest::new(())).await?;
        assert_eq!(response.status(), status, "{limit}");
    }
    Ok(())
}

fn start_unsafe(program: &str) -> io::Result<RedisServer> {
    RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()
}

/// Uses `text` as a limit in each way, on a store of its own. Returns the name of each way, and its error.
async fn errors_of_each_way(url: &str, text: &str) -> Result<Vec<(&'static str, Option<Error>)>, Failed> {
    let backend = Backend::open(url).await?;
    let plan = Plan::counting("calls", "pro", text.parse()?)?;
    let limit = plan.limit();

    let opened = RateLimiter::open(&backend, "api", text).await;
    let short = RateLimiter::open(&backend, "api", "100/s").await?;
    let typed = async || {
        connect(url)
            .await
            .map(|store| RateLimiter::new(store, limit.clone()))
    };
    let many = typed().await?.acquire_many(&["ann", "ben"], 1).await;

    let store = connect(url).await?;
    let acknowledged = store.decide_acknowledged(b"ann", limit, Request::Take(1), 0, Duration::ZERO);

    let fallback = Fallback::builder(OnOutage::Allow).deadline(LONG);
    let fallback = RateLimiter::new(fallback.build(connect(url).await?)?, limit.clone());

    Ok(vec![
        ("open", opened.err()),
        ("a plan", short.under(&plan).acquire("ann", 1).await.err()),
        ("new", typed().await?.acquire("ann", 1).await.err()),
        ("many keys", many.into_iter().find_map(Result::err)),
        ("acknowledged", acknowledged.await.err()),
        ("a fallback", fallback.acquire("ann", 1).await.err()),
        #[cfg(feature = "lease")]
        ("a lease", {
            let leased = rate_limiter::lease::Leased::builder().build(connect(url).await?)?;
            RateLimiter::new(leased, limit.clone())
                .acquire("ann", 1)
                .await
                .err()
        }),
    ])
}

fn wait_until(limiter: &SharedLimiter, what: &str, is_accepted: bool) {
    let holds = || Handle::current().block_on(limiter.check("ann")).is_ok() == is_accepted;
    block_in_place(|| eventually(LONG, what, holds));
}
