//! Participants who win points, and ask for their rank.

use std::{slice, sync::Arc, time::Duration};

use backends::Result;
use bench::{BoxError, Class, ClassKind, Invariant, Keys, Outcome, Rng, RunFacts, Workload, format::grouped};
use leaderboard::{Board, Score, Standing};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    game::Game,
    gate::Gate,
    watch::{Watched, WatcherState},
};

/// The workers, which report to a board.
pub(crate) struct ScoreWorkload<B>(pub(crate) Arc<RunState<B>>);

/// What workers share with the watcher of the board.
pub(crate) struct RunState<B> {
    pub(crate) board: B,
    pub(crate) game: Game,
    pub(crate) gate: Gate,
    pub(crate) keys: Keys,
    pub(crate) batch: usize,
    /// The share of operations that ask for a rank.
    pub(crate) reads: f64,
    /// Whether reports go over a network.
    pub(crate) is_remote: bool,
    pub(crate) is_over: watch::Sender<bool>,
    pub(crate) watching: Mutex<Option<JoinHandle<Watched>>>,
    /// What the watcher has seen, for the report.
    pub(crate) seen: Arc<WatcherState>,
    /// The open pages, and the leaders that each shows at the end.
    pub(crate) pages: Mutex<Vec<JoinHandle<anyhow::Result<Vec<Score>>>>>,
}

const UPDATED: u8 = 0;
const RANKED: u8 = 1;
const FAILED: u8 = 2;

/// The number of ranks that are compared at the end.
const RANKS: u32 = 100;
/// How long failed reports are tried again at the end.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

impl<B: Board> RunState<B> {
    fn win(&self, rng: &mut Rng) -> Score {
        self.game
            .win(self.keys.choose(rng) as u32, 1 + rng.below(100) as u32)
    }

    /// Reports new updates, together with those of earlier reports that failed. The board counts each of them
    /// once.
    async fn pay(&self, worker: usize, wins: Vec<Score>) -> Result<()> {
        let state = &self.gate.workers[worker];
        let owed = {
            let mut owed = state.owed.lock();
            owed.extend(wins);
            owed.clone()
        };

        if owed.is_empty() {
            return Ok(());
        }

        self.board.report(&owed).await?;
        state.owed.lock().clear();
        state
            .updates
            .fetch_add(owed.len() as u64, std::sync::atomic::Ordering::Relaxed);
        Ok(())
    }

    /// Reports what is left after the last operation. Returns the last error if that fails.
    async fn settle(&self) -> Result<()> {
        let settle = async {
            for worker in 0..self.gate.workers.len() {
                while self.pay(worker, Vec::new()).await.is_err() {
                    sleep(PAUSE).await;
                }
            }
        };

        if timeout(PATIENCE, settle).await.is_err() {
            for worker in 0..self.gate.workers.len() {
                self.pay(worker, Vec::new()).await?;
            }
        }

        Ok(())
    }

    /// Whether all pages show the last board.
    async fn pages(&self, leaders: &[Score]) -> Option<Invariant> {
        let pages = std::mem::take(&mut *self.pages.lock());
        let open = pages.len();

        let mut complete = 0;
        for page in pages {
            let shown = timeout(PATIENCE, page).await;
            complete += usize::from(matches!(shown, Ok(Ok(Ok(shown))) if shown == leaders));
        }

        (open > 0).then(|| Invariant {
            name: "each page shows the last board in the end".to_owned(),
            held: complete == open,
            detail: format!("{complete} of {open}"),
        })
    }

    /// Compares some of the ranks, and the number of participants that have one.
    async fn ranks(&self) -> Result<Invariant> {
        let participants = self.keys.count() as u32;
        let points: Vec<u32> = self.game.points().collect();
        let step = (participants / RANKS).max(1) as usize;
        let mut wrong = None;

        let mut compared = 0;
        for participant in (0..participants).step_by(step) {
            let own = points[participant as usize];
            let rank = points.iter().filter(|points| **points > own).count() as u64 + 1;
            let expected = (own > 0).then_some(Standing { rank, points: own });
            let found = self.board.standing(participant).await?;
            compared += 1;

            if found != expected && wrong.is_none() {
                wrong = Some(format!(
                    "; participant {participant} has {found:?}, not {expected:?}"
                ));
            }
        }

        let ranked = self.board.ranked().await?;
        let expected = points.iter().filter(|points| **points > 0).count();
        if ranked != expected as u64 && wrong.is_none() {
            wrong = Some(format!("; {} are on the board", grouped(ranked)));
        }

        Ok(Invariant {
            name: "the final ranks and points equal a recount".to_owned(),
            held: wrong.is_none(),
            detail: format!(
                "{compared} of {} compared{}",
                grouped(expected as u64),
                wrong.unwrap_or_default()
            ),
        })
    }
}

impl<B: Board + 'static> Workload for ScoreWorkload<B> {
    type Worker = usize;
    /// The seed that decides which participant wins how many points.
    type Input = u64;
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
            .in_batches_of(self.0.batch)
            .without_class(RANKED)
    }

    async fn worker(&self, id: usize) -> Result<usize, BoxError> {
        Ok(id)
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, worker: &mut usize, seed: &u64) -> Result<u8> {
        let shared = &*self.0;
        let mut rng = Rng::new(*seed, 0);
        if shared.reads > 0.0 && rng.unit() < shared.reads {
            return shared
                .board
                .standing(shared.keys.choose(&mut rng) as u32)
                .await
                .map(|_| RANKED);
        }

        let _inside = shared.gate.enter(*worker).await;
        if shared.is_remote {
            let wins = (0..shared.batch).map(|_| shared.win(&mut rng)).collect();
            return shared.pay(*worker, wins).await.map(|()| UPDATED);
        }

        for _ in 0..shared.batch {
            shared
                .board
                .report(slice::from_ref(&shared.win(&mut rng)))
                .await?;
        }

        let updates = &shared.gate.workers[*worker].updates;
        updates.fetch_add(shared.batch as u64, std::sync::atomic::Ordering::Relaxed);
        Ok(UPDATED)
    }

    fn settle(&self, _: &mut usize, _: u64, done: Result<u8>) -> Outcome {
        match done {
            Ok(class) => Outcome::Class(class),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, _run: &RunFacts) -> Vec<Invariant> {
        let shared = &*self.0;
        let ended = async {
            let settled = shared.settle().await;
            shared.is_over.send_replace(true);

            let watching = shared.watching.lock().take();
            let watched = match watching {
                Some(watching) => watching.await.unwrap_or_default(),
                None => Watched::default(),
            };

            shared.seen.last.send_replace(Some(watched.shown));
            let mut invariants = watched.invariants();
            invariants.extend(shared.pages(&watched.leaders).await);
            shared.seen.watched.lock().clone_from(&watched);

            let broken = |error: String| Invariant {
                name: "in the end, everything that was won is on the board".to_owned(),
                held: false,
                detail: error,
            };

            invariants.push(match settled {
                Ok(()) => shared
                    .ranks()
                    .await
                    .unwrap_or_else(|error| broken(error.to_string())),
                Err(error) => broken(error.to_string()),
            });

            invariants
        };

        binkit::wait(ended)
    }
}
