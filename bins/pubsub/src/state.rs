//! The state that the publishers, the end of the run and the report share, and how a message is published.
//!
//! Publishers and topics are named by their indexes. The *ledger* counts and numbers the messages of each
//! publisher on each topic, so that a [`DeliveryCheck`] can tell which ones a subscriber lacks.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use pubsub::{Bus, Message, Result};
use tokio::task::JoinSet;

use crate::{
    check::{FinalState, Totals},
    delivery_check::{DeliveryCheck, Published},
    payload::{SendTimes, Stamp},
    subscriber::{ReaderState, Subscriber},
};

/// The state of a run, which the report also uses.
pub(crate) struct RunState<B> {
    /// One handle of the bus for each publisher.
    pub(crate) buses: Box<[B]>,
    /// What all subscribers share.
    pub(crate) reading: Arc<ReaderState>,
    /// What the subscribers have received, to be compared with the ledger.
    pub(crate) checks: Vec<Arc<Mutex<DeliveryCheck>>>,
    /// The subscribers until they start; then `readers` has their tasks.
    pub(crate) subscribers: Mutex<Vec<Subscriber>>,
    pub(crate) readers: Mutex<JoinSet<()>>,
    /// Messages in an operation.
    pub(crate) batch: usize,
    /// One message in this many is timed.
    pub(crate) timing_interval: u64,
    /// The mean number of subscriptions that a message matches.
    pub(crate) mean_matches: f64,
    /// The totals at the end of the warm-up.
    pub(crate) warmup: Mutex<Totals>,
    /// `None` until the measured messages have been waited for.
    pub(crate) drained: Mutex<Option<Drained>>,
    /// Empty until the run has ended.
    pub(crate) final_state: Mutex<FinalState>,
}

/// How the wait for the last measured messages went.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Drained {
    /// The time from the last publishing until the last delivery.
    pub(crate) busy: Duration,
    /// The rest of the wait.
    pub(crate) idle: Duration,
    pub(crate) is_server_lost: bool,
}

impl<B: Bus> RunState<B> {
    pub(crate) fn published(&self) -> &Published {
        &self.reading.published
    }

    /// What was published and received so far.
    pub(crate) fn totals(&self) -> Totals {
        let published = self.published();
        let acks = self.buses[0].capability().acks;

        Totals {
            confirmed: published.ledger.sum().min,
            tallies: self
                .checks
                .iter()
                .map(|check| check.lock().close(published, acks))
                .collect(),
        }
    }

    /// Creates the next message of a publisher on a topic, counts it in the ledger as begun, and returns it
    /// with its number.
    fn begin_message(&self, publisher: usize, topic: usize, times: Option<SendTimes>) -> (u64, Message) {
        let published = self.published();
        let number = published.ledger.begin(publisher, topic);

        let payload = published.payloads.write(Stamp {
            publisher,
            topic,
            number,
            times,
        });
        (number, Message::new(&published.topics.names[topic], payload))
    }

    pub(crate) async fn publish(
        &self,
        publisher: usize,
        topic: usize,
        times: Option<SendTimes>,
    ) -> Result<()> {
        let (number, message) = self.begin_message(publisher, topic, times);
        let result = self.buses[publisher].publish(message).await;
        self.published().ledger.end(publisher, topic, number, &result);
        result
    }

    pub(crate) async fn publish_batch(
        &self,
        publisher: usize,
        topics: &[usize],
        times: Option<SendTimes>,
    ) -> Result<()> {
        let (numbers, messages): (Vec<_>, _) = topics
            .iter()
            .map(|topic| self.begin_message(publisher, *topic, times))
            .unzip();
        let results = self.buses[publisher].publish_batch(messages).await;

        // The ledger takes back the number of a failed message only if it is the last, so go backwards.
        let ledger = &self.published().ledger;
        for ((topic, number), result) in topics.iter().zip(numbers).zip(&results).rev() {
            ledger.end(publisher, *topic, number, result);
        }

        results.into_iter().collect()
    }
}
