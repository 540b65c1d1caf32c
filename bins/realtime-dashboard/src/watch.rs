//! Reads the board regularly, compares it with a count of all points, and shows it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use bench::{
    Invariant, Stage,
    format::{grouped, quantity},
};
use clock::{Clock, PreciseClock, Time};
use leaderboard::{Board, Replica, Score, page::Page};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::block_in_place,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::{game, workload::RunState};

/// The task that reads the board.
pub(crate) struct Watcher<B> {
    pub(crate) shared: Arc<RunState<B>>,
    pub(crate) page: Page,
    pub(crate) every: Duration,
    pub(crate) leaders: usize,
    /// Used if the board is made from messages of a bus.
    pub(crate) log: Option<BusReplica>,
}

/// What has come over the bus so far, beside the board that is made from it.
pub(crate) struct BusReplica {
    pub(crate) replica: Replica,
    pub(crate) points: Vec<u32>,
    pub(crate) scores: u64,
}

/// The times and rates for the figures on the page.
struct Rates {
    clock: PreciseClock,
    /// Everything that is new on the next board happened after this.
    before: Time,
    /// When the last second began, and the number of updates then.
    second: Time,
    updates: u64,
    rate: f64,
}

/// The results of the watcher.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watched {
    /// The number of boards that were shown.
    pub(crate) shown: u64,
    /// The number of boards that differed from the one before.
    pub(crate) changed: u64,
    /// Reads without a result, since a report had failed.
    pub(crate) skipped: u64,
    /// The first board that was wrong.
    wrong: Option<String>,
    pub(crate) leaders: Vec<Score>,
}

/// What pages and the report need from the watcher.
pub(crate) struct WatcherState {
    pub(crate) watched: Mutex<Watched>,
    /// For the latest boards, by number, when the read before each was over. Everything that is new on a
    /// board happened after that.
    since: Mutex<VecDeque<(u64, Time)>>,
    /// The longest possible time from an update until an open page has it.
    pub(crate) to_page: Stage,
    /// The number of the last board, once the run is over.
    pub(crate) last: watch::Sender<Option<u64>>,
}

const BOARDS: &str = "Boards shown";
/// The number of boards by which a page may be behind and still be timed.
const KEPT: usize = 4_096;
/// If nothing comes over the bus for this long, nothing is in flight.
const IDLE: Duration = Duration::from_secs(10);

impl WatcherState {
    pub(crate) fn new() -> std::result::Result<Self, bench::BoxError> {
        Ok(Self {
            watched: Mutex::default(),
            since: Mutex::default(),
            to_page: Stage::new(1)?,
            last: watch::Sender::new(None),
        })
    }

    /// Records that a page got a board with these figures; returns the number of the board.
    pub(crate) fn arrived(&self, figures: &serde_json::Value) -> Option<u64> {
        let figure = figures
            .as_array()
            .into_iter()
            .flatten()
            .find(|figure| figure[0] == BOARDS);

        let number = figure.and_then(|figure| figure[1].as_str()?.replace(',', "").parse::<u64>().ok());
        let since = self.since.lock();
        let newest = since.back().map_or(0, |(number, _)| *number);
        let place =
            number.and_then(|number| since.len().checked_sub(1 + newest.checked_sub(number)? as usize));
        let time = place.and_then(|place| since.get(place)).map(|(_, time)| *time);

        drop(since);
        self.to_page.end(time);
        number
    }
}

impl<B: Board + 'static> Watcher<B> {
    /// Reads the board until the run is over, and once more then.
    pub(crate) async fn watch(mut self) -> Watched {
        let shared = Arc::clone(&self.shared);
        let mut is_over = shared.is_over.subscribe();
        let mut watched = Watched::default();
        let mut pace = Rates::begin();

        let mut due = Instant::now();
        loop {
            // Workers have half of the time, however long the reads take.
            due = (due + self.every).max(Instant::now() + self.every / 2);
            let has_ended = tokio::select! {
                () = async { drop(is_over.wait_for(|is_over| *is_over).await) } => true,
                () = self.wait(due) => false,
            };

            if has_ended {
                self.finish().await;
            }

            // A board that is made from messages of a bus is changed by this task alone, so the gate can stay
            // open.
            let closed = if self.log.is_none() {
                Some(shared.gate.close().await)
            } else {
                None
            };

            let moment = pace.clock.now();
            match self.look().await {
                Ok(Some(leaders)) => {
                    watched.shown += 1;
                    watched.changed += u64::from(watched.leaders != leaders);
                    self.show(&leaders, watched.shown, &mut pace);

                    // The board is on its way to the pages during the count.
                    let expected = block_in_place(|| self.count());
                    watched.compare(&leaders, &expected);
                    watched.leaders = leaders;

                    pace.before = if closed.is_some() {
                        pace.clock.now()
                    } else {
                        moment
                    };
                }
                Ok(None) => watched.skipped += 1,
                Err(error) => {
                    watched.skipped += 1;
                    watched
                        .wrong
                        .get_or_insert_with(|| format!("; looking failed: {error}"));
                }
            }

            drop(closed);
            if has_ended {
                return watched;
            }
        }
    }

    /// Shows the leaders, with the figures above them.
    fn show(&self, leaders: &[Score], number: u64, pace: &mut Rates) {
        let RunState { gate, keys, seen, .. } = &*self.shared;
        let updates = gate.updates();
        let behind = pace.clock.now().since(pace.before).as_secs_f64() * 1e3;

        let figures = [
            ("Updates a second", quantity(pace.rate(updates))),
            ("Updates", grouped(updates)),
            ("Participants", grouped(keys.count())),
            ("Maximum lag", format!("{behind:.0} ms")),
            (BOARDS, grouped(number)),
        ];

        {
            let mut since = seen.since.lock();
            since.push_back((number, pace.before));
            if since.len() > KEPT {
                since.pop_front();
            }
        }

        // Numbers and names can always be serialized.
        let _ = self.page.show(leaders.to_vec(), &figures);
    }

    /// Waits until the next read is due, and adds messages of the bus to the board meanwhile.
    async fn wait(&mut self, due: Instant) {
        if let Some(log) = &mut self.log {
            while let Ok(read) = timeout_at(due, log.read()).await {
                if read.is_err() {
                    break;
                }
            }
        }

        sleep_until(due).await;
    }

    /// Reads the leaders from the board. `None` while a report is open or the server is unreachable: there
    /// will be other reads.
    async fn look(&self) -> Result<Option<Vec<Score>>> {
        if self.log.is_none() && !self.shared.gate.is_settled() {
            return Ok(None);
        }

        match self.shared.board.leaders().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout) => Ok(None),
            looked => looked.map(Some),
        }
    }

    /// The leaders according to the points of all participants.
    fn count(&self) -> Vec<Score> {
        match &self.log {
            Some(log) => game::leaders(log.points.iter().copied(), self.leaders),
            None => game::leaders(self.shared.game.points(), self.leaders),
        }
    }

    /// Reads the messages that are still in flight on the bus.
    async fn finish(&mut self) {
        let Some(log) = &mut self.log else { return };
        let is_there = |log: &BusReplica| log.points.iter().copied().eq(self.shared.game.points());
        while log.scores < self.shared.gate.updates() || !is_there(log) {
            if !matches!(timeout(IDLE, log.read()).await, Ok(Ok(()))) {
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
    fn begin() -> Self {
        let clock = PreciseClock::new();
        let now = clock.now();

        Self {
            clock,
            before: now,
            second: now,
            updates: 0,
            rate: 0.0,
        }
    }

    /// The updates per second, as of the last second.
    fn rate(&mut self, updates: u64) -> f64 {
        let now = self.clock.now();
        let passed = now.since(self.second).as_secs_f64();
        if passed >= 1.0 || self.rate == 0.0 {
            self.rate = (updates - self.updates) as f64 / passed;
        }

        if passed >= 1.0 {
            self.second = now;
            self.updates = updates;
        }
        self.rate
    }
}

impl Watched {
    /// Records the first board that differs from the count.
    fn compare(&mut self, leaders: &[Score], expected: &[Score]) {
        if leaders == expected || self.wrong.is_some() {
            return;
        }

        let place = leaders
            .iter()
            .zip(expected)
            .take_while(|(ours, theirs)| ours == theirs)
            .count();

        let ours = leaders.get(place);
        let theirs = expected.get(place);
        let number = self.shown;
        self.wrong = Some(format!(
            "; board {number} has {ours:?} at place {}, not {theirs:?}",
            place + 1
        ));
    }

    pub(crate) fn invariants(&self) -> Vec<Invariant> {
        let shown = grouped(self.shown);
        vec![Invariant {
            name: "each board that was shown equals a recount at that moment".to_owned(),
            held: self.wrong.is_none() && self.shown > 0,
            detail: format!("{shown} were shown{}", self.wrong.as_deref().unwrap_or_default()),
        }]
    }
}
