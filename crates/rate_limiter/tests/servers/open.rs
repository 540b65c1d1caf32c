//! One limit on every storage, which is chosen by a string alone.

use std::time::Duration;

use backends::{Backend, Storage, conformance::names_separate};
use rate_limiter::{Limit, Plan, Quota, RateLimiter, Store, backend::Request};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        // Another crate may have enabled directories.
        (Server::Disk, Storage::COMPILED.contains(&"disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];

    on_storages(
        "a_limit_applies_where_the_text_says",
        &storages,
        async |text: &str| limits(text).await,
    )
    .and(on_storages("names_separate", &storages, async |text: &str| {
        names(text).await
    }))
    .and(on_storages(
        "a_clone_resets_a_key",
        &storages,
        async |text: &str| reset(text).await,
    ))
    .and(on_storages(
        "a_grant_reports_each_part",
        &storages,
        async |text: &str| {
            let store = rate_limiter::open(&open_with_memory(text).await?, &unique("parts")).await?;
            reports_each_part(&store).await
        },
    ))
    .and(on_storages(
        "two_limits_under_one_name_both_hold",
        &storages,
        async |text: &str| two_limits(text).await,
    ))
    .and(on_storages(
        "a_directory_refuses_a_limit_of_a_day_unlike_a_safe_server",
        &storages,
        async |text: &str| long_limits(text).await,
    ))
    .into()
}

/// Opens the storage `text`, and accepts memory for what it cannot hold.
async fn open_with_memory(text: &str) -> Result<Backend, Failed> {
    match text {
        "memory:" => Ok(Backend::open(text).await?),
        _ => Ok(Backend::open(&format!("{text} memory:")).await?),
    }
}

async fn two_limits(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;

    for other in [
        "1000/h sliding-window-log",
        "1000/ms",
        "100/s and 1000/h fixed-window",
    ] {
        let name = unique("two");
        let strict = RateLimiter::open(&backend, &name, "5/h").await?;
        let generous = RateLimiter::open(&backend, &name, other).await?;

        let mut allowed = 0;
        for _ in 0..20 {
            allowed += u32::from(strict.allow::<bool>("ann").await?);
            generous.allow::<bool>("ann").await?;
        }
        assert_eq!(allowed, 5, "{other}");

        let edited = RateLimiter::open(&backend, &name, "4/h gcra").await?;
        assert!(!edited.allow("ann").await?, "an edited quota keeps the usage");
    }
    Ok(())
}

async fn long_limits(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let (name, is_directory) = (unique("long"), backend.storages()[0].name() == "disk");
    let hourly = RateLimiter::open(&backend, &name, "5/23h").await?;
    hourly.check("ann").await?;

    for limit in ["1/day", "10/s and 1000/month"] {
        let plan = Plan::counting("calls", "pro", limit.parse()?)?;
        let on_store = RateLimiter::new(rate_limiter::open(&backend, &name).await?, limit.parse()?);

        for error in [
            RateLimiter::open(&backend, &name, limit).await.err(),
            hourly.under(&plan).allow::<bool>("ann").await.err(),
            on_store.allow::<bool>("ann").await.err(),
        ] {
            assert_eq!(error.is_some(), is_directory, "{limit}: {error:?}");
            assert!(error.is_none_or(|error| error.to_string().contains("memory:")));
        }
    }

    backend.close().await?;
    let accepted = RateLimiter::open(&open_with_memory(text).await?, &name, "1000/month").await?;
    Ok(accepted.check("ben").await?)
}

pub(crate) async fn reports_each_part(store: &impl Store) -> Result<(), Failed> {
    let period = crate::period::long_period();
    let limit: Limit =
        format!("10/day token-bucket and 500/{period} fixed-window and 30/day sliding-window-log").parse()?;

    for (key, limit) in [("unnamed", limit.clone()), ("named", limit.named("api"))] {
        for (request, expected) in [
            (Request::Take(4), [6, 496, 26]),
            (Request::Peek(3), [6, 496, 26]),
            (Request::Take(4), [2, 492, 22]),
        ] {
            let mut parts = Vec::new();
            let _ = store
                .decide(key.as_bytes(), &limit, request, Some(&mut parts))
                .await?;

            let tokens: Vec<u64> = parts.iter().map(|part| part.tokens).collect();
            assert_eq!(tokens, expected, "{key}");
            assert_eq!(parts[2].reset_after.as_secs().div_ceil(60), 24 * 60, "{key}");
        }
    }
    Ok(())
}

async fn reset(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let limiter = RateLimiter::open(&backend, &unique("reset"), "1/h").await?;
    assert!(limiter.allow("ann").await? && !limiter.allow("ann").await?);

    let clone = limiter.clone();
    tokio::spawn(async move { clone.reset("ann").await }).await??;
    assert!(limiter.allow("ann").await? && !limiter.allow("ann").await?);
    Ok(())
}

async fn limits(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let allowed = async |name: String| {
        let backend = backend.clone();
        let allowed = tokio::spawn(async move {
            let limit = Limit::token_bucket(Quota::new(1, Duration::from_hours(1))?)?;
            let limiter = RateLimiter::new(rate_limiter::open(&backend, &name).await?, limit);
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(limiter.allow("ann").await?)
        });
        allowed.await?.map_err(|error| Failed::from(error.to_string()))
    };

    assert!(allowed(name.clone()).await?);
    assert!(!allowed(name.clone()).await?, "the same name has the same quotas");
    assert!(
        allowed(format!("{name}.other")).await?,
        "another name has quotas of its own"
    );
    Ok(())
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let limit = Limit::token_bucket("10/23h".parse()?)?;

    let visit = async |name: &str| {
        let limiter = RateLimiter::new(rate_limiter::open(&backend, name).await?, limit.clone());
        match limiter.acquire("ann", 1).await? {
            rate_limiter::Decision::Allowed { remaining, .. } => Ok(9 - remaining),
            _ => Ok(10),
        }
    };

    names_separate(&backend, &unique("names"), visit).await;
    Ok(())
}
