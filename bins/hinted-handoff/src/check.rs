//! Checks after the run that each request was handled, once and in order.

use bench::{Check, Label};
use binkit::{count_or_no, part_of};

use crate::workload::RunState;

impl RunState {
    /// The number of accepted requests that no target has handled.
    pub(crate) fn lost(&self) -> u64 {
        let mut lost = 0;
        for key in 0..self.handled_log.keys() {
            lost += self
                .schedule
                .accepted(key)
                .saturating_sub(self.handled_log.handled(key));
        }
        lost
    }

    pub(crate) fn check_all_handled(&self, was_interrupted: bool) -> Check {
        let accepted = self.schedule.total_accepted();
        let handled = self.handled_log.total_handled();
        let lost = self.lost();

        // After an interruption, a request may have been handled although its sender no longer waited for it.
        let is_exact = lost == 0 && (handled == accepted || was_interrupted);
        Check::new(
            Label::new(
                "all_handled",
                "each accepted request is handled, and none that was not accepted",
            ),
            is_exact,
            format!(
                "{} accepted requests were handled; {} requests were lost",
                part_of(handled, accepted),
                count_or_no(lost)
            ),
        )
    }

    pub(crate) fn check_order(&self) -> Check {
        let out_of_order = self.handled_log.out_of_order();
        // The receiver's inbox recognizes a request that arrives again, and does not handle it.
        let duplicates = self.handled_log.inbox.stats().repeated;

        Check::new(
            Label::new(
                "once_in_order",
                "each is handled once, and those of a key in their order",
            )
            .shown_as("each request is handled once, in order per key"),
            out_of_order == 0,
            format!(
                "{} requests were out of order; {} duplicates had to be suppressed",
                count_or_no(out_of_order),
                count_or_no(duplicates)
            ),
        )
    }
}
