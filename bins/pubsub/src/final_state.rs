//! The end of a run: subscribers read the remaining messages, which are then compared with the published
//! ones.

use std::{collections::BTreeSet, panic::resume_unwind, sync::Arc, time::Duration};

use bench::{Invariant, format::grouped};
use clock::{Clock, PreciseClock};
use parking_lot::Mutex;
use pubsub::Bus;
use tokio::time::{sleep, timeout};

use crate::{
    delivery_check::{DeliveryCheck, Tally},
    ledger::Bounds,
    workload::RunState,
};

/// The messages that subscribers received.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalState {
    /// The time from the last publishing until all subscribers had read everything.
    pub(crate) took: Duration,
    /// The time from the first publishing, including the warm-up, until all subscribers had read everything.
    pub(crate) run_time: Duration,
    /// The pattern of each subscription or group, and its figures.
    pub(crate) tallies: Vec<(String, Tally)>,
}

/// If nothing arrives for this long, nothing is in flight.
const IDLE: Duration = Duration::from_millis(200);
/// A last message that has not arrived by then is lost.
const LONGEST: Duration = Duration::from_secs(30);
/// If nothing is read for this long, a subscription does not end.
const PATIENCE: Duration = Duration::from_secs(10);

impl<B: Bus> RunState<B> {
    /// Ends the run, once all publishers have stopped after `publishing_time`.
    pub(crate) async fn end(&self, publishing_time: Duration) -> FinalState {
        let clock = PreciseClock::new();
        let began = clock.now();
        let capability = self.buses[0].capability();
        self.reading.is_over.send_replace(true);

        let took = if capability.shared {
            let _ = timeout(LONGEST, self.settle()).await;
            // Closing connections takes a while, in which nothing is read.
            let took = clock.now().since(began);
            self.close().await;
            took
        } else {
            self.close().await;
            clock.now().since(began)
        };

        let published = self.published();
        let tally = |account: &Arc<Mutex<DeliveryCheck>>| {
            let account = account.lock();
            let pattern = published.topics.patterns[account.pattern].to_string();
            (pattern, account.close(published, capability.acks))
        };

        FinalState {
            took,
            run_time: publishing_time + took,
            tallies: self.accounts.iter().map(tally).collect(),
        }
    }

    /// Closes the bus, and waits until all subscribers have read what was left. A subscriber that does not
    /// end is left behind, and its account does not balance.
    async fn close(&self) {
        for bus in &self.buses {
            let _ = timeout(PATIENCE, bus.close()).await;
        }

        let mut readers = std::mem::take(&mut *self.readers.lock());
        let mut known = self.known();
        loop {
            match timeout(PATIENCE, readers.join_next()).await {
                Ok(None) => return,
                Ok(Some(Err(error))) if error.is_panic() => resume_unwind(error.into_panic()),
                Ok(Some(_)) => {}
                Err(_) if self.known() == known => return,
                Err(_) => known = self.known(),
            }
        }
    }

    /// Waits until all subscribers have the last message of each publisher. If one is missing, another
    /// message shows whether it was lost.
    async fn settle(&self) {
        let mut known = u64::MAX;
        loop {
            let open = self.open();
            if open.is_empty() {
                return;
            }

            if self.known() == known {
                for (publisher, topic) in open {
                    // A failure is tried again in the next round.
                    let _ = self.publish(publisher, topic, None).await;
                }
            }

            known = self.known();
            sleep(IDLE).await;
        }
    }

    fn open(&self) -> BTreeSet<(usize, usize)> {
        self.accounts
            .iter()
            .flat_map(|account| account.lock().open(self.published()))
            .collect()
    }

    fn known(&self) -> u64 {
        self.accounts
            .iter()
            .map(|account| account.lock().tally.known())
            .sum()
    }
}

impl FinalState {
    pub(crate) fn sum(&self, figure: impl Fn(&Tally) -> u64) -> u64 {
        self.tallies.iter().map(|(_, tally)| figure(tally)).sum()
    }

    pub(crate) fn invariants(&self) -> Vec<Invariant> {
        let broken = |holds: fn(&Tally) -> bool| self.tallies.iter().position(|(_, tally)| !holds(tally));
        let invariant = |name: &str, holds: fn(&Tally) -> bool, detail: String| {
            let broken = broken(holds).map(|place| {
                let (pattern, tally) = &self.tallies[place];
                let Bounds { least, most } = tally.expected;
                let expected = if least == most { grouped(most) } else { format!("{least} to {most}") };

                format!(
                    "; the first is subscription {place} to {pattern}: {} delivered, {} lost, {} gaps, of {expected}",
                    grouped(tally.delivered),
                    grouped(tally.lost),
                    tally.gaps
                )
            });

            Invariant::new(name, broken.is_none(), detail + &broken.unwrap_or_default())
        };

        let [delivered, lost, gaps, silent, again, wrong] = [
            |tally: &Tally| tally.delivered,
            |tally: &Tally| tally.lost,
            |tally: &Tally| tally.gaps,
            |tally: &Tally| tally.silent,
            |tally: &Tally| tally.again,
            |tally: &Tally| tally.wrong,
        ]
        .map(|figure| self.sum(figure));

        let expected = self.sum(|tally| tally.expected.most);
        let balance = format!(
            "{} + {} of {}{}",
            grouped(delivered),
            grouped(lost),
            grouped(expected),
            if gaps > 0 {
                format!(", with {gaps} gaps of unknown size")
            } else {
                String::new()
            }
        );

        vec![
            invariant(
                "every matching message was delivered or reported as lost",
                Tally::is_complete,
                balance,
            ),
            invariant(
                "each loss was reported at its place among the messages",
                Tally::are_losses_reported,
                format!("{} were not", grouped(silent)),
            ),
            invariant(
                "each message arrived once, in the order of its publisher and topic",
                Tally::is_once,
                format!("{} did not", grouped(again)),
            ),
            invariant(
                "each message was whole, and the pattern matched",
                |tally| tally.wrong == 0,
                format!("{} were not", grouped(wrong)),
            ),
        ]
    }
}
