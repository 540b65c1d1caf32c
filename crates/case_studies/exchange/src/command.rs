//! What goes into the matching engine and what comes out: commands, their responses, and trades.
//!
//! Each trader numbers their commands 1, 2, 3, and so on. The engine keeps the last response of each trader,
//! so a command that arrives twice is executed once.

use crate::{
    accounts::Balance,
    order::{Order, OrderId, Placed, Refusal, Side},
};

mod encoding;

/// A command of a trader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Command {
    /// The trader.
    pub trader: u32,
    /// The number of the command; each trader counts from 1. A repeated command is executed once.
    pub number: u64,
    /// The index of the symbol in [`Setup::symbols`](crate::Setup::symbols).
    pub symbol: u32,
    /// What to do.
    pub action: Action,
}

/// What a command requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Places a new order.
    Place(Order),
    /// Changes the price or the quantity of a *resting* order, one that waits in the book: see
    /// [`Book::replace`](crate::Book::replace).
    Replace {
        /// The order to change.
        order: OrderId,
        /// The new price.
        price: u32,
        /// The new quantity, including what has already traded.
        quantity: u32,
    },
    /// Cancels a resting order.
    Cancel(OrderId),
    /// Requests the last response again, when the client does not know the number of its last command. It has
    /// no number of its own.
    Resume,
}

/// The response to a command: one for each number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use = "the command may have been refused"]
pub struct Response {
    /// The trader.
    pub trader: u32,
    /// The number of the command.
    pub number: u64,
    /// The result of the command.
    pub outcome: Outcome,
    /// The cash of the trader after the command.
    pub cash: Balance,
    /// The trader's shares of the symbol after the command, including trades with orders of others in the
    /// meantime.
    pub shares: Balance,
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The order was accepted.
    Placed(Placed),
    /// The order left the book with this many shares untraded.
    Cancelled(u32),
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

/// A trade between two orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Trade {
    /// The index of the symbol.
    pub symbol: u32,
    /// The side of the incoming order.
    pub side: Side,
    /// The resting order, which set the price.
    pub order: OrderId,
    /// The price of the trade.
    pub price: u32,
    /// The number of shares.
    pub quantity: u32,
}

/// A response, and whether its command was executed just now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the command may have been refused, or not executed"]
pub enum Reply {
    /// The command was executed: it belongs in the journal.
    New(Response),
    /// The command was not executed: it is a repetition, or it is invalid.
    Known(Response),
    /// The command is older than the last one of its trader, so its response is no longer awaited.
    Stale,
}
