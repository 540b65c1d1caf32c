//! What all subscribers had received at the end of a run, and the invariants on it.

use std::time::Duration;

use bench::{__private::format::grouped, Check, Label};
use binkit::{count_or_no, part_of};

use crate::{delivery_check::Tally, ledger::Bounds};

/// What was published and received in some part of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    /// The messages that were certainly published, probes included.
    pub(crate) confirmed: u64,
    /// The counts of each subscription or group.
    pub(crate) tallies: Vec<Tally>,
}

impl Totals {
    pub(crate) fn sum(&self, count: impl Fn(&Tally) -> u64) -> u64 {
        self.tallies.iter().map(count).sum()
    }

    /// Leaves out the messages that `earlier` has counted. Violations stay, since they cover the whole run.
    pub(crate) fn since(mut self, earlier: &Self) -> Self {
        self.confirmed -= earlier.confirmed;
        for (tally, earlier) in self.tallies.iter_mut().zip(&earlier.tallies) {
            tally.delivered -= earlier.delivered;
            tally.lost -= earlier.lost;
            tally.gaps -= earlier.gaps;
            // A subscription that is disconnected expects fewer messages than before.
            tally.expected.min = tally.expected.min.saturating_sub(earlier.expected.min);
            tally.expected.max = tally.expected.max.saturating_sub(earlier.expected.max);
        }
        self
    }
}

/// The messages that subscribers received.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalState {
    /// The time from the last publishing until all subscribers had read everything.
    pub(crate) drain_time: Duration,
    /// Whether the server stopped responding while messages were in flight.
    pub(crate) is_server_lost: bool,
    /// The totals without the warm-up, for the figures.
    pub(crate) measured: Totals,
    /// The pattern of each subscription or group, and its counts in the whole run, for the invariants.
    pub(crate) tallies: Vec<(String, Tally)>,
}

impl FinalState {
    fn sum(&self, count: impl Fn(&Tally) -> u64) -> u64 {
        self.tallies.iter().map(|(_, tally)| count(tally)).sum()
    }

    pub(crate) fn invariants(&self) -> Vec<Check> {
        let total = |count: fn(&Tally) -> u64| count_or_no(self.sum(count));

        let mut balance = format!(
            "{} deliveries are accounted for; {} losses were reported",
            part_of(
                self.sum(|tally| tally.delivered + tally.lost),
                self.sum(|tally| tally.expected.max)
            ),
            total(|tally| tally.lost)
        );
        let gaps = self.sum(|tally| tally.gaps);
        if gaps > 0 {
            balance += &format!(", with {gaps} gaps of unknown size");
        }

        let of_missing = [
            self.invariant(
                Label::new(
                    "delivered_or_reported",
                    "every matching message was delivered or reported as lost",
                ),
                Tally::is_complete,
                balance,
            ),
            self.invariant(
                Label::new(
                    "losses_in_position",
                    "each loss was reported at its place among the messages",
                )
                .shown_as("each loss was reported where it happened"),
                Tally::are_losses_reported,
                format!("{} losses went unreported", total(Tally::unreported)),
            ),
        ];
        let of_received = [
            self.invariant(
                Label::new(
                    "once_in_order",
                    "each message arrived once, in the order of its publisher and topic",
                ),
                Tally::is_once,
                format!(
                    "{} messages came twice or out of order",
                    total(|tally| tally.duplicates)
                ),
            ),
            self.invariant(
                Label::new(
                    "messages_intact",
                    "each message was whole, and the pattern matched",
                ),
                |tally| tally.wrong == 0,
                format!(
                    "{} messages were corrupt or misrouted",
                    total(|tally| tally.wrong)
                ),
            ),
        ];

        // A server that has stopped may still hold the missing messages, so nothing can be said about them.
        let of_missing = of_missing.into_iter().filter(|_| !self.is_server_lost);
        of_missing.chain(of_received).collect()
    }

    /// Checks that `holds` is true of every subscription. Otherwise, the detail names the first one that
    /// fails.
    fn invariant(&self, name: Label, holds: fn(&Tally) -> bool, detail: String) -> Check {
        let Some(index) = self.tallies.iter().position(|(_, tally)| !holds(tally)) else {
            return Check::new(name, true, detail);
        };

        let (pattern, tally) = &self.tallies[index];
        let Bounds { min, max } = tally.expected;
        let expected = if min == max {
            grouped(max)
        } else {
            format!("{min} to {max}")
        };
        let received = format!(
            "{} delivered, {} lost, {} gaps",
            grouped(tally.delivered),
            grouped(tally.lost),
            tally.gaps
        );

        let detail =
            format!("{detail}; the first is subscription {index} to {pattern}: {received}, of {expected}");
        Check::new(name, false, detail)
    }
}
