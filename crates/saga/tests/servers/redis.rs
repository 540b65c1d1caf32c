//! Tests of the Redis log alone: its requests, and what it stores.

use std::time::Duration;

use crate::{left, processes};
use backends::{Config, Redis, Retry};
use saga::{
    ErrorKind, ListFilter, Phase, RedisLog, SagaId, SagaLog,
    backend::{Append, BoxFuture, Lease},
};
use testkit::{Backend, Failed, RedisServer, Setup, Suite, Trials};
use tokio::{
    sync::mpsc,
    task::{JoinSet, yield_now},
};

/// As in the README.
const RIGHTS: &str = "on >secret resetchannels ~{orders:* +ping +eval +evalsha +exists +hget +hmget +hset +lindex \
                      +lrange +ltrim +rpush +unlink +zadd +zcount +zrange +zrem";

/// The function gets the URL of a server, or the path of a server program.
type Case = (&'static str, fn(String) -> BoxFuture<'static, Result<(), Failed>>);

pub(crate) fn trials() -> Trials {
    let own: [Case; 3] = [
        ("a_read_without_a_reply_is_safe_to_repeat", |program| {
            Box::pin(unanswered(program))
        }),
        ("a_user_with_the_rights_of_a_log_needs_no_others", |program| {
            Box::pin(narrow(program))
        }),
        (
            "what_was_acknowledged_outlives_a_server_that_is_killed",
            |program| Box::pin(killed(program)),
        ),
    ];

    let takeover: Case = ("whatever_a_dead_process_left_another_one_finishes", |url| {
        Box::pin(taken_over(url))
    });
    let shared: [Case; 1] = [("all_that_was_left_is_finished_and_forgotten", |url| {
        Box::pin(recovered(url))
    })];

    let setup = || Setup::asynchronous(async |case: &Case, at: &str| case.1(at.to_owned()).await);
    let own = Suite::new(own.to_vec(), |case| case.0).on_own_redis(setup);
    let on_shared = |cases: Vec<Case>| {
        Suite::new(cases, |case| case.0)
            .on(Backend::Redis, setup())
            .on(Backend::Valkey, setup())
            .on(Backend::RedisCluster, setup())
    };

    on_shared(vec![takeover])
        .extended()
        .and(on_shared(shared.to_vec()))
        .deadline(Duration::from_secs(60 + left::unfinished() / 200))
        .and(own)
        .into()
}

fn lease(until: u64) -> Lease {
    Lease {
        owner: "me".into(),
        until,
    }
}

const fn record(index: u64, record: &[u8]) -> Append<'_> {
    Append {
        epoch: 1,
        index,
        record: Some(record),
        phase: Phase::Running,
        until: None,
        at: 2,
    }
}

async fn narrow(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let words: Vec<_> = ["ACL", "SETUSER", "app"]
        .into_iter()
        .chain(RIGHTS.split_whitespace())
        .collect();

    server.command(&words)?;
    let config = Config::parse(&format!("redis://app:secret@{}", server.addr()))?;
    let log = RedisLog::open(Redis::connect(&config).await?, "orders").await?;
    server.command(&["ACL", "SETUSER", "app", "-hset"])?;

    let refused = log
        .begin(&"left".into(), &lease(9), b"refused", 1)
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Config, "{refused}");
    assert_eq!(log.list(ListFilter::All, None, 10).await?, [], "it has not begun");
    server.command(&["ACL", "SETUSER", "app", "+hset"])?;

    for id in ["ended", "parked", "left"] {
        assert!(log.begin(&id.into(), &lease(9), b"first", 1).await?);
        assert!(log.begin(&id.into(), &lease(9), b"first", 1).await?, "again");
    }

    log.append(
        &"ended".into(),
        Append {
            phase: Phase::Ended,
            ..record(1, b"last")
        },
    )
    .await?;

    log.append(
        &"parked".into(),
        Append {
            phase: Phase::Parked,
            ..record(1, b"stuck")
        },
    )
    .await?;

    log.append(
        &"left".into(),
        Append {
            until: Some(10),
            ..record(1, b"second")
        },
    )
    .await?;

    assert!(log.cancel(&"left".into()).await?);
    let due = log.list(ListFilter::Due(10), None, 10).await?;
    assert_eq!(
        log.claim(&due[0], &lease(99)).await?.unwrap().records,
        [&b"first"[..], b"second"]
    );
    assert_eq!(log.list(ListFilter::Parked, None, 10).await?.len(), 1);
    assert_eq!(log.list(ListFilter::All, None, 10).await?.len(), 3);
    assert_eq!(log.forget(100, 10).await?, 1);
    log.remove().await?;
    assert_eq!(server.command(&["DBSIZE"])?.integer(), Some(0), "nothing is left");
    Ok(())
}

async fn unanswered(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let config = Config::parse(&server.url())?;
    let loading = Redis::connect(&config).await?;
    let listing = Redis::connect(&config).await?;
    let loading = RedisLog::open(loading, "orders").await?;
    let listing = RedisLog::open(listing, "orders").await?;

    server.freeze()?;
    let id = SagaId::from("order");

    let (loaded, listed) = tokio::join!(loading.load(&id), listing.list(ListFilter::All, None, 10));
    for error in [loaded.unwrap_err(), listed.unwrap_err()] {
        assert_eq!(error.retry(), Retry::Safe, "{error}");
    }
    Ok(())
}

async fn killed(program: String) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program)
        .arg("--appendfsync")
        .arg("always")
        .start()?;
    let log = RedisLog::open(Redis::connect(&Config::parse(&server.url())?).await?, "orders").await?;
    let (acknowledged, mut heard) = mpsc::channel(1_000);

    let mut sagas = JoinSet::new();
    for n in 0..32_u64 {
        let log = log.clone();
        let acknowledged = acknowledged.clone();

        sagas.spawn(async move {
            let id = SagaId::from(n);
            let mut length = u64::from(log.begin(&id, &lease(9), b"0", 1).await.unwrap());
            while log
                .append(&id, record(length, length.to_string().as_bytes()))
                .await
                .is_ok()
            {
                length += 1;
                acknowledged.send(()).await.unwrap();
            }

            (id, length)
        });
    }

    drop(acknowledged);
    for _ in 0..2_000 {
        heard.recv().await.unwrap();
    }

    server.kill()?;
    while heard.recv().await.is_some() {}
    server.restart()?;

    // Requests fail at once until the connection is back, which takes up to a second.
    while log.health().await.is_err() {
        yield_now().await;
    }

    while let Some(saga) = sagas.join_next().await {
        let (id, length) = saga?;
        // If a response was lost, the record may be stored or not. After the repetition, it is stored once.
        log.append(&id, record(length, length.to_string().as_bytes()))
            .await?;
        let expected: Vec<_> = (0..=length).map(|index| index.to_string().into_bytes()).collect();
        assert_eq!(log.load(&id).await?.unwrap().records, expected);
    }

    Ok(())
}

/// Processes that end at any point, and others with a connection of their own that finish their sagas.
async fn taken_over(url: String) -> Result<(), Failed> {
    let config = Config::parse(&url)?;
    let name = testkit::unique("saga");
    let open = async || RedisLog::open(Redis::connect(&config).await?, &name).await;
    let first = open().await?;
    let other = open().await?;

    processes::taken_over(first, other.clone()).await?;
    other.remove().await?;
    Ok(())
}

async fn recovered(url: String) -> Result<(), Failed> {
    let redis = Redis::connect(&Config::parse(&url)?).await?;
    let log = RedisLog::open(redis, &testkit::unique("saga")).await?;
    processes::recovered(log.clone()).await?;
    log.remove().await?;
    Ok(())
}
