//! Requests that wait for a replica do not slow down others.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{sync::Arc, time::Duration};

use rate_limiter::{
    Limit, Store as _,
    backend::{BatchStore as _, Request},
    redis::{OnUnderReplicated, RedisStore},
};
use testkit::{RedisServer, eventually};
use tokio::{task::JoinSet, time::Instant};

use super::load::{LONG, Outcome, connect, limit, redis, tell};

const REQUESTS: usize = 100_000;
const TASKS: usize = 8;
const BATCH: usize = 25;
const WAITING: usize = 4;
/// Tolerated additional latency of other requests because of stalled waits.
const MOST: Duration = Duration::from_millis(50);

/// A frozen replica acknowledges nothing. While requests wait for it, a load of 100,000 other requests runs
/// on the same server, and the same load runs on another server, so that both get an equal share of the
/// machine.
pub(crate) async fn a_wait_that_stalls_delays_no_other_decision(program: &str) -> Outcome {
    let server = || RedisServer::builder(program).arg("--appendfsync").arg("no");
    let master = server().start()?;
    let control = server().start()?;
    let replica = server().replica_of(master.addr()).start()?;
    eventually(LONG, "the replica is linked", || {
        replica.role().is_ok_and(|role| role.is_linked)
    });

    let limit = limit("1/day burst 100000");
    let store = Arc::new(connect(&master.url()).await?);
    let first = store
        .decide_acknowledged(b"waited for", &limit, Request::Take(1), 1, LONG)
        .await?;

    assert_eq!(first.replicas, 1);
    replica.freeze()?;

    let mut waiting = JoinSet::new();
    for _ in 0..WAITING {
        let store = Arc::clone(&store);
        let limit = limit.clone();

        waiting.spawn(async move {
            store
                .decide_acknowledged(b"waited for", &limit, Request::Take(1), 1, 3 * LONG)
                .await
        });
    }

    let blocked = format!("blocked_clients:{WAITING}\r");
    let is_blocked = || {
        master
            .command(&["INFO", "clients"])
            .is_ok_and(|info| info.text().contains(&blocked))
    };

    eventually(LONG, "they wait", is_blocked);
    let control = Arc::new(connect(&control.url()).await?);
    let (beside, alone) = tokio::join!(load(&store, &limit), load(&control, &limit));
    let [p99, slowest] = beside?;
    let [p99_alone, slowest_alone] = alone?;

    tell(&format!(
        "p99 {p99:?}, slowest {slowest:?} beside {WAITING} stalled waits; p99 {p99_alone:?}, slowest {slowest_alone:?} without"
    ));
    assert!(
        waiting.try_join_next().is_none(),
        "they did not stall for as long as the load took"
    );
    assert!(
        p99 <= p99_alone + MOST,
        "{p99:?} beside stalled waits, {p99_alone:?} without"
    );
    replica.thaw()?;

    while let Some(acknowledged) = waiting.join_next().await {
        let acknowledged = acknowledged??;
        assert!(acknowledged.response.decision.is_allowed() && acknowledged.replicas == 1);
    }
    Ok(())
}

/// `Fallback` and the HTTP layer need the balance of each quota. The server has no replica.
pub(crate) async fn a_decision_that_waits_reports_each_quota(program: &str) -> Outcome {
    let server = super::start(program)?;
    let limit: Limit = "10/h and 1000/month".parse()?;

    for (too_few, taken, expected) in [
        (OnUnderReplicated::Allow, Some(2), &[8, 998][..]),
        (OnUnderReplicated::Deny, Some(0), &[]),
        (OnUnderReplicated::Fail, None, &[]),
    ] {
        let store = RedisStore::builder().wait(1, Duration::from_millis(1), too_few);
        let store = store.build(redis(&server.url()).await?);

        let mut parts = Vec::new();
        let result = store
            .decide(b"k", &limit, Request::Take(2), Some(&mut parts))
            .await;
        assert_eq!(result.ok().map(|response| response.taken), taken);
        assert_eq!(parts.iter().map(|part| part.tokens).collect::<Vec<_>>(), expected);
    }
    Ok(())
}

/// The latency of requests that many tasks send in small batches: the 99th percentile and the maximum.
async fn load(store: &Arc<RedisStore>, limit: &Limit) -> Result<[Duration; 2], testkit::Failed> {
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let store = Arc::clone(store);
        let limit = limit.clone();
        let keys: Vec<_> = (0..BATCH).map(|n| format!("{task}:{n}")).collect();

        tasks.spawn(async move {
            let asks: Vec<_> = keys
                .iter()
                .map(|key| (key.as_bytes(), Request::Take(1)))
                .collect();
            let mut took = Vec::new();
            for _ in 0..REQUESTS / TASKS / BATCH {
                let start = Instant::now();
                for response in store.decide_many(&limit, &asks).await {
                    assert!(response.unwrap().decision.is_allowed());
                }
                took.push(start.elapsed());
            }

            took
        });
    }

    let mut took = Vec::new();
    while let Some(task) = tasks.join_next().await {
        took.extend(task?);
    }

    assert_eq!(took.len() * BATCH, REQUESTS);
    took.sort_unstable();
    Ok([took[took.len() * 99 / 100], took[took.len() - 1]])
}
