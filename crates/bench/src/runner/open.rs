//! The open loop: operations start when the plan requires it, or as soon as a worker is free.
//!
//! The plan yields the due times, in nanoseconds from the start. Two copies of that sequence are made from
//! the same seed. The *pacer* thread goes through one, and adds a permit to a semaphore at each due time. A
//! worker that gets a permit takes the next due time from the other copy. So a backlog is only a number of
//! permits, and needs no memory.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use clock::{Clock, Time};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet};

use super::{Buffer, Phase, worker::DynWorker};
use crate::{Late, Plan, plan::Schedule};

/// An operation that starts within this time is on schedule, since the jitter of the scheduler is not a
/// missed rate.
const ON_SCHEDULE: Duration = Duration::from_millis(10);
/// How long an operation waits for a worker with `Late::Drop`.
const DROP_AFTER: Duration = Duration::from_millis(1);

/// Starts a task for each worker, and the pacer: the thread that releases each operation when it is due.
pub(super) fn spawn(
    phase: &Arc<Phase>,
    workers: Vec<Box<dyn DynWorker>>,
    start: Time,
    plan: Plan,
    late: Late,
    tasks: &mut JoinSet<Box<dyn DynWorker>>,
) -> thread::JoinHandle<()> {
    let first = phase.next.load(Ordering::Relaxed);
    // The warm-up begins at another index, and so gets other arrival times than the measured phase.
    let seed = phase.seed ^ first;

    let arrivals = Arc::new(Arrivals {
        queue: Mutex::new(Queue {
            schedule: plan.schedule(seed),
            next: first,
            end: phase.end,
        }),
        due: Semaphore::new(0),
        limit: phase.duration.map_or(u64::MAX, |limit| {
            u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX)
        }),
    });

    let count = workers.len();
    for (id, worker) in workers.into_iter().enumerate() {
        let phase = Arc::clone(phase);
        let arrivals = Arc::clone(&arrivals);
        tasks.spawn(async move { run(&phase, &arrivals, id, worker, start, late).await });
    }

    let phase = Arc::clone(phase);
    // The pacer needs its own thread: Tokio's timers have a resolution of a millisecond, and run late while
    // all workers are busy.
    thread::spawn(move || pace(&phase, &arrivals, plan, seed, start, first, count))
}

/// The operations that are due. Workers take them in order. Only their number is stored, however late they
/// are.
struct Arrivals {
    queue: Mutex<Queue>,
    /// One permit for each operation that is due and not yet taken.
    due: Semaphore,
    /// The length of the phase in nanoseconds; `u64::MAX` if a number of operations limits it. No operation
    /// is due from then on.
    limit: u64,
}

/// The workers' copy of the due times. `next` is the index of the next operation, and `end` one past the
/// last.
struct Queue {
    schedule: Schedule,
    next: u64,
    end: u64,
}

impl Arrivals {
    /// Takes the next operation, and returns its index and its due time in nanoseconds from the start. `None`
    /// once the phase has no more.
    fn take(&self) -> Option<(u64, u64)> {
        let mut queue = self.queue.lock();
        if queue.next >= queue.end {
            return None;
        }

        let due = queue.schedule.next().filter(|due| *due < self.limit)?;
        queue.next += 1;
        Some((queue.next - 1, due))
    }
}

/// Runs due operations on one worker until the phase ends; returns the worker.
async fn run(
    phase: &Phase,
    arrivals: &Arrivals,
    id: usize,
    mut worker: Box<dyn DynWorker>,
    start: Time,
    late: Late,
) -> Box<dyn DynWorker> {
    let mut buffer = Buffer::new(start);
    loop {
        if arrivals.due.available_permits() == 0 {
            // Flush the buffer before waiting, so that the records become visible.
            buffer.flush(phase, id, phase.clock.now());
        }

        tokio::select! {
            biased;
            () = phase.stopped.notified() => break,
            permit = arrivals.due.acquire() => match permit {
                Ok(permit) => permit.forget(),
                Err(_closed) => break,
            },
        }

        if phase.is_stopped() {
            break;
        }

        if phase.clock.now().since(start).as_nanos() >= u128::from(arrivals.limit) {
            // The time is up: operations that were due and have not started never will.
            break;
        }

        let Some((index, due)) = arrivals.take() else {
            break;
        };

        phase.next.fetch_max(index + 1, Ordering::Relaxed);
        let due = start + Duration::from_nanos(due);

        let waited = phase.clock.now().since(due);
        if late == Late::Drop && waited > DROP_AFTER {
            phase.recorder.add_dropped(id);
            continue;
        }

        if waited <= ON_SCHEDULE {
            phase.recorder.add_on_schedule(id);
        }

        let (record, now) = worker.step(phase, id, index, Some(due)).await;
        buffer.push(phase, id, record, now);
    }

    buffer.flush(phase, id, phase.clock.now());
    worker
}

/// The pacer: adds a permit whenever an operation is due, and counts those operations in `phase.due`.
fn pace(phase: &Phase, arrivals: &Arrivals, plan: Plan, seed: u64, start: Time, first: u64, workers: usize) {
    let count = phase.end - first;
    let due_times = plan.schedule(seed).take_while(|due| *due < arrivals.limit);
    for (due, number) in due_times.zip(1..=count) {
        if !wait_until(phase, start + Duration::from_nanos(due), plan.rate) {
            break;
        }

        phase.due.store(number, Ordering::Relaxed);
        arrivals.due.add_permits(1);

        // At a very high rate, the pacer itself may still be releasing operations when the time is up. It
        // checks for that at every 1,024th one.
        let behind =
            number % 1_024 == 0 && phase.clock.now().since(start).as_nanos() >= u128::from(arrivals.limit);
        if behind {
            // The remaining operations will never start, so their number is computed from the rate instead of
            // counted.
            let planned = plan.rate * Duration::from_nanos(arrivals.limit).as_secs_f64();
            phase.due.store(number.max(planned as u64), Ordering::Relaxed);
            break;
        }
    }

    // One more permit for each worker, so that all wake up and see that the phase is over.
    arrivals.due.add_permits(workers);
}

/// Waits until `due`; returns `false` if the run was stopped.
///
/// At low rates, the thread yields for the last moments instead of sleeping, so that an operation is released
/// within microseconds. At higher rates, this would take a whole CPU from the measured code. There, an
/// operation is released up to 0.1 ms late, which its response time includes.
fn wait_until(phase: &Phase, due: Time, rate: f64) -> bool {
    /// A sleeping thread may wake up this much late.
    const SLACK: Duration = Duration::from_micros(100);

    /// The thread must notice a stop soon.
    const MAX_SLEEP: Duration = Duration::from_millis(50);
    /// Operations a second.
    const PRECISE_UP_TO: f64 = 2_000.0;

    loop {
        if phase.is_stopped() {
            return false;
        }

        let remaining = due.since(phase.clock.now());
        if remaining.is_zero() {
            return true;
        }

        if remaining > 2 * SLACK {
            thread::sleep((remaining - SLACK).min(MAX_SLEEP));
        } else if rate > PRECISE_UP_TO {
            thread::sleep(remaining.min(SLACK / 2));
        } else {
            thread::yield_now();
        }
    }
}
