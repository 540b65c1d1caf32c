//! The engine as users know it: traders have names, orders have ids of their choice, and the past is kept.
//!
//! The [`Exchange`] inside knows only numbers. A market translates, and follows each order through its
//! trades. Every method that changes it appends entries to a `journal` buffer; replaying them gives the same
//! market.

use std::{collections::VecDeque, fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};
use hashbrown::HashMap;

use crate::{
    book::MatchEvent,
    command::{Action, Command, Outcome, Reply, Trade},
    engine::{Exchange, Setup},
    journal::{
        entry::{Entry, Event},
        frame::corrupt,
    },
    order::{Order, Refusal, Side},
    quote::Quote,
};

mod client_order;
mod client_orders;
mod state;

pub use client_order::{CancelReason, ClientOrder, Status};
pub(crate) use client_orders::Change;
use client_orders::ClientOrders;

/// An exchange as its users know it: traders have names, and orders have ids that their traders chose.
///
/// It is a pure function of its setup and its journal, like the [`Exchange`] in it.
///
/// ```
/// use exchange::{Market, Setup};
///
/// let setup = Setup { traders: 1, symbols: vec!["ACME".into()], max_price: 1_000, cash: 10_000, shares: 100 };
/// let market = Market::new(setup)?; // or from a journal
/// let acme = market.symbol("ACME").unwrap();
/// assert_eq!(market.trades(acme).len(), 0);
/// assert_eq!(market.trader("ann"), None); // until her first order
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Market {
    exchange: Exchange,
    /// By number. An exchange may have further traders, without names.
    names: Vec<Arc<str>>,
    /// The number of each trader, by name.
    traders_by_name: HashMap<Arc<str>, u32>,
    /// By the index of the symbol.
    histories: Vec<SymbolHistory>,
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

/// The trades of one symbol.
#[derive(Clone, Debug, Default)]
struct SymbolHistory {
    trades: VecDeque<PastTrade>,
    /// The number of all trades.
    count: u64,
    /// The number of shares in all trades.
    volume: u64,
}

/// How many trades of a symbol are kept.
const MAX_TRADES: usize = 1_000;

impl Market {
    /// Opens a market with empty books.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid), with the reason, if the setup is not valid.
    pub fn new(setup: Setup) -> Result<Self> {
        let histories = vec![SymbolHistory::default(); setup.symbols.len()];
        Ok(Self {
            exchange: Exchange::new(setup)?,
            names: Vec::new(),
            traders_by_name: HashMap::new(),
            histories,
            time: 0,
            orders: ClientOrders::default(),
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
        self.traders_by_name.get(name).copied()
    }

    /// The number of traders with a name.
    #[must_use]
    pub fn traders(&self) -> usize {
        self.names.len()
    }

    /// The names of the traders, by their numbers.
    pub(super) fn names(&self) -> &[Arc<str>] {
        &self.names
    }

    /// How many orders of a trader rest in the books.
    pub(super) fn open_orders(&self, trader: u32) -> usize {
        self.orders.open_count(trader)
    }

    /// The index of the symbol with this name.
    #[must_use]
    pub fn symbol(&self, name: &str) -> Option<u32> {
        let names = &self.exchange.setup().symbols;
        let index = names.iter().position(|symbol| symbol == name)?;
        Some(index as u32)
    }

    /// An order of a trader, unless it was finished before the last 10,000 ones.
    #[must_use]
    pub fn order(&self, trader: u32, id: &str) -> Option<&ClientOrder> {
        self.orders.find(trader, id)
    }

    /// The orders of a trader, the oldest first: all open ones, and the last 10,000 finished ones.
    pub fn orders(&self, trader: u32) -> impl DoubleEndedIterator<Item = &ClientOrder> {
        self.orders.of_trader(trader)
    }

    /// The last 1,000 trades of a symbol, the oldest first.
    pub fn trades(&self, symbol: u32) -> impl DoubleEndedIterator<Item = &PastTrade> + ExactSizeIterator {
        static NO_TRADES: VecDeque<PastTrade> = VecDeque::new();
        self.histories
            .get(symbol as usize)
            .map_or(&NO_TRADES, |history| &history.trades)
            .iter()
    }

    /// The newest prices of a symbol.
    #[must_use]
    pub fn quote(&self, symbol: u32) -> Option<Quote> {
        let book = self.exchange.book(symbol)?;
        let SymbolHistory { trades, volume, .. } = &self.histories[symbol as usize];
        let last = trades.back().map_or(0, |trade| trade.price);

        let mut quote = Quote {
            symbol,
            last,
            volume: *volume,
            ..Quote::default()
        };

        quote.set_best_prices(book);
        Some(quote)
    }

    /// Sets the time of the following entries.
    pub(super) fn set_time(&mut self, time: u64, journal: &mut Vec<u8>) {
        // Ignore a clock that was set back, so that the time never decreases.
        if time > self.time {
            self.time = time;
            Entry::Time(time).write(journal);
        }
    }

    /// Returns the number of a trader, who is added if the name is new.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the exchange supports no more traders.
    pub(super) fn find_or_add_trader(&mut self, name: &str, journal: &mut Vec<u8>) -> Result<u32> {
        if let Some(trader) = self.trader(name) {
            return Ok(trader);
        }

        // The journal stores the length of a name in one byte.
        if name.len() > usize::from(u8::MAX) {
            return Err(Error::new(
                ErrorKind::Invalid,
                "memory",
                "admit",
                "a trader's name must be at most 255 bytes long",
            ));
        }

        let trader = self.names.len() as u32;
        // The setup may have traders without a name, and the new name takes the first of them. The engine
        // needs another trader only if none is left.
        if trader == self.exchange.setup().traders {
            self.exchange.add_trader()?;
        }

        let name: Arc<str> = name.into();
        Entry::Trader(&name).write(journal);
        self.traders_by_name.insert(Arc::clone(&name), trader);
        self.names.push(name);
        self.orders.add_trader();
        Ok(trader)
    }

    /// Adds a symbol, of which each trader gets the initial shares.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a name that is taken or malformed.
    pub(super) fn add_symbol(&mut self, name: &str, journal: &mut Vec<u8>) -> Result<()> {
        self.exchange.add_symbol(name)?;
        self.histories.push(SymbolHistory::default());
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
        // The engine numbers the commands of each trader consecutively.
        let number = self.next_number(trader);
        let generated;

        let id = match id {
            Some(id) => id,
            None => {
                // No id of a client begins with a tilde.
                generated = format!("~{number}");
                &generated
            }
        };

        let is_new = match self.order(trader, id) {
            Some(known) if known.symbol != symbol || known.original != order => return Err(Rejection::Taken),
            Some(_) => false,
            None => {
                let command = Command {
                    trader,
                    number,
                    symbol,
                    action: Action::Place(order),
                };

                // `execute` stores the outcome in the order, where it is read below. A refused
                // command goes into the journal too, because it has used up its number.
                let _ = self.execute(Some(id), &command, &mut |_| {});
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

        let action = Action::Replace {
            order: resting,
            price,
            quantity,
        };
        self.change_order(trader, id, action, journal)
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
            Some(resting) => self.change_order(trader, id, Action::Cancel(resting), journal),
            // The order is no longer in the book, so there is nothing to cancel.
            None => self.order(trader, id).ok_or(Rejection::Unknown),
        }
    }

    /// Appends the orders that have changed since the last call to `changes`, in their order.
    pub(super) fn take_changes(&mut self, changes: &mut Vec<Change>) {
        changes.append(&mut self.orders.changes);
    }

    /// Repeats an entry of a journal.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](ErrorKind::Corrupt) if it has another effect than at first.
    pub(super) fn replay(&mut self, entry: Entry<'_>, on_event: &mut impl FnMut(Event)) -> Result<()> {
        let missing = || corrupt("the journal cannot be replayed because a command is missing from it");
        let (id, command) = match entry {
            Entry::Time(time) => {
                self.time = time;
                return Ok(());
            }
            // The entry is in the journal already, so what these calls write is discarded.
            Entry::Trader(name) => return self.find_or_add_trader(name, &mut Vec::new()).map(|_| ()),
            Entry::Symbol(name) => return self.add_symbol(name, &mut Vec::new()),
            Entry::Order(id, command) => (Some(id), command),
            Entry::Command(command) => (None, command),
        };

        // Only a trader with a name can give an order an id.
        let has_name = (command.trader as usize) < self.names.len();
        if id.is_some() && !has_name {
            return Err(missing());
        }

        let reply = self.execute(id, &command, on_event);
        // The changes are for traders who follow their orders live. Nobody takes them during a replay,
        // so they would pile up.
        self.orders.changes.clear();

        // The journal has only commands that were executed. Any reply but `New` means that the engine did not
        // execute this one, because its number is not the next one.
        if matches!(reply, Reply::New(_)) {
            Ok(())
        } else {
            Err(missing())
        }
    }

    /// The number that the engine expects for the next command of this trader.
    fn next_number(&self, trader: u32) -> u64 {
        self.exchange.last(trader).map_or(0, |last| last.number) + 1
    }

    /// Executes the replacement or cancellation of an order.
    fn change_order(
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

        if let Reply::New(response) = reply
            && let Outcome::Refused(refusal) = response.outcome
        {
            return Err(Rejection::Refused(refusal));
        }

        self.order(trader, id).ok_or(Rejection::Unknown)
    }

    /// Executes a command, and updates the orders that it has matched. `id` is the trader's id for a new
    /// order.
    fn execute(&mut self, id: Option<&str>, command: &Command, on_event: &mut impl FnMut(Event)) -> Reply {
        let symbol = command.symbol;
        let reply = self.exchange.execute(command, |side, event| {
            if let MatchEvent::Trade {
                order,
                price,
                quantity,
                ..
            } = event
            {
                let trade = Trade {
                    symbol,
                    side,
                    order,
                    price,
                    quantity,
                };
                self.histories[symbol as usize].add(trade, self.time);
                on_event(Event::Trade(trade));
            }

            self.orders.on_match(symbol, event);
        });

        // Only `New` means that the engine has executed the command now.
        let Reply::New(response) = reply else { return reply };
        on_event(Event::Response(response));

        // A new order with an id is stored. A replacement or cancellation updates the order that it names.
        match (id, command.action) {
            (Some(id), Action::Place(order)) => {
                let order = ClientOrder::new(id, command, order, self.time, response.outcome);
                self.orders.insert(command.trader, order);
            }
            (_, action) => self.orders.on_outcome(symbol, action, response.outcome),
        }

        reply
    }
}

impl SymbolHistory {
    fn add(&mut self, trade: Trade, time: u64) {
        self.count += 1;
        self.volume += u64::from(trade.quantity);

        if self.trades.len() == MAX_TRADES {
            self.trades.pop_front();
        }
        self.trades.push_back(PastTrade {
            number: self.count,
            time,
            side: trade.side,
            price: trade.price,
            quantity: trade.quantity,
        });
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Taken => f.write_str("this order id is already used by another order of the trader"),
            Self::Unknown => f.write_str("there is no order with this id"),
            Self::Finished => f.write_str("the order is no longer open: it was filled or cancelled"),
        }
    }
}
