//! The orders of all traders, by the ids that the traders chose.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use hashbrown::HashMap;

use crate::{
    book::Met,
    engine::{Action, Outcome},
    journal::{read_text, write_text},
    order::{Order, OrderId, Refusal},
    wire::{Unreadable, Wire},
};

/// An order, and what has become of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientOrder {
    /// The id that the trader chose.
    pub id: Arc<str>,
    /// The number of the command; later orders have higher ones.
    pub number: u64,
    /// The index of the symbol.
    pub symbol: u32,
    /// The order, as it was replaced last. Its quantity includes what has traded.
    pub order: Order,
    /// The shares that have traded.
    pub filled: u32,
    /// Their total price.
    pub value: u64,
    /// Whether it can still trade.
    pub status: Status,
    /// When it was placed, in milliseconds since 1970.
    pub time: u64,
    /// The order as it was placed.
    pub(super) first: Order,
    pub(super) resting: Option<OrderId>,
}

/// Whether an order can still trade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It rests in the book.
    Open,
    /// All its shares have traded.
    Filled,
    /// It has left the book, or never rested there, with shares that have not traded.
    Cancelled,
    /// The exchange has refused it.
    Refused(Refusal),
}

/// An order that has changed, and its trader.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) trader: u32,
    pub(crate) order: ClientOrder,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ClientOrders {
    /// By trader.
    traders: Vec<OwnOrders>,
    /// The trader and the number of each resting order, by symbol and id.
    resting: HashMap<(u32, OrderId), (u32, u64)>,
    /// The orders that changed since they were taken from here.
    pub(super) changes: Vec<Change>,
}

/// The orders of a trader.
#[derive(Clone, Debug, Default)]
struct OwnOrders {
    by_number: BTreeMap<u64, ClientOrder>,
    ids: HashMap<Arc<str>, u64>,
    /// The orders that cannot trade any more, the oldest first.
    finished: VecDeque<u64>,
}

/// The finished orders of a trader that are kept. As long as an order is there, a repetition of it counts
/// once.
const FINISHED: usize = 10_000;

impl ClientOrders {
    pub(super) fn add_trader(&mut self) {
        self.traders.push(OwnOrders::default());
    }

    pub(super) fn of(&self, trader: u32) -> impl DoubleEndedIterator<Item = &ClientOrder> {
        self.traders
            .get(trader as usize)
            .into_iter()
            .flat_map(|own| own.by_number.values())
    }

    pub(super) fn find(&self, trader: u32, id: &str) -> Option<&ClientOrder> {
        let own = self.traders.get(trader as usize)?;
        own.by_number.get(own.ids.get(id)?)
    }

    /// Adds an order that has just been placed, with its outcome.
    pub(super) fn placed(&mut self, trader: u32, mut order: ClientOrder, outcome: Outcome) {
        match outcome {
            Outcome::Placed(placed) => {
                order.filled = placed.filled;
                order.value = placed.value;
                order.resting = placed.resting;

                order.status = match placed.resting {
                    Some(_) => Status::Open,
                    None if placed.filled == order.order.quantity => Status::Filled,
                    None => Status::Cancelled,
                };
            }
            Outcome::Refused(refusal) => order.status = Status::Refused(refusal),
            Outcome::Cancelled(_) => order.status = Status::Cancelled,
        }

        let Some(own) = self.traders.get_mut(trader as usize) else {
            return;
        };

        own.ids.insert(Arc::clone(&order.id), order.number);
        if let Some(resting) = order.resting {
            self.resting
                .insert((order.symbol, resting), (trader, order.number));
        }

        let number = order.number;
        own.by_number.insert(number, order);
        self.changed(trader, number);
    }

    /// Updates a resting order that an incoming one has met.
    pub(super) fn met(&mut self, symbol: u32, met: Met) {
        let (Met::Trade { order, .. } | Met::Own { order, .. }) = met;
        self.update(symbol, order, |order| match met {
            Met::Trade { price, quantity, .. } => {
                order.filled += quantity;
                order.value += u64::from(price) * u64::from(quantity);
                if order.filled == order.order.quantity {
                    order.status = Status::Filled;
                }
            }
            Met::Own { .. } => order.status = Status::Cancelled,
        });
    }

    /// Updates an order that its trader has replaced or cancelled.
    pub(super) fn answered(&mut self, symbol: u32, action: Action, outcome: Outcome) {
        match (action, outcome) {
            (
                Action::Replace {
                    order,
                    price,
                    quantity,
                },
                Outcome::Placed(placed),
            ) => {
                self.update(symbol, order, |order| {
                    order.filled += placed.filled;
                    order.value += placed.value;

                    // An order that has already traded the new quantity leaves the book.
                    order.order = Order {
                        price,
                        quantity: quantity.max(order.filled),
                        ..order.order
                    };

                    if placed.resting.is_none() {
                        order.status = Status::Filled;
                    }
                });
            }
            (Action::Cancel(order), Outcome::Cancelled(_)) => {
                self.update(symbol, order, |order| order.status = Status::Cancelled);
            }
            _ => {}
        }
    }

    /// Updates a resting order, if it has an id of its trader.
    fn update(&mut self, symbol: u32, resting: OrderId, update: impl FnOnce(&mut ClientOrder)) {
        let Some((trader, number)) = self.resting.get(&(symbol, resting)).copied() else {
            return;
        };

        let own = self.traders.get_mut(trader as usize);
        let Some(order) = own.and_then(|own| own.by_number.get_mut(&number)) else {
            return;
        };

        update(order);
        if order.status != Status::Open {
            order.resting = None;
            self.resting.remove(&(symbol, resting));
        }

        self.changed(trader, number);
    }

    /// Notes that an order has changed, and keeps a finished one for a while.
    fn changed(&mut self, trader: u32, number: u64) {
        let Some(own) = self.traders.get_mut(trader as usize) else {
            return;
        };

        let Some(order) = own.by_number.get(&number) else {
            return;
        };

        self.changes.push(Change {
            trader,
            order: order.clone(),
        });

        if order.status == Status::Open {
            return;
        }

        own.finished.push_back(number);

        if own.finished.len() > FINISHED
            && let Some(oldest) = own
                .finished
                .pop_front()
                .and_then(|oldest| own.by_number.remove(&oldest))
        {
            own.ids.remove(&oldest.id);
        }
    }

    pub(super) fn write(&self, trader: u32, out: &mut Vec<u8>) {
        let Some(own) = self.traders.get(trader as usize) else {
            return;
        };
        (own.by_number.len() as u64).write(out);
        own.by_number.values().for_each(|order| order.write(out));
        own.finished.iter().for_each(|number| number.write(out));
    }

    /// Adds a trader with the orders that [`write`](Self::write) has written.
    pub(super) fn read(&mut self, from: &mut &[u8]) -> Result<(), Unreadable> {
        let trader = self.traders.len() as u32;
        let mut own = OwnOrders::default();

        let mut orders = Vec::new();
        for _ in 0..u64::read(from)? {
            let order = ClientOrder::read(from)?;
            own.ids.insert(Arc::clone(&order.id), order.number);

            if let Some(resting) = order.resting {
                self.resting
                    .insert((order.symbol, resting), (trader, order.number));
            }
            orders.push((order.number, order));
        }

        let finished = orders
            .iter()
            .filter(|(_, order)| order.status != Status::Open)
            .count();
        own.by_number = orders.into_iter().collect();
        own.finished = (0..finished).map(|_| u64::read(from)).collect::<Result<_, _>>()?;
        self.traders.push(own);
        Ok(())
    }
}

impl ClientOrder {
    fn write(&self, out: &mut Vec<u8>) {
        write_text(&self.id, out);
        [self.order, self.first].iter().for_each(|order| order.write(out));
        let resting = self.resting.map_or(0, |resting| resting.0 + 1);

        for number in [
            self.number,
            self.symbol.into(),
            self.filled.into(),
            self.value,
            self.time,
            resting,
        ] {
            number.write(out);
        }

        out.push(match self.status {
            Status::Open => 0,
            Status::Filled => 1,
            Status::Cancelled => 2,
            Status::Refused(refusal) => 3 + refusal as u8,
        });
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let id = read_text(from)?.into();
        let order = Order::read(from)?;
        let first = Order::read(from)?;
        let number = u64::read(from)?;
        let symbol = u32::read(from)?;
        let filled = u32::read(from)?;
        let value = u64::read(from)?;
        let time = u64::read(from)?;

        let resting = u64::read(from)?;
        let status = match u8::read(from)? {
            0 => Status::Open,
            1 => Status::Filled,
            2 => Status::Cancelled,
            tag => {
                let refusal = Refusal::ALL.get(usize::from(tag) - 3);
                Status::Refused(*refusal.ok_or(Unreadable::Wrong)?)
            }
        };

        let resting = resting.checked_sub(1).map(OrderId);
        Ok(Self {
            id,
            number,
            symbol,
            order,
            filled,
            value,
            status,
            time,
            first,
            resting,
        })
    }
}
