//! Both order books, with the requests converted to their types.

use std::hint::black_box;

use exchange::{Book, Kind, MatchEvent, Order, OrderId, Side};
use matchcore::{
    CancelCmd, Command, CommandKind, CommandMeta, CommandOutcome, CommandReport, LimitOrder, MarketOrder,
    NewOrder, OrderBook, OrderFlags, OrderKind, Price, Quantity, QuantityPolicy, SequenceNumber, SubmitCmd,
    TimeInForce, Timestamp,
};
use rustix::time::{ClockId, clock_gettime};

use crate::{steps::Step, timed};

/// All fills in order. Each consists of the step of the resting order, the price, and the quantity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fills {
    pub(crate) count: u64,
    digest: u64,
}

/// The order book of this workspace.
pub(crate) struct Ours(Vec<Said>);

enum Said {
    Place(Order),
    Cancel(u32, OrderId),
}

/// The order book of matchcore.
pub(crate) struct Theirs(Vec<Command>);

impl Fills {
    #[inline]
    fn add(&mut self, maker: u64, price: u64, quantity: u64) {
        self.count += 1;
        let fill = maker ^ price << 32 ^ quantity << 52;
        self.digest = (self.digest.rotate_left(5) ^ fill).wrapping_mul(0x517c_c1b7_2722_0a95);
    }
}

impl Ours {
    pub(crate) fn prepare(steps: &[Step]) -> Self {
        let (mut book, mut names) = (Book::new(1 << 20), vec![OrderId(0); steps.len()]);
        let said = steps.iter().enumerate().map(|(owner, step)| {
            let order = match *step {
                Step::Limit {
                    side,
                    price,
                    quantity,
                } => Order {
                    side,
                    kind: Kind::Limit,
                    price,
                    quantity,
                },
                Step::Market { side, quantity } => Order {
                    side,
                    kind: Kind::Market,
                    price: 0,
                    quantity,
                },
                Step::Cancel(step) => {
                    book.cancel(step as u32, names[step]);
                    return Said::Cancel(step as u32, names[step]);
                }
            };
            if let Some(name) = book
                .place(owner as u32, order, |_| {})
                .ok()
                .and_then(|placed| placed.resting)
            {
                names[owner] = name;
            }
            Said::Place(order)
        });
        Self(said.collect())
    }

    /// Returns the nanoseconds per step, and all fills.
    pub(crate) fn run(&self) -> (f64, Fills) {
        let (mut book, mut fills) = (Book::new(1 << 20), Fills::default());
        let nanos = time(self.0.len(), |step| match &self.0[step] {
            Said::Place(order) => {
                let placed = book.place(step as u32, *order, |met| {
                    if let MatchEvent::Trade {
                        owner,
                        price,
                        quantity,
                        ..
                    } = met
                    {
                        fills.add(owner.into(), price.into(), quantity.into());
                    }
                });
                let _ = black_box(placed);
            }
            Said::Cancel(owner, order) => _ = black_box(book.cancel(*owner, *order)),
        });
        (nanos, fills)
    }
}

impl Theirs {
    pub(crate) fn prepare(steps: &[Step]) -> Self {
        let side = |side| {
            if side == Side::Buy {
                matchcore::Side::Buy
            } else {
                matchcore::Side::Sell
            }
        };
        let command = |(number, step): (u64, &Step)| {
            let kind = match *step {
                Step::Limit {
                    side: ours,
                    price,
                    quantity,
                } => {
                    let quantity = QuantityPolicy::Standard {
                        quantity: Quantity(quantity.into()),
                    };
                    let flags = OrderFlags::new(side(ours), false, TimeInForce::Gtc);
                    let order = NewOrder::Limit(LimitOrder::new(Price(price.into()), quantity, flags));
                    CommandKind::Submit(SubmitCmd { order })
                }
                Step::Market { side: ours, quantity } => {
                    let order =
                        NewOrder::Market(MarketOrder::new(Quantity(quantity.into()), side(ours), false));
                    CommandKind::Submit(SubmitCmd { order })
                }
                Step::Cancel(step) => CommandKind::Cancel(CancelCmd {
                    order_id: matchcore::OrderId(step as u64),
                    order_kind: OrderKind::Limit,
                }),
            };
            let meta = CommandMeta {
                sequence_number: SequenceNumber(number),
                timestamp: Timestamp(number),
            };
            Command { meta, kind }
        };
        Self((0..).zip(steps).map(command).collect())
    }

    /// Returns the nanoseconds per step, and all fills.
    pub(crate) fn run(&self) -> (f64, Fills) {
        let (mut book, mut fills) = (OrderBook::new("X"), Fills::default());
        let nanos = time(self.0.len(), |step| {
            let outcome = book.execute(&self.0[step]);
            if let CommandOutcome::Applied(CommandReport::Submit(effects)) = &outcome
                && let Some(result) = effects.target_order().match_result()
            {
                for trade in result.trades() {
                    fills.add(trade.maker_order_id().0, trade.price().0, trade.quantity().0);
                }
            }
            black_box(outcome);
        });
        (nanos, fills)
    }
}

/// Executes all steps, and returns the CPU time per timed step.
fn time(steps: usize, mut each: impl FnMut(usize)) -> f64 {
    let timed = timed(steps);
    (0..timed.start).for_each(&mut each);
    let begun = processor_nanos();
    timed.clone().for_each(&mut each);
    (processor_nanos() - begun) / timed.len() as f64
}

/// The CPU time of this thread, which does not include interruptions by other processes.
fn processor_nanos() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}
