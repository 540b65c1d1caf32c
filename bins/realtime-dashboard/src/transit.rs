//! Follows the reports that travel over a bus. The broker acknowledges a report before any board has it, so a
//! report is complete only when the board of this process has applied it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bench::Transit;
use clock::{Clock, PreciseClock, Time};
use leaderboard::Score;
use tokio::time::sleep;

/// If nothing comes over the bus for this long, nothing is in flight.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// While this many reports are on their way, further ones are not timed.
const MAX_TIMED: usize = 1 << 20;

pub(crate) struct BusProgress {
    clock: PreciseClock,
    /// Points only rise, so its first score identifies a report.
    pub(crate) to_board: Transit<(u32, u32)>,
    /// The number of scores that the board has applied.
    applied: AtomicU64,
}

impl BusProgress {
    #[cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only Kafka is such a bus"))]
    pub(crate) fn new() -> Self {
        Self {
            clock: PreciseClock::new(),
            applied: AtomicU64::new(0),
            to_board: Transit::new(MAX_TIMED),
        }
    }

    /// Notes that a report is about to be sent. Only the reports of an open loop have a `due` time.
    pub(crate) fn begin(&self, report: &[Score], due: Option<Time>) {
        if let Some(first) = report.first() {
            self.to_board.begin((first.participant, first.points), due);
        }
    }

    /// Notes that the board has applied a report.
    pub(crate) fn end(&self, report: &[Score]) {
        let Some(first) = report.first() else { return };

        self.to_board.end(&(first.participant, first.points));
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
    let transit = BusProgress::new();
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
    assert!(transit.to_board.times.latency().unwrap().at(0.5) > Some(2_990_000_000));
}
