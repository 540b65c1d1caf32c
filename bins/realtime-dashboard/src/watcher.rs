//! The watcher of a load test: reads the leaders regularly, shows them on the page, and compares them with a
//! recount of all points.
//!
//! No update may arrive between the read and the recount. So the watcher closes the gate, which stops the
//! workers. A board that is built from a bus needs no gate, since only the watcher applies messages to it.

use std::{sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use bench::format::{grouped, quantity};
use clock::{Clock, PreciseClock, Time};
use leaderboard::{Board, Replica, Score, page::Page};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::{game, observations::Observations, page_times::BOARD_NUMBER_LABEL, run_state::RunState};

/// The task that reads the board.
pub(crate) struct Watcher<B> {
    pub(crate) shared: Arc<RunState<B>>,
    pub(crate) page: Page,
    pub(crate) interval: Duration,
    /// The number of leaders that are shown.
    pub(crate) leaders: usize,
    /// Used if the board is made from messages of a bus.
    pub(crate) bus: Option<BusReplica>,
}

/// What has come over the bus so far, beside the board that is made from it.
pub(crate) struct BusReplica {
    pub(crate) replica: Replica,
    /// The highest points of each participant so far.
    pub(crate) points: Vec<u32>,
    /// The number of scores so far.
    pub(crate) scores: u64,
}

/// The times and rates for the figures on the page.
struct Rates {
    clock: PreciseClock,
    /// Everything that is new on the next board happened after this.
    previous_read: Time,
    /// When the last second began, and the number of updates then.
    second_began: Time,
    updates: u64,
    rate: f64,
}

/// If nothing comes over the bus for this long, nothing is in flight.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

impl<B: Board + 'static> Watcher<B> {
    /// Reads the board until the run is over, and once more then.
    pub(crate) async fn watch(mut self) -> Observations {
        let shared = Arc::clone(&self.shared);
        let mut is_over = shared.is_over.subscribe();
        let mut observations = Observations::default();
        let mut rates = Rates::new();

        let mut due = Instant::now();
        loop {
            // Pause for at least half of the interval, so that slow reads cannot keep the gate closed.
            due = (due + self.interval).max(Instant::now() + self.interval / 2);
            let has_ended = tokio::select! {
                () = async { drop(is_over.wait_for(|is_over| *is_over).await) } => true,
                () = self.wait(due) => false,
            };

            if has_ended {
                self.drain_bus().await;
            }

            self.observe(&mut observations, &mut rates).await;

            if has_ended {
                return observations;
            }
        }
    }

    /// Reads the leaders once, shows them, and compares them with a recount.
    async fn observe(&self, observations: &mut Observations, rates: &mut Rates) {
        let closed_gate = match self.bus {
            None => Some(self.shared.gate.close().await),
            Some(_) => None,
        };

        let read_at = rates.clock.now();
        let result = self.read_leaders().await;
        if let Err(error) = &result {
            observations.fail(format!("a read failed: {error}"));
        }
        let Ok(Some(leaders)) = result else {
            observations.skipped += 1;
            return;
        };

        // The leaders are on their way to the pages during the recount.
        self.show(&leaders, observations.shown + 1, rates);
        let expected = block_in_place(|| self.recount());
        observations.record(leaders, &expected);

        // Behind a closed gate, no update has happened since the read.
        rates.previous_read = if closed_gate.is_some() {
            rates.clock.now()
        } else {
            read_at
        };
    }

    /// Shows the leaders, with the figures above them.
    fn show(&self, leaders: &[Score], number: u64, rates: &mut Rates) {
        let RunState {
            gate,
            keys,
            page_times,
            ..
        } = &*self.shared;
        let updates = gate.updates();
        let lag_ms = rates.clock.now().since(rates.previous_read).as_secs_f64() * 1e3;

        let figures = [
            ("Updates a second", quantity(rates.rate(updates))),
            ("Updates", grouped(updates)),
            ("Participants", grouped(keys.count())),
            ("Maximum lag", format!("{lag_ms:.0} ms")),
            (BOARD_NUMBER_LABEL, grouped(number)),
        ];

        page_times.record_board(number, rates.previous_read);

        // Numbers and names can always be serialized.
        let _ = self.page.show(leaders.to_vec(), &figures);
    }

    /// Waits until the next read is due, and adds messages of the bus to the board meanwhile.
    async fn wait(&mut self, due: Instant) {
        if let Some(bus) = &mut self.bus {
            while let Ok(read) = timeout_at(due, bus.read()).await {
                if read.is_err() {
                    break;
                }
            }
        }

        sleep_until(due).await;
    }

    /// Reads the leaders from the board. `None` while a report is unconfirmed or the server is unreachable:
    /// there will be other reads.
    async fn read_leaders(&self) -> Result<Option<Vec<Score>>> {
        if self.bus.is_none() && !self.shared.gate.is_all_confirmed() {
            return Ok(None);
        }

        match self.shared.board.leaders().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) => Ok(None),
            result => result.map(Some),
        }
    }

    /// The leaders according to the points of all participants.
    fn recount(&self) -> Vec<Score> {
        match &self.bus {
            Some(bus) => game::leaders(bus.points.iter().copied(), self.leaders),
            None => game::leaders(self.shared.game.points(), self.leaders),
        }
    }

    /// Reads the messages that are still in flight on the bus.
    async fn drain_bus(&mut self) {
        let Some(bus) = &mut self.bus else { return };
        // `gate.updates()` is the number of scores that the workers have sent successfully.
        let has_all_points = |bus: &BusReplica| bus.points.iter().copied().eq(self.shared.game.points());
        while bus.scores < self.shared.gate.updates() || !has_all_points(bus) {
            if !matches!(timeout(IDLE_TIMEOUT, bus.read()).await, Ok(Ok(()))) {
                return;
            }
        }
    }
}

impl BusReplica {
    async fn read(&mut self) -> Result<()> {
        let closed = || Error::new(ErrorKind::Closed, "pubsub", "next", "the bus was closed");
        for score in self.replica.next().await?.ok_or_else(closed)? {
            self.scores += 1;
            if let Some(points) = self.points.get_mut(score.participant as usize) {
                *points = score.points.max(*points);
            }
        }

        Ok(())
    }
}

impl Rates {
    fn new() -> Self {
        let clock = PreciseClock::new();
        let now = clock.now();

        Self {
            clock,
            previous_read: now,
            second_began: now,
            updates: 0,
            rate: 0.0,
        }
    }

    /// The updates per second, as of the last second.
    fn rate(&mut self, updates: u64) -> f64 {
        let now = self.clock.now();
        let elapsed = now.since(self.second_began).as_secs_f64();
        if elapsed >= 1.0 || self.rate == 0.0 {
            self.rate = (updates - self.updates) as f64 / elapsed;
        }

        if elapsed >= 1.0 {
            self.second_began = now;
            self.updates = updates;
        }
        self.rate
    }
}
