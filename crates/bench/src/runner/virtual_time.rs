//! Virtual time: one operation runs after the other, on a clock that is moved to the due time of each.

use std::{sync::Arc, time::Duration};

use clock::{Clock, ManualClock};
use tokio::task::JoinSet;

use super::{Buffer, Phase, worker::DynWorker};
use crate::Plan;

/// Starts the one task that runs all operations, on the workers in turn.
pub(super) fn spawn(
    phase: &Arc<Phase>,
    mut workers: Vec<Box<dyn DynWorker>>,
    plan: Plan,
    clock: ManualClock,
    tasks: &mut JoinSet<Box<dyn DynWorker>>,
) {
    let phase = Arc::clone(phase);
    tasks.spawn(async move {
        // `clock` is the simulated clock that the workload reads. `phase.clock` is the real one, which times
        // the operations.
        let origin = clock.now();
        let mut buffer = Buffer::new(phase.clock.now());
        for due in plan.schedule(phase.seed) {
            let due = Duration::from_nanos(due);
            let index = phase.claim(1).start;
            if index >= phase.end || phase.duration.is_some_and(|limit| due >= limit) || phase.is_stopped() {
                break;
            }

            clock.set(origin + due);
            let id = usize::try_from(index).unwrap_or(usize::MAX) % workers.len();
            // `None`: a simulated due time gives no response time.
            let (record, now) = workers[id].step(&phase, id, index, None).await;
            buffer.push(&phase, id, record, now);
        }

        buffer.flush(&phase, 0, phase.clock.now());
        // A task returns one worker, so the others are dropped here.
        workers.swap_remove(0)
    });
}
