//! Virtual time: one operation runs after the other, on a clock that is moved to the due time of each.

use std::{sync::Arc, time::Duration};

use clock::{Clock, ManualClock};
use tokio::task::JoinSet;

use super::{Buffer, Phase, Workers};
use crate::Plan;

/// Starts the one task that runs all operations of `phase`, on the workers in turn. The task returns all
/// workers.
///
/// The workload reads `simulated_clock`. `phase.clock` is the real clock, which times the operations.
pub(super) fn spawn(
    phase: &Arc<Phase>,
    mut workers: Workers,
    plan: Plan,
    simulated_clock: ManualClock,
    tasks: &mut JoinSet<Workers>,
) {
    let phase = Arc::clone(phase);
    tasks.spawn(async move {
        let simulated_start = simulated_clock.now();
        let mut buffer = Buffer::new(phase.clock.now());

        // Each offset is the due time of an operation, counted from the start.
        for offset in plan.schedule(phase.seed).map(Duration::from_nanos) {
            let Some(index) = phase.claim(1).next() else {
                break;
            };
            let is_time_up = phase.duration.is_some_and(|duration| offset >= duration);
            if is_time_up || phase.is_stopped() {
                break;
            }

            simulated_clock.set(simulated_start + offset);

            let id = usize::try_from(index).unwrap_or(usize::MAX) % workers.len();
            // A simulated due time gives no response time.
            let real_due_time = None;
            let (record, now) = workers[id].run_one(&phase, id, index, real_due_time).await;
            buffer.push(&phase, id, record, now);
        }

        buffer.flush(&phase, 0, phase.clock.now());
        workers
    });
}
