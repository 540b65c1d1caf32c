//! The orders of all traders, by the ids that the traders chose.
//!
//! An order has three keys: that id; the *number* of the command that placed it, which gives the orders of a
//! trader their sequence; and, while it rests in a book, the engine's [`OrderId`], by which trades name it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use hashbrown::HashMap;

use super::client_order::{CancelReason, ClientOrder, Status};
use crate::{
    book::MatchEvent,
    command::{Action, Outcome},
    order::OrderId,
    wire::{DecodeError, Wire},
};

/// An order that has changed, and its trader.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) trader: u32,
    pub(crate) order: ClientOrder,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ClientOrders {
    /// By trader.
    traders: Vec<TraderOrders>,
    /// The trader and the number of each resting order, by its symbol and the engine's id.
    resting: HashMap<(u32, OrderId), OrderKey>,
    /// The orders that changed since they were taken from here.
    pub(super) changes: Vec<Change>,
}

/// Finds an order among those of all traders.
#[derive(Clone, Copy, Debug)]
struct OrderKey {
    trader: u32,
    number: u64,
}

/// The orders of a trader.
#[derive(Clone, Debug, Default)]
struct TraderOrders {
    by_number: BTreeMap<u64, ClientOrder>,
    /// The number of each order, by the id that the trader chose.
    numbers_by_id: HashMap<Arc<str>, u64>,
    /// The numbers of the orders that cannot trade any more, in the order in which they ended.
    finished: VecDeque<u64>,
}

/// How many finished orders of a trader are kept. As long as an order is there, a repetition of it counts
/// once.
const MAX_FINISHED: usize = 10_000;

impl ClientOrders {
    pub(super) fn add_trader(&mut self) {
        self.traders.push(TraderOrders::default());
    }

    pub(super) fn of_trader(&self, trader: u32) -> impl DoubleEndedIterator<Item = &ClientOrder> {
        self.traders
            .get(trader as usize)
            .into_iter()
            .flat_map(|trader_orders| trader_orders.by_number.values())
    }

    pub(super) fn find(&self, trader: u32, id: &str) -> Option<&ClientOrder> {
        let trader_orders = self.traders.get(trader as usize)?;
        trader_orders.by_number.get(trader_orders.numbers_by_id.get(id)?)
    }

    /// How many orders of a trader are open.
    pub(super) fn open_count(&self, trader: u32) -> usize {
        self.traders.get(trader as usize).map_or(0, |trader_orders| {
            trader_orders.by_number.len() - trader_orders.finished.len()
        })
    }

    /// Adds an order that has just been placed.
    pub(super) fn insert(&mut self, trader: u32, order: ClientOrder) {
        let Some(trader_orders) = self.traders.get_mut(trader as usize) else {
            return;
        };

        index(&order, trader, trader_orders, &mut self.resting);

        let number = order.number;
        trader_orders.by_number.insert(number, order);
        self.record_change(trader, number);
    }

    /// Updates a resting order that an incoming one has matched.
    pub(super) fn on_match(&mut self, symbol: u32, event: MatchEvent) {
        // `SelfTrade` is a match with an order of the same trader, which cancels the resting one without a trade.
        let (MatchEvent::Trade { order: resting, .. } | MatchEvent::SelfTrade { order: resting, .. }) = event;
        self.update(symbol, resting, |order| match event {
            MatchEvent::Trade { price, quantity, .. } => {
                order.filled += quantity;
                order.value += u64::from(price) * u64::from(quantity);
                if order.filled == order.order.quantity {
                    order.status = Status::Filled;
                }
            }
            MatchEvent::SelfTrade { .. } => order.cancel(CancelReason::SelfTrade),
        });
    }

    /// Updates an order that its trader has replaced or cancelled.
    pub(super) fn on_outcome(&mut self, symbol: u32, action: Action, outcome: Outcome) {
        match (action, outcome) {
            (
                Action::Replace {
                    order,
                    price,
                    quantity,
                },
                Outcome::Placed(placed),
            ) => {
                self.update(symbol, order, |order| order.replace(price, quantity, placed));
            }
            (Action::Cancel(order), Outcome::Cancelled(_)) => {
                self.update(symbol, order, |order| order.cancel(CancelReason::Requested));
            }
            // A refusal changes nothing.
            _ => {}
        }
    }

    /// Updates a resting order. Does nothing for an order that is not listed here, because it was placed by a
    /// plain engine command, without an id of its trader.
    fn update(&mut self, symbol: u32, resting: OrderId, update: impl FnOnce(&mut ClientOrder)) {
        let Some(OrderKey { trader, number }) = self.resting.get(&(symbol, resting)).copied() else {
            return;
        };

        let trader_orders = self.traders.get_mut(trader as usize);
        let Some(order) = trader_orders.and_then(|trader_orders| trader_orders.by_number.get_mut(&number))
        else {
            return;
        };

        update(order);
        if order.status != Status::Open {
            order.resting = None;
            self.resting.remove(&(symbol, resting));
        }

        self.record_change(trader, number);
    }

    /// Records that an order has changed. If it has finished, the oldest finished one may be forgotten.
    fn record_change(&mut self, trader: u32, number: u64) {
        let Some(trader_orders) = self.traders.get_mut(trader as usize) else {
            return;
        };

        let Some(order) = trader_orders.by_number.get(&number) else {
            return;
        };

        self.changes.push(Change {
            trader,
            order: order.clone(),
        });

        if order.status != Status::Open {
            trader_orders.mark_finished(number);
        }
    }

    /// Writes the orders of a trader, and then the numbers of the finished ones in the order in which they
    /// ended.
    pub(super) fn write(&self, trader: u32, out: &mut Vec<u8>) {
        let Some(trader_orders) = self.traders.get(trader as usize) else {
            return;
        };
        (trader_orders.by_number.len() as u64).write(out);
        for order in trader_orders.by_number.values() {
            order.write(out);
        }
        for number in &trader_orders.finished {
            number.write(out);
        }
    }

    /// Writes the trader, the number and the reason of each order that was cancelled for a known reason.
    pub(super) fn write_cancel_reasons(&self, out: &mut Vec<u8>) {
        for (trader, trader_orders) in (0_u32..).zip(&self.traders) {
            for order in trader_orders.by_number.values() {
                let Some(reason) = order.cancel_reason else {
                    continue;
                };
                trader.write(out);
                order.number.write(out);
                reason.write(out);
            }
        }
    }

    /// Reads what [`write_cancel_reasons`](Self::write_cancel_reasons) has written.
    pub(super) fn read_cancel_reasons(&mut self, mut bytes: &[u8]) -> Result<(), DecodeError> {
        while !bytes.is_empty() {
            let trader = u32::read(&mut bytes)?;
            let number = u64::read(&mut bytes)?;
            let reason = CancelReason::read(&mut bytes)?;

            let trader_orders = self
                .traders
                .get_mut(trader as usize)
                .ok_or(DecodeError::Malformed)?;
            let order = trader_orders
                .by_number
                .get_mut(&number)
                .ok_or(DecodeError::Malformed)?;
            order.cancel_reason = Some(reason);
        }

        Ok(())
    }

    /// Adds a trader with the orders that [`write`](Self::write) has written.
    pub(super) fn read(&mut self, input: &mut &[u8]) -> Result<(), DecodeError> {
        let trader = self.traders.len() as u32;
        let mut trader_orders = TraderOrders::default();

        let mut orders: Vec<(u64, ClientOrder)> = Vec::new();
        for _ in 0..u64::read(input)? {
            let order = ClientOrder::read(input)?;
            // The numbers ascend. With one of them twice, more orders could be finished than there are.
            if orders.last().is_some_and(|(last, _)| *last >= order.number) {
                return Err(DecodeError::Malformed);
            }

            index(&order, trader, &mut trader_orders, &mut self.resting);
            orders.push((order.number, order));
        }

        // The length of the second list is not stored: it is the number of orders that are not open.
        let finished = orders
            .iter()
            .filter(|(_, order)| order.status != Status::Open)
            .count();
        trader_orders.by_number = orders.into_iter().collect();
        trader_orders.finished = (0..finished)
            .map(|_| u64::read(input))
            .collect::<Result<_, _>>()?;
        self.traders.push(trader_orders);
        Ok(())
    }
}

impl TraderOrders {
    /// Appends an order to the finished ones, and forgets the oldest of them if there are too many.
    #[inline]
    fn mark_finished(&mut self, number: u64) {
        self.finished.push_back(number);

        if self.finished.len() > MAX_FINISHED
            && let Some(oldest_number) = self.finished.pop_front()
            && let Some(oldest) = self.by_number.remove(&oldest_number)
        {
            self.numbers_by_id.remove(&oldest.id);
        }
    }
}

/// Lets `order` of `trader` be found by its id, and by its id in the book if it rests there.
fn index(
    order: &ClientOrder,
    trader: u32,
    trader_orders: &mut TraderOrders,
    resting: &mut HashMap<(u32, OrderId), OrderKey>,
) {
    let number = order.number;
    trader_orders.numbers_by_id.insert(Arc::clone(&order.id), number);
    if let Some(id) = order.resting {
        resting.insert((order.symbol, id), OrderKey { trader, number });
    }
}
