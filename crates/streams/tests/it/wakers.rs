//! The loop of a consumer wakes the task that polled it last.

#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::pin::pin;

use streams::{Consumer, Memory, Options, Record, Stream};
use tasks::assert_wakes_after_move;
use tokio::sync::Notify;

#[tokio::test(start_paused = true)]
async fn a_consumer_is_woken_after_it_has_moved_to_another_task() {
    let orders = Memory::new("orders");
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    let response = Notify::new();
    let mut process = pin!(consumer.process(async |_| {
        response.notified().await;
        Ok(())
    }));

    // It waits for a record, and then for its handler.
    assert_wakes_after_move(process.as_mut(), orders.append_one(Record::new("order"))).await;
    assert_wakes_after_move(process, async { response.notify_one() }).await;
}
