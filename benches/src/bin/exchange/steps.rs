//! The orders and cancellations that both implementations get.

use bench::Rng;
use exchange::{Book, Kind, Order, OrderId, Side};

/// A request to the order book.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// A limit order, whose unfilled part stays in the book.
    Limit { side: Side, price: u32, quantity: u32 },
    /// A market order.
    Market { side: Side, quantity: u32 },
    /// Cancels the order of an earlier step.
    Cancel(usize),
}

/// The composition of the requests.
pub(crate) struct Mix {
    pub(crate) name: &'static str,
    /// The percentage of cancellations.
    cancels: u64,
    /// The percentage of market orders.
    markets: u64,
    /// The percentage of limit orders that trade at once.
    crossing: u64,
    /// The maximum distance of other limit orders from the middle price, in ticks.
    spread: u64,
}

const MIDDLE: u32 = 500_000;

impl Mix {
    pub(crate) const ALL: [Self; 4] = [
        Self {
            name: "orders come and go",
            cancels: 45,
            markets: 0,
            crossing: 0,
            spread: 60,
        },
        Self {
            name: "a busy market",
            cancels: 35,
            markets: 8,
            crossing: 12,
            spread: 60,
        },
        Self {
            name: "much trade",
            cancels: 5,
            markets: 20,
            crossing: 25,
            spread: 60,
        },
        Self {
            name: "a deep book",
            cancels: 35,
            markets: 8,
            crossing: 12,
            spread: 20_000,
        },
    ];

    /// Generates this many steps. A book is updated in parallel, so that no order exceeds the quantity that is available at its limit.
    pub(crate) fn draw(&self, count: usize) -> Vec<Step> {
        let (mut book, mut steps) = (Book::new(1 << 20), Vec::with_capacity(count));
        let mut resting: Vec<(usize, OrderId)> = Vec::new();
        while steps.len() < count {
            let mut rng = Rng::new(3, steps.len() as u64);
            let (choice, quantity) = (rng.below(100), 1 + rng.below(100) as u32);
            let side = if rng.below(2) == 0 { Side::Buy } else { Side::Sell };
            let away = 1 + rng.below(self.spread) as u32;
            let owner = steps.len() as u32;
            if choice < self.cancels && !resting.is_empty() {
                let (step, order) = resting.swap_remove(rng.below(resting.len() as u64) as usize);
                book.cancel(step as u32, order);
                steps.push(Step::Cancel(step));
                continue;
            }
            let away = if side == Side::Buy {
                MIDDLE - away
            } else {
                MIDDLE + away
            };
            let mut order = Order {
                side,
                kind: Kind::Limit,
                price: away,
                quantity,
            };
            // The third best price of the other side, or its worst if it has fewer.
            let third = book
                .depth(side.opposite())
                .take(3)
                .last()
                .filter(|_| choice >= 100 - self.markets - self.crossing);
            if let Some((price, _)) = third {
                let kind = if choice >= 100 - self.markets {
                    Kind::Market
                } else {
                    Kind::Limit
                };
                order = Order {
                    side,
                    kind,
                    price,
                    quantity: book.fillable(owner, side, price, quantity).0,
                };
            }
            let placed = book.place(owner, order, |_| {});
            steps.push(match order.kind {
                Kind::Market => Step::Market {
                    side,
                    quantity: order.quantity,
                },
                _ => Step::Limit {
                    side,
                    price: order.price,
                    quantity: order.quantity,
                },
            });
            resting.extend(
                placed
                    .ok()
                    .and_then(|placed| placed.resting)
                    .map(|order| (owner as usize, order)),
            );
        }
        steps
    }
}
