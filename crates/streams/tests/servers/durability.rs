//! Every way to open a stream, an inbox or jobs refuses a Redis that would lose them.

use std::time::Duration;

use backends::{Backend, ErrorKind, Result, Storage};
use streams::{
    Record, RedisStream, Stream as _,
    inbox::{RedisInbox, SharedInboxStore},
    jobs::Jobs,
};
use testkit::{Failed, RedisServer, Test, Trials, block_on, tests};

const HOUR: Duration = Duration::from_hours(1);

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, program| block_on(test(program))?;
        every_constructor_refuses_a_server_that_loses_writes_unless_that_is_accepted,
        only_inboxes_refuse_a_server_that_evicts_expiring_keys,
        an_open_stream_and_a_tool_reach_their_records_after_the_settings_have_changed,
    ];
    tests.on_own_redis(Test::setup).into()
}

async fn every_constructor_refuses_a_server_that_loses_writes_unless_that_is_accepted(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let backend = Backend::open(&server.url()).await?;
    assert_eq!(refusals(&backend).await, [true; 6]);
    assert_eq!(server.command(&["DBSIZE"])?.integer(), Some(0));

    let accepting = Backend::open(&format!("{}?durable=false", server.url())).await?;
    assert_eq!(refusals(&accepting).await, [false; 6]);
    assert_eq!(refusals(&backend.clone().unchecked()).await, [false; 6]);

    server.command(&["CONFIG", "SET", "appendonly", "yes"])?;
    assert_eq!(refusals(&backend).await, [false; 6]);
    Ok(())
}

async fn only_inboxes_refuse_a_server_that_evicts_expiring_keys(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let backend = Backend::open(&server.url()).await?;
    server.command(&["CONFIG", "SET", "maxmemory", "1gb"])?;

    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"])?;
    assert_eq!(refusals(&backend).await, [false, false, false, false, true, true]);

    server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
    assert_eq!(refusals(&backend).await, [true; 6]);
    Ok(())
}

async fn an_open_stream_and_a_tool_reach_their_records_after_the_settings_have_changed(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let backend = Backend::open(&server.url()).await?;
    let orders = streams::open(&backend, "orders").await?;
    server.command(&["CONFIG", "SET", "appendonly", "no"])?;

    orders
        .dead_letters()
        .await?
        .append_one(Record::new("paid"))
        .await?;
    assert!(streams::open_existing(&backend, "orders").await?.is_some());
    Ok(())
}

/// Returns for each constructor whether it refuses the server. Those of inboxes are the last two.
async fn refusals(backend: &Backend) -> [bool; 6] {
    let [Storage::Redis(redis)] = backend.storages() else {
        panic!("the backend is no Redis");
    };
    let is_refused = |opened: Result<()>| {
        let Err(error) = opened else { return false };
        assert!(
            error.kind() == ErrorKind::Config && error.to_string().contains("durable=false"),
            "{error}"
        );
        true
    };

    [
        streams::open(backend, "orders").await.map(drop),
        RedisStream::open(redis.clone(), "orders").await.map(drop),
        RedisStream::open_with_partitions(redis.clone(), "mails", 32)
            .await
            .map(drop),
        Jobs::open(backend, "shop").await.map(drop),
        SharedInboxStore::open(backend, "billing", HOUR).await.map(drop),
        RedisInbox::open(redis.clone(), "billing", HOUR).await.map(drop),
    ]
    .map(is_refused)
}
