//! Finds the *handler* of a subscription under `Overflow::Block`: the task that cannot read it while it waits to
//! publish. `waits.rs` needs that to find deadlocks.
//!
//! A task becomes the handler when it receives an event, and stays it until another task polls the subscription.
//!
//! With `join!` or `select!`, a task can read while it publishes. A reader that was seen to do so is *concurrent*. The
//! publishes that it has overlapped with are in other branches. Any further one may be in its own, as when two joined
//! services answer each other.

use std::{sync::Arc, task::Waker};

use super::{
    queue::Queue,
    site::Site,
    task::{RunnerCounts, Slot, Task},
    waits,
};

/// How many sites a reader remembers. Publishes that are boxed can have ever new ones.
pub(super) const MAX_SITES: usize = 32;

/// How many subscriptions each runner handles.
pub(super) static HANDLED: RunnerCounts = RunnerCounts::new();

#[derive(Clone, Debug)]
pub(super) struct Handler {
    pub(super) task: Task,
    /// Only for a concurrent reader: where other branches of its task publish, latest first.
    pub(super) other_branches: Option<Arc<[Site]>>,
}

/// The task that has polled a subscription last.
#[derive(Debug)]
pub(super) struct Poller {
    handler: Handler,
    slot: Slot,
    /// Whether the queue knows `handler`. It does not until the task has received an event or is concurrent.
    is_announced: bool,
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
        let previous = last.take_if(|poller| !poller.handler.task.is_same(task));
        if previous.is_some_and(|poller| poller.is_announced) {
            queue.set_handler(reader, None);
        }

        let poller = last.get_or_insert_with(|| Self {
            handler: Handler {
                task,
                other_branches: None,
            },
            slot: task.runner.slot(),
            is_announced: false,
        });

        let known = poller.handler.other_branches.as_deref();
        if let Some(sites) = waits::new_sites(task.runner, poller.slot, known.unwrap_or_default()) {
            if known.is_none() || !sites.is_empty() {
                poller.note_branches(sites, queue, reader);
            }
        } else if known.is_none() && is_resumed && queue.was_woken_by(task.runner) {
            poller.note_branches(Vec::new(), queue, reader);
        }
    }

    /// Notes that the task has received an event.
    pub(super) fn note_event(&mut self, queue: &Queue, reader: usize) {
        if !self.is_announced {
            self.announce(queue, reader);
        }
        queue.answer_excesses();
    }

    /// Notes that the reader is concurrent, and has overlapped with publishes at `sites`.
    #[cold]
    fn note_branches(&mut self, sites: Vec<Site>, queue: &Queue, reader: usize) {
        let earlier = self.handler.other_branches.as_deref().unwrap_or_default();
        let all = sites.into_iter().chain(earlier.iter().copied());

        self.handler.other_branches = Some(all.take(MAX_SITES).collect());
        self.announce(queue, reader);
    }

    fn announce(&mut self, queue: &Queue, reader: usize) {
        if !self.is_announced {
            HANDLED.increment(self.slot);
            self.is_announced = true;
        }
        queue.set_handler(reader, Some(self.handler.clone()));
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        // The queue forgets a handler when its reader leaves.
        if self.is_announced {
            HANDLED.decrement(self.slot);
        }
    }
}
