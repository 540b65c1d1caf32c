//! Slots that move, and replicas that are promoted.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use filters::{
    Membership as _, Result,
    redis::{Ack, HostedBloom},
};
use testkit::{Failed, RedisCluster, eventually};
use tokio::task::{JoinSet, block_in_place, spawn_blocking};

use super::handles::{LONG, connect, found, keys, rebuild};

/// Announces new keys and checks all earlier ones. No successfully announced key may be lost.
async fn write(filter: &HostedBloom, task: u64, stop: &AtomicBool, taken: &AtomicU64) -> Result<Vec<u64>> {
    let mut known = Vec::new();
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        number += 1;
        let new = keys(task << 32 | number, 10);

        // If a server is down, the announcement fails, and no row is written.
        if let Ok(announced) = filter.announce(&new).await {
            announced.settle();
            known.extend(new);
            taken.fetch_add(1, Ordering::SeqCst);
        }

        if let Ok(found) = found(filter, &known).await {
            assert_eq!(found, known.len(), "a key was lost");
        }
    }

    Ok(known)
}

pub(crate) async fn a_slot_moves_and_no_key_is_lost(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;

    let handle = || async {
        Ok::<_, Failed>(Arc::new(
            HostedBloom::builder()
                .prefix("filter")
                .segments(8)
                .build(connect(&cluster.url()).await?)?,
        ))
    };

    let filter = handle().await?;
    rebuild(&filter, 100_000, keys(1, 1_000)).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let taken = Arc::new(AtomicU64::new(0));

    let mut writers = JoinSet::new();
    for task in 1..=4 {
        let filter = handle().await?;
        let stop = Arc::clone(&stop);
        let taken = Arc::clone(&taken);
        writers.spawn(async move { write(&filter, task, &stop, &taken).await });
    }

    for (turn, segment) in (0..8).chain(0..8).enumerate() {
        let before = taken.load(Ordering::SeqCst);
        block_in_place(|| {
            let slot = cluster.slot(&format!("{{filter:{segment}}}"))?;
            let first = cluster.first_master(slot);
            cluster.move_slot(slot, (first + turn / 8) % 3, (first + turn / 8 + 1) % 3)
        })?;

        if turn % 4 == 1 {
            rebuild(&filter, 100_000, keys(1, 1_000)).await?;
        }

        block_in_place(|| {
            eventually(LONG, "more is written", || {
                taken.load(Ordering::SeqCst) > before + 4
            });
        });
    }

    stop.store(true, Ordering::SeqCst);
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 1_000);

    while let Some(known) = writers.join_next().await {
        let known = known??;
        assert_eq!(found(&filter, &known).await?, known.len());
    }

    // A segment that has moved to another server rules out keys again after a rebuild.
    rebuild(&filter, 100_000, keys(1, 1_000)).await?;
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    assert!(cluster.errors("MOVED")? > 0);
    Ok(())
}

/// Starts to move a slot.
fn open_slot(cluster: &RedisCluster, slot: u16, from: usize, to: usize) -> io::Result<()> {
    let id = |node: usize| {
        cluster
            .node(node)
            .command(&["CLUSTER", "MYID"])
            .map(|id| id.text())
    };
    let slot = slot.to_string();
    cluster
        .node(to)
        .command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)?])?;
    cluster
        .node(from)
        .command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(to)?])?;
    Ok(())
}

/// The client already has a connection to the other master, and the last confirmation is recent.
pub(crate) async fn a_master_that_a_redirect_names_rules_out_nothing(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let filter = HostedBloom::builder()
        .prefix("filter")
        .segments(1)
        .build(connect(&cluster.url()).await?)?;
    rebuild(&filter, 1_000, Vec::new()).await?;
    filter.health().await?;

    let slot = cluster.slot("{filter:0}")?;
    let from = cluster.first_master(slot);
    let to = (from + 1) % 3;
    let table = cluster.node(from).command(&["KEYS", "{filter:0}:e*"])?.items()[0].text();
    let port = cluster.node(to).addr().port().to_string();
    open_slot(&cluster, slot, from, to)?;
    assert_eq!(found(&filter, &keys(9, 100)).await?, 0);

    // The origin stays behind, so the old master would still confirm the table.
    cluster
        .node(from)
        .command(&["MIGRATE", "127.0.0.1", &port, &table, "0", "60000"])?;
    assert_eq!(found(&filter, &keys(9, 100)).await?, 100);
    assert!(cluster.errors("ASK")? > 0);
    Ok(())
}

/// All keys are still on the old master while the slot is between two masters. That can last for any time.
pub(crate) async fn a_slot_between_two_masters_takes_announcements(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let redis = backends::Redis::connect(&backends::Config::parse(&cluster.url())?).await?;
    let filter = HostedBloom::builder().prefix("filter").segments(1).build(redis)?;
    rebuild(&filter, 10_000, keys(1, 1_000)).await?;
    filter.announce(&keys(2, 100)).await?.settle();

    let slot = cluster.slot("{filter:0}")?;
    open_slot(
        &cluster,
        slot,
        cluster.first_master(slot),
        (cluster.first_master(slot) + 1) % 3,
    )?;

    filter.announce(&keys(3, 100)).await?.settle();
    for kind in [2, 3] {
        assert_eq!(found(&filter, &keys(kind, 100)).await?, 100);
    }
    Ok(())
}

/// The slot takes longer to move than the request timeout. In the meantime, no new key can be created in it.
pub(crate) async fn a_rebuild_waits_for_a_slot_that_moves(program: &str) -> Result<(), Failed> {
    let cluster = Arc::new(
        RedisCluster::builder(program)
            .arg("--appendonly")
            .arg("no")
            .start()?,
    );

    let config = backends::Config::parse(&cluster.url())?.request_timeout(Duration::from_secs(2));
    let filter = HostedBloom::builder()
        .prefix("filter")
        .segments(2)
        .build(backends::Redis::connect(&config).await?)?;
    rebuild(&filter, 10_000, keys(1, 1_000)).await?;

    let slot = cluster.slot("{filter:0}")?;
    let from = cluster.first_master(slot);
    let to = (cluster.first_master(slot) + 1) % 3;
    open_slot(&cluster, slot, from, to)?;

    let operator = {
        let cluster = Arc::clone(&cluster);
        spawn_blocking(move || {
            // The pauses between attempts are at most 50 ms, so this many attempts take longer than the
            // request timeout.
            let refused = || cluster.errors("TRYAGAIN").is_ok_and(|refused| refused >= 100);
            eventually(LONG, "the rebuild waits", refused);
            cluster.move_slot(slot, from, to)
        })
    };

    rebuild(&filter, 10_000, keys(2, 1_000)).await?;
    operator.await??;
    assert_eq!(found(&filter, &keys(2, 1_000)).await?, 1_000);
    assert!(
        found(&filter, &keys(1, 1_000)).await? < 60,
        "the old ones have gone"
    );
    Ok(())
}

pub(crate) async fn a_replica_is_promoted_and_no_acknowledged_key_is_lost(
    program: &str,
) -> Result<(), Failed> {
    let mut cluster = RedisCluster::builder(program)
        .replicas(1)
        .arg("--appendonly")
        .arg("no")
        .start()?;

    let builder = HostedBloom::builder()
        .prefix("filter")
        .segments(8)
        .in_doubt(Duration::from_hours(1))
        .ack(Ack::Replicas(1))
        .ack_timeout(Duration::from_millis(500));
    let url = cluster.url();

    let handle = || async {
        let config = backends::Config::parse(&url)?.request_timeout(Duration::from_secs(2));
        Ok::<_, Failed>(Arc::new(
            builder.clone().build(backends::Redis::connect(&config).await?)?,
        ))
    };

    let filter = handle().await?;
    rebuild(&filter, 100_000, keys(1, 1_000)).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let taken = Arc::new(AtomicU64::new(0));

    let mut writers = JoinSet::new();
    for task in 1..=2 {
        let filter = handle().await?;
        let stop = Arc::clone(&stop);
        let taken = Arc::clone(&taken);
        writers.spawn(async move { write(&filter, task, &stop, &taken).await });
    }

    let goes_on = |before: u64| move |taken: &AtomicU64| taken.load(Ordering::SeqCst) > before + 4;
    block_in_place(|| eventually(LONG, "keys are acknowledged", || goes_on(0)(&taken)));
    let victim = cluster.first_master(cluster.slot("{filter:0}")?);
    let heir = cluster.replica_of(victim);
    cluster.set_node_timeout(Duration::from_secs(1))?;
    cluster.node_mut(victim).kill()?;

    let is_master = || cluster.node(heir).role().is_ok_and(|role| role.is_master);
    block_in_place(|| eventually(LONG, "the replica is promoted", is_master));

    // The new master has no replica, so its segments accept no announcements. Existing keys are still found.
    stop.store(true, Ordering::SeqCst);
    while filter.check(&keys(1, 1_000)).await.is_err() {}
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 1_000);

    let mut acknowledged = Vec::new();
    while let Some(known) = writers.join_next().await {
        let known = known??;
        assert!(!known.is_empty());
        acknowledged.extend(known);
    }
    assert_eq!(found(&filter, &acknowledged).await?, acknowledged.len());

    // The segments of the new master rule out nothing until a rebuild, which carries the acknowledged keys over.
    assert!(found(&filter, &keys(9, 1_000)).await? > 60);
    rebuild(&filter, 100_000, keys(1, 1_000)).await?;
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 1_000);
    assert_eq!(
        found(&filter, &acknowledged).await?,
        acknowledged.len(),
        "acknowledged keys were lost"
    );
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    Ok(())
}
