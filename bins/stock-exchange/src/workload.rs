//! Traders, who place orders around what they think that a symbol is worth.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Result;
use bench::{BoxError, Class, ClassKind, Invariant, Outcome, Rng, RunFacts, Workload, format::grouped};
use exchange::{Action, Answer, Exchange, Gateway, Kind, Order, OrderId, Outcome as Done, Side, Trader};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle, time::timeout};

use crate::{
    exchange_task::{FinalExchange, Tally},
    prices::Values,
};

/// All traders.
pub(crate) struct TradeWorkload(pub(crate) Arc<RunState>);

/// What traders share, also with the report.
pub(crate) struct RunState {
    pub(crate) gateway: Gateway,
    pub(crate) values: Arc<Values>,
    pub(crate) symbols: u32,
    /// The commands in the journal when the run began.
    pub(crate) carried_out_before: u64,
    /// Orders that have been answered.
    pub(crate) answered: AtomicU64,
    /// Answers to another order than the last one.
    pub(crate) wrong: AtomicU64,
    pub(crate) tally: Arc<Mutex<Tally>>,
    pub(crate) is_over: watch::Sender<bool>,
    pub(crate) is_delivered: watch::Sender<bool>,
    pub(crate) floor: Mutex<Option<JoinHandle<FinalExchange>>>,
    /// The followers of the prices. Each returns how many prices it read and skipped.
    pub(crate) followers: Mutex<Vec<JoinHandle<(u64, u64)>>>,
    pub(crate) followed: Mutex<Vec<(u64, u64)>>,
}

/// One trader.
pub(crate) struct TraderState {
    trader: Trader,
    /// The number of the last command.
    number: Option<u64>,
    /// Orders that may still be in the book, the oldest first.
    resting: Vec<(u32, OrderId)>,
}

const PLACED: u8 = 0;
const CANCELLED: u8 = 1;
const REFUSED: u8 = 2;
const FAILED: u8 = 3;

/// The most orders that a trader leaves in the books.
const RESTING: usize = 8;
const PATIENCE: Duration = Duration::from_secs(30);

impl RunState {
    /// The next command of a trader.
    fn decide(&self, trader_state: &mut TraderState, rng: &mut Rng) -> (u32, Action) {
        let symbol = rng.below(self.symbols.into()) as u32;
        let choice = rng.below(100);
        let value = self.values.get(symbol);
        let side = if rng.below(2) == 0 { Side::Buy } else { Side::Sell };

        // The price is mostly a little off the value, and sometimes crosses it.
        let away = |rng: &mut Rng, value: u32| (rng.below(20) * rng.below(20)) as u32 * value / 100_000;
        let price = |rng: &mut Rng, value: u32, side| match side {
            Side::Buy => value + value / 5_000 - away(rng, value),
            Side::Sell => value - value / 5_000 + away(rng, value),
        };

        if !trader_state.resting.is_empty() && (choice < 25 || trader_state.resting.len() > RESTING) {
            let (symbol, order) = trader_state.resting.remove(0);
            return (symbol, Action::Cancel(order));
        }

        if let Some(&(symbol, order)) = trader_state.resting.last().filter(|_| choice < 30) {
            let price = price(rng, self.values.get(symbol), side);
            return (
                symbol,
                Action::Replace {
                    order,
                    price,
                    quantity: 1 + rng.below(100) as u32,
                },
            );
        }

        let kind = match choice {
            30..37 => Kind::Market,
            37..42 => Kind::ImmediateOrCancel,
            42..45 => Kind::FillOrKill,
            45..52 => Kind::PostOnly,
            _ => Kind::Limit,
        };

        let price = price(rng, value, side);
        let quantity = 1 + rng.below(100) as u32;

        (
            symbol,
            Action::Place(Order {
                side,
                kind,
                price,
                quantity,
            }),
        )
    }

    async fn end(&self, is_interrupted: bool) -> anyhow::Result<Vec<Invariant>> {
        self.is_over.send_replace(true);
        let followers = std::mem::take(&mut *self.followers.lock());
        let all = followers.len();

        let mut up_to_date = 0;
        for follower in followers {
            if let Ok(Ok(read)) = timeout(PATIENCE, follower).await {
                up_to_date += 1;
                self.followed.lock().push(read);
            }
        }

        self.is_delivered.send_replace(true);
        let floor = self.floor.lock().take();
        let Some(floor) = floor else { return Ok(Vec::new()) };
        let (exchange, mut journal) = floor.await??;
        let (again, events) = journal.replay()?;
        let answered = self.answered.load(Ordering::Relaxed);
        let wrong = self.wrong.load(Ordering::Relaxed);
        let carried_out = carried_out(&exchange) - self.carried_out_before;

        // After an interruption, each trader may lack the answer to its last command.
        let in_flight = if is_interrupted {
            u64::from(exchange.setup().traders)
        } else {
            0
        };

        let audit = exchange.audit();
        Ok(vec![
            Invariant::new(
                "each order was executed once and has one answer",
                wrong == 0 && (answered..=answered + in_flight).contains(&carried_out),
                format!(
                    "{} answered, {} executed, {wrong} mixed up",
                    grouped(answered),
                    grouped(carried_out)
                ),
            ),
            Invariant::new(
                "the sums of cash and shares are unchanged",
                audit.is_ok(),
                audit
                    .err()
                    .unwrap_or_else(|| "to the last tick and share".to_owned()),
            ),
            Invariant::new(
                "the journal gives the same bytes again",
                events.value() == journal.events.value() && again.state() == exchange.state(),
                format!(
                    "{} bytes, {} trades",
                    grouped(journal.len()),
                    grouped(events.trades)
                ),
            ),
            Invariant::new(
                "every price subscriber has the last prices, however slow it is",
                up_to_date == all,
                format!("{up_to_date} of {all}"),
            ),
        ])
    }
}

/// The number of commands that an exchange has executed.
pub(crate) fn carried_out(exchange: &Exchange) -> u64 {
    (0..exchange.setup().traders)
        .filter_map(|trader| exchange.last(trader))
        .map(|last| last.number)
        .sum()
}

impl Workload for TradeWorkload {
    type Worker = TraderState;
    /// The seed that decides the commands.
    type Input = u64;
    type Output = Result<Answer>;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "placed",
                kind: ClassKind::Success,
            },
            Class {
                name: "cancelled",
                kind: ClassKind::Success,
            },
            Class {
                name: "refused",
                kind: ClassKind::Rejected,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    async fn worker(&self, id: usize) -> Result<TraderState, BoxError> {
        Ok(TraderState {
            trader: self.0.gateway.trader(id as u32)?,
            number: None,
            resting: Vec::new(),
        })
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, trader_state: &mut TraderState, seed: &u64) -> Result<Answer> {
        let (symbol, action) = self.0.decide(trader_state, &mut Rng::new(*seed, 0));
        let answer = trader_state.trader.say(symbol, action).await?;
        if let Done::Placed(placed) = answer.outcome
            && let (Action::Place(_), Some(order)) = (action, placed.resting)
        {
            trader_state.resting.push((symbol, order));
        }

        Ok(answer)
    }

    fn settle(&self, trader_state: &mut TraderState, _: u64, answer: Result<Answer>) -> Outcome {
        match answer {
            Ok(answer) => {
                let is_next = trader_state.number.is_none_or(|last| answer.number == last + 1);
                trader_state.number = Some(answer.number);
                self.0.answered.fetch_add(1, Ordering::Relaxed);
                self.0.wrong.fetch_add(u64::from(!is_next), Ordering::Relaxed);

                Outcome::Class(match answer.outcome {
                    Done::Placed(_) => PLACED,
                    Done::Cancelled(_) => CANCELLED,
                    Done::Refused(_) => REFUSED,
                })
            }
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let ended = binkit::wait(self.0.end(run.interrupted));
        ended.unwrap_or_else(|error| {
            let name = "the exchange came to its end";
            vec![Invariant::new(name, false, format!("{error:#}"))]
        })
    }
}
