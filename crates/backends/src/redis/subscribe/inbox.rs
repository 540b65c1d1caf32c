//! The queue between a Redis pub/sub connection, which must be read continuously, and a reader that may be
//! slow.
//!
//! When it is full, messages are dropped. The reader sees each gap as `Lost`, followed by `Subscribed` once no
//! more messages are missed. A channel is *linked* while its subscription on the server is active.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tokio::sync::Notify;

use super::super::listen::ChannelSink;
use crate::{Error, ErrorKind};

/// Maximum total size of the payloads that wait, in bytes.
const MAX_BYTES: usize = 64 << 20;

/// An event from a subscription. After `Subscribed`, you receive every message until the next `Lost`. After `Lost`,
/// you may miss any number of messages until the next `Subscribed`.
#[derive(Debug)]
#[non_exhaustive]
pub enum SubscriptionEvent {
    /// The subscription is active, so every message arrives from now on.
    Subscribed,
    /// A message was published.
    #[non_exhaustive]
    Message {
        /// The channel that the message was published to.
        channel: Arc<str>,
        /// The contents of the message.
        payload: Vec<u8>,
    },
    /// You may miss messages from now on. Either the connection was lost or could not be established, or you
    /// are reading too slowly, in which case the error is [`Overloaded`](crate::ErrorKind::Overloaded).
    Lost(Error),
}

#[derive(Debug)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    changed: Notify,
    /// Maximum number of waiting messages.
    capacity: usize,
}

#[derive(Debug, Default)]
struct Queue {
    /// The events that the reader has not taken yet. Neither `Subscribed` nor `Lost` is queued twice in a row, so
    /// there are at most twice as many of them as messages, plus two.
    events: VecDeque<SubscriptionEvent>,
    /// Number of messages in `events`.
    message_count: usize,
    /// The total size of their payloads.
    payload_bytes: usize,
    /// The last state that was reported to the reader.
    reported: Reported,
    /// Whether the connection is established.
    is_linked: bool,
    /// Whether messages are dropped until the reader has read the waiting ones.
    is_full: bool,
    /// Whether the writer was dropped, so that no more events arrive.
    has_ended: bool,
    /// Number of messages that were dropped so far.
    dropped: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reported {
    #[default]
    Nothing,
    Subscribed,
    Lost,
}

/// Fills the inbox with what the connection receives. It reports `Subscribed` only when every channel is linked.
pub(super) struct InboxWriter {
    inbox: Arc<Inbox>,
    /// The number of a channel is its index.
    channels: Vec<ChannelStatus>,
    backend: &'static str,
}

struct ChannelStatus {
    name: Arc<str>,
    is_linked: bool,
}

impl InboxWriter {
    pub(super) fn new(inbox: Arc<Inbox>, names: Vec<Arc<str>>, backend: &'static str) -> Self {
        Self {
            inbox,
            channels: names
                .into_iter()
                .map(|name| ChannelStatus {
                    name,
                    is_linked: false,
                })
                .collect(),
            backend,
        }
    }

    fn mark_channels(&mut self, numbers: &[u64], is_linked: bool) {
        for (number, channel) in (0..).zip(&mut self.channels) {
            if numbers.contains(&number) {
                channel.is_linked = is_linked;
            }
        }
    }
}

impl ChannelSink for InboxWriter {
    fn message(&mut self, number: u64, _: &[u8], payload: Bytes) {
        let channel = usize::try_from(number)
            .ok()
            .and_then(|number| self.channels.get(number));

        if let Some(channel) = channel {
            // Copied, so that a message that waits for long does not keep a whole read buffer allocated.
            self.inbox
                .push_message(self.backend, &channel.name, payload.to_vec());
        }
    }

    fn lost(&mut self, numbers: &[u64], cause: Option<Error>) {
        self.mark_channels(numbers, false);

        // A loss has no cause if the slot of the channel has moved to another master of a cluster.
        let moved = || {
            Error::new(
                ErrorKind::Unavailable,
                self.backend,
                super::OP,
                "the channel's hash slot moved to another master of the cluster",
            )
        };

        self.inbox.set_lost(|| cause.unwrap_or_else(moved));
    }

    fn linked(&mut self, numbers: &[u64]) {
        self.mark_channels(numbers, true);
        if self.channels.iter().all(|channel| channel.is_linked) {
            self.inbox.set_linked();
        }
    }
}

/// The writer is dropped with the task that reads the connection, for example when its runtime ends. This
/// wakes the reader, which would otherwise wait for ever.
impl Drop for InboxWriter {
    fn drop(&mut self) {
        self.inbox.queue().has_ended = true;
        self.inbox.changed.notify_one();
    }
}

impl Inbox {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            queue: Mutex::default(),
            changed: Notify::new(),
            capacity,
        }
    }

    /// Notes that the connection is established.
    pub(super) fn set_linked(&self) {
        let mut queue = self.queue();
        queue.is_linked = true;

        // After an overflow, messages are still dropped. `pop` queues `Subscribed` once the reader has caught up.
        if !queue.is_full {
            queue.events.push_back(SubscriptionEvent::Subscribed);
        }

        drop(queue);
        self.changed.notify_one();
    }

    /// Notes that the connection was lost, or could not be established.
    pub(super) fn set_lost(&self, cause: impl FnOnce() -> Error) {
        let mut queue = self.queue();
        queue.is_linked = false;
        queue.push_lost(cause);
        drop(queue);
        self.changed.notify_one();
    }

    /// Queues a message, or drops it and queues `Lost` if the inbox is full.
    pub(super) fn push_message(&self, backend: &'static str, channel: &Arc<str>, payload: Vec<u8>) {
        let mut queue = self.queue();
        if !queue.is_linked {
            // Messages before `Subscribed` have no meaning for the reader.
            return;
        }

        if !queue.is_full && self.has_space(&queue, payload.len()) {
            queue.message_count += 1;
            queue.payload_bytes += payload.len();
            let channel = Arc::clone(channel);
            queue
                .events
                .push_back(SubscriptionEvent::Message { channel, payload });
        } else {
            queue.dropped += 1;
            queue.is_full = true;
            queue.push_lost(|| {
                let text = "messages arrive faster than they are read";
                Error::new(ErrorKind::Overloaded, backend, super::OP, text)
            });
        }

        drop(queue);
        self.changed.notify_one();
    }

    /// Waits for the next event. Returns `None` once the writer is gone and all events were taken. Cancel
    /// safe.
    pub(super) async fn next(&self) -> Option<SubscriptionEvent> {
        loop {
            {
                let mut queue = self.queue();
                let event = queue.pop();
                if event.is_some() || queue.has_ended {
                    return event;
                }
            }

            self.changed.notified().await;
        }
    }

    pub(super) fn dropped(&self) -> u64 {
        self.queue().dropped
    }

    fn has_space(&self, queue: &Queue, payload_len: usize) -> bool {
        // A single message that exceeds the limit is accepted if it is alone.
        if queue.message_count == 0 {
            return true;
        }
        queue.message_count < self.capacity && queue.payload_bytes + payload_len <= MAX_BYTES
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Queues `Lost`, unless that is already the last thing that the reader will have seen.
    fn push_lost(&mut self, cause: impl FnOnce() -> Error) {
        if matches!(self.events.back(), Some(SubscriptionEvent::Subscribed)) {
            // The reader has not seen this `Subscribed` yet, so it is withdrawn.
            self.events.pop_back();
        }

        let state_after_queue = match self.events.back() {
            Some(last_event) => state_after(last_event),
            None => self.reported,
        };

        if state_after_queue != Reported::Lost {
            self.events.push_back(SubscriptionEvent::Lost(cause()));
        }
    }

    fn pop(&mut self) -> Option<SubscriptionEvent> {
        let event = self.events.pop_front()?;
        if let SubscriptionEvent::Message { payload, .. } = &event {
            self.message_count -= 1;
            self.payload_bytes -= payload.len();
        }

        self.reported = state_after(&event);
        // After an overflow, the reader has now taken everything up to the `Lost`, so messages are accepted
        // again.
        if self.events.is_empty() && self.is_full {
            self.is_full = false;
            if self.is_linked {
                self.events.push_back(SubscriptionEvent::Subscribed);
            }
        }

        Some(event)
    }
}

/// The state that the reader knows after it has seen `event`. A message implies `Subscribed`.
fn state_after(event: &SubscriptionEvent) -> Reported {
    match event {
        SubscriptionEvent::Lost(_) => Reported::Lost,
        SubscriptionEvent::Subscribed | SubscriptionEvent::Message { .. } => Reported::Subscribed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(inbox: &Inbox, text: &str) {
        inbox.push_message("redis", &Arc::from("c"), text.as_bytes().to_vec());
    }

    fn cut(inbox: &Inbox) {
        inbox.set_lost(|| Error::new(ErrorKind::Unavailable, "redis", "subscribe", "cut"));
    }

    /// The waiting events: `+` for a link, `-` for a loss, `!` for a loss by a slow reader, and messages.
    fn read(inbox: &Inbox, max: usize) -> String {
        let event = |event| match event {
            SubscriptionEvent::Subscribed => "+".to_owned(),
            SubscriptionEvent::Lost(error) if error.kind() == ErrorKind::Overloaded => "!".to_owned(),
            SubscriptionEvent::Lost(_) => "-".to_owned(),
            SubscriptionEvent::Message { payload, .. } => String::from_utf8(payload).unwrap(),
        };

        (0..max).map_while(|_| inbox.queue().pop()).map(event).collect()
    }

    #[test]
    fn a_gap_is_reported_in_order() {
        let inbox = Inbox::new(2);
        cut(&inbox);
        cut(&inbox);
        inbox.set_linked();
        message(&inbox, "a");
        cut(&inbox);
        inbox.set_linked();
        message(&inbox, "b");
        assert_eq!(read(&inbox, 9), "-+a-+b");
        assert_eq!(read(&inbox, 9), "");
        cut(&inbox);
        assert_eq!(read(&inbox, 9), "-");
    }

    #[test]
    fn messages_are_dropped_after_an_overflow_until_the_inbox_is_empty() {
        let inbox = Inbox::new(2);
        inbox.set_linked();
        ["a", "b", "c", "d"]
            .into_iter()
            .for_each(|text| message(&inbox, text));
        assert_eq!(read(&inbox, 2), "+a");

        // There is capacity, but this message would come after a loss.
        message(&inbox, "e");
        assert_eq!(read(&inbox, 9), "b!+");
        assert_eq!(inbox.dropped(), 3);
        message(&inbox, "f");
        assert_eq!(read(&inbox, 9), "f");
    }

    #[test]
    fn linked_follows_an_overflow_only_after_reconnecting_and_catching_up() {
        // Twice, the connection breaks during an overflow. `Subscribed` needs both a connection and a reader that
        // has caught up. In the first case the connection returns last, and in the second the reader catches
        // up last.
        let inbox = Inbox::new(1);
        inbox.set_linked();
        ["a", "b"].into_iter().for_each(|text| message(&inbox, text));
        cut(&inbox);
        assert_eq!(read(&inbox, 9), "+a!");
        inbox.set_linked();
        assert_eq!(read(&inbox, 9), "+");
        ["c", "d"].into_iter().for_each(|text| message(&inbox, text));
        cut(&inbox);
        inbox.set_linked();
        message(&inbox, "e");
        assert_eq!(read(&inbox, 9), "c!+");
    }

    #[test]
    fn the_inbox_is_bounded_in_events_and_bytes() {
        let inbox = Inbox::new(3);
        // Only three messages fit. The later links and losses must not pile up either.
        for _ in 0..1_000 {
            inbox.set_linked();
            message(&inbox, "a");
            cut(&inbox);
        }

        assert_eq!(read(&inbox, 9_999), "+a-+a-+a-");
        inbox.set_linked();
        // Now the limit of bytes: the second large message is dropped, although a third message would fit.
        let large = "x".repeat(MAX_BYTES / 2 + 1);
        ["", &large, &large]
            .into_iter()
            .for_each(|text| message(&inbox, text));
        assert_eq!(inbox.queue().message_count, 2);
        // One large message, and the three marks `+`, `!` and `+`.
        assert_eq!(read(&inbox, 9_999).len(), large.len() + 3);
    }
}
