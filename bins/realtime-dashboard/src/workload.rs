//! The operations of a load test of a single board: participants win points, and read their ranks.

use std::{
    slice,
    sync::{Arc, atomic::Ordering},
};

use backends::Result;
use bench::{BoxError, Class, ClassKind, Invariant, Outcome, Rng, RunFacts, Workload};
use leaderboard::{Board, Score};

use crate::{checks, run_state::RunState};

// The outcomes of an operation, as indexes into `classes`.
const UPDATED: u8 = 0;
const RANKED: u8 = 1;
const FAILED: u8 = 2;

pub(crate) struct ScoreWorkload<B> {
    pub(crate) state: Arc<RunState<B>>,
}

impl<B> ScoreWorkload<B> {
    /// Lets a random participant win 1 to 100 points, and returns the new score.
    fn win(&self, rng: &mut Rng) -> Score {
        let participant = self.state.keys.choose(rng) as u32;
        self.state.game.win(participant, 1 + rng.below(100) as u32)
    }
}

impl<B: Board + 'static> Workload for ScoreWorkload<B> {
    /// The index of the worker.
    type Worker = usize;
    /// The seed that decides which participant wins how many points.
    type Input = u64;
    /// The class of the outcome.
    type Output = Result<u8>;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "updated",
                kind: ClassKind::Success,
            },
            Class {
                name: "ranked",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("updates")
            .in_batches_of(self.state.batch)
            .without_class(RANKED)
    }

    async fn worker(&self, id: usize) -> Result<usize, BoxError> {
        Ok(id)
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, worker: &mut usize, seed: &u64) -> Result<u8> {
        let state = &*self.state;
        let mut rng = Rng::new(*seed, 0);
        if state.read_share > 0.0 && rng.unit() < state.read_share {
            let participant = state.keys.choose(&mut rng) as u32;
            state.board.standing(participant).await?;
            return Ok(RANKED);
        }

        // The watcher closes the gate to compare the board with the true points, which must not change then.
        let _gate_pass = state.gate.enter(*worker).await;
        if state.is_remote {
            let scores = (0..state.batch).map(|_| self.win(&mut rng)).collect();
            state.report_with_unconfirmed(*worker, scores).await?;
            return Ok(UPDATED);
        }

        // A report in memory has no transient failures, so nothing has to be kept for a repetition.
        for _ in 0..state.batch {
            let score = self.win(&mut rng);
            state.board.report(slice::from_ref(&score)).await?;
        }

        let updates = &state.gate.workers[*worker].updates;
        updates.fetch_add(state.batch as u64, Ordering::Relaxed);
        Ok(UPDATED)
    }

    fn settle(&self, _: &mut usize, _: u64, result: Result<u8>) -> Outcome {
        match result {
            Ok(class) => Outcome::Class(class),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, _run: &RunFacts) -> Vec<Invariant> {
        binkit::wait(checks::finish(&self.state))
    }
}
