//! Groups of many tasks, each of which passes its messages on to the next group.

use pubsub::{Memory, Result};
use tokio::{task::JoinSet, time::timeout};

use super::{HOUR, assert_deadlock, blocking, publish, publish_many, stall, subscribe};

const MEMBERS: usize = 40;
const CAPACITY: usize = 4;

/// Starts a member of the group of `from`. It ends with its first error.
async fn add_member(tasks: &mut JoinSet<Result<()>>, bus: &Memory, from: &str, to: &'static str) {
    let mut input = subscribe(bus, from, blocking(CAPACITY).group("workers")).await;
    let bus = bus.clone();
    tasks.spawn(async move {
        while input.next().await.is_some() {
            publish_many(&bus, to, 2).await?;
        }
        Ok(())
    });
}

async fn start_groups(bus: &Memory, routes: &[(&str, &'static str)]) -> JoinSet<Result<()>> {
    let mut tasks = JoinSet::new();
    for (from, to) in routes {
        for _ in 0..MEMBERS {
            add_member(&mut tasks, bus, from, to).await;
        }
    }
    tasks
}

async fn assert_all_wait(tasks: &mut JoinSet<Result<()>>) {
    let ended = timeout(HOUR, tasks.join_next()).await;
    assert!(ended.is_err(), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn a_ring_of_groups_is_a_deadlock() {
    let bus = Memory::new();
    let mut tasks = start_groups(&bus, &[("a", "b"), ("b", "c"), ("c", "a")]).await;

    publish(&bus, "a").await.unwrap();
    assert_deadlock(async { tasks.join_next().await.unwrap().unwrap() }).await;
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_of_groups_waits_for_its_end() {
    let bus = Memory::new();
    let mut end = subscribe(&bus, "d", blocking(CAPACITY)).await;
    let mut tasks = start_groups(&bus, &[("a", "b"), ("b", "c"), ("c", "d")]).await;

    let source = bus.clone();
    tasks.spawn(async move { publish_many(&source, "a", usize::MAX).await });
    for _ in 0..50 {
        assert_all_wait(&mut tasks).await;
        end.next().await.unwrap();
    }
}

/// The quick check follows only one member of a group, so the result must not depend on which one has the way out.
#[tokio::test(start_paused = true)]
async fn a_ring_is_no_deadlock_while_one_member_waits_for_a_way_out() {
    for place in [0, MEMBERS / 2, MEMBERS - 1] {
        let bus = Memory::new();
        let _stalled = subscribe(&bus, "out", blocking(1)).await;

        let mut way_out = JoinSet::new();
        let mut tasks = start_groups(&bus, &[("a", "b")]).await;
        for member in 0..MEMBERS {
            if member == place {
                add_member(&mut way_out, &bus, "b", "out").await;
            } else {
                add_member(&mut tasks, &bus, "b", "a").await;
            }
        }
        stall().await;

        publish_many(&bus, "b", 1).await.unwrap();
        publish_many(&bus, "a", 1).await.unwrap();
        assert_all_wait(&mut tasks).await;

        way_out.shutdown().await;
        assert_deadlock(async { tasks.join_next().await.unwrap().unwrap() }).await;
    }
}
