//! What the watcher of a load test has seen: how many lists of leaders (*boards*) it has shown, and whether
//! each was equal to a recount of all points.

use bench::{__private::format::grouped, Check, Label};
use leaderboard::Score;

#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    /// The number of boards that were shown.
    pub(crate) shown: u64,
    /// The number of boards that differed from the one before.
    pub(crate) changed: u64,
    /// Reads without a result, since a report or the read had failed.
    pub(crate) skipped: u64,
    /// The last board.
    pub(crate) leaders: Vec<Score>,
    /// Describes the first board that was wrong, or could not be read.
    first_failure: Option<String>,
}

impl Observations {
    /// Records a board that was shown, and compares it with the recount.
    pub(crate) fn record(&mut self, leaders: Vec<Score>, expected: &[Score]) {
        self.shown += 1;
        self.changed += u64::from(self.leaders != leaders);

        if leaders != expected {
            let first_difference = leaders.iter().zip(expected).take_while(|(a, b)| a == b).count();
            self.fail(format!(
                "board {} has {:?} at place {}, not {:?}",
                self.shown,
                leaders.get(first_difference),
                first_difference + 1,
                expected.get(first_difference)
            ));
        }

        self.leaders = leaders;
    }

    pub(crate) fn fail(&mut self, reason: String) {
        self.first_failure.get_or_insert(reason);
    }

    pub(crate) fn invariant(&self) -> Check {
        let failure = self.first_failure.as_ref().map(|reason| format!("; {reason}"));

        Check::new(
            Label::new(
                "boards_match",
                "each board that was shown equals a recount at that moment",
            ),
            failure.is_none() && self.shown > 0,
            format!(
                "{} boards shown{}",
                grouped(self.shown),
                failure.as_deref().unwrap_or(", each equal to a full recount")
            ),
        )
    }
}
