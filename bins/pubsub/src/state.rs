//! The state that the publishers, the end of the run and the report share, and how a message is published.

use std::sync::Arc;

use clock::Time;
use parking_lot::Mutex;
use pubsub::{Bus, Message, Result};
use tokio::task::JoinSet;

use crate::{
    delivery_check::{DeliveryCheck, Published},
    final_state::FinalState,
    payload::Stamp,
    subscriber::{ReaderState, Subscriber},
};

/// The state of a run, which the report also uses.
pub(crate) struct RunState<B> {
    /// One handle of the bus for each publisher.
    pub(crate) buses: Box<[B]>,
    pub(crate) reading: Arc<ReaderState>,
    pub(crate) checks: Vec<Arc<Mutex<DeliveryCheck>>>,
    /// The subscribers until they start; then `readers` has their tasks.
    pub(crate) subscribers: Mutex<Vec<Subscriber>>,
    pub(crate) readers: Mutex<JoinSet<()>>,
    /// Messages in an operation.
    pub(crate) batch: usize,
    /// One message in this many is timed.
    pub(crate) every: u64,
    pub(crate) end: Mutex<FinalState>,
}

impl<B: Bus> RunState<B> {
    pub(crate) fn published(&self) -> &Published {
        &self.reading.published
    }

    /// Creates the next message of a publisher on a topic, counts it in the ledger as begun, and returns it
    /// with its number. `times` are when it was due and when the call began, if it is timed.
    fn next(&self, publisher: usize, topic: usize, times: Option<(Time, Time)>) -> (u64, Message) {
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
        times: Option<(Time, Time)>,
    ) -> Result<()> {
        let (number, message) = self.next(publisher, topic, times);
        let published = self.buses[publisher].publish(message).await;
        self.published().ledger.end(publisher, topic, number, &published);
        published
    }

    pub(crate) async fn publish_batch(
        &self,
        publisher: usize,
        topics: &[usize],
        times: Option<(Time, Time)>,
    ) -> Result<()> {
        let (numbers, messages): (Vec<_>, _) = topics
            .iter()
            .map(|topic| self.next(publisher, *topic, times))
            .unzip();
        let results = self.buses[publisher].publish_batch(messages).await;

        // In reverse, since only the last number can be used again.
        for ((topic, number), published) in topics.iter().zip(numbers).zip(&results).rev() {
            self.published().ledger.end(publisher, *topic, number, published);
        }
        results.into_iter().collect()
    }
}
