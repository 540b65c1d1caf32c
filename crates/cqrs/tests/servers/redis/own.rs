//! Tests with a server of their own.

use std::{
    assert_matches,
    fs::File,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Config, Redis};
use cqrs::{
    Aggregates, AppendError, CommandError, CommandId, ErrorKind, EventStore as _, NewEvents, RedisStore,
    Retry, StreamId, View, backend::CheckpointStore as _,
};
use testkit::{Direction, Failed, FaultProxy, RedisServer, eventually};
use tokio::{
    task::{JoinSet, block_in_place},
    time::{Instant, interval},
};

use super::shared::{connect, events as count};
use crate::count::{Counted, Counter, Counts, SOON, Up};

/// As in the README.
const RIGHTS: &str = "on >secret resetchannels ~{bank* +ping +eval +evalsha +get +set +xadd +xlen +xrange +rpush +llen \
                      +lindex +lrange +hget +hmget +hset";

/// Repeats a command until it succeeds. An attempt that was not acknowledged may have been executed.
async fn insist(counters: &Aggregates<Counter, RedisStore>, id: u128, key: &str) -> u64 {
    let deadline = Instant::now() + SOON;
    let mut attempts = interval(Duration::from_millis(5));
    loop {
        match counters.execute_once(CommandId(id), key, Up).await {
            Ok(done) => return done.version,
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
        attempts.tick().await;
    }
}

pub(crate) async fn a_server_that_is_killed_has_each_acknowledged_event_once(
    program: &str,
) -> Result<(), Failed> {
    const CLIENTS: u64 = 8;
    const EACH: u64 = 100;
    const KILLS: u64 = 3;

    let mut server = RedisServer::builder(program)
        .arg("--appendfsync")
        .arg("always")
        .start()?;
    let store = RedisStore::open(connect(&server.url()).await?, "bank").await?;
    let view = View::follow(&store, Counts::default());
    let counters = Aggregates::<Counter, _>::new(&store);
    let told = Arc::new(AtomicU64::new(0));

    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let counters = counters.clone();
        let told = Arc::clone(&told);

        clients.spawn(async move {
            for n in 1..=EACH {
                assert_eq!(insist(&counters, n.into(), &client.to_string()).await, n);
                told.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    for kill in 1..=KILLS {
        let due = kill * CLIENTS * EACH / (KILLS + 1);
        block_in_place(|| eventually(SOON, "clients go on", || told.load(Ordering::Relaxed) >= due));
        server.kill()?;
        server.restart()?;
    }

    clients.join_all().await;
    assert_eq!(count(&store).await?, CLIENTS * EACH);

    for client in 0..CLIENTS {
        let batch = store
            .read(&StreamId::new("counter", &client.to_string())?, 0, 1_000)
            .await?;

        assert!(
            batch
                .iter()
                .map(|event| event.decode::<Counted>().ok())
                .eq((1..=EACH).map(|n| Some(Counted(n))))
        );

        if let Some(last) = batch.last() {
            view.wait(last.position(), SOON).await?;
        }
    }

    assert!(view.read(|counts| counts.0.values().all(|count| *count == EACH)) && view.parked().is_empty());
    Ok(())
}

/// `restart` repairs the append-only file, as `docs/redis.md` tells operators to.
pub(crate) async fn an_append_that_a_crash_has_cut_short_never_takes_effect(
    program: &str,
) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program)
        .arg("--appendfsync")
        .arg("always")
        .start()?;
    let stream = StreamId::new("counter", "a")?;

    append_first(&server, &stream, Counted(1)).await?;
    server.kill()?;
    for path in server.append_only_files()? {
        // The file then ends within the `EXEC` of the append.
        let file = File::options().write(true).open(path)?;
        file.set_len(file.metadata()?.len() - 3)?;
    }

    server.restart()?;
    append_first(&server, &stream, Counted(2)).await?;
    server.restart()?;

    let store = RedisStore::open(connect(&server.url()).await?, "bank").await?;
    let batch = store.read(&stream, 0, 10).await?;
    let events: Vec<_> = batch.iter().map(|event| event.decode().ok()).collect();
    assert_eq!(events, [Some(Counted(2))]);
    Ok(())
}

pub(crate) async fn a_stream_with_a_repeated_event_is_named_with_the_likely_cause(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = StreamId::new("counter", "a")?;
    let store = append_first(&server, &stream, Counted(1)).await?;
    server.command(&["RPUSH", "{bank:0}:events1:s:counter-a", "1"])?;

    let error = store
        .read(&stream, 0, 10)
        .await
        .err()
        .ok_or("the stream was read")?;
    let text = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(
        text.contains("counter-a") && text.contains("append-only file"),
        "{text}"
    );
    Ok(())
}

/// Opens a store with one shard, and starts `stream` with `event`.
async fn append_first(server: &RedisServer, stream: &StreamId, event: Counted) -> Result<RedisStore, Failed> {
    let store = RedisStore::open_with_shards(connect(&server.url()).await?, "bank", 1).await?;
    let mut events = NewEvents::new();
    events.add(&[event], None)?;
    store.append(stream, 0, &events).await?;
    Ok(store)
}

/// If a response is lost, the executed append is found, and not repeated.
pub(crate) async fn an_append_whose_answer_was_lost_is_safe_to_repeat(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let config =
        Config::parse(&format!("redis://{}", proxy.addr()))?.request_timeout(Duration::from_secs(20));
    let first = RedisStore::open(Redis::connect(&config).await?, "bank").await?;
    let stream = StreamId::new("counter", "a")?;
    let mut events = NewEvents::new();

    events.add(&[Counted(1), Counted(2)], Some(CommandId(7)))?;
    // This loads the script into the server.
    first.append(&StreamId::new("counter", "b")?, 0, &events).await?;
    proxy.drop_bytes(Direction::ToClient);

    let error = match testkit::fast_forward(first.append(&stream, 0, &events)).await {
        Err(AppendError::Failed(error)) => error,
        other => return Err(format!("a reply that was lost is {other:?}").into()),
    };

    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
    eventually(Duration::from_secs(20), "the server answers", || {
        proxy.traffic().dropped > 0
    });

    let read = testkit::fast_forward(first.read(&stream, 0, 10)).await;
    let error = read.err().ok_or("a reply that was lost was read")?;
    assert_eq!(error.retry(), Retry::Safe, "{error}");
    proxy.heal();

    let second = RedisStore::open(Redis::connect(&config).await?, "bank").await?;
    match second.append(&stream, 0, &events).await {
        Err(AppendError::Repeated { command, first }) => {
            assert_eq!(
                (command, first.version, first.position.number),
                (CommandId(7), 2, 4)
            );
        }
        other => return Err(format!("the same command again is {other:?}").into()),
    }

    assert_eq!(count(&second).await?, 4);
    Ok(())
}

/// A server without persistence, which is empty after a restart.
pub(crate) async fn events_that_a_server_has_lost_are_noticed(program: &str) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let refused = RedisStore::open(connect(&server.url()).await?, "bank").await;
    assert!(refused.is_err_and(|error| error.to_string().contains("appendonly")));

    let store = RedisStore::open(connect(&format!("{}?durable=false", server.url())).await?, "bank").await?;
    let counters = Aggregates::<Counter, _>::new(&store);
    let view = View::follow(&store, Counts::default());

    for n in 1..=3 {
        assert_eq!(insist(&counters, n, "a").await, n as u64);
    }

    let last = counters.current("a").await?.position;
    view.wait(last, SOON).await?;
    server.kill()?;
    server.restart()?;

    let says_so = || {
        view.status()
            .last_error
            .is_some_and(|last_error| last_error.contains("the server has lost events"))
    };

    block_in_place(|| eventually(SOON, "the reader says what is wrong", says_so));
    // Commands are decided on the remaining events, and a rebuilt view contains only those.
    assert_eq!(insist(&counters, 4, "a").await, 1);

    let now = counters.current("a").await?;
    assert_eq!((now.version, view.rebuild(Counts::default()).await?), (1, 1));

    assert_eq!(
        view.read_after(now.position, SOON, |counts| counts.0["a"])
            .await?,
        1
    );

    Ok(())
}

pub(crate) async fn a_user_with_the_rights_of_a_store_needs_no_others(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let allow = |rights: &str| {
        let words: Vec<_> = ["ACL", "SETUSER", "app"]
            .into_iter()
            .chain(rights.split_whitespace())
            .collect();
        server.command(&words)
    };

    allow(RIGHTS)?;
    let redis = connect(&format!("redis://app:secret@{}", server.addr())).await?;
    let store = RedisStore::open(redis, "bank").await?;
    let counters = Aggregates::<Counter, _>::builder(&store).build();
    let view = View::follow(&store, Counts::default());
    let done = counters
        .execute("a", Up)
        .await
        .map_err(|error| format!("{error:?}"))?;

    assert_eq!(
        view.read_after(done.position, SOON, |counts| counts.0["a"])
            .await?,
        1
    );

    assert_eq!(counters.current("a").await?.version, 1);
    assert_eq!(
        store.find(&StreamId::new("counter", "a")?, CommandId(1)).await?,
        None
    );
    assert_eq!(store.save("progress", 0, vec![1]).await?, 1);
    assert!(store.load("progress").await?.is_some());

    // If the user lacks one of the rights, an append changes nothing.
    for right in ["-xadd", "-rpush +xadd", "-hset +rpush"] {
        allow(right)?;
        let refused = counters.execute("a", Up).await;
        assert_matches!(&refused, Err(CommandError::Failed(error)) if error.kind() == ErrorKind::Config,
            "{right}: {refused:?}");
    }

    allow("+hset")?;
    assert_eq!(count(&store).await?, 1);
    assert_eq!(insist(&counters, 1, "a").await, 2);
    Ok(())
}
