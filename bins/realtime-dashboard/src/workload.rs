//! The operations of a load test of a single board: participants win points, and read their ranks.

use std::{
    slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::Result;
use bench::{BoxError, Check, Class, Completion, Durability, Outcome, Rng, RunFacts, Workload};
use clock::Time;
use leaderboard::{Board, Score};
use parking_lot::Mutex;

use crate::{check, state::RunState};

// The outcomes of an operation, as indexes into `classes`.
const UPDATED: u8 = 0;
const RANKED: u8 = 1;
const FAILED: u8 = 2;

pub(crate) struct ScoreWorkload<B> {
    pub(crate) state: Arc<RunState<B>>,
    pub(crate) durability: Durability,
    /// The number of updates in the warm-up.
    pub(crate) warmup_updates: AtomicU64,
    /// Why the reports that had failed could not be repeated at the end.
    pub(crate) flush_error: Mutex<Option<String>>,
}

pub(crate) struct Worker {
    index: usize,
    /// In an open loop, when the next operation was due.
    due: Option<Time>,
}

impl<B> ScoreWorkload<B> {
    /// Lets a random participant win 1 to 100 points, and returns the new score.
    fn win(&self, rng: &mut Rng) -> Score {
        let participant = self.state.keys.choose(rng) as u32;
        self.state.game.win(participant, 1 + rng.below(100) as u32)
    }
}

impl<B: Board + 'static> Workload for ScoreWorkload<B> {
    type Worker = Worker;
    /// The seed that decides which participant wins how many points.
    type Input = u64;
    /// The class of the outcome.
    type Output = Result<u8>;

    fn classes(&self) -> &'static [Class] {
        const {
            &[
                Class::success("updated"),
                Class::success("ranked"),
                Class::error("failed"),
            ]
        }
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("updates")
            .in_batches_of(self.state.batch)
            .without_class(RANKED)
    }

    /// Reads are no updates. A run of reads alone counts them instead.
    fn units_per_operation(&self) -> f64 {
        let update_share = 1.0 - self.state.read_share;
        if update_share > 0.0 {
            self.state.batch as f64 * update_share
        } else {
            1.0
        }
    }

    async fn worker(&self, index: usize) -> Result<Worker, BoxError> {
        Ok(Worker { index, due: None })
    }

    fn begin_measurement(&self) {
        let state = &*self.state;
        self.warmup_updates.store(state.gate.updates(), Ordering::Relaxed);
        state.page_times.to_page.reset();
        if let Some(transit) = &state.transit {
            transit.to_board.times.reset();
        }
    }

    fn due(&self, worker: &mut Worker, due: Time) {
        worker.due = Some(due);
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, worker: &mut Worker, seed: &u64) -> Result<u8> {
        let state = &*self.state;
        let mut rng = Rng::new(*seed, 0);
        if state.read_share > 0.0 && rng.unit() < state.read_share {
            let participant = state.keys.choose(&mut rng) as u32;
            state.board.standing(participant).await?;
            return Ok(RANKED);
        }

        // The watcher closes the gate to compare the board with the true points, which must not change then.
        let _gate_pass = state.gate.enter(worker.index).await;
        if state.is_remote {
            let scores = (0..state.batch).map(|_| self.win(&mut rng)).collect();
            state
                .report_with_unconfirmed(worker.index, scores, worker.due)
                .await?;
            return Ok(UPDATED);
        }

        // A report in memory has no transient failures, so nothing has to be kept for a repetition.
        for _ in 0..state.batch {
            let score = self.win(&mut rng);
            state.board.report(slice::from_ref(&score)).await?;
        }

        let updates = &state.gate.workers[worker.index].updates;
        updates.fetch_add(state.batch as u64, Ordering::Relaxed);
        Ok(UPDATED)
    }

    fn settle(&self, _: &mut Worker, _: u64, result: Result<u8>) -> Outcome {
        match result {
            Ok(class) => Outcome::Class(class),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    async fn drain(&self) {
        let flushed = check::flush_reports(&self.state).await;
        *self.flush_error.lock() = flushed
            .err()
            .map(|error| format!("the server accepts no updates: {error}"));

        if let Some(transit) = &self.state.transit {
            transit.wait_for(self.state.gate.updates()).await;
        }
    }

    /// Without a bus, an update is on the board when its call returns.
    fn completed(&self) -> Option<Completion> {
        let acknowledged = self.state.gate.updates();
        let warmup = self.warmup_updates.load(Ordering::Relaxed);
        if let Some(error) = self.flush_error.lock().clone() {
            return Some(Completion::new("updates", acknowledged - warmup).with_error(Some(error)));
        }

        let transit = self.state.transit.as_ref()?;
        // A report that was repeated after an error may be applied twice.
        let applied = transit.applied().min(acknowledged);
        let measured = applied.saturating_sub(warmup);

        let completion = Completion::new("updates", measured).with_failed(acknowledged - applied);
        Some(completion.with_latency_of(&transit.to_board.times))
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability.clone())
    }

    fn checks(&self, _run: &RunFacts) -> Vec<Check> {
        if self.flush_error.lock().is_some() {
            return binkit::wait(check::abandon(&self.state));
        }
        binkit::wait(check::finish(&self.state))
    }
}
