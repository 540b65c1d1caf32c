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

use super::{
    Action, Answer, Command, Outcome, Refusal,
    venue::{ANSWERS, ORDERS, VERSION, lossless, topic},
    wire::Wire,
};

/// Connects many traders to an exchange.
///
/// It publishes the commands of its traders in batches, and repeats each command until it is answered. The
/// exchange executes a repeated command once, so each command gets exactly one answer, even over a bus that
/// loses messages. Dropping the gateway disconnects its traders, which then get `Closed`.
pub struct Gateway {
    pending: Arc<PendingCommands>,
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
    last: Option<u64>,
    /// Receives the answer to the command that was sent.
    waiting: Option<oneshot::Receiver<Answer>>,
}

/// The commands of all traders that have no answer yet.
#[derive(Debug, Default)]
struct PendingCommands {
    state: Mutex<State>,
    /// Signals that there is something to send.
    wake: Notify,
}

#[derive(Debug, Default)]
struct State {
    by_trader: HashMap<u32, Option<PendingCommand>>,
    /// The traders whose commands are to be sent.
    next: Vec<u32>,
    is_closed: bool,
}

#[derive(Debug)]
struct PendingCommand {
    command: Command,
    sender: oneshot::Sender<Answer>,
    /// Whether the command is among those to be sent.
    is_next: bool,
    /// How many retry intervals have passed without an answer.
    ticks: u32,
}

/// The most commands in a message.
const TOGETHER: usize = 2_048;

impl Gateway {
    /// Connects to the exchange named `exchange`. `gateway` is a name that no other gateway of the exchange
    /// has. A command without an answer is sent again after one to two times `patience`. Needs a Tokio
    /// runtime with time enabled.
    ///
    /// # Errors
    ///
    /// The errors of [`Bus::subscribe`], and `Invalid` for names that are not valid tokens of a topic.
    pub async fn open(
        bus: impl Bus + 'static,
        exchange: &str,
        gateway: &str,
        patience: Duration,
    ) -> Result<Self> {
        let of = |kind| Topic::parse(&format!("{}.{gateway}", topic(exchange, kind)?));
        let orders = of(ORDERS)?;
        let answers = of(ANSWERS)?;
        let answers = bus.subscribe(&answers.into(), lossless(&bus)).await?;
        let pending = Arc::new(PendingCommands::default());
        let sending = tokio::spawn(send(Arc::clone(&pending), bus, orders, patience));
        let hearing = tokio::spawn(dispatch_answers(Arc::clone(&pending), answers));

        Ok(Self {
            pending,
            tasks: [sending.abort_handle(), hearing.abort_handle()],
        })
    }

    /// Creates the handle of a trader.
    ///
    /// # Errors
    ///
    /// `Conflict` while this gateway has another handle of the trader.
    pub fn trader(&self, trader: u32) -> Result<Trader> {
        let mut state = self.pending.state.lock();
        if state.by_trader.contains_key(&trader) {
            let text = format!("trader {trader} has a handle already");
            return Err(Error::new(ErrorKind::Conflict, "exchange", "trader", text));
        }

        state.by_trader.insert(trader, None);

        Ok(Trader {
            pending: Arc::clone(&self.pending),
            trader,
            last: None,
            waiting: None,
        })
    }
}

impl Trader {
    /// Sends a command, and waits for its answer.
    ///
    /// # Errors
    ///
    /// `Closed` if the gateway was dropped or its bus closed: the command may have been executed. An order
    /// that the exchange refuses is not an error, but an [`Outcome`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have sent its command. The next call waits for that answer first, and discards it.
    pub async fn say(&mut self, symbol: u32, action: Action) -> Result<Answer> {
        // A dropped call may have left an answer to wait for.
        self.receive_answer().await?;

        let last = match self.last {
            Some(last) => last,
            None => {
                self.ask(Command {
                    trader: self.trader,
                    number: 0,
                    symbol,
                    action: Action::Resume,
                })
                .await?
                .number
            }
        };

        self.ask(Command {
            trader: self.trader,
            number: last + 1,
            symbol,
            action,
        })
        .await
    }

    async fn ask(&mut self, command: Command) -> Result<Answer> {
        let (sender, waiting) = oneshot::channel();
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
                    is_next: true,
                    ticks: 0,
                }),
            );

            state.next.push(self.trader);
            if state.next.len() == 1 {
                self.pending.wake.notify_one();
            }
        }

        self.waiting = Some(waiting);
        self.receive_answer().await?.ok_or_else(closed)
    }

    /// Waits for the pending answer, if there is one.
    async fn receive_answer(&mut self) -> Result<Option<Answer>> {
        let Some(waiting) = &mut self.waiting else {
            return Ok(None);
        };

        let answer = waiting.await;
        self.waiting = None;
        let answer = answer.map_err(|_| closed())?;

        // After a failover, the exchange may know fewer commands than this handle: then ask it for the last
        // number again.
        let is_known = answer.outcome != Outcome::Refused(Refusal::Number);
        self.last = is_known.then_some(answer.number);
        Ok(Some(answer))
    }
}

impl Drop for Trader {
    fn drop(&mut self) {
        self.pending.state.lock().by_trader.remove(&self.trader);
    }
}

impl PendingCommands {
    /// Encodes the commands that are to be sent; `None` if there are none.
    fn collect(&self) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        let State { by_trader, next, .. } = &mut *state;

        let mut out = vec![VERSION];
        while out.len() == 1 && !next.is_empty() {
            for trader in next.drain(..next.len().min(TOGETHER)) {
                if let Some(Some(pending)) = by_trader.get_mut(&trader) {
                    pending.is_next = false;
                    pending.command.write(&mut out);
                }
            }
        }

        (out.len() > 1).then_some(out)
    }

    /// Schedules commands for repetition that have waited for more than `ticks` retry intervals.
    fn repeat(&self, ticks: u32) {
        let mut state = self.state.lock();
        let State { by_trader, next, .. } = &mut *state;
        for (trader, slot) in by_trader {
            if let Some(pending) = slot {
                pending.ticks += 1;
                if pending.ticks > ticks && !pending.is_next {
                    pending.is_next = true;
                    next.push(*trader);
                }
            }
        }
    }

    /// Passes each answer to the trader that waits for it. Repeated answers are dropped.
    fn answer(&self, answers: Vec<Answer>) {
        let mut replies = Vec::with_capacity(answers.len());
        {
            let mut state = self.state.lock();
            for answer in answers {
                let is_for = |pending: &mut PendingCommand| {
                    pending.command.action == Action::Resume || pending.command.number == answer.number
                };

                let pending = state
                    .by_trader
                    .get_mut(&answer.trader)
                    .and_then(|slot| slot.take_if(is_for));
                replies.extend(pending.map(|pending| (pending.sender, answer)));
            }
        }

        // Send after the lock is released: a trader that wakes up takes the lock for its next command.
        for (sender, answer) in replies {
            let _ = sender.send(answer);
        }
    }

    /// Ends all waits for answers, which can no longer come.
    fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.by_trader.values_mut().for_each(|slot| *slot = None);
    }
}

async fn send(pending: Arc<PendingCommands>, bus: impl Bus, orders: Topic, patience: Duration) {
    let mut late = interval(patience.max(Duration::from_millis(1)));
    late.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            () = pending.wake.notified() => {}
            _ = late.tick() => pending.repeat(1),
        }

        while let Some(commands) = pending.collect() {
            // If the bus does not take the message, its commands are repeated later.
            let _ = bus.publish(Message::new(&orders, commands)).await;
        }
    }
}

async fn dispatch_answers(pending: Arc<PendingCommands>, mut answers: Subscription) {
    while let Some(event) = answers.next().await {
        match event {
            Event::Message(message) => {
                let answers = message
                    .payload()
                    .strip_prefix(&[VERSION])
                    .and_then(Answer::read_all);
                pending.answer(answers.unwrap_or_default());
            }
            Event::Lagged(_) | Event::Gap(_) => {
                pending.repeat(0);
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
        "say",
        "the connection to the exchange was closed",
    )
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.pending.close();
    }
}

backends::impl_debug!(Gateway {
    traders: pending.state.lock().by_trader.len()
});
