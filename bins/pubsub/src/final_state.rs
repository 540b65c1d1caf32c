//! What all subscribers had received at the end of a run, and the invariants on it.

use std::time::Duration;

use bench::{Invariant, format::grouped};

use crate::{delivery_check::Tally, ledger::Bounds};

/// The messages that subscribers received.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalState {
    /// The messages of the publishers that were confirmed. Probes do not count.
    pub(crate) published: u64,
    /// The time from the last publishing until all subscribers had read everything.
    pub(crate) drain_time: Duration,
    /// The time from the first publishing, including the warm-up, until all subscribers had read everything.
    pub(crate) run_time: Duration,
    /// The pattern of each subscription or group, and its counts of delivered, lost and wrong messages.
    pub(crate) tallies: Vec<(String, Tally)>,
}

impl FinalState {
    pub(crate) fn sum(&self, count: impl Fn(&Tally) -> u64) -> u64 {
        self.tallies.iter().map(|(_, tally)| count(tally)).sum()
    }

    pub(crate) fn invariants(&self) -> Vec<Invariant> {
        let total = |count: fn(&Tally) -> u64| grouped(self.sum(count));

        let mut balance = format!(
            "{} + {} of {}",
            total(|tally| tally.delivered),
            total(|tally| tally.lost),
            total(|tally| tally.expected.max)
        );
        let gaps = self.sum(|tally| tally.gaps);
        if gaps > 0 {
            balance += &format!(", with {gaps} gaps of unknown size");
        }

        vec![
            self.invariant(
                "every matching message was delivered or reported as lost",
                Tally::is_complete,
                balance,
            ),
            self.invariant(
                "each loss was reported at its place among the messages",
                Tally::are_losses_reported,
                format!("{} were not", total(Tally::unreported)),
            ),
            self.invariant(
                "each message arrived once, in the order of its publisher and topic",
                Tally::is_once,
                format!("{} did not", total(|tally| tally.duplicates)),
            ),
            self.invariant(
                "each message was whole, and the pattern matched",
                |tally| tally.wrong == 0,
                format!("{} were not", total(|tally| tally.wrong)),
            ),
        ]
    }

    /// Checks that `holds` is true of every subscription. Otherwise, the detail names the first one that
    /// fails.
    fn invariant(&self, name: &str, holds: fn(&Tally) -> bool, detail: String) -> Invariant {
        let Some(index) = self.tallies.iter().position(|(_, tally)| !holds(tally)) else {
            return Invariant::new(name, true, detail);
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
        Invariant::new(name, false, detail)
    }
}
