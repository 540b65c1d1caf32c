//! Calls wake the task that polled them last.

#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::{pin::pin, sync::atomic::Ordering::Relaxed};

use cqrs::{CommandIds, EventHandler, HandlerResult, Reactor, Recorded};
use tasks::{assert_wakes_after_move, pass};

use crate::link::{Link, SECOND};

struct Ignore;

impl EventHandler for Ignore {
    async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn the_start_of_a_reactor_is_woken_after_it_has_moved_to_another_task() {
    let link = Link::default();
    link.is_slow.store(true, Relaxed);

    let mut start = pin!(Reactor::builder("mail").start(&link, &link, Ignore));
    assert_wakes_after_move(start.as_mut(), pass(SECOND)).await;
    drop(start.await.unwrap());
}
