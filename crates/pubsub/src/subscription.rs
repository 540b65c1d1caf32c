//! The receiving end of a bus.
//!
//! A subscription takes a batch of events from the hub, which queues the messages of this process, and returns them
//! one by one. On a backend that stores messages, it also acknowledges each message when the next one is requested.

use std::{
    fmt,
    future::poll_fn,
    ops::ControlFlow::{self, Break, Continue},
    pin::Pin,
    task::{Context, Poll, Waker, ready},
};

use futures_core::Stream;
use tokio::task::coop;

use crate::{
    Acks, Event, Options, Position,
    backend::Receipt,
    hub::{ChannelReader, Read},
    telemetry,
};

/// Receives the messages that match a pattern, and reports where messages were lost. Drop the subscription to
/// unsubscribe.
///
/// ```
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # runtime.block_on(async {
/// use pubsub::{Bus, Event, Memory, Message, Options};
///
/// let bus = Memory::new();
/// let mut orders = bus.subscribe(&"orders.*".parse()?, Options::new()).await?;
/// bus.publish(Message::new(&"orders.created".parse()?, "7")).await?;
/// bus.close().await?;
/// while let Some(event) = orders.next().await {
///     match event {
///         Event::Message(message) => assert_eq!(message.payload(), "7"),
///         Event::Lagged(lost) => println!("{lost} messages were lost here"),
///         Event::Gap(cause) => println!("messages may be missing here: {cause}"),
///         Event::Closed => break,
///     }
/// }
/// # Ok::<(), pubsub::Error>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Subscription {
    reader: ChannelReader,
    /// Events that were taken from the hub but not returned yet, in reverse order.
    events: Vec<Event>,
    /// The receipt (the position in the backend) of the last message, which the next call acknowledges.
    last_receipt: Option<Receipt>,
    /// Whether the next call acknowledges a message (`OnNext`), or the subscriber does so itself.
    acks: Acks,
    /// The counters, including the events in `events`.
    totals: Stats,
    loss_log: telemetry::LossLog,
    has_ended: bool,
    /// Whether a poll has more to do than to return an event, because there is a hook or publishers wait.
    is_tracked: bool,
    /// Whether the current call has found no event. It is only set if `is_tracked`.
    is_waiting: bool,
    /// The backend's part of the subscription, if it has one.
    hook: Option<Box<dyn SubscriptionHook>>,
}

/// Counters of a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The number of messages received.
    pub delivered: u64,
    /// The number of messages that were lost because the subscriber was too slow. This is the sum of all
    /// [`Lagged`](Event::Lagged) events.
    pub lost: u64,
    /// The number of [`Gap`](Event::Gap) events. Each one stands for an unknown number of lost messages.
    pub gaps: u64,
}

/// The backend's state for a subscription. It is dropped when the subscription is.
pub trait SubscriptionHook: fmt::Debug + Send + Sync {
    /// Returns the position up to which the subscription has acknowledged messages, if the backend stores messages.
    fn position(&self) -> Option<Position>;

    /// Called to acknowledge the message at `position`, when the subscriber asks for the event after that message.
    fn advance(&mut self, position: u64);
}

impl Subscription {
    pub(crate) fn new(
        reader: ChannelReader,
        options: &Options,
        hook: Option<Box<dyn SubscriptionHook>>,
    ) -> Self {
        let is_tracked = hook.is_some() || reader.blocks();
        Self {
            reader,
            events: Vec::new(),
            last_receipt: None,
            acks: options.acks,
            totals: Stats::default(),
            loss_log: telemetry::LossLog::new(options),
            has_ended: false,
            is_tracked,
            is_waiting: false,
            hook,
        }
    }

    /// Waits for the next event, in order. Returns `None` after [`Closed`](Event::Closed). The call
    /// acknowledges the previous message, unless [`Acks::Manual`] is set.
    ///
    /// Cancel safe: no event is lost if you drop the call.
    pub async fn next(&mut self) -> Option<Event> {
        self.is_waiting = false;
        poll_fn(|context| self.poll_cooperatively(context)).await
    }

    /// Returns the next event without waiting. Returns `None` if no event is queued, or after
    /// [`Closed`](Event::Closed).
    pub fn try_next(&mut self) -> Option<Event> {
        match self.poll(None) {
            Poll::Ready(event) => event,
            Poll::Pending => None,
        }
    }

    /// Returns the counters of the events received so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        // `totals` includes the events that the subscriber has not received yet.
        let buffered = Stats::of(&self.events);
        Stats {
            delivered: self.totals.delivered - buffered.delivered,
            lost: self.totals.lost - buffered.lost,
            gaps: self.totals.gaps - buffered.gaps,
        }
    }

    /// Returns the position up to which messages are acknowledged. Pass it to [`Start::After`](crate::Start::After)
    /// to resume from there. Returns `None` if the backend does not store messages.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.hook.as_ref()?.position()
    }

    /// Yields to other tasks from time to time, even if events are always ready.
    fn poll_cooperatively(&mut self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        // Tokio gives a task a budget of operations. Once that is spent, this returns `Pending`.
        let Poll::Ready(budget) = coop::poll_proceed(context) else {
            self.reader.note_poll(Some(context.waker()), self.is_waiting);
            return Poll::Pending;
        };

        let event = ready!(self.poll(Some(context.waker())));
        budget.made_progress();
        Poll::Ready(event)
    }

    /// Returns the next event. If there is none, `waker` is woken when one arrives.
    #[inline]
    fn poll(&mut self, waker: Option<&Waker>) -> Poll<Option<Event>> {
        if self.is_tracked {
            return self.poll_tracked(waker);
        }

        if self.events.is_empty()
            && let Break(result) = self.refill(waker)
        {
            return result;
        }

        Poll::Ready(self.events.pop())
    }

    /// Polls, and tells the hub which task reads. It is not inlined, so that [`poll`](Self::poll) stays small for
    /// its usual case: returning a buffered event.
    #[inline(never)]
    fn poll_tracked(&mut self, waker: Option<&Waker>) -> Poll<Option<Event>> {
        self.reader.note_poll(waker, self.is_waiting && waker.is_some());

        let poll = self.poll_with_acks(waker);
        self.is_waiting = poll.is_pending() && waker.is_some();
        if poll.is_ready() {
            self.reader.note_event();
        }
        poll
    }

    /// Polls a subscription whose messages may need acknowledgement.
    fn poll_with_acks(&mut self, waker: Option<&Waker>) -> Poll<Option<Event>> {
        // A request for the next event means that the subscriber is done with the previous message.
        if let Some(last_receipt) = self.last_receipt.take() {
            last_receipt.acknowledge();
            if let Some(hook) = &mut self.hook {
                hook.advance(last_receipt.position);
            }
        }

        loop {
            if self.events.is_empty()
                && let Break(result) = self.refill(waker)
            {
                return result;
            }

            let event = self.events.pop();
            if let Some(Event::Message(message)) = &event
                && let Some(receipt) = message.receipt()
            {
                // Skip a message that now belongs to another member of the group.
                let is_claimed = receipt.claim();
                if !is_claimed {
                    // `refill` has already counted it.
                    self.totals.delivered -= 1;
                    continue;
                }
                self.last_receipt = (self.acks == Acks::OnNext).then(|| receipt.clone());
            }

            return Poll::Ready(event);
        }
    }

    /// Moves queued events from the hub into `events`. If there are none, breaks with the result of the poll.
    #[inline(never)]
    fn refill(&mut self, waker: Option<&Waker>) -> ControlFlow<Poll<Option<Event>>> {
        if self.has_ended {
            return Break(Poll::Ready(None));
        }

        match self.reader.read(&mut self.events, waker) {
            Read::Events(stats) => {
                self.totals = self.totals.plus(stats);
                telemetry::count_received(self.reader.backend(), stats);
                self.loss_log.note(self.reader.backend(), stats, self.totals);
                Continue(())
            }
            Read::Nothing => Break(Poll::Pending),
            Read::End => {
                self.has_ended = true;
                Break(Poll::Ready(Some(Event::Closed)))
            }
        }
    }
}

impl Stats {
    pub(crate) fn of(events: &[Event]) -> Self {
        let mut stats = Self::default();
        for event in events {
            match event {
                Event::Message(_) => stats.delivered += 1,
                Event::Lagged(lost) => stats.lost += lost,
                Event::Gap(_) => stats.gaps += 1,
                Event::Closed => {}
            }
        }

        stats
    }

    fn plus(self, more: Self) -> Self {
        Self {
            delivered: self.delivered + more.delivered,
            lost: self.lost + more.lost,
            gaps: self.gaps + more.gaps,
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if !self.events.is_empty() {
            // Other members of a group get the events that were taken but not returned.
            self.reader.put_back(std::mem::take(&mut self.events));
        }
    }
}

impl Stream for Subscription {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        self.poll_cooperatively(context)
    }
}

backends::impl_debug!(Subscription { stats: stats() });
