//! Every way to open a log refuses a server that would lose its sagas, unless the user accepts that.

use std::sync::Arc;

use backends::{Backend, ErrorKind, Storage};
use saga::{CqlLog, RedisLog};
use testkit::{
    Backend as Server, Failed, RedisServer, Test, Trials, block_on,
    cql_proxy::{self, Fate, contains},
    tests,
};

use crate::keyspace;

pub(crate) fn trials() -> Trials {
    let redis = tests![|test, program| block_on(test(program))?;
        a_redis_that_loses_keys_is_refused,
    ];
    let cql = tests![|test, server| block_on(async { test(&keyspace::shared(server).await?).await })?;
        a_cassandra_that_loses_writes_is_refused,
    ];

    redis
        .on_own_redis(Test::setup)
        .and(cql.on(Server::Scylla, Test::setup()))
        .into()
}

async fn a_redis_that_loses_keys_is_refused(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    server.command(&["CONFIG", "SET", "maxmemory", "1gb"])?;

    // Sagas have no time to live, so a `volatile-*` policy spares them.
    for (appendonly, policy, refused_setting) in [
        ("yes", "noeviction", None),
        ("yes", "volatile-lru", None),
        ("yes", "allkeys-lru", Some("maxmemory-policy")),
        ("no", "noeviction", Some("appendonly")),
    ] {
        server.command(&[
            "CONFIG",
            "SET",
            "appendonly",
            appendonly,
            "maxmemory-policy",
            policy,
        ])?;
        check_opening(&server.url(), refused_setting).await?;
    }
    Ok(())
}

async fn a_cassandra_that_loses_writes_is_refused(url: &str) -> Result<(), Failed> {
    for (mode, refused_setting) in [
        (Fate::Reply("batch"), None),
        (Fate::Refuse, None),
        (Fate::Reply("periodic"), Some("commitlog_sync")),
    ] {
        let judge = move |frame: &[u8]| {
            if contains(frame, "system_views.settings") {
                mode
            } else {
                Fate::Pass
            }
        };
        check_opening(&cql_proxy::before(url, Arc::new(judge)).await?, refused_setting).await?;
    }
    Ok(())
}

/// Opens a log in each way. Only a backend that accepts no loss may be refused, with an error that names the setting.
async fn check_opening(url: &str, refused_setting: Option<&str>) -> Result<(), Failed> {
    let plain = Backend::open(url).await?;
    let accepting = Backend::open(&format!("{url}?durable=false")).await?;

    for (backend, setting) in [
        (plain.clone(), refused_setting),
        (accepting, None),
        (plain.unchecked(), None),
    ] {
        let typed = match backend.storages()[0].clone() {
            Storage::Redis(redis) => RedisLog::open(redis, "orders").await.err(),
            Storage::Cql(cql) => CqlLog::open(cql, "orders").await.err(),
            other => return Err(format!("{} has no settings to check", other.name()).into()),
        };

        for error in [typed, saga::open(&backend, "orders").await.err()] {
            assert_eq!(error.is_some(), setting.is_some(), "{setting:?}: {error:?}");
            if let Some((error, setting)) = error.zip(setting) {
                assert!(
                    error.kind() == ErrorKind::Config && error.to_string().contains(setting),
                    "{error}"
                );
            }
        }
    }
    Ok(())
}
