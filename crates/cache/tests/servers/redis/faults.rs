//! Servers that are killed, lose their cached scripts, or are full.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    assert_matches,
    num::NonZeroU64,
    slice,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use cache::{
    Ack, ErrorKind, Floor, Retry, Store, Version,
    backend::{Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Refusal},
    redis::RedisStore,
};
use testkit::{Failed, RedisServer};
use tokio::time::Instant;

pub(crate) type Redis = RedisStore<String, String>;

pub(crate) const LONG: Duration = Duration::from_mins(1);

pub(crate) async fn connect(url: &str) -> Result<backends::Redis, Failed> {
    Ok(backends::Redis::connect(&backends::Config::parse(url)?).await?)
}

pub(crate) fn token(number: u64) -> LeaseToken {
    LeaseToken(NonZeroU64::new(number).unwrap())
}

pub(crate) fn lease_request(number: u64) -> LeaseRequest {
    LeaseRequest {
        token: token(number),
        ttl: LONG,
        seen: None,
    }
}

pub(crate) fn fill(value: &str, version: u64) -> Fill<String> {
    Fill {
        value: Some(value.to_owned()),
        version: Version::new(version).unwrap(),
        fresh: LONG,
        keep: LONG,
        load_time: Duration::from_millis(1),
    }
}

/// Loads, reads and invalidates keys of its own until told to stop. Returns the first error.
async fn load(store: &Redis, task: u64, stop: &AtomicBool, rounds: &AtomicU64) -> Result<(), cache::Error> {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let key = format!("{task}:{}", number % 10);
        let token = token(number);
        assert_eq!(
            store
                .lease(
                    &key,
                    LeaseRequest {
                        token,
                        ..lease_request(1)
                    }
                )
                .await?,
            LeaseResponse::Granted
        );
        assert_eq!(
            store.fill(&key, token, fill("v", number)).await?,
            FillResponse::Stored
        );
        assert_eq!(store.get(&key).await?.unwrap().version.get(), number);

        let floor = Floor::at(Version::new(number).unwrap());
        store.invalidate(&key, floor, LONG, Ack::None).await?;
        assert_eq!(store.get(&key).await?, None);
        store.release(&key, token).await?;
        store.put(&key, fill("v", number)).await?;
        store.remove(&key).await?;
        rounds.fetch_add(1, Ordering::Relaxed);
    }

    Ok(())
}

pub(crate) async fn a_flushed_script_is_not_noticed(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let store = Arc::new(Redis::new(connect(&server.url()).await?));
    let stop = Arc::new(AtomicBool::new(false));
    let rounds = Arc::new(AtomicU64::new(0));

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..4 {
        let store = Arc::clone(&store);
        let stop = Arc::clone(&stop);
        let rounds = Arc::clone(&rounds);
        tasks.spawn(async move { load(&store, task, &stop, &rounds).await });
    }

    let flusher = connect(&server.url()).await?;
    let mut connection = flusher.connection()?;
    let deadline = Instant::now() + LONG;

    for round in 1..=50 {
        redis::cmd("SCRIPT")
            .arg("FLUSH")
            .query_async::<()>(&mut connection)
            .await?;

        while rounds.load(Ordering::Relaxed) < round * 10 {
            assert!(
                Instant::now() < deadline && tasks.try_join_next().is_none(),
                "the load has stopped"
            );
            tokio::task::yield_now().await;
        }
    }

    stop.store(true, Ordering::Relaxed);
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(())
}

pub(crate) async fn a_fill_after_a_restart_that_forgot_is_refused(program: &str) -> Result<(), Failed> {
    restarted(program, false).await
}

pub(crate) async fn a_fill_after_a_restart_that_remembered_is_stored(program: &str) -> Result<(), Failed> {
    restarted(program, true).await
}

/// The server is killed between the lease and the fill. A fill without a server is an error.
async fn restarted(program: &str, remembers: bool) -> Result<(), Failed> {
    let builder = RedisServer::builder(program);
    let mut server = if remembers {
        builder
            .arg("--appendonly")
            .arg("yes")
            .arg("--appendfsync")
            .arg("always")
            .start()?
    } else {
        builder
            .arg("--appendonly")
            .arg("no")
            .arg("--save")
            .arg("")
            .start()?
    };

    let store = Redis::new(connect(&server.url()).await?);
    let key = "k".to_owned();
    store
        .invalidate(&key, Floor::at(Version::new(5).unwrap()), LONG, Ack::None)
        .await?;
    assert_eq!(store.lease(&key, lease_request(1)).await?, LeaseResponse::Granted);
    server.kill()?;

    let error = store.fill(&key, token(1), fill("v", 6)).await.unwrap_err();
    assert_matches!(
        error.kind(),
        ErrorKind::Unavailable | ErrorKind::Timeout,
        "{error}"
    );
    assert!(store.get(&key).await.is_err() && store.get_many(slice::from_ref(&key)).await[0].is_err());

    assert!(
        store
            .invalidate(&key, Floor::UNKNOWN, LONG, Ack::None)
            .await
            .is_err()
    );

    server.restart()?;
    let deadline = Instant::now() + LONG;

    let filled = loop {
        match store.fill(&key, token(1), fill("v", 6)).await {
            Ok(filled) => break filled,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    };

    if remembers {
        assert_eq!(filled, FillResponse::Stored);
        assert_eq!(store.get(&key).await?.unwrap().value.as_deref(), Some("v"));

        // The floor is restored as well, unless a fill has replaced it.
        let other = "other".to_owned();
        store
            .invalidate(&other, Floor::at(Version::new(5).unwrap()), LONG, Ack::None)
            .await?;
        server.kill()?;
        server.restart()?;

        while let Err(error) = store.lease(&other, lease_request(2)).await {
            assert!(Instant::now() < deadline, "{error}");
        }

        let filled = store.fill(&other, token(2), fill("v", 4)).await?;
        assert_eq!(filled, FillResponse::Refused(Refusal::Older));
    } else {
        assert_eq!(filled, FillResponse::Refused(Refusal::Revoked));
        assert_eq!(store.get(&key).await?, None);
        assert_eq!(store.lease(&key, lease_request(2)).await?, LeaseResponse::Granted);
    }

    Ok(())
}

/// `maxmemory` is reached and nothing may be evicted. Writes are refused, except those that remove content.
pub(crate) async fn a_server_without_memory_still_forgets_content(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let raw = connect(&server.url()).await?;
    let store = Redis::new(connect(&server.url()).await?);
    let key = "k".to_owned();
    let other = "other".to_owned();

    store.put(&key, fill("v", 1)).await?;
    assert_eq!(
        store.lease(&other, lease_request(1)).await?,
        LeaseResponse::Granted
    );

    let mut set = redis::cmd("CONFIG");
    set.arg("SET")
        .arg("maxmemory")
        .arg(1)
        .arg("maxmemory-policy")
        .arg("noeviction");

    set.query_async::<()>(&mut raw.connection()?).await?;
    let error = store.fill(&other, token(1), fill("v", 1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");

    assert_eq!(
        store
            .lease(&"third".to_owned(), lease_request(1))
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Overloaded
    );

    assert!(store.get(&key).await?.is_some());

    for key in [&key, &other] {
        store
            .invalidate(key, Floor::at(Version::new(2).unwrap()), LONG, Ack::None)
            .await?;
    }

    assert_eq!(store.get(&key).await?, None);
    let mut set = redis::cmd("CONFIG");
    set.arg("SET")
        .arg("maxmemory")
        .arg(0)
        .query_async::<()>(&mut raw.connection()?)
        .await?;

    let filled = store.fill(&other, token(1), fill("v", 9)).await?;
    assert_eq!(
        filled,
        FillResponse::Refused(Refusal::Revoked),
        "its lease went, too"
    );
    Ok(())
}

/// The ACL user has access to the keys of the cache, but not to its channel.
pub(crate) async fn a_user_that_may_not_publish_changes_nothing(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let raw = connect(&server.url()).await?;

    let mut user = redis::cmd("ACL");
    user.arg("SETUSER")
        .arg("cache")
        .arg("on")
        .arg(">secret")
        .arg("~cache:*")
        .arg("resetchannels")
        .arg("+@all");

    user.query_async::<()>(&mut raw.connection()?).await?;
    let url = format!("redis://cache:secret@{}", server.addr());
    let store = Redis::new(connect(&url).await?);
    let key = "k".to_owned();
    let floor = Floor::at(Version::new(1).unwrap());

    store.put(&key, fill("v", 1)).await?;
    let error = store.invalidate(&key, floor, LONG, Ack::None).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Never, "{error}");
    assert!(store.get(&key).await?.is_some());

    let silent = Redis::builder()
        .publish_invalidations(false)
        .build::<String, String>(connect(&url).await?);
    silent.invalidate(&key, floor, LONG, Ack::None).await?;
    assert_eq!(store.get(&key).await?, None);
    Ok(())
}

/// The ACL user has only the rights that the manual names, and the server has no cached scripts.
pub(crate) async fn a_user_with_the_rights_of_a_cache_needs_no_others(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let rights = "on >secret ~cache:* resetchannels &cache:* +ping +eval +evalsha +time +get +set +getrange +setrange +pexpire +del \
                  +unlink +publish +hello +subscribe +wait +scan";
    let words: Vec<_> = ["ACL", "SETUSER", "app"]
        .into_iter()
        .chain(rights.split_whitespace())
        .collect();

    server.command(&words)?;
    let store = Redis::new(connect(&format!("redis://app:secret@{}", server.addr())).await?);
    let key = "k".to_owned();
    let floor = Floor::at(Version::new(1).unwrap());
    assert_eq!(store.lease(&key, lease_request(1)).await?, LeaseResponse::Granted);
    assert!(store.renew(&key, token(1), LONG).await?);
    assert_eq!(
        store.fill(&key, token(1), fill("v", 1)).await?,
        FillResponse::Stored
    );
    assert!(store.get(&key).await?.is_some());
    assert_matches!(
        store.lease(&key, lease_request(2)).await?,
        LeaseResponse::Filled(_)
    );
    store.invalidate(&key, floor, LONG, Ack::Replicas(0)).await?;
    assert_eq!(store.lease(&key, lease_request(3)).await?, LeaseResponse::Granted);
    store.release(&key, token(3)).await?;
    store.put(&key, fill("v", 2)).await?;
    assert_eq!(store.clear().await?, 1);
    store.remove(&key).await?;

    let copies = cache::Tiered::new(store, 10, LONG)?;
    while !copies.is_subscribed() {
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// The keys of a `SimpleCache` begin with its name. The manual's rights for it are enough.
pub(crate) async fn a_cache_without_the_right_to_its_keys_says_so(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let commands = "+ping +eval +evalsha +time +get +set +getrange +setrange +pexpire +del +unlink +publish";

    for (user, keys, expected_loads) in [
        ("other", "~cache:* &cache:*", 3),
        ("own", "~ages/cache:* &ages/cache:*", 1),
    ] {
        let rule = format!("ACL SETUSER {user} on >secret {keys} {commands}");
        server.command(&rule.split(' ').collect::<Vec<_>>())?;
        let backend = cache::Backend::open(&format!("redis://{user}:secret@{}", server.addr())).await?;
        let ages = cache::SimpleCache::<u64, u32>::builder()
            .open(&backend, "ages")
            .await?;

        let health = ages.health().await;
        for _ in 0..3 {
            ages.get_or_insert_with(&1, async { 37 }).await;
        }

        let has_rights = user == "own";
        assert_eq!(ages.stats().loads, expected_loads);
        assert_eq!(ages.last_rejection().is_none(), has_rights);
        assert_eq!(ages.invalidate(&1).await.is_ok(), has_rights);
        match health {
            Ok(()) => assert!(has_rights),
            Err(error) => assert!(
                !has_rights && error.to_string().contains("ages/cache:*"),
                "{error}"
            ),
        }
    }

    Ok(())
}
