//! Compares the events that a subscription received with what was published.
//!
//! A *stream* is the messages of one publisher on one topic, numbered from 1. If a number is skipped, the bus
//! must have reported a loss since the previous message of that stream; otherwise the loss is *silent*.
//!
//! The bus reports a loss as `Lagged`, with the number of messages, or as a `Gap` of unknown size. The
//! *ledger* counts what was published. It gives a lower and an upper bound, since a failed call may have
//! published its message.

use pubsub::{Event, Message, Overflow};

use crate::{
    ledger::{Bounds, Ledger},
    payload::{Payloads, SendTimes, Stamp},
    seen_numbers::SeenNumbers,
    topics::Topics,
};

/// The published messages, with which the received ones are compared.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) topics: Topics,
    pub(crate) ledger: Ledger,
    pub(crate) payloads: Payloads,
    /// Whether a message may still be in flight after it was published, as it is with a server.
    pub(crate) may_be_in_flight: bool,
}

/// The check of a subscription, or of a group, whose members share their messages.
#[derive(Debug)]
pub(crate) struct DeliveryCheck {
    /// The index of its pattern in `Topics`.
    pub(crate) pattern: usize,
    seen: Seen,
    pub(crate) tally: Tally,
    /// The number of reported losses. It shows whether a loss was reported between two messages.
    loss_reports: u64,
    /// Whether the subscription ends when its queue is full.
    disconnects_when_full: bool,
    /// The value of `published_before_event` when the last `Lagged` was read. If the subscription is
    /// disconnected with that loss, it must account for at least this many messages.
    published_before_loss: u64,
    /// The lower bound of the ledger when the last event was recorded. These messages were certainly
    /// published before the next event is read.
    published_before_event: u64,
    /// The messages to expect if the subscription ended before the end of the run.
    expected_at_disconnect: Option<Bounds>,
}

/// The figures of a check, and the errors in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) delivered: u64,
    /// Messages that were reported as lost.
    pub(crate) lost: u64,
    /// Reported losses of unknown size.
    pub(crate) gaps: u64,
    /// Missing messages for which no loss was reported.
    pub(crate) silent: u64,
    /// Messages whose publishing had an unknown outcome.
    pub(crate) uncertain: u64,
    /// Messages that came twice, or after a later one.
    pub(crate) duplicates: u64,
    /// Messages that are damaged, or whose topic does not match.
    pub(crate) wrong: u64,
    /// The number of messages to expect.
    pub(crate) expected: Bounds,
    /// Whether messages may come twice: if a member leaves a group, another one receives the messages that it
    /// has not acknowledged.
    pub(crate) may_repeat: bool,
    /// Whether the subscription ended before the end of the run.
    pub(crate) was_disconnected: bool,
}

/// The messages that were seen of each stream, by [`Published::stream_index`].
#[derive(Debug)]
enum Seen {
    /// Messages of one publisher on one topic come in order.
    InOrder(Box<[LastMessage]>),
    /// Each member of a group gets some of the messages.
    AnyOrder(Box<[SeenNumbers]>),
}

/// The last message of a publisher on a topic.
#[derive(Clone, Copy, Debug, Default)]
struct LastMessage {
    number: u64,
    /// The number of losses that were reported before it.
    loss_reports: u64,
}

impl Published {
    fn stream_index(&self, publisher: usize, topic: usize) -> usize {
        publisher * self.topics.names.len() + topic
    }
}

impl DeliveryCheck {
    pub(crate) fn new(pattern: usize, is_group: bool, overflow: Overflow, published: &Published) -> Self {
        let streams = published.ledger.publishers() * published.topics.names.len();
        let seen = if is_group {
            Seen::AnyOrder((0..streams).map(|_| SeenNumbers::default()).collect())
        } else {
            Seen::InOrder(vec![LastMessage::default(); streams].into())
        };

        let disconnects_when_full = overflow == Overflow::Disconnect;
        Self {
            pattern,
            seen,
            tally: Tally::default(),
            loss_reports: 0,
            disconnects_when_full,
            published_before_loss: 0,
            published_before_event: 0,
            expected_at_disconnect: None,
        }
    }

    /// Records an event. For a timed message, returns when it was sent. `is_closing` tells that the bus is
    /// being closed, so that the end of the subscription is expected.
    pub(crate) fn record(
        &mut self,
        event: &Event,
        published: &Published,
        is_closing: bool,
    ) -> Option<SendTimes> {
        let times = self.apply(event, published, is_closing);

        // Adding up the ledger is slow, and only a disconnection needs the result. It is no lower bound if
        // messages are in flight, since a disconnected subscription never learns of those.
        if self.disconnects_when_full && !published.may_be_in_flight {
            self.published_before_event = self.bounds(published).min;
        }
        times
    }

    fn apply(&mut self, event: &Event, published: &Published, is_closing: bool) -> Option<SendTimes> {
        match event {
            Event::Message(message) => return self.record_message(message, published),
            Event::Lagged(lost) => {
                self.tally.lost += lost;
                self.loss_reports += 1;
                self.published_before_loss = self.published_before_event;
            }
            Event::Gap(_) => {
                self.tally.gaps += 1;
                self.loss_reports += 1;
            }
            // A subscription that ends without a reason is still expected to have all messages.
            Event::Closed if is_closing || !self.disconnects_when_full => {}
            // The subscription was disconnected during the run, so it cannot be expected to have all
            // messages.
            Event::Closed => {
                self.expected_at_disconnect = Some(Bounds {
                    min: self.published_before_loss,
                    max: self.bounds(published).max,
                });
            }
        }

        None
    }

    fn record_message(&mut self, message: &Message, published: &Published) -> Option<SendTimes> {
        let Some(stamp) = self.read_valid_stamp(message, published) else {
            self.tally.wrong += 1;
            return None;
        };

        let number = stamp.number;
        let stream = published.stream_index(stamp.publisher, stamp.topic);
        let is_new = match &mut self.seen {
            Seen::AnyOrder(numbers) => numbers[stream].insert(number),
            Seen::InOrder(last_messages) => {
                let previous = &mut last_messages[stream];
                let is_new = number > previous.number;
                if is_new {
                    // No loss was reported since the previous message, so any skipped numbers are silent.
                    if self.loss_reports == previous.loss_reports {
                        self.tally.silent += number - previous.number - 1;
                    }

                    *previous = LastMessage {
                        number,
                        loss_reports: self.loss_reports,
                    };
                }

                is_new
            }
        };

        if is_new {
            self.tally.delivered += 1;
        } else {
            self.tally.duplicates += 1;
        }

        stamp.times
    }

    /// The header of a message; `None` if the message is damaged, or not meant for this subscription.
    fn read_valid_stamp(&self, message: &Message, published: &Published) -> Option<Stamp> {
        let stamp = published.payloads.read(message.payload())?;
        let stamped_topic = published.topics.names.get(stamp.topic)?;

        let is_intact = stamped_topic == message.topic() && stamp.publisher < published.ledger.publishers();
        (is_intact && published.topics.is_match(self.pattern, stamp.topic)).then_some(stamp)
    }

    /// The publishers and topics whose last message has not come. A disconnected subscription expects none.
    pub(crate) fn incomplete_streams(&self, published: &Published) -> Vec<(usize, usize)> {
        if self.expected_at_disconnect.is_some() {
            return Vec::new();
        }

        self.streams(published)
            .filter(|&(publisher, topic)| self.lacks_last_message(publisher, topic, published))
            .collect()
    }

    fn lacks_last_message(&self, publisher: usize, topic: usize, published: &Published) -> bool {
        let last_number = published.ledger.bounds(publisher, topic).max;
        if last_number == 0 {
            return false;
        }

        let stream = published.stream_index(publisher, topic);
        match &self.seen {
            Seen::InOrder(last_messages) => last_messages[stream].number < last_number,
            Seen::AnyOrder(numbers) => !numbers[stream].has(last_number),
        }
    }

    /// The final figures. `acks` says whether messages are acknowledged.
    pub(crate) fn close(&self, published: &Published, acks: bool) -> Tally {
        let mut tally = self.tally;
        tally.may_repeat = acks && matches!(self.seen, Seen::AnyOrder(_));
        tally.was_disconnected = self.expected_at_disconnect.is_some();

        let all = self.bounds(published);
        tally.expected = self.expected_at_disconnect.unwrap_or(all);
        tally.uncertain = all.max - all.min;

        // Messages that are missing at the end of a stream are silent too, unless a loss was reported.
        if let Seen::InOrder(last_messages) = &self.seen {
            for (publisher, topic) in self.incomplete_streams(published) {
                let previous = last_messages[published.stream_index(publisher, topic)];
                if self.loss_reports == previous.loss_reports {
                    tally.silent += published.ledger.bounds(publisher, topic).max - previous.number;
                }
            }
        }

        tally
    }

    /// The number of messages that were published for this subscription so far.
    fn bounds(&self, published: &Published) -> Bounds {
        self.streams(published)
            .map(|(publisher, topic)| published.ledger.bounds(publisher, topic))
            .sum()
    }

    /// The publishers and topics that match its pattern.
    fn streams(&self, published: &Published) -> impl Iterator<Item = (usize, usize)> {
        let topics =
            (0..published.topics.names.len()).filter(|topic| published.topics.is_match(self.pattern, *topic));
        topics.flat_map(|topic| (0..published.ledger.publishers()).map(move |publisher| (publisher, topic)))
    }
}

impl Tally {
    /// Messages that were delivered or reported as lost.
    pub(crate) fn accounted(&self) -> u64 {
        self.delivered + self.lost
    }

    /// Whether each message was delivered or reported as lost.
    pub(crate) fn is_complete(&self) -> bool {
        let Bounds { min, max } = self.expected;
        // A gap of unknown size explains any number of missing messages.
        self.accounted() <= max && (self.accounted() >= min || self.gaps > 0)
    }

    /// Whether each message came once, if that is promised.
    pub(crate) fn is_once(&self) -> bool {
        self.duplicates == 0 || self.may_repeat
    }

    /// The messages that are missing without a report, except for those that may not have been published.
    pub(crate) fn unreported(&self) -> u64 {
        self.silent.saturating_sub(self.uncertain)
    }

    /// Whether a loss was reported wherever messages are missing.
    pub(crate) fn are_losses_reported(&self) -> bool {
        self.unreported() == 0
    }
}

#[cfg(test)]
mod tests;
