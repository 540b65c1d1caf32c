//! What the workers, the watcher and the final checks of a load test share.
//!
//! Workers *report* scores to the board. The *watcher* is the task that reads its leaders regularly, and a
//! *page* is a simulated browser to which it shows them.

use std::sync::{Arc, atomic::Ordering};

use backends::Result;
use bench::Keys;
use clock::Time;
use leaderboard::{Board, Score};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    game::Game, gate::Gate, observations::Observations, page_times::PageTimes, transit::BusProgress,
};

pub(crate) struct RunState<B> {
    /// The board under test.
    pub(crate) board: B,
    /// The true points of all participants.
    pub(crate) game: Game,
    /// Lets the watcher pause the workers, and has the counts of each worker.
    pub(crate) gate: Gate,
    /// Chooses the participant of an operation.
    pub(crate) keys: Keys,
    /// The updates of one operation.
    pub(crate) batch: usize,
    /// The share of operations that read a rank.
    pub(crate) read_share: f64,
    /// Whether reports go over a network.
    pub(crate) is_remote: bool,
    /// The reports on their way, if the board is built from the messages of a bus.
    pub(crate) transit: Option<Arc<BusProgress>>,
    /// Tells the watcher to show the leaders a last time, and end.
    pub(crate) is_over: watch::Sender<bool>,
    /// The task that reads the leaders during the run.
    pub(crate) watcher: Mutex<Option<JoinHandle<Observations>>>,
    /// The result of that task, once the run is over.
    pub(crate) observations: Mutex<Observations>,
    pub(crate) page_times: Arc<PageTimes>,
    /// The tasks of the open pages. Each returns the leaders that its page shows at the end.
    pub(crate) pages: Mutex<Vec<JoinHandle<anyhow::Result<Vec<Score>>>>>,
}

impl<B: Board> RunState<B> {
    /// Reports new scores of a worker, together with those of its earlier reports that failed. It does no
    /// harm if the board has some of them already. `due` is when the report was due, in an open loop.
    pub(crate) async fn report_with_unconfirmed(
        &self,
        worker: usize,
        scores: Vec<Score>,
        due: Option<Time>,
    ) -> Result<()> {
        let state = &self.gate.workers[worker];
        let scores = {
            let mut unconfirmed = state.unconfirmed.lock();
            unconfirmed.extend(scores);
            unconfirmed.clone()
        };
        if scores.is_empty() {
            return Ok(());
        }

        if let Some(transit) = &self.transit {
            transit.begin(&scores, due);
        }
        self.board.report(&scores).await?;

        state.unconfirmed.lock().clear();
        state.updates.fetch_add(scores.len() as u64, Ordering::Relaxed);
        Ok(())
    }
}
