//! Finds the *handler* of a subscription under `Overflow::Block`: the task that cannot read it while it waits to
//! publish. `waits.rs` needs that to find deadlocks.
//!
//! A task becomes the handler when it receives an event, and stays it until another task polls the subscription.
//! But with `join!` or `select!`, a task can read while it publishes. A task that was seen to do so is no handler.

use std::task::Waker;

use super::{
    queue::Queue,
    task::{RunnerCounts, Slot, Task},
    waits,
};

/// How many subscriptions each runner handles.
pub(super) static HANDLED: RunnerCounts = RunnerCounts::new();

/// The task that has polled a subscription last.
#[derive(Debug)]
pub(super) struct Poller {
    task: Task,
    slot: Slot,
    role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// The task has received nothing yet.
    Unknown,
    Handler,
    /// The task reads and publishes concurrently.
    Concurrent,
}

impl Poller {
    /// Notes that the current task polls the reader with this number. `is_resumed` says that the same call has
    /// found the queue empty before.
    pub(super) fn note_poll(
        last: &mut Option<Self>,
        queue: &Queue,
        reader: usize,
        waker: Option<&Waker>,
        is_resumed: bool,
    ) {
        let task = Task::current(waker);
        if let Some(mut previous) = last.take_if(|poller| !poller.task.is_same(task)) {
            previous.set_role(Role::Unknown, queue, reader);
        }

        let poller = last.get_or_insert_with(|| Self {
            task,
            slot: task.runner.slot(),
            role: Role::Unknown,
        });
        if poller.role == Role::Concurrent {
            return;
        }

        let has_published_meanwhile = is_resumed && queue.was_woken_by(task.runner);
        if has_published_meanwhile || waits::is_publishing(task.runner, poller.slot) {
            poller.set_role(Role::Concurrent, queue, reader);
        }
    }

    /// Notes that the task has received an event.
    pub(super) fn note_event(&mut self, queue: &Queue, reader: usize) {
        if self.role == Role::Unknown {
            self.set_role(Role::Handler, queue, reader);
        }
    }

    fn set_role(&mut self, role: Role, queue: &Queue, reader: usize) {
        if self.role == Role::Handler {
            HANDLED.decrement(self.slot);
            queue.set_handler(reader, None);
        }

        if role == Role::Handler {
            HANDLED.increment(self.slot);
            queue.set_handler(reader, Some(self.task));
        }
        self.role = role;
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        // The queue forgets a handler when its reader leaves.
        if self.role == Role::Handler {
            HANDLED.decrement(self.slot);
        }
    }
}
