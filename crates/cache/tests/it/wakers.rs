//! Reads wake the task that polled them last.

#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::pin::pin;

use cache::{Cache, Memory, SimpleCache};
use tasks::assert_wakes_after_move;
use tokio::sync::oneshot;

use crate::rows::Rows;

#[tokio::test(start_paused = true)]
async fn a_read_is_woken_after_it_has_moved_to_another_task() {
    let rows = Rows::new().with(1, "one");
    let store = Memory::builder().max_capacity(10).build().unwrap();
    let cache = Cache::builder(rows.clone(), store).build().unwrap();
    rows.hold();

    let mut loads = pin!(cache.get(&1));
    let mut joins = pin!(cache.get(&1));
    let respond = assert_wakes_after_move(joins.as_mut(), async { rows.let_through() });
    assert_wakes_after_move(loads.as_mut(), respond).await;

    assert_eq!(loads.await.unwrap(), joins.await.unwrap());
    assert_eq!(rows.loads(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_read_of_a_simple_cache_is_woken_after_it_has_moved_to_another_task() {
    let cache = SimpleCache::<u64, u64>::new(10);
    let (sender, receiver) = oneshot::channel();
    let mut loads = pin!(cache.get_with(&1, receiver));
    let mut joins = pin!(cache.get_or_insert_with(&1, async { 0 }));

    assert_wakes_after_move(loads.as_mut(), async { sender.send(7) }).await;
    assert_wakes_after_move(joins.as_mut(), loads).await;
    assert_eq!(joins.await, 7);
}
