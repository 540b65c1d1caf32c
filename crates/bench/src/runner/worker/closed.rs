//! The closed loop: a worker starts its next operation when the previous one has ended.
//!
//! A [`Phase`] is the warm-up or the measurement. It hands out the indices of operations, of which one in
//! `sample_every` is timed. To *settle* an operation is to let the workload check its result and name its
//! class of outcome.

use std::{sync::Arc, time::Duration};

use clock::{Clock, Time};

use super::{Buffer, Phase, Worker, nanos_between};
use crate::{
    Workload,
    recorder::{Record, Timing},
    rng::is_sampled,
};

/// Runs operations in batches. Inputs are created before a batch is timed, and outcomes are settled
/// afterwards. The end of one operation is therefore the start of the next, and needs only one clock reading.
pub(super) struct ClosedLoop<W: Workload> {
    phase: Arc<Phase>,
    id: usize,
    worker: Worker<W>,
    deadline: Option<Time>,
    inputs: Vec<W::Input>,
    outputs: Vec<(W::Output, Option<Timing>)>,
    /// Collects the records of operations, to take the lock of the shared recorder less often.
    buffer: Buffer,
}

impl<W: Workload> ClosedLoop<W> {
    pub(super) fn new(phase: Arc<Phase>, id: usize, worker: Worker<W>, start: Time) -> Self {
        let deadline = phase.duration.map(|duration| start + duration);
        Self {
            id,
            worker,
            deadline,
            inputs: Vec::with_capacity(Buffer::CAPACITY),
            outputs: Vec::with_capacity(Buffer::CAPACITY),
            buffer: Buffer::new(start),
            phase,
        }
    }

    /// Runs batches until the phase has no more operations, is stopped, or reaches its deadline.
    pub(super) async fn run(mut self) -> Worker<W> {
        /// Longer batches would make samples coarse, and the end of the run uneven.
        const MAX_BATCH_TIME: Duration = Duration::from_millis(1);

        // Start with one operation, since it is not known yet how long they take.
        let mut batch_size = 1;
        loop {
            let claimed = self.phase.claim(batch_size);
            if claimed.is_empty() || self.phase.is_stopped() {
                break;
            }

            let first_index = claimed.start;
            self.inputs
                .extend(claimed.map(|index| self.worker.input(&self.phase, index)));

            let started = self.phase.clock.now();
            let ended = self.run_batch(first_index, started).await;
            self.settle_batch(first_index, ended);

            if self.deadline.is_some_and(|deadline| ended >= deadline) {
                break;
            }

            // Double the batch while it is fast, and halve it when it takes too long.
            batch_size = if ended.since(started) > MAX_BATCH_TIME {
                (batch_size / 2).max(1)
            } else {
                (batch_size * 2).min(Buffer::CAPACITY as u64)
            };

            // Let the other workers of this thread run.
            tokio::task::yield_now().await;
        }

        // Hand the remaining records to the shared recorder.
        let now = self.phase.clock.now();
        self.buffer.flush(&self.phase, self.id, now);
        self.worker
    }

    /// Runs the operations for `self.inputs`, the first of which has the index `first_index`; returns when
    /// they ended.
    async fn run_batch(&mut self, first_index: u64, started: Time) -> Time {
        let Self {
            phase,
            worker,
            inputs,
            outputs,
            deadline,
            ..
        } = self;

        // The latest reading of the clock. If every operation is timed, it is also the start of the next one.
        let mut last_reading = started;
        for (index, input) in (first_index..).zip(&*inputs) {
            let is_timed = is_sampled(index, phase.sample_every, phase.end_index);
            // The operation before this one is rarely timed, so the start needs a reading of its own.
            if phase.sample_every > 1 && is_timed {
                last_reading = phase.clock.now();
            }

            let output = worker.workload.op(&mut worker.state, input).await;
            let timing = if is_timed {
                let now = phase.clock.now();
                let service = nanos_between(last_reading, now);
                last_reading = now;
                Some(Timing {
                    service,
                    // A response time counts from a planned start, which a closed loop does not have.
                    response: None,
                })
            } else {
                None
            };

            outputs.push((output, timing));
            if deadline.is_some_and(|deadline| last_reading >= deadline) {
                break;
            }
        }

        // With sampling, the last reading may be from before the last operation.
        if phase.sample_every == 1 {
            last_reading
        } else {
            phase.clock.now()
        }
    }

    /// Settles and records the operations of the batch. Inputs that the deadline kept from running are
    /// dropped.
    fn settle_batch(&mut self, first_index: u64, now: Time) {
        let Self {
            phase,
            id,
            worker,
            inputs,
            outputs,
            buffer,
            ..
        } = self;

        let indexed_inputs = (first_index..).zip(inputs.drain(..));
        for ((index, input), (output, timing)) in indexed_inputs.zip(outputs.drain(..)) {
            let class = worker.settle(phase, *id, index, input, output);
            buffer.push(phase, *id, Record { class, timing }, now);
        }
    }
}
