//! The watcher of a load test: reads the leaders regularly, shows them on the page, and compares them with a
//! recount of all points.
//!
//! No update may arrive between the read and the recount. So the watcher closes the gate, which stops the
//! workers. A board that is built from a bus needs no gate, since only the watcher applies messages to it.

use std::{sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use bench::__private::format::{grouped, quantity};
use clock::{Clock, PreciseClock, Time};
use leaderboard::{Board, Replica, Score, page::Page};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::{
    game,
    observations::Observations,
    page_times::BOARD_NUMBER_LABEL,
    state::RunState,
    transit::{BusProgress, IDLE_TIMEOUT},
};

/// The task that reads the board.
pub(crate) struct Watcher<B> {
    pub(crate) state: Arc<RunState<B>>,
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
    pub(crate) transit: Arc<BusProgress>,
}

/// Measures the lag and the rate of updates, which the page shows above the leaders.
struct Meter {
    clock: PreciseClock,
    /// Everything that is new on the next board happened after this.
    previous_read: Time,
    /// The rate is measured in windows of a second. This is the start of the current one.
    window_start: Time,
    updates_before_window: u64,
    updates_per_s: f64,
}

impl<B: Board + 'static> Watcher<B> {
    /// Reads the board until the run is over, and once more then.
    pub(crate) async fn watch(mut self) -> Observations {
        let state = Arc::clone(&self.state);
        let mut is_over = state.is_over.subscribe();
        let mut observations = Observations::default();
        let mut meter = Meter::new();

        let mut next_read = Instant::now();
        loop {
            // Pause for at least half of the interval, so that slow reads cannot keep the gate closed.
            next_read = (next_read + self.interval).max(Instant::now() + self.interval / 2);
            // Wait for the end of the run or for the next read, whichever comes first.
            let has_ended = tokio::select! {
                () = async { drop(is_over.wait_for(|is_over| *is_over).await) } => true,
                () = self.read_bus_until(next_read) => false,
            };

            if has_ended {
                self.drain_bus().await;
            }

            self.observe(&mut observations, &mut meter).await;

            if has_ended {
                return observations;
            }
        }
    }

    /// Reads the leaders once, shows them, and compares them with a recount.
    async fn observe(&self, observations: &mut Observations, meter: &mut Meter) {
        // The workers stay stopped until this guard is dropped, at the end of the function.
        let closed_gate = match self.bus {
            None => Some(self.state.gate.close().await),
            Some(_) => None,
        };

        let read_at = meter.clock.now();
        let leaders = match self.read_leaders().await {
            Ok(Some(leaders)) => leaders,
            Ok(None) => {
                observations.skipped += 1;
                return;
            }
            Err(error) => {
                observations.fail(format!("a read failed: {error}"));
                observations.skipped += 1;
                return;
            }
        };

        // The leaders are on their way to the pages during the recount.
        self.show(&leaders, observations.shown + 1, meter);
        let expected = block_in_place(|| self.recount());
        observations.record(leaders, &expected);

        // The next lag counts from the last moment at which this board was up to date. Behind a closed gate,
        // that is now, since no update has happened during the recount.
        meter.previous_read = if closed_gate.is_some() {
            meter.clock.now()
        } else {
            read_at
        };
    }

    /// Shows the leaders, with the figures above them. `board_number` counts the lists that were shown.
    fn show(&self, leaders: &[Score], board_number: u64, meter: &mut Meter) {
        let RunState {
            gate,
            keys,
            page_times,
            ..
        } = &*self.state;
        let updates = gate.updates();
        // The oldest update that is new on this board came just after `previous_read`, so this is the longest
        // lag.
        let lag_ms = meter.clock.now().since(meter.previous_read).as_secs_f64() * 1e3;

        let figures = [
            ("Updates a second", quantity(meter.update_rate(updates))),
            ("Updates", grouped(updates)),
            ("Participants", grouped(keys.count())),
            ("Maximum lag", format!("{lag_ms:.0} ms")),
            (BOARD_NUMBER_LABEL, grouped(board_number)),
        ];

        // A simulated page that receives the list with this number measures its delay from `previous_read`.
        page_times.record_board(board_number, meter.previous_read);

        // `show` fails only if serialization does, and numbers and names can always be serialized.
        let _ = self.page.show(leaders.to_vec(), &figures);
    }

    /// Waits until the next read is due, and adds messages of the bus to the board meanwhile.
    async fn read_bus_until(&mut self, next_read: Instant) {
        if let Some(bus) = &mut self.bus {
            // Ends at the deadline, or at an error of the bus.
            while let Ok(Ok(())) = timeout_at(next_read, bus.apply_next()).await {}
        }

        sleep_until(next_read).await;
    }

    /// Reads the leaders from the board. `None` means that this read is skipped: the server is unreachable,
    /// or a worker has scores whose report has failed, so that the board may rightly differ from the recount.
    async fn read_leaders(&self) -> Result<Option<Vec<Score>>> {
        if self.bus.is_none() && !self.state.gate.is_all_confirmed() {
            return Ok(None);
        }

        match self.state.board.leaders().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) => Ok(None),
            result => result.map(Some),
        }
    }

    /// The leaders according to the points of all participants.
    fn recount(&self) -> Vec<Score> {
        match &self.bus {
            Some(bus) => game::leaders(bus.points.iter().copied(), self.leaders),
            None => game::leaders(self.state.game.points(), self.leaders),
        }
    }

    /// Reads the messages that are still in flight on the bus.
    async fn drain_bus(&mut self) {
        let Some(bus) = &mut self.bus else { return };
        // Read until as many scores have arrived as the workers have sent successfully (`gate.updates()`),
        // and the points equal those of the game. An error or a long silence ends the wait early.
        let has_all_points = |bus: &BusReplica| bus.points.iter().copied().eq(self.state.game.points());
        while bus.transit.applied() < self.state.gate.updates() || !has_all_points(bus) {
            if !matches!(timeout(IDLE_TIMEOUT, bus.apply_next()).await, Ok(Ok(()))) {
                return;
            }
        }
    }
}

impl BusReplica {
    /// Waits for the next message, and adds its scores to the board and to `points`.
    async fn apply_next(&mut self) -> Result<()> {
        let closed = || Error::new(ErrorKind::Closed, "pubsub", "next", "the bus was closed");
        let report = self.replica.next().await?.ok_or_else(closed)?;
        self.transit.end(report);

        for score in report {
            if let Some(points) = self.points.get_mut(score.participant as usize) {
                *points = score.points.max(*points);
            }
        }

        Ok(())
    }
}

impl Meter {
    fn new() -> Self {
        let clock = PreciseClock::new();
        let now = clock.now();

        Self {
            clock,
            previous_read: now,
            window_start: now,
            updates_before_window: 0,
            updates_per_s: 0.0,
        }
    }

    /// Takes the number of all updates so far, and returns the updates per second in the last full window.
    /// While that rate is zero, the current window counts.
    fn update_rate(&mut self, total_updates: u64) -> f64 {
        let now = self.clock.now();
        let elapsed = now.since(self.window_start).as_secs_f64();
        let is_window_full = elapsed >= 1.0;

        if is_window_full || self.updates_per_s == 0.0 {
            self.updates_per_s = (total_updates - self.updates_before_window) as f64 / elapsed;
        }

        if is_window_full {
            self.window_start = now;
            self.updates_before_window = total_updates;
        }
        self.updates_per_s
    }
}
