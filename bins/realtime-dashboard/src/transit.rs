//! Follows the reports that travel over a bus. The broker acknowledges a report before any board has it, so a
//! report is complete only when the board of this process has applied it.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bench::Stage;
use clock::{Clock, PreciseClock, Time};
use leaderboard::Score;
use parking_lot::Mutex;
use tokio::time::sleep;

/// If nothing comes over the bus for this long, nothing is in flight.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// While this many reports are on their way, further ones are not timed.
const MAX_TIMED: usize = 1 << 20;

pub(crate) struct Transit {
    clock: PreciseClock,
    /// When each report on its way was due. Points only rise, so its first score identifies a report.
    starts: Mutex<HashMap<(u32, u32), Time>>,
    /// The number of scores that the board has applied.
    applied: AtomicU64,
    /// The time from when a report was due until the board had it.
    pub(crate) to_board: Stage,
}

impl Transit {
    #[cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only Kafka is such a bus"))]
    pub(crate) fn new() -> Result<Self, bench::BoxError> {
        Ok(Self {
            clock: PreciseClock::new(),
            starts: Mutex::default(),
            applied: AtomicU64::new(0),
            to_board: Stage::new(1)?,
        })
    }

    /// Notes that a report is about to be sent. Only the reports of an open loop have a `due` time.
    pub(crate) fn begin(&self, report: &[Score], due: Option<Time>) {
        let start = due.unwrap_or_else(|| self.clock.now());
        let mut starts = self.starts.lock();

        if let Some(first) = report.first()
            && starts.len() < MAX_TIMED
        {
            // A repeated report keeps its first time.
            starts.entry((first.participant, first.points)).or_insert(start);
        }
    }

    /// Notes that the board has applied a report.
    pub(crate) fn end(&self, report: &[Score]) {
        let Some(first) = report.first() else { return };

        let start = self.starts.lock().remove(&(first.participant, first.points));
        if let Some(start) = start {
            self.to_board.record(self.clock.now().since(start));
        }
        self.applied.fetch_add(report.len() as u64, Ordering::Release);
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Waits until the board has applied this many scores, or until the bus is idle.
    pub(crate) async fn wait_for(&self, scores: u64) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);

        let mut applied = self.applied();
        let mut changed_at = self.clock.now();
        while applied < scores && self.clock.now().since(changed_at) < IDLE_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            if self.applied() > applied {
                applied = self.applied();
                changed_at = self.clock.now();
            }
        }
    }
}

#[test]
fn a_report_is_complete_when_the_board_has_it_and_is_timed_from_when_it_was_due() {
    let transit = Transit::new().unwrap();
    let report = [1, 2].map(|participant| Score {
        points: 5,
        participant,
    });

    let three_seconds = 3_000_000_000;
    let due = Time::from_nanos(PreciseClock::new().now().as_nanos() - three_seconds);
    transit.begin(&report, Some(due));
    transit.begin(&report, None);
    assert_eq!(transit.applied(), 0);

    transit.end(&report);
    assert_eq!(transit.applied(), 2);
    assert!(transit.to_board.latency().unwrap().at(0.5) > Some(2_990_000_000));
}
