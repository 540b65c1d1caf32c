//! Several limits on one server.

use rate_limiter::{
    Algorithm, Limit, RateLimiter, Store,
    backend::{BatchStore, Request},
};

use super::load::{Outcome, connect, granted, limit, redis};

/// Each limit has its own state, on a single connection.
pub(crate) async fn limits_on_one_server_do_not_mix(program: &str) -> Outcome {
    let server = &super::start(program)?;
    let connection = redis(&server.url()).await?;
    let limiter =
        |quota: &str| RateLimiter::new(rate_limiter::RedisStore::new(connection.clone()), limit(quota));

    let logins = limiter("5/h");
    let calls = limiter("1000/min");

    let mut sums = (0, 0);
    for _ in 0..100 {
        sums.0 += u32::from(calls.allow::<bool>("alice").await?);
        sums.1 += u32::from(logins.allow::<bool>("alice").await?);
    }

    assert_eq!(sums, (100, 5));
    calls.close().await?;
    assert!(!logins.allow("alice").await?, "whose store was not closed");
    Ok(())
}

/// The first request continues with the state that a release without named limits has stored.
pub(crate) async fn state_without_a_name_is_taken_over(program: &str) -> Outcome {
    let server = &super::start(program)?;
    let store = connect(&server.url()).await?;
    for key in ["alice", "a{b}c", "{}", "}{"] {
        let limit = limit("10/day");
        // Without a name, as in that release.
        assert_eq!(
            store
                .decide(key.as_bytes(), &limit, Request::Take(4), None)
                .await?
                .taken,
            4
        );

        let limiter = RateLimiter::new(connect(&server.url()).await?, limit.clone());
        assert_eq!(
            granted(limiter.store(), key.as_bytes(), limiter.limit()).await,
            6,
            "{key}"
        );

        assert_eq!(
            store
                .decide(key.as_bytes(), &limit, Request::TakeUpTo(10), None)
                .await?
                .taken,
            6,
            "its own state"
        );

        assert_eq!(
            granted(&store, key.as_bytes(), &limit.named("api")).await,
            0,
            "{key} with a name"
        );
    }

    taken_over_in_one_call(&store).await
}

/// Among many keys of one call, only the last has a state of an earlier release.
async fn taken_over_in_one_call(store: &impl BatchStore) -> Outcome {
    let unnamed = limit("10/day");
    let mut limiter = RateLimiter::new((), unnamed.clone());
    let without_slots = limiter.limit().clone();
    limiter.set_limit("10/day token-bucket and 1000/h".parse()?);

    let releases = [
        (&unnamed, &without_slots),
        (&unnamed, limiter.limit()),
        (&without_slots, limiter.limit()),
    ];
    for (index, (old, new)) in releases.into_iter().enumerate() {
        let keys = ["new", "also new", "old"].map(|key| format!("{key} {index}"));
        let _ = store
            .decide(keys[2].as_bytes(), old, Request::Take(4), None)
            .await?;

        let requests = keys.each_ref().map(|key| (key.as_bytes(), Request::TakeUpTo(10)));
        let mut taken = Vec::new();
        for result in store.decide_many(new, &requests).await {
            taken.push(result?.taken);
        }
        assert_eq!(taken, [10, 10, 6], "release {index}");
    }

    Ok(())
}

/// The name of the store begins the keys of the service.
pub(crate) async fn keys_of_the_service_are_left_alone(program: &str) -> Outcome {
    let server = &super::start(program)?;
    server.command(&["HSET", "user:1", "mail", "ann@example.com"])?;
    server.command(&["SET", "user:2", "ann"])?;
    server.command(&["SET", "user:3", "1b3f5a7c9e1b3f5a7c"])?;

    let store = rate_limiter::open(&backends::Backend::open(&server.url()).await?, "user:").await?;
    let log = Limit::new(Algorithm::SlidingWindowLog, "2/day".parse()?)?;

    for limit in [
        limit("2/day"),
        limit("2/day").named("api"),
        Limit::all_of([log.clone()])?,
        log.named("log"),
    ] {
        let limiter = RateLimiter::new(store.clone(), limit);
        for key in ["1", "2", "3"] {
            assert_eq!(
                granted(limiter.store(), key.as_bytes(), limiter.limit()).await,
                2,
                "{key}"
            );
        }
    }

    Ok(())
}

/// With only the documented permissions, on a server without loaded scripts.
pub(crate) async fn a_user_with_the_rights_of_a_limiter_needs_no_others(program: &str) -> Outcome {
    let server = &super::start(program)?;
    let rights = "on >secret ~rl:* +ping +eval +evalsha +script|load +time +get +set +getrange +setrange +exists +pexpire +del +copy";
    let words: Vec<_> = ["ACL", "SETUSER", "app"]
        .into_iter()
        .chain(rights.split(' '))
        .collect();

    server.command(&words)?;
    let store = connect(&format!("redis://app:secret@{}", server.addr())).await?;

    let mut limits = Vec::new();
    for algorithm in Algorithm::ALL {
        limits.push(Limit::new(algorithm, "3/day".parse()?)?.named("own"));
    }

    limits.push(Limit::all_of([limit("3/day"), limit("2/h")])?);

    for (index, limit) in limits.into_iter().enumerate() {
        let key = format!("k{index}");
        let other = format!("other{index}");
        let taken = store
            .decide(key.as_bytes(), &limit, Request::TakeUpTo(2), None)
            .await?;
        store.refund(key.as_bytes(), &limit, 1, taken.at).await?;

        assert!(
            store
                .decide(key.as_bytes(), &limit, Request::Peek(1), None)
                .await?
                .decision
                .is_allowed(),
            "{limit:?}"
        );

        let both = [&key, &other].map(|key| (key.as_bytes(), Request::Take(1)));
        for response in store.decide_many(&limit, &both).await {
            assert!(response?.decision.is_allowed(), "{limit:?}");
        }
    }

    Ok(())
}
