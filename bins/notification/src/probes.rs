//! Checks that a server has what the queue of a load test has written to it.
//!
//! The owner of a queue works from memory, and reads the server only when it takes over. So a run would not
//! notice that the server loses data. It therefore begins with *probes*, notifications that are due long after
//! its end. At the end, a second owner takes over, and must find the probes and no other notification.

use std::time::Duration;

use bench::{__private::format::grouped, Check, Label};
use clock::{Clock, PreciseClock};
use notification::{Notification, Queue, RecipientId, Schedule, ServerQueue};

use crate::remote_queue::RemoteQueue;

/// The number of probes.
pub(crate) const COUNT: u64 = 16;

/// Adds the probes to a new queue.
pub(crate) async fn add(queue: &Queue) -> backends::Result<()> {
    /// Twice the longest run.
    const DELAY: Duration = Duration::from_hours(60 * 24);

    let due = Schedule::at(PreciseClock::new().now() + DELAY);
    let probe = Notification::new(RecipientId(0)).at(due);
    queue.put(&vec![probe; COUNT as usize], &[]).await.map(drop)
}

/// Hands `queue` over to a second owner. `waiting` is the number of other notifications that the first owner
/// has, or `None` if that is still changing.
pub(crate) async fn check(server: &RemoteQueue, queue: &ServerQueue, waiting: Option<u64>) -> Check {
    let name = Label::new(
        "waiting_stored",
        "the next owner of the queue finds the waiting notifications on the server",
    );

    let expected = COUNT + waiting.unwrap_or(0);
    match take_over(server, queue).await {
        Ok(found) => Check::new(
            name,
            found == expected || (waiting.is_none() && found > expected),
            format!("{} found, {} expected", grouped(found), grouped(expected)),
        ),
        Err(error) => Check::new(name, false, bench::describe_error(&error)),
    }
}

/// Returns the number of notifications in progress that the second owner has loaded.
async fn take_over(server: &RemoteQueue, queue: &ServerQueue) -> anyhow::Result<u64> {
    queue.hand_over().await;

    let options = server.options()?.clock(std::sync::Arc::new(PreciseClock::new()));
    let successor = options.open().await?;
    let counts = successor.queue().counts().await;
    successor.hand_over().await;
    Ok(counts?.open)
}
