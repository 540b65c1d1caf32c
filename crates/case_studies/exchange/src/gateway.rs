//! The client side of the bus: sends the commands of many traders to an exchange, until each has its
//! response.
//!
//! A trader puts its command into a shared table and waits. One task publishes the commands in that table,
//! and publishes them again while they have no response. Another task passes each response to its trader.

use std::{sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use hashbrown::HashMap;
use parking_lot::Mutex;
use pubsub::{Bus, Event, Message, Subscription, Topic};
use tokio::{
    sync::{Notify, oneshot},
    task::AbortHandle,
    time::{MissedTickBehavior, interval},
};

use crate::{
    command::{Action, Command, Outcome, Response},
    order::Refusal,
    topics::{self, ORDERS, RESPONSES, VERSION},
    wire::Wire,
};

/// Connects many traders to an exchange.
///
/// It publishes the commands of its traders in batches, and repeats each command until it gets a response.
/// The exchange executes a repeated command once, so each command gets exactly one response, even over a bus
/// that loses messages. Dropping the gateway disconnects its traders, which then get
/// [`Closed`](ErrorKind::Closed).
///
/// ```
/// use std::time::Duration;
///
/// use exchange::{Action, Gateway, Kind, Order, Side};
///
/// # async fn example(bus: pubsub::Memory) -> backends::Result<()> {
/// let gateway = Gateway::open(bus, "market", "gateway-1", Duration::from_millis(500)).await?;
/// let mut trader = gateway.trader(0)?;
/// let order = Order { side: Side::Buy, kind: Kind::Limit, price: 100, quantity: 5 };
/// let response = trader.send(0, Action::Place(order)).await?;
/// println!("{:?}, and {} ticks are free", response.outcome, response.cash.free);
/// # Ok(())
/// # }
/// ```
pub struct Gateway {
    pending: Arc<PendingCommands>,
    /// The tasks `publish_commands` and `dispatch_responses`, which end with the gateway.
    tasks: [AbortHandle; 2],
}

/// A trader's handle, which sends one command at a time.
///
/// A trader may have only one handle at a time across all processes: the exchange cannot tell two handles
/// apart.
#[derive(Debug)]
pub struct Trader {
    pending: Arc<PendingCommands>,
    trader: u32,
    /// The number of the last command; unknown at first.
    last_number: Option<u64>,
    /// Receives the response to the command that was sent.
    receiver: Option<oneshot::Receiver<Response>>,
}

/// The commands of all traders that have no response yet.
#[derive(Debug, Default)]
struct PendingCommands {
    state: Mutex<State>,
    /// Signals that there is something to send.
    wake: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// An entry for each trader with a handle, with the command that awaits its response.
    by_trader: HashMap<u32, Option<PendingCommand>>,
    /// The traders whose commands are to be sent.
    queue: Vec<u32>,
    is_closed: bool,
}

#[derive(Debug)]
struct PendingCommand {
    command: Command,
    sender: oneshot::Sender<Response>,
    /// Whether the command is among those to be sent.
    is_queued: bool,
    /// How many retry intervals have passed without a response.
    intervals_waited: u32,
}

/// The maximum number of commands in a message.
const MAX_BATCH: usize = 2_048;
/// The first interval may end right after a command was sent, so only the second one proves a timeout.
const INTERVALS_BEFORE_RETRY: u32 = 2;

impl Gateway {
    /// Connects to the exchange named `exchange`. `gateway` is a name that no other gateway of the exchange
    /// has. A command without a response is sent again after one to two times `timeout`. Needs a Tokio
    /// runtime with time enabled.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for names that are not valid tokens of a topic. Any other kind means
    /// that [`Bus::subscribe`] has failed.
    pub async fn open(
        bus: impl Bus + 'static,
        exchange: &str,
        gateway: &str,
        timeout: Duration,
    ) -> Result<Self> {
        let orders = topics::topic(exchange, ORDERS, gateway)?;
        let responses = topics::topic(exchange, RESPONSES, gateway)?;
        let responses = bus.subscribe(&responses.into(), topics::lossless(&bus)).await?;

        let pending = Arc::new(PendingCommands::default());
        let sending = tokio::spawn(publish_commands(Arc::clone(&pending), bus, orders, timeout));
        let receiving = tokio::spawn(dispatch_responses(Arc::clone(&pending), responses));

        Ok(Self {
            pending,
            tasks: [sending.abort_handle(), receiving.abort_handle()],
        })
    }

    /// Creates the handle of a trader.
    ///
    /// # Errors
    ///
    /// [`Conflict`](ErrorKind::Conflict) while this gateway has another handle of the trader.
    pub fn trader(&self, trader: u32) -> Result<Trader> {
        let mut state = self.pending.state.lock();
        if state.by_trader.contains_key(&trader) {
            let text =
                format!("this gateway already has a handle for trader {trader}; drop that handle first");
            return Err(Error::new(ErrorKind::Conflict, "exchange", "trader", text));
        }

        state.by_trader.insert(trader, None);

        Ok(Trader {
            pending: Arc::clone(&self.pending),
            trader,
            last_number: None,
            receiver: None,
        })
    }
}

impl Trader {
    /// Sends a command, and waits for its response.
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed) if the gateway was dropped or its bus closed: the command may have been
    /// executed. An order that the exchange refuses is not an error, but an [`Outcome`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have sent its command. The next call waits for that response first, and discards
    /// it.
    pub async fn send(&mut self, symbol: u32, action: Action) -> Result<Response> {
        // A dropped call may have left a response to wait for.
        self.receive_response().await?;

        let last_number = match self.last_number {
            Some(number) => number,
            // The exchange knows the number of this trader's last command. `Resume` asks for it, and ignores
            // its own number.
            None => self.request(0, symbol, Action::Resume).await?.number,
        };

        self.request(last_number + 1, symbol, action).await
    }

    /// Queues one command for the gateway, and waits for its response.
    async fn request(&mut self, number: u64, symbol: u32, action: Action) -> Result<Response> {
        let command = Command {
            trader: self.trader,
            number,
            symbol,
            action,
        };
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.pending.state.lock();
            if state.is_closed {
                return Err(closed());
            }

            state.by_trader.insert(
                self.trader,
                Some(PendingCommand {
                    command,
                    sender,
                    is_queued: true,
                    intervals_waited: 0,
                }),
            );

            state.queue.push(self.trader);
            // The task that publishes empties the queue, so only the first entry has to wake it.
            if state.queue.len() == 1 {
                self.pending.wake.notify_one();
            }
        }

        self.receiver = Some(receiver);
        self.receive_response().await?.ok_or_else(closed)
    }

    /// Waits for the pending response, if there is one.
    async fn receive_response(&mut self) -> Result<Option<Response>> {
        let Some(receiver) = &mut self.receiver else {
            return Ok(None);
        };

        // The receiver stays in `self` during the wait, so that the next call finds it if this one is
        // dropped.
        let response = receiver.await;
        self.receiver = None;
        let response = response.map_err(|_| closed())?;

        // After a failover, the exchange may know fewer commands than this handle: then ask it for the last
        // number again.
        let is_known = response.outcome != Outcome::Refused(Refusal::Number);
        self.last_number = is_known.then_some(response.number);
        Ok(Some(response))
    }
}

impl Drop for Trader {
    fn drop(&mut self) {
        self.pending.state.lock().by_trader.remove(&self.trader);
    }
}

impl PendingCommands {
    /// Encodes the commands that are to be sent; `None` if there are none.
    fn next_batch(&self) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        let State { by_trader, queue, .. } = &mut *state;

        let mut out = vec![VERSION];
        let header_len = out.len();
        // A chunk of the queue adds no command if its traders are gone, or have their responses by now. The
        // next chunk is taken then.
        while out.len() == header_len && !queue.is_empty() {
            for trader in queue.drain(..queue.len().min(MAX_BATCH)) {
                if let Some(Some(pending)) = by_trader.get_mut(&trader) {
                    pending.is_queued = false;
                    pending.command.write(&mut out);
                }
            }
        }

        (out.len() > header_len).then_some(out)
    }

    /// Counts one more retry interval for each pending command, and queues those again that have waited for
    /// at least `min_intervals`.
    fn requeue(&self, min_intervals: u32) {
        let mut state = self.state.lock();
        let State { by_trader, queue, .. } = &mut *state;
        for (trader, slot) in by_trader {
            if let Some(pending) = slot {
                pending.intervals_waited += 1;
                if pending.intervals_waited >= min_intervals && !pending.is_queued {
                    pending.is_queued = true;
                    queue.push(*trader);
                }
            }
        }
    }

    /// Passes each response to the trader that waits for it. Repeated responses are dropped.
    fn complete(&self, responses: Vec<Response>) {
        let mut replies = Vec::with_capacity(responses.len());
        {
            let mut state = self.state.lock();
            for response in responses {
                let Some(slot) = state.by_trader.get_mut(&response.trader) else {
                    continue;
                };
                if let Some(pending) = slot.take_if(|pending| pending.is_completed_by(&response)) {
                    replies.push((pending.sender, response));
                }
            }
        }

        // Send after the lock is released: a trader that wakes up takes the lock for its next command.
        for (sender, response) in replies {
            // Sending fails only if the handle of the trader was dropped meanwhile.
            let _ = sender.send(response);
        }
    }

    /// Ends all waits for responses, which can no longer come.
    fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        // Dropping a command drops its sender, which makes its trader return `Closed`.
        for command in state.by_trader.values_mut() {
            *command = None;
        }
    }
}

impl PendingCommand {
    /// `Resume` has no number of its own, so any response to its trader completes it.
    #[inline]
    fn is_completed_by(&self, response: &Response) -> bool {
        self.command.action == Action::Resume || self.command.number == response.number
    }
}

/// Publishes new commands at once, and others again when they have had no response for `timeout`.
async fn publish_commands(pending: Arc<PendingCommands>, bus: impl Bus, orders: Topic, timeout: Duration) {
    let mut retry = interval(timeout.max(Duration::from_millis(1)));
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            () = pending.wake.notified() => {}
            _ = retry.tick() => pending.requeue(INTERVALS_BEFORE_RETRY),
        }

        while let Some(commands) = pending.next_batch() {
            // If the bus does not take the message, its commands are repeated later.
            let _ = bus.publish(Message::new(&orders, commands)).await;
        }
    }
}

/// Passes the responses to their traders, until the bus is closed.
async fn dispatch_responses(pending: Arc<PendingCommands>, mut responses: Subscription) {
    while let Some(event) = responses.next().await {
        match event {
            Event::Message(message) => {
                // A message that cannot be decoded counts as lost, so its commands are repeated.
                pending.complete(topics::decode(&message).unwrap_or_default());
            }
            Event::Lagged(_) | Event::Gap(_) => {
                // Responses may have been lost, so every pending command is sent again at once.
                pending.requeue(0);
                pending.wake.notify_one();
            }
            Event::Closed => break,
        }
    }

    pending.close();
}

fn closed() -> Error {
    Error::new(
        ErrorKind::Closed,
        "exchange",
        "send",
        "the connection to the exchange was closed",
    )
}

impl Drop for Gateway {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        self.pending.close();
    }
}

backends::impl_debug!(Gateway {
    traders: pending.state.lock().by_trader.len()
});
