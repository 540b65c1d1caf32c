//! The open loop: operations start when the plan requires it, or as soon as a worker is free.
//!
//! The plan yields the due times, in nanoseconds from the start. Two copies of that sequence are made from
//! the same seed. The *pacer* thread goes through one, and adds a permit to a semaphore at each due time. A
//! worker that gets a permit takes the next due time from the other copy. So a backlog is only a number of
//! permits, and needs no memory.
//!
//! A [`Phase`] is the warm-up or the measurement, with the state that its workers share.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use clock::{Clock, Time};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet};

use super::{Buffer, Phase, Workers, worker::DynWorker};
use crate::{Late, Plan, plan::Schedule};

/// An operation that starts within this time is on schedule, since the jitter of the scheduler is not a
/// missed rate.
const ON_SCHEDULE_TOLERANCE: Duration = Duration::from_millis(10);
/// How long an operation waits for a worker with `Late::Drop`.
const DROP_AFTER: Duration = Duration::from_millis(1);

/// At a very high rate, the pacer may still be releasing operations when the time is up. It checks for that
/// once in this many operations.
const DEADLINE_CHECK_INTERVAL: u64 = 1_024;

/// Starts a task for each worker, and the pacer: the thread that releases each operation when it is due. Each
/// task returns its worker when the phase ends. `late` says whether an operation that no worker starts in
/// time is dropped.
///
/// The pacer returns the length of the plan: its duration, or else the time at which one more operation would
/// have been due.
pub(super) fn spawn(
    phase: &Arc<Phase>,
    workers: Workers,
    start: Time,
    plan: Plan,
    late: Late,
    tasks: &mut JoinSet<Workers>,
) -> thread::JoinHandle<Duration> {
    let first_index = phase.next_index.load(Ordering::Relaxed);
    // The warm-up begins at another index, and so gets other arrival times than the measured phase.
    let seed = phase.seed ^ first_index;
    let operations = phase.end_index - first_index;
    let duration_nanos = match phase.duration {
        Some(duration) => u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX),
        None => u64::MAX,
    };

    let open_loop = Arc::new(OpenLoop {
        phase: Arc::clone(phase),
        start,
        duration_nanos,
        permits: Semaphore::new(0),
        queue: Mutex::new(Queue {
            schedule: plan.schedule(seed),
            next_index: first_index,
        }),
    });

    let worker_count = workers.len();
    for (id, worker) in workers.into_iter().enumerate() {
        let open_loop = Arc::clone(&open_loop);
        tasks.spawn(async move { vec![open_loop.run_worker(id, worker, late).await] });
    }

    // The pacer needs its own thread: Tokio's timers have a resolution of a millisecond, and run late while
    // all workers are busy.
    thread::spawn(move || {
        let mut schedule = plan.schedule(seed);
        open_loop.run_pacer(&mut schedule, plan, operations);

        // One more permit for each worker, so that all wake up and see that the phase is over.
        open_loop.permits.add_permits(worker_count);

        let next_due = Duration::from_nanos(schedule.next().unwrap_or_default());
        open_loop.phase.duration.unwrap_or(next_due)
    })
}

/// The state that the pacer and the workers share.
struct OpenLoop {
    phase: Arc<Phase>,
    start: Time,
    /// The length of the phase; `u64::MAX` if a number of operations limits it.
    duration_nanos: u64,
    /// One permit for each operation that is due and not yet taken.
    permits: Semaphore,
    queue: Mutex<Queue>,
}

/// The workers' copy of the due times, with the index of the operation that gets the next one.
struct Queue {
    schedule: Schedule,
    next_index: u64,
}

impl OpenLoop {
    /// Runs due operations on one worker until the phase ends; returns the worker.
    async fn run_worker(&self, id: usize, mut worker: Box<dyn DynWorker>, late: Late) -> Box<dyn DynWorker> {
        let phase = &*self.phase;
        // The buffer collects the records of this worker, to take the lock of the recorder less often.
        let mut buffer = Buffer::new(self.start);

        loop {
            if self.permits.available_permits() == 0 {
                // Flush the buffer before waiting, so that the records become visible.
                buffer.flush(phase, id, phase.clock.now());
            }

            tokio::select! {
                biased;
                () = phase.stop_signal.notified() => break,
                permit = self.permits.acquire() => match permit {
                    // A permit stands for one due operation, so it is used up and not returned.
                    Ok(permit) => permit.forget(),
                    Err(_closed) => break,
                },
            }

            // When the time is up, operations that were due and have not started never will.
            if phase.is_stopped() || self.is_time_up() {
                break;
            }

            let Some((index, due_at)) = self.take_operation() else {
                break;
            };
            // `phase.next_index` stays above the highest index that a worker has taken.
            phase.next_index.fetch_max(index + 1, Ordering::Relaxed);

            let delay = phase.clock.now().since(due_at);
            if late == Late::Drop && delay > DROP_AFTER {
                phase.recorder.add_dropped(id);
                continue;
            }
            if delay <= ON_SCHEDULE_TOLERANCE {
                phase.recorder.add_on_schedule(id);
            }

            let (record, now) = worker.run_one(phase, id, index, Some(due_at)).await;
            buffer.push(phase, id, record, now);
        }

        buffer.flush(phase, id, phase.clock.now());
        worker
    }

    /// Takes the next operation, and returns its index and its due time. `None` once the phase has no more.
    fn take_operation(&self) -> Option<(u64, Time)> {
        let mut queue = self.queue.lock();
        let index = queue.next_index;
        if index >= self.phase.end_index {
            return None;
        }

        let offset_nanos = queue.schedule.next()?;
        if offset_nanos >= self.duration_nanos {
            return None;
        }

        queue.next_index += 1;
        Some((index, self.start + Duration::from_nanos(offset_nanos)))
    }

    /// Adds a permit at the due time of each of up to `operations`, and counts them in `phase.due_count`.
    fn run_pacer(&self, schedule: &mut Schedule, plan: Plan, operations: u64) {
        let phase = &*self.phase;
        let offsets = schedule.take_while(|offset| *offset < self.duration_nanos);

        // The count comes first, so that no due time is consumed after the last operation.
        for (due_count, offset_nanos) in (1..=operations).zip(offsets) {
            let due_at = self.start + Duration::from_nanos(offset_nanos);
            if !wait_until(phase, due_at, plan.rate) {
                return;
            }

            phase.due_count.store(due_count, Ordering::Relaxed);
            self.permits.add_permits(1);

            if due_count % DEADLINE_CHECK_INTERVAL == 0 && self.is_time_up() {
                // The remaining operations will never start, so their number is computed from the rate
                // instead of counted.
                let planned = plan.rate * Duration::from_nanos(self.duration_nanos).as_secs_f64();
                phase
                    .due_count
                    .store(due_count.max(planned as u64), Ordering::Relaxed);
                return;
            }
        }
    }

    fn is_time_up(&self) -> bool {
        let elapsed = self.phase.clock.now().since(self.start);
        elapsed.as_nanos() >= u128::from(self.duration_nanos)
    }
}

/// Waits until `due_at`; returns `false` if the run was stopped.
///
/// At low rates, the thread yields for the last moments instead of sleeping, so that an operation is released
/// within microseconds. At higher rates, this would take a whole CPU from the measured code. There, an
/// operation is released up to 0.1 ms late, which its response time includes.
fn wait_until(phase: &Phase, due_at: Time, rate: f64) -> bool {
    /// A sleeping thread may wake up this much late.
    const WAKEUP_DELAY: Duration = Duration::from_micros(100);

    /// The thread must notice a stop soon.
    const MAX_SLEEP: Duration = Duration::from_millis(50);
    /// Operations a second.
    const MAX_YIELDING_RATE: f64 = 2_000.0;

    loop {
        if phase.is_stopped() {
            return false;
        }

        let remaining = due_at.since(phase.clock.now());
        if remaining.is_zero() {
            return true;
        }

        // A long sleep ends early by the delay of waking up. The last moments follow the rate, as described
        // above.
        if remaining > 2 * WAKEUP_DELAY {
            let available = (remaining - WAKEUP_DELAY).min(MAX_SLEEP);
            thread::sleep(sleep_within(available, cfg!(target_vendor = "apple")));
        } else if rate > MAX_YIELDING_RATE {
            thread::sleep(remaining.min(WAKEUP_DELAY / 2));
        } else {
            thread::yield_now();
        }
    }
}

/// Returns how long to sleep in order to wake up within `available`. macOS may end a sleep late by up to a
/// quarter of its length, which would count as response time.
fn sleep_within(available: Duration, sleeps_end_late: bool) -> Duration {
    if sleeps_end_late {
        available * 3 / 4
    } else {
        available
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleep_is_shortened_only_if_it_may_end_late() {
        let available = Duration::from_millis(50);
        let sleep = sleep_within(available, true);

        assert!(
            sleep > available / 2 && sleep + sleep / 4 <= available,
            "{sleep:?}"
        );
        assert_eq!(sleep_within(available, false), available);
    }
}
