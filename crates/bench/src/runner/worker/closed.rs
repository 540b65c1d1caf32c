//! The closed loop: a worker starts its next operation when the previous one has ended.
//!
//! To *settle* an operation is to let the workload check its result and name its class of outcome.

use std::{sync::Arc, time::Duration};

use clock::{Clock, Time};

use super::{Buffer, Phase, Worker};
use crate::{
    Workload,
    recorder::{Record, Timing},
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

    pub(super) async fn run(mut self) -> Worker<W> {
        /// Longer batches would make samples coarse, and the end of the run uneven.
        const MAX_BATCH_TIME: Duration = Duration::from_millis(1);

        // The number of operations in the next batch.
        let mut size = 1;
        loop {
            let claimed = self.phase.claim(size);
            if claimed.is_empty() || self.phase.is_stopped() {
                break;
            }

            let first = claimed.start;
            self.inputs
                .extend(claimed.map(|index| self.worker.input(&self.phase, index)));

            let started = self.phase.clock.now();
            let ended = self.run_batch(first, started).await;
            self.settle_batch(first, ended);

            if self.deadline.is_some_and(|deadline| ended >= deadline) {
                break;
            }

            // Double the batch while it is fast, and halve it when it takes too long.
            size = if ended.since(started) > MAX_BATCH_TIME {
                (size / 2).max(1)
            } else {
                (size * 2).min(Buffer::CAPACITY as u64)
            };

            // Let the other workers of this thread run.
            tokio::task::yield_now().await;
        }

        let now = self.phase.clock.now();
        self.buffer.flush(&self.phase, self.id, now);
        self.worker
    }

    /// Runs the operations for `self.inputs`, the first of which has the index `first`; returns when they
    /// ended.
    async fn run_batch(&mut self, first: u64, started: Time) -> Time {
        let Self {
            phase,
            worker,
            inputs,
            outputs,
            deadline,
            ..
        } = self;

        // The latest reading of the clock. If every operation is timed, it is also the start of the next one.
        let mut last = started;
        for (index, input) in (first..).zip(&*inputs) {
            let timed = phase.sample_every == 1 || index % phase.sample_every == 0;
            // The operation before this one was not timed, so the start needs a reading of its own.
            if phase.sample_every > 1 && timed {
                last = phase.clock.now();
            }

            let output = worker.workload.op(&mut worker.state, input).await;
            let timing = timed.then(|| {
                let now = phase.clock.now();
                let service = now.as_nanos().saturating_sub(last.as_nanos());
                last = now;
                Timing {
                    service,
                    response: None,
                }
            });

            outputs.push((output, timing));
            if deadline.is_some_and(|deadline| last >= deadline) {
                break;
            }
        }

        if phase.sample_every == 1 {
            last
        } else {
            phase.clock.now()
        }
    }

    /// Settles and records the operations of the batch. Inputs that the deadline kept from running are
    /// dropped.
    fn settle_batch(&mut self, first: u64, now: Time) {
        let Self {
            phase,
            id,
            worker,
            inputs,
            outputs,
            buffer,
            ..
        } = self;

        for ((index, input), (output, timing)) in (first..).zip(inputs.drain(..)).zip(outputs.drain(..)) {
            let class = worker.settle(phase, *id, index, input, output);
            buffer.push(phase, *id, Record { class, timing }, now);
        }
    }
}
