//! The simulated traders of the load run without a service.
//!
//! Each trader has one command in flight. It places orders around what it thinks that a symbol is worth, and
//! now and then replaces or cancels one.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use backends::Result;
use bench::{
    BoxError, Check, Class, Durability, Label, Measurement, MeasurementUnit, Outcome, Rng, RunFacts, Workload,
};
use exchange::{
    Action, Exchange, Gateway, Kind, Order, OrderId, Outcome as CommandOutcome, Response, Side, Trader,
};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    exchange_task::{Counts, FinalExchange},
    prices::{Pace, ReadCounts, Values},
};

/// All traders.
pub(crate) struct TradeWorkload(pub(crate) Arc<RunState>);

/// What traders share, also with the report.
pub(crate) struct RunState {
    /// Sends the commands of all traders over the bus.
    pub(crate) gateway: Gateway,
    /// What traders think that each symbol is worth.
    pub(crate) values: Arc<Values>,
    pub(crate) symbols: u32,
    /// The commands in the journal when the run began.
    pub(crate) executed_before: u64,
    /// Orders that have a response.
    pub(crate) answered: AtomicU64,
    /// Responses whose number did not follow that of the trader's previous response.
    pub(crate) mismatched: AtomicU64,
    pub(crate) counts: Arc<Mutex<Counts>>,
    /// The counts at the end of the warm-up.
    pub(crate) counts_before: Mutex<Counts>,
    pub(crate) durability: Durability,
    /// Set when all traders have their responses.
    pub(crate) traders_done: watch::Sender<bool>,
    /// Set when all subscribers have the final prices.
    pub(crate) prices_delivered: watch::Sender<bool>,
    pub(crate) exchange_task: Mutex<Option<JoinHandle<FinalExchange>>>,
    /// The tasks that subscribe to the prices.
    pub(crate) subscribers: Mutex<Vec<(Pace, JoinHandle<ReadCounts>)>>,
    /// What those tasks have returned. One that did not end in time has no entry.
    pub(crate) read_counts: Mutex<Vec<(Pace, ReadCounts)>>,
}

/// One trader.
pub(crate) struct TraderState {
    trader: Trader,
    /// The number of the last command.
    last_number: Option<u64>,
    /// The symbol and the id of each order that may still be in the book, the oldest first.
    resting: Vec<(u32, OrderId)>,
}

// Indexes into `classes`.
const PLACED: u8 = 0;
const CANCELLED: u8 = 1;
const REFUSED: u8 = 2;
const FAILED: u8 = 3;

/// The maximum number of orders that a trader leaves in the books.
const MAX_RESTING: usize = 8;

impl RunState {
    /// The counts without the warm-up. The starts of the engine are those of the whole run.
    pub(crate) fn measured(&self) -> Counts {
        let before = *self.counts_before.lock();
        let counts = *self.counts.lock();
        Counts {
            orders: counts.orders - before.orders,
            round_trips: counts.round_trips - before.round_trips,
            trades: counts.trades - before.trades,
            refused: counts.refused - before.refused,
            repeated: counts.repeated - before.repeated,
            starts: counts.starts,
        }
    }

    /// The mean number of orders that travel over the bus together.
    pub(crate) fn orders_per_round_trip(&self) -> f64 {
        let counts = self.measured();
        counts.orders as f64 / counts.round_trips.max(1) as f64
    }

    /// Chooses the next command of a trader: the index of a symbol, and the action.
    fn decide(&self, trader_state: &mut TraderState, rng: &mut Rng) -> (u32, Action) {
        let symbol = rng.below(self.symbols.into()) as u32;
        // Decides the kind of command: 25 % cancel the oldest order, 5 % replace the newest, and the others
        // place one.
        let percentile = rng.below(100);
        let value = self.values.consult(symbol);
        let side = if rng.below(2) == 0 { Side::Buy } else { Side::Sell };

        let wants_to_cancel = percentile < 25 || trader_state.resting.len() > MAX_RESTING;
        if wants_to_cancel && !trader_state.resting.is_empty() {
            let (symbol, order) = trader_state.resting.remove(0);
            return (symbol, Action::Cancel(order));
        }

        let wants_to_replace = percentile < 30;
        if wants_to_replace && let Some(&(symbol, order)) = trader_state.resting.last() {
            let replace = Action::Replace {
                order,
                price: price_near(rng, self.values.consult(symbol), side),
                quantity: 1 + rng.below(100) as u32,
            };
            return (symbol, replace);
        }

        // Of all commands, 7 % are market orders, 5 % immediate-or-cancel, 3 % fill-or-kill and 7 %
        // post-only.
        let kind = match percentile {
            30..37 => Kind::Market,
            37..42 => Kind::ImmediateOrCancel,
            42..45 => Kind::FillOrKill,
            45..52 => Kind::PostOnly,
            _ => Kind::Limit,
        };

        let order = Order {
            side,
            kind,
            price: price_near(rng, value, side),
            quantity: 1 + rng.below(100) as u32,
        };
        (symbol, Action::Place(order))
    }
}

/// A price that is mostly a little below `value` for a buyer and above it for a seller, so that the order
/// rests in the book. It starts 0.02 % beyond `value`, where orders match (`overlap`), and moves back by up
/// to 0.36 % (`distance`).
fn price_near(rng: &mut Rng, value: u32, side: Side) -> u32 {
    let overlap = value / 5_000;
    // The product of two draws is usually small.
    let distance = (rng.below(20) * rng.below(20)) as u32 * value / 100_000;

    match side {
        Side::Buy => value + overlap - distance,
        Side::Sell => value - overlap + distance,
    }
}

/// The number of commands that an exchange has executed. Each trader numbers its commands from 1, so the
/// number of its last one is their count.
pub(crate) fn executed_commands(exchange: &Exchange) -> u64 {
    (0..exchange.setup().traders)
        .filter_map(|trader| exchange.last(trader))
        .map(|last| last.number)
        .sum()
}

impl Workload for TradeWorkload {
    type Worker = TraderState;
    /// The seed that decides the commands.
    type Input = u64;
    type Output = Result<Response>;

    fn classes(&self) -> &'static [Class] {
        const {
            &[
                Class::success("placed"),
                Class::success("cancelled"),
                Class::rejected("refused"),
                Class::error("failed"),
            ]
        }
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("orders")
    }

    async fn worker(&self, id: usize) -> Result<TraderState, BoxError> {
        Ok(TraderState {
            trader: self.0.gateway.trader(id as u32)?,
            last_number: None,
            resting: Vec::new(),
        })
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, trader_state: &mut TraderState, seed: &u64) -> Result<Response> {
        let (symbol, action) = self.0.decide(trader_state, &mut Rng::new(*seed, 0));
        let response = trader_state.trader.send(symbol, action).await?;
        // A new order that rests in the book is remembered, to be cancelled or replaced later.
        if let CommandOutcome::Placed(placed) = response.outcome
            && let (Action::Place(_), Some(order)) = (action, placed.resting)
        {
            trader_state.resting.push((symbol, order));
        }

        Ok(response)
    }

    fn settle(&self, trader_state: &mut TraderState, _: u64, response: Result<Response>) -> Outcome {
        match response {
            Ok(response) => {
                let is_next = trader_state
                    .last_number
                    .is_none_or(|last| response.number == last + 1);
                trader_state.last_number = Some(response.number);
                self.0.answered.fetch_add(1, Ordering::Relaxed);
                if !is_next {
                    self.0.mismatched.fetch_add(1, Ordering::Relaxed);
                }

                Outcome::Class(match response.outcome {
                    CommandOutcome::Placed(_) => PLACED,
                    CommandOutcome::Cancelled(_) => CANCELLED,
                    CommandOutcome::Refused(_) => REFUSED,
                })
            }
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn begin_measurement(&self) {
        *self.0.counts_before.lock() = *self.0.counts.lock();
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.0.durability.clone())
    }

    fn measures(&self) -> Vec<Measurement> {
        vec![Measurement::new(
            "orders_per_round_trip",
            "orders in a round trip",
            self.0.orders_per_round_trip(),
            MeasurementUnit::Ratio,
        )]
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let ended = binkit::wait(self.0.finish_and_check(run.interrupted));
        ended.unwrap_or_else(|error| {
            let name = Label::new("exchange_finished", "the exchange came to its end")
                .shown_as("the exchange shut down cleanly");
            vec![Check::new(name, false, bench::describe_error(&error))]
        })
    }
}
