//! Keys that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
pub(crate) mod heap;

use std::{future::pending, sync::Arc, time::Duration};

use cache::{Cache, Memory, Policy, SimpleCache, TokioClock};
use heap::assert_no_leak;
use tokio::{
    task::{JoinSet, yield_now},
    time::timeout,
};

use crate::rows::{Mishap, Rows};

const MINUTE: Duration = Duration::from_mins(1);

fn store(policy: Policy) -> Memory<u64, String, TokioClock> {
    let builder = Memory::builder().max_capacity(16).policy(policy);
    builder.clock(TokioClock::new()).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn keys_that_were_evicted() {
    for policy in [Policy::Lru, Policy::S3Fifo] {
        let builder = Cache::builder(Rows::new(), store(policy));
        let cache = builder.negative_ttl(Some(MINUTE)).build().unwrap();

        assert_no_leak(async |key| assert_eq!(cache.get(&key).await.unwrap(), None)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_whose_load_failed_or_lost_its_caller() {
    let rows = Rows::new();
    let cache = Cache::builder(rows.clone(), store(Policy::S3Fifo))
        .build()
        .unwrap();

    assert_no_leak(async |key| {
        rows.next_load(Mishap::Fails);
        cache.get(&key).await.unwrap_err();

        rows.hold();
        timeout(Duration::ZERO, cache.get(&key)).await.unwrap_err();
        rows.let_through();
        cache.get(&key).await.unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn keys_of_a_simple_cache_whose_loads_failed_or_were_dropped() {
    let builder = SimpleCache::<u64, u64>::builder().max_capacity(16);
    let cache = builder.time_to_live(MINUTE).stale_if_error(MINUTE).build();

    assert_no_leak(async |key| {
        let hangs = cache.get_with(&key, pending::<Result<u64, ()>>());
        timeout(Duration::ZERO, hangs).await.unwrap_err();

        // Callers that have seen several loads fail then take turns.
        let mut callers = JoinSet::new();
        for _ in 0..4 {
            let cache = cache.clone();
            let fails = async {
                yield_now().await;
                Err(())
            };
            callers.spawn(async move { cache.get_with(&key, fails).await.unwrap_err() });
        }
        callers.join_all().await;
    })
    .await;
}

#[tokio::test]
async fn a_value_whose_load_ends_after_its_cache_was_closed() {
    let cache = SimpleCache::<u64, Arc<()>>::new(16);
    let load = async {
        yield_now().await;
        cache.close().await.unwrap();
        Arc::new(())
    };

    let value = cache.get_or_insert_with(&1, load).await;
    assert_eq!(Arc::strong_count(&value), 1);
}
