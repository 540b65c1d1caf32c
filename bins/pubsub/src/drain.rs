//! The end of a run: subscribers read the remaining messages, and the bus is closed.

use std::{collections::BTreeSet, panic::resume_unwind, sync::Arc, time::Duration};

use clock::{Clock, PreciseClock};
use parking_lot::Mutex;
use pubsub::Bus;
use tokio::time::{sleep, timeout};

use crate::{delivery_check::DeliveryCheck, final_state::FinalState, state::RunState};

/// If nothing arrives for this long, nothing is in flight.
const IDLE: Duration = Duration::from_millis(200);
/// A last message that has not arrived by then is lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// If nothing is read for this long, the wait for the subscribers is given up.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

impl<B: Bus> RunState<B> {
    /// Ends the run, once all publishers have stopped after `publishing_time`.
    pub(crate) async fn end(&self, publishing_time: Duration) -> FinalState {
        let clock = PreciseClock::new();
        let began = clock.now();
        let capability = self.buses[0].capability();
        self.reading.is_over.send_replace(true);

        // On a server, messages may still be in flight, and closing would lose them.
        let took = if capability.shared {
            let _ = timeout(DELIVERY_TIMEOUT, self.wait_for_last_messages()).await;
            // Closing connections takes a while, in which nothing is read.
            let took = clock.now().since(began);
            self.close().await;
            took
        } else {
            self.close().await;
            clock.now().since(began)
        };

        let published = self.published();
        let tally = |check: &Arc<Mutex<DeliveryCheck>>| {
            let check = check.lock();
            let pattern = published.topics.patterns[check.pattern].to_string();
            (pattern, check.close(published, capability.acks))
        };

        FinalState {
            took,
            run_time: publishing_time + took,
            tallies: self.checks.iter().map(tally).collect(),
        }
    }

    /// Closes the bus, and waits until all subscribers have read what was left. A subscriber that does not
    /// end is left behind, and its check fails.
    async fn close(&self) {
        for bus in &self.buses {
            let _ = timeout(CLOSE_TIMEOUT, bus.close()).await;
        }

        let mut readers = std::mem::take(&mut *self.readers.lock());
        let mut accounted = self.accounted();
        loop {
            match timeout(CLOSE_TIMEOUT, readers.join_next()).await {
                Ok(None) => return,
                Ok(Some(Err(error))) if error.is_panic() => resume_unwind(error.into_panic()),
                Ok(Some(_)) => {}
                // After a timeout, wait again only if the subscribers have made progress.
                Err(_) if self.accounted() == accounted => return,
                Err(_) => accounted = self.accounted(),
            }
        }
    }

    /// Waits until all subscribers have the last message of each publisher on each topic. If nothing arrives
    /// any more, this publishes one more message there: a subscriber notices a loss only by a later message.
    async fn wait_for_last_messages(&self) {
        // No count has this value, so the first round only waits.
        let mut accounted = u64::MAX;
        loop {
            let incomplete_streams = self.incomplete_streams();
            if incomplete_streams.is_empty() {
                return;
            }

            if self.accounted() == accounted {
                for (publisher, topic) in incomplete_streams {
                    // A failure is tried again in the next round.
                    let _ = self.publish(publisher, topic, None).await;
                }
            }

            accounted = self.accounted();
            sleep(IDLE).await;
        }
    }

    /// The publishers and topics whose last message some subscriber lacks.
    fn incomplete_streams(&self) -> BTreeSet<(usize, usize)> {
        self.checks
            .iter()
            .flat_map(|check| check.lock().incomplete_streams(self.published()))
            .collect()
    }

    /// The number of messages that were delivered or reported as lost so far.
    fn accounted(&self) -> u64 {
        self.checks
            .iter()
            .map(|check| check.lock().tally.accounted())
            .sum()
    }
}
