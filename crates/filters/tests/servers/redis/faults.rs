//! Servers that restart, freeze, or lose their cached scripts.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    future::{poll_fn, ready},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use filters::{
    ErrorKind, Membership as _, Plan, Retry, Scan,
    backend::BoxFuture,
    redis::{Ack, HostedBloom},
};
use redis::cmd;
use testkit::{Failed, RedisServer, Reply, eventually};
use tokio::{sync::Notify, task::block_in_place, time::Instant};

use super::handles::{LONG, connect, found, keys, plan, rebuild};

pub(crate) async fn a_server_that_starts_empty_knows_nothing(program: &str) -> Result<(), Failed> {
    restarted(program, false).await
}

pub(crate) async fn keys_on_disk_are_carried_over_after_a_restart(program: &str) -> Result<(), Failed> {
    restarted(program, true).await
}

/// The server is killed and started again, either empty or with the data on its disk.
async fn restarted(program: &str, remembers: bool) -> Result<(), Failed> {
    let persistence = if remembers { "yes" } else { "no" };
    let mut server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg(persistence)
        // By default, each announcement would wait for up to a second.
        .arg("--appendfsync")
        .arg("always")
        .start()?;

    let ack = if remembers {
        Ack::Fsync {
            local: true,
            replicas: 0,
        }
    } else {
        Ack::None
    };

    let builder = HostedBloom::builder()
        .prefix("filter")
        .segments(8)
        .ack(ack)
        .ack_timeout(LONG)
        .trust_fsync();

    let filter = builder.clone().build(connect(&server.url()).await?)?;
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;

    for kind in 10..30 {
        filter.announce(&keys(kind, 20)).await?.settle();
    }

    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    server.kill()?;
    server.restart()?;
    while filter.health().await.is_err() {}

    for filter in [&filter, &builder.build(connect(&server.url()).await?)?] {
        assert_eq!(found(filter, &keys(1, 1_000)).await?, 1_000);
        for kind in 10..30 {
            assert_eq!(found(filter, &keys(kind, 20)).await?, 20);
        }

        // Nothing shows whether the server has come back with all of its data.
        assert_eq!(found(filter, &keys(9, 1_000)).await?, 1_000);
    }

    filter.announce(&keys(3, 100)).await?.settle();
    rebuild(&filter, 2_000, keys(1, 1_000)).await?;
    if remembers {
        // The scan has missed these rows, as it does while they are being written.
        for kind in 10..30 {
            assert_eq!(found(&filter, &keys(kind, 20)).await?, 20);
        }
    }
    assert_eq!(found(&filter, &keys(3, 100)).await?, 100);
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    Ok(())
}

/// Starts a server that keeps only snapshots, as by default.
fn with_snapshots(program: &str) -> std::io::Result<RedisServer> {
    RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()
}

/// Kills the server, and waits until `filter` has reached it again.
async fn crash(server: &mut RedisServer, filter: &HostedBloom) {
    server.kill().unwrap();
    server.restart().unwrap();
    while filter.state().await.is_err() {}
}

pub(crate) async fn a_server_that_restarts_from_a_snapshot_hides_no_row(program: &str) -> Result<(), Failed> {
    let mut server = with_snapshots(program)?;
    let filter = HostedBloom::new(connect(&server.url()).await?, "users")?;
    rebuild(&filter, 2_000, keys(1, 1_000)).await?;
    server.command(&["SAVE"])?;
    filter.announce(&keys(2, 1_000)).await?.settle();
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);

    crash(&mut server, &filter).await;
    assert_eq!(names(&server, "{users:0}:e*").len(), 1, "the old table is back");
    let newcomer = HostedBloom::new(connect(&server.url()).await?, "users")?;

    for filter in [&filter, &newcomer] {
        assert_eq!(found(filter, &keys(2, 1_000)).await?, 1_000);
        let state = filter.state().await?;
        assert_eq!((state.epoch, state.expected_rate), (0, 1.0), "{state:?}");
    }

    rebuild(&newcomer, 2_000, [keys(1, 1_000), keys(2, 1_000)].concat()).await?;
    assert_eq!(found(&filter, &keys(2, 1_000)).await?, 1_000);
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    Ok(())
}

/// The replica has acknowledged the keys, but it is not promoted.
pub(crate) async fn a_master_that_restarts_without_acknowledged_keys_hides_no_row(
    program: &str,
) -> Result<(), Failed> {
    let mut master = with_snapshots(program)?;
    let mut replica = RedisServer::builder(program).replica_of(master.addr()).start()?;
    let is_linked = || replica.role().is_ok_and(|role| role.is_linked);
    block_in_place(|| eventually(LONG, "the replica is linked", is_linked));

    let builder = HostedBloom::builder()
        .prefix("users")
        .ack(Ack::Replicas(1))
        .ack_timeout(LONG);
    let filter = builder.clone().build(connect(&master.url()).await?)?;
    rebuild(&filter, 2_000, keys(1, 1_000)).await?;
    master.command(&["SAVE"])?;
    filter.announce(&keys(2, 1_000)).await?.settle();
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);

    replica.kill()?;
    crash(&mut master, &filter).await;
    assert_eq!(names(&master, "{users:0}:e*").len(), 1, "the old table is back");

    for filter in [&filter, &builder.build(connect(&master.url()).await?)?] {
        assert_eq!(found(filter, &keys(2, 1_000)).await?, 1_000);
        assert_eq!(filter.state().await?.expected_rate, 1.0);
    }
    Ok(())
}

pub(crate) async fn a_crash_during_a_rebuild_hides_no_row(program: &str) -> Result<(), Failed> {
    let mut server = with_snapshots(program)?;
    let filter = HostedBloom::new(connect(&server.url()).await?, "users")?;

    // The snapshot has the new tables, but not the keys of the rows that the scan misses.
    let mut scan = filters::scan(async || {
        server.command(&["SAVE"]).unwrap();
        filter.announce(&keys(2, 1_000)).await?.settle();
        crash(&mut server, &filter).await;
        Ok(keys(1, 1_000))
    });

    let error = filter.rebuild(plan(2_000), &mut scan).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Unavailable, Retry::Safe),
        "{error}"
    );
    assert_eq!(found(&filter, &keys(2, 1_000)).await?, 1_000);
    Ok(())
}

pub(crate) async fn a_promoted_replica_that_lagged_hides_no_row(program: &str) -> Result<(), Failed> {
    let master = RedisServer::builder(program).start()?;
    let replica = RedisServer::builder(program).replica_of(master.addr()).start()?;
    let is_linked = || replica.role().is_ok_and(|role| role.is_linked);
    block_in_place(|| eventually(LONG, "the replica is linked", is_linked));

    let before = HostedBloom::new(connect(&master.url()).await?, "users")?;
    let after = HostedBloom::new(connect(&replica.url()).await?, "users")?;
    rebuild(&before, 2_000, keys(1, 1_000)).await?;
    while after.state().await?.expected_rate > 0.01 {}

    replica.command(&["REPLICAOF", "NO", "ONE"])?;
    before.announce(&keys(2, 1_000)).await?.settle();
    assert_eq!(found(&after, &keys(2, 1_000)).await?, 1_000);
    Ok(())
}

/// Returns how often the server has run `command`.
fn calls(server: &RedisServer, command: &str) -> u64 {
    let statistics = server.command(&["INFO", "commandstats"]).unwrap().text();
    let Some((_, rest)) = statistics.split_once(&format!("cmdstat_{command}:calls=")) else {
        return 0;
    };
    rest.split(',').next().unwrap().parse().unwrap()
}

pub(crate) async fn an_absent_key_takes_one_command(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let builder = HostedBloom::builder().prefix("users").segments(1);
    let filter = builder.build(connect(&server.url()).await?)?;
    rebuild(&filter, 1_000, Vec::new()).await?;
    assert_eq!(found(&filter, &keys(9, 1)).await?, 0);

    server.command(&["CONFIG", "RESETSTAT"])?;
    let started = Instant::now();
    for key in keys(9, 200) {
        assert_eq!(found(&filter, &[key]).await?, 0);
    }

    let most_confirmations = 1 + started.elapsed().as_secs();
    assert_eq!(calls(&server, "getrange"), 200);
    assert!(calls(&server, "evalsha") <= most_confirmations);
    Ok(())
}

/// The check itself is the request that reconnects, while the last confirmation is still recent.
pub(crate) async fn a_new_connection_is_confirmed_before_it_rules_out_keys(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--enable-debug-command")
        .arg("yes")
        .start()?;
    let filter = HostedBloom::new(connect(&server.url()).await?, "users")?;
    rebuild(&filter, 1_000, Vec::new()).await?;

    for (has_other_history, expected) in [(false, 0), (true, 1_000)] {
        assert_eq!(found(&filter, &keys(9, 1_000)).await?, 0);
        if has_other_history {
            server.command(&["DEBUG", "CHANGE-REPL-ID"])?;
        }
        server.command(&["CLIENT", "KILL", "TYPE", "normal"])?;

        // A request on the old socket fails.
        let maybe_count = match found(&filter, &keys(9, 1_000)).await {
            Ok(count) => count,
            Err(_) => found(&filter, &keys(9, 1_000)).await?,
        };
        assert_eq!(maybe_count, expected);
    }
    Ok(())
}

/// As after a failover behind a proxy.
pub(crate) async fn another_history_on_the_same_connection_is_noticed(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--enable-debug-command")
        .arg("yes")
        .start()?;
    let filter = HostedBloom::new(connect(&server.url()).await?, "users")?;
    rebuild(&filter, 1_000, Vec::new()).await?;
    assert_eq!(found(&filter, &keys(9, 1)).await?, 0);

    server.command(&["DEBUG", "CHANGE-REPL-ID"])?;
    let deadline = Instant::now() + LONG;
    while found(&filter, &keys(9, 1)).await? == 0 {
        assert!(Instant::now() < deadline, "the confirmation never expires");
    }
    Ok(())
}

pub(crate) async fn a_flushed_script_is_not_noticed(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let raw = connect(&server.url()).await?;

    for ack in [Ack::None, Ack::Replicas(0)] {
        let filter = HostedBloom::builder()
            .prefix("filter")
            .ack(ack)
            .build(connect(&server.url()).await?)?;

        for kind in 1..10 {
            cmd("SCRIPT")
                .arg("FLUSH")
                .query_async::<()>(&mut raw.connection()?)
                .await?;
            filter.announce(&keys(kind, 100)).await?.settle();
            cmd("SCRIPT")
                .arg("FLUSH")
                .query_async::<()>(&mut raw.connection()?)
                .await?;
            rebuild(&filter, 1_000, keys(1, 100)).await?;
            assert_eq!(found(&filter, &keys(kind, 100)).await?, 100);
        }
    }

    Ok(())
}

/// An announcement that reaches no replica fails, and the error contains the number of replicas.
pub(crate) async fn a_frozen_replica_acknowledges_nothing(program: &str) -> Result<(), Failed> {
    let master = RedisServer::builder(program).start()?;
    let replica = RedisServer::builder(program).replica_of(master.addr()).start()?;
    let is_linked = || replica.role().is_ok_and(|role| role.is_linked);
    block_in_place(|| eventually(LONG, "the replica is linked", is_linked));

    let builder = HostedBloom::builder().prefix("filter").ack(Ack::Replicas(1));
    let patient = builder
        .clone()
        .ack_timeout(LONG)
        .build(connect(&master.url()).await?)?;

    rebuild(&patient, 10_000, keys(1, 100)).await?;
    patient.announce(&keys(2, 1_000)).await?.settle();
    let there = HostedBloom::builder()
        .prefix("filter")
        .build(connect(&replica.url()).await?)?;

    assert_eq!(
        found(&there, &keys(2, 1_000)).await?,
        1_000,
        "the replica has them"
    );

    assert!(found(&there, &keys(9, 1_000)).await? < 60);
    replica.freeze()?;
    let hasty = builder
        .ack_timeout(Duration::from_millis(2))
        .build(connect(&master.url()).await?)?;

    for kind in 10..60 {
        // Announces keys of several segments, whose heads are unknown at first, or of a single segment.
        let hashes = keys(kind, if kind % 2 == 0 { 100 } else { 1 });
        let error = hasty.announce(&hashes).await.unwrap_err();

        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe),
            "{error}"
        );

        assert!(error.to_string().contains("received by 0 replicas"), "{error}");
    }

    assert!(hasty.stats().unacknowledged >= 50);
    replica.thaw()?;
    patient.announce(&keys(10, 100)).await?.settle();
    assert_eq!(found(&there, &keys(10, 100)).await?, 100);
    Ok(())
}

/// One rebuild fails because the server lacks memory, and one dies while the server is full.
pub(crate) async fn rebuilds_that_fill_a_server_make_room_again(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    server.command(&["CONFIG", "SET", "maxmemory", "40mb"])?;

    let builder = HostedBloom::builder()
        .prefix("filter")
        .segments(8)
        .lease(Duration::from_millis(300));
    let filter = builder.clone().build(connect(&server.url()).await?)?;
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;

    // This needs 8 MiB for each segment.
    let large = Plan::for_bits(64 << 20, 8.0)?;
    let error = filter
        .rebuild(large, &mut filters::scan(async || Ok(Vec::new())))
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
    filter.announce(&keys(2, 100)).await?.settle();

    server.command(&["CONFIG", "SET", "maxmemory", "0"])?;
    let stopped = builder.build(connect(&server.url()).await?)?;
    let opened = Arc::new(Notify::new());
    let mut scan = Stuck(Arc::clone(&opened));
    let mut rebuilding = pin!(stopped.rebuild(large, &mut scan));
    tokio::select! {
        ended = &mut rebuilding => panic!("{ended:?}"),
        () = opened.notified() => {}
    }
    server.command(&["CONFIG", "SET", "maxmemory", "40mb"])?;
    assert_eq!(
        filter.announce(&keys(3, 100)).await.unwrap_err().kind(),
        ErrorKind::Overloaded
    );

    while let Err(error) = rebuild(&filter, 1_000, keys(1, 1_000)).await {
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    }

    filter.announce(&keys(3, 100)).await?.settle();
    for kind in 1..=3 {
        assert_eq!(found(&filter, &keys(kind, 100)).await?, 100);
    }
    Ok(())
}

const TAKE_BACK: &str = "
    for _, name in ipairs(redis.call('KEYS', '{filter:1}:*')) do redis.call('DEL', name) end
    for _, name in ipairs(redis.call('KEYS', 'was:*')) do redis.call('RENAME', name, name:sub(5)) end";

/// After a segment has received some new bits, it returns to its state at the start of the scan, as on a
/// promoted replica.
pub(crate) async fn a_segment_that_a_failover_takes_back_half_built_is_not_served(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let filter = HostedBloom::builder()
        .prefix("filter")
        .segments(2)
        .build(connect(&server.url()).await?)?;

    rebuild(&filter, 1_000, keys(1, 1_000)).await?;
    let mut scan = Saving(&server, keys(1, 10_000));

    // A segment has more pieces than are sent together, so some arrive before the rebuild ends.
    let mut rebuilding = pin!(filter.rebuild(Plan::for_bits(16 << 20, 8.0)?, &mut scan));
    let mut was_taken_back = false;
    let rebuilt = poll_fn(|context| {
        let rebuilt = rebuilding.as_mut().poll(context);
        if !was_taken_back && is_filled(&server) {
            server.command(&["EVAL", TAKE_BACK, "0"]).unwrap();
            was_taken_back = true;
        }
        rebuilt
    });

    let error = rebuilt.await.unwrap_err();
    assert!(
        was_taken_back && error.kind() == ErrorKind::Unavailable,
        "{error}"
    );
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 1_000);
    rebuild(&filter, 10_000, keys(1, 10_000)).await?;
    assert_eq!(found(&filter, &keys(1, 10_000)).await?, 10_000);
    Ok(())
}

fn names(server: &RedisServer, pattern: &str) -> Vec<String> {
    server
        .command(&["KEYS", pattern])
        .unwrap()
        .items()
        .iter()
        .map(Reply::text)
        .collect()
}

/// Returns whether any bits of the new table are set.
fn is_filled(server: &RedisServer) -> bool {
    let bits = |name: &String| server.command(&["BITCOUNT", name]).unwrap().integer();
    names(server, "{filter:1}:b*")
        .iter()
        .any(|name| bits(name) > Some(0))
}

/// A scan that copies the keys of a segment on the server.
struct Saving<'a>(&'a RedisServer, Vec<u64>);

impl Scan for Saving<'_> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, filters::Result<bool>> {
        for name in names(self.0, "{filter:1}:*") {
            self.0.command(&["COPY", &name, &format!("was:{name}")]).unwrap();
        }
        hashes.append(&mut self.1);
        Box::pin(ready(Ok(false)))
    }
}

/// A scan that signals its first call, and never returns.
struct Stuck(Arc<Notify>);

impl Scan for Stuck {
    fn next<'a>(&'a mut self, _: &'a mut Vec<u64>) -> BoxFuture<'a, filters::Result<bool>> {
        self.0.notify_one();
        Box::pin(std::future::pending())
    }
}

/// The ACL user has only the rights that the manual names, and the server has no cached scripts.
pub(crate) async fn a_user_with_the_rights_of_a_filter_needs_no_others(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let rights = "on >secret ~{filter:* +ping +eval +evalsha +time +get +set +getrange +setrange +setbit +bitcount +bitfield +bitop \
                  +append +strlen +exists +pttl +rename +del +unlink +info";
    let words: Vec<_> = ["ACL", "SETUSER", "app"]
        .into_iter()
        .chain(rights.split_whitespace())
        .collect();

    server.command(&words)?;
    let url = format!("redis://app:secret@{}", server.addr());
    let filter = HostedBloom::builder()
        .prefix("filter")
        .segments(8)
        .build(connect(&url).await?)?;
    filter.announce(&keys(1, 100)).await?.settle();
    rebuild(&filter, 10_000, keys(2, 10_000)).await?;
    rebuild(&filter, 10_000, keys(2, 10_000)).await?;
    filter.announce(&keys(3, 100)).await?.settle();

    for (kind, count) in [(1, 100), (2, 10_000), (3, 100)] {
        assert_eq!(found(&filter, &keys(kind, count)).await?, count as usize);
    }

    assert!(!filter.state().await?.rebuilding);

    // Without this right, a restart would go unnoticed.
    server.command(&["ACL", "SETUSER", "app", "-info"])?;
    for ack in [Ack::None, Ack::Replicas(1)] {
        let builder = HostedBloom::builder().prefix("filter").segments(8).ack(ack);
        let newcomer = builder.build(connect(&url).await?)?;

        let checked = found(&newcomer, &keys(9, 100)).await.map(drop);
        for error in [checked, rebuild(&newcomer, 100, keys(2, 100)).await].map(Result::unwrap_err) {
            assert_eq!(error.kind(), ErrorKind::Config, "{error}");
            assert!(error.to_string().contains("+info"), "{error}");
        }
    }

    Ok(filter.remove().await?)
}

/// With an `Ack`, 0.2.0 needed no `+info`, and then stored origins that have a token but no history.
pub(crate) async fn a_filter_that_was_built_without_a_history_rules_out_nothing(
    program: &str,
) -> Result<(), Failed> {
    const CUT_OFF_HISTORY: &str = "redis.call('SET', KEYS[1], redis.call('GETRANGE', KEYS[1], 0, 7))";

    let server = RedisServer::builder(program).start()?;
    server.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all"])?;
    let url = format!("redis://app:secret@{}", server.addr());
    let builder = HostedBloom::builder().prefix("users").segments(1);
    let writer = builder.clone().build(connect(&url).await?)?;
    rebuild(&writer, 2_000, keys(1, 1_000)).await?;
    server.command(&["EVAL", CUT_OFF_HISTORY, "1", "{users:0}:origin"])?;

    for permission in ["-info", "+info"] {
        server.command(&["ACL", "SETUSER", "app", permission])?;
        writer.announce(&keys(2, 100)).await?.settle();

        for ack in [Ack::None, Ack::Replicas(1)] {
            let filter = builder.clone().ack(ack).build(connect(&url).await?)?;
            assert_eq!(found(&filter, &keys(9, 1_000)).await?, 1_000, "{permission}");
            assert_eq!(filter.state().await?.expected_rate, 1.0, "{permission}");
        }
    }

    let filter = builder.ack(Ack::Replicas(1)).build(connect(&url).await?)?;
    rebuild(&filter, 2_000, keys(1, 1_000)).await?;
    assert_eq!(found(&filter, &keys(2, 100)).await?, 100);
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    Ok(())
}
