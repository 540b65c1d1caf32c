use std::{collections::VecDeque, fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};
use hashbrown::HashMap;

use super::{
    Quote,
    book::Met,
    engine::{Action, Command, Exchange, Outcome, Reply, Setup, Trade},
    journal::{Entry, Event},
    order::{Order, OrderId, Refusal, Side},
};

mod client_orders;
mod state;

pub(super) use client_orders::Change;
use client_orders::ClientOrders;
pub use client_orders::{ClientOrder, Status};

/// An exchange as its users know it: traders have names, and orders have ids that their traders chose.
///
/// It is a pure function of its setup and its journal, like the [`Exchange`] in it.
#[derive(Clone, Debug)]
pub struct Market {
    exchange: Exchange,
    /// By number. An exchange may have further traders, without names.
    names: Vec<Arc<str>>,
    numbers: HashMap<Arc<str>, u32>,
    symbols: Vec<Symbol>,
    /// In milliseconds since 1970.
    time: u64,
    orders: ClientOrders,
}

/// A trade of the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastTrade {
    /// Its number among the trades of the symbol, from 1.
    pub number: u64,
    /// In milliseconds since 1970.
    pub time: u64,
    /// The side of the incoming order.
    pub side: Side,
    /// The price of one share.
    pub price: u32,
    /// The number of shares.
    pub quantity: u32,
}

/// Why a trader's request has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The exchange has refused it.
    Refused(Refusal),
    /// The id belongs to another order of the trader.
    Taken,
    /// The trader has no order with this id.
    Unknown,
    /// The order has already left the book.
    Finished,
}

#[derive(Clone, Debug, Default)]
struct Symbol {
    trades: VecDeque<PastTrade>,
    /// The number of all trades.
    count: u64,
    volume: u64,
}

/// The trades of a symbol that are kept.
const TRADES: usize = 1_000;

impl Market {
    /// Opens a market with empty books.
    ///
    /// # Errors
    ///
    /// The errors of [`Exchange::new`].
    pub fn new(setup: Setup) -> Result<Self> {
        let symbols = vec![Symbol::default(); setup.symbols.len()];
        let exchange = Exchange::new(setup)?;
        let names = Vec::new();
        let numbers = HashMap::new();
        let orders = ClientOrders::default();

        Ok(Self {
            exchange,
            names,
            numbers,
            symbols,
            time: 0,
            orders,
        })
    }

    /// The matching engine.
    #[must_use]
    pub const fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// The matching engine alone.
    #[must_use]
    pub fn into_exchange(self) -> Exchange {
        self.exchange
    }

    /// The number of the trader with this name.
    #[must_use]
    pub fn trader(&self, name: &str) -> Option<u32> {
        self.numbers.get(name).copied()
    }

    /// The number of traders with a name.
    #[must_use]
    pub fn traders(&self) -> usize {
        self.names.len()
    }

    /// The index of the symbol with this name.
    #[must_use]
    pub fn symbol(&self, name: &str) -> Option<u32> {
        (0..)
            .zip(&self.exchange.setup().symbols)
            .find(|(_, symbol)| *symbol == name)
            .map(|(at, _)| at)
    }

    /// An order of a trader, unless it was finished before the last 10,000 ones.
    #[must_use]
    pub fn order(&self, trader: u32, id: &str) -> Option<&ClientOrder> {
        self.orders.find(trader, id)
    }

    /// The orders of a trader, the oldest first: all open ones, and the last 10,000 finished ones.
    pub fn orders(&self, trader: u32) -> impl DoubleEndedIterator<Item = &ClientOrder> {
        self.orders.of(trader)
    }

    /// The last 1,000 trades of a symbol, the oldest first.
    pub fn trades(&self, symbol: u32) -> impl DoubleEndedIterator<Item = &PastTrade> + ExactSizeIterator {
        static NONE: VecDeque<PastTrade> = VecDeque::new();
        self.symbols
            .get(symbol as usize)
            .map_or(&NONE, |symbol| &symbol.trades)
            .iter()
    }

    /// The newest prices of a symbol.
    #[must_use]
    pub fn quote(&self, symbol: u32) -> Option<Quote> {
        let book = self.exchange.book(symbol)?;
        let Symbol { trades, volume, .. } = &self.symbols[symbol as usize];
        let last = trades.back().map_or(0, |trade| trade.price);

        let mut quote = Quote {
            symbol,
            last,
            volume: *volume,
            ..Quote::default()
        };

        quote.look(book);
        Some(quote)
    }

    /// Sets the time of the following entries.
    pub(super) fn set_time(&mut self, time: u64, journal: &mut Vec<u8>) {
        // Clocks may be set back.
        if time > self.time {
            self.time = time;
            Entry::Time(time).write(journal);
        }
    }

    /// Returns the number of a trader, who is added if the name is new.
    ///
    /// # Errors
    ///
    /// `Invalid` if the exchange supports no more traders.
    pub(super) fn admit(&mut self, name: &str, journal: &mut Vec<u8>) -> Result<u32> {
        if let Some(trader) = self.trader(name) {
            return Ok(trader);
        }

        if name.len() > usize::from(u8::MAX) {
            return Err(Error::new(
                ErrorKind::Invalid,
                "memory",
                "admit",
                "the name of a trader has at most 255 bytes",
            ));
        }

        let trader = self.names.len() as u32;
        // The journal of a load run has traders without names.
        if trader == self.exchange.setup().traders {
            self.exchange.add_trader()?;
        }

        let name: Arc<str> = name.into();
        Entry::Trader(&name).write(journal);
        self.numbers.insert(Arc::clone(&name), trader);
        self.names.push(name);
        self.orders.add_trader();
        Ok(trader)
    }

    /// Adds a symbol, of which each trader gets the initial shares.
    ///
    /// # Errors
    ///
    /// The errors of [`Exchange::add_symbol`].
    pub(super) fn list(&mut self, name: &str, journal: &mut Vec<u8>) -> Result<()> {
        self.exchange.add_symbol(name)?;
        self.symbols.push(Symbol::default());
        Entry::Symbol(name).write(journal);
        Ok(())
    }

    /// Places an order. Returns it, and whether it is new: an order with the same id and content counts once.
    /// An order without an id gets one.
    ///
    /// # Errors
    ///
    /// [`Rejection::Taken`], or the refusal of the exchange, also for a repetition.
    pub(super) fn place(
        &mut self,
        trader: u32,
        id: Option<&str>,
        symbol: u32,
        order: Order,
        journal: &mut Vec<u8>,
    ) -> Result<(&ClientOrder, bool), Rejection> {
        let number = self.next_number(trader);
        let own;

        let id = match id {
            Some(id) => id,
            None => {
                own = format!("~{number}");
                &own
            }
        };

        let is_new = match self.order(trader, id) {
            Some(known) if (known.symbol, known.first) != (symbol, order) => return Err(Rejection::Taken),
            Some(_) => false,
            None => {
                let command = Command {
                    trader,
                    number,
                    symbol,
                    action: Action::Place(order),
                };

                self.execute(Some(id), &command, &mut |_| {});
                Entry::Order(id, command).write(journal);
                true
            }
        };

        // It was there, or has just been added.
        let order = self.order(trader, id).ok_or(Rejection::Unknown)?;
        match order.status {
            Status::Refused(refusal) => Err(Rejection::Refused(refusal)),
            _ => Ok((order, is_new)),
        }
    }

    /// Changes the price and the quantity of an open order: see [`Book::replace`](super::Book::replace).
    ///
    /// # Errors
    ///
    /// The reason why the order is unchanged.
    pub(super) fn replace(
        &mut self,
        trader: u32,
        id: &str,
        price: u32,
        quantity: u32,
        journal: &mut Vec<u8>,
    ) -> Result<&ClientOrder, Rejection> {
        let known = self.order(trader, id).ok_or(Rejection::Unknown)?;
        let resting = known.resting.ok_or(Rejection::Finished)?;

        self.change(
            trader,
            id,
            Action::Replace {
                order: resting,
                price,
                quantity,
            },
            journal,
        )
    }

    /// Cancels an order. One that has left the book remains as it is.
    ///
    /// # Errors
    ///
    /// [`Rejection::Unknown`]
    pub(super) fn cancel(
        &mut self,
        trader: u32,
        id: &str,
        journal: &mut Vec<u8>,
    ) -> Result<&ClientOrder, Rejection> {
        match self.order(trader, id).ok_or(Rejection::Unknown)?.resting {
            Some(resting) => self.change(trader, id, Action::Cancel(resting), journal),
            None => self.order(trader, id).ok_or(Rejection::Unknown),
        }
    }

    /// The orders that have changed since the last call, in their order.
    pub(super) fn take_changes(&mut self) -> std::vec::Drain<'_, Change> {
        self.orders.changes.drain(..)
    }

    /// Repeats an entry of a journal.
    ///
    /// # Errors
    ///
    /// `Corrupt` if it has another effect than at first.
    pub(super) fn replay(&mut self, entry: Entry<'_>, on_event: &mut impl FnMut(Event)) -> Result<()> {
        let missing = || super::journal::corrupt("a command is missing in the journal");
        let (id, command) = match entry {
            Entry::Time(time) => {
                self.time = time;
                return Ok(());
            }
            Entry::Trader(name) => return self.admit(name, &mut Vec::new()).map(|_| ()),
            Entry::Symbol(name) => return self.list(name, &mut Vec::new()),
            Entry::Order(id, command) => (Some(id), command),
            Entry::Command(command) => (None, command),
        };

        if id.is_some() && command.trader as usize >= self.names.len() {
            return Err(missing());
        }

        let reply = self.execute(id, &command, on_event);
        self.orders.changes.clear();

        if matches!(reply, Reply::New(_)) {
            Ok(())
        } else {
            Err(missing())
        }
    }

    fn next_number(&self, trader: u32) -> u64 {
        self.exchange.last(trader).map_or(0, |last| last.number) + 1
    }

    fn change(
        &mut self,
        trader: u32,
        id: &str,
        action: Action,
        journal: &mut Vec<u8>,
    ) -> Result<&ClientOrder, Rejection> {
        let symbol = self.order(trader, id).ok_or(Rejection::Unknown)?.symbol;
        let command = Command {
            trader,
            number: self.next_number(trader),
            symbol,
            action,
        };

        let reply = self.execute(None, &command, &mut |_| {});
        Entry::Command(command).write(journal);

        if let Reply::New(answer) = reply
            && let Outcome::Refused(refusal) = answer.outcome
        {
            return Err(Rejection::Refused(refusal));
        }

        self.order(trader, id).ok_or(Rejection::Unknown)
    }

    /// Executes a command, and updates the orders that it has met.
    fn execute(&mut self, id: Option<&str>, command: &Command, on_event: &mut impl FnMut(Event)) -> Reply {
        let Self {
            exchange,
            symbols,
            time,
            orders,
            ..
        } = self;

        let Command {
            trader,
            number,
            symbol,
            action,
        } = *command;

        let time = *time;
        let reply = exchange.execute(command, |side, met| {
            if let (
                Met::Trade {
                    order,
                    price,
                    quantity,
                    ..
                },
                Some(symbols),
            ) = (met, symbols.get_mut(symbol as usize))
            {
                symbols.add(PastTrade {
                    number: symbols.count + 1,
                    time,
                    side,
                    price,
                    quantity,
                });

                on_event(Event::Trade(Trade {
                    symbol,
                    side,
                    order,
                    price,
                    quantity,
                }));
            }

            orders.met(symbol, met);
        });

        let Reply::New(answer) = reply else { return reply };
        on_event(Event::Answer(answer));

        match (id, action) {
            (Some(id), Action::Place(order)) => {
                let id = id.into();
                let status = Status::Open;
                let first = order;
                let filled = 0;
                let value = 0;
                let resting = None;

                let order = ClientOrder {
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
                };

                orders.placed(trader, order, answer.outcome);
            }
            _ => orders.answered(symbol, action, answer.outcome),
        }

        reply
    }
}

impl Symbol {
    fn add(&mut self, trade: PastTrade) {
        self.count += 1;
        self.volume += u64::from(trade.quantity);
        if self.trades.len() == TRADES {
            self.trades.pop_front();
        }
        self.trades.push_back(trade);
    }
}

impl PastTrade {
    /// The trade as the page shows it. The resting order is not known any more.
    #[cfg(feature = "http")]
    pub(super) const fn of(&self, symbol: u32) -> Trade {
        let Self {
            side,
            price,
            quantity,
            ..
        } = *self;

        Trade {
            symbol,
            side,
            order: OrderId(0),
            price,
            quantity,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Taken => f.write_str("the id belongs to another order"),
            Self::Unknown => f.write_str("there is no order with this id"),
            Self::Finished => f.write_str("the order has left the book"),
        }
    }
}
