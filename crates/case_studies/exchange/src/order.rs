//! Orders, and what becomes of them.
//!
//! Prices are whole *ticks*, from 1; quantities are whole shares. An order *rests* while it waits in the book
//! for a counterpart.

use std::fmt;

/// The side of the book that an order is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// Buys shares for cash.
    Buy,
    /// Sells shares for cash.
    Sell,
}

/// The type of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Trades at its price or a better one; the remainder rests in the book.
    Limit,
    /// Rests in the book; refused if it would trade at once.
    PostOnly,
    /// Trades at its price or a better one, at once; the remainder is dropped.
    ImmediateOrCancel,
    /// Trades its whole quantity at its price or a better one, at once, or nothing.
    FillOrKill,
    /// Trades at any price, at once; the remainder is dropped.
    Market,
}

/// A new order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Order {
    /// The side.
    pub side: Side,
    /// The type.
    pub kind: Kind,
    /// The worst acceptable price; ignored for [`Kind::Market`].
    pub price: u32,
    /// The number of shares.
    pub quantity: u32,
}

/// The id of a resting order; it is unique within the book of the symbol and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u64);

/// The result of an accepted order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Placed {
    /// The number of shares that it traded at once.
    pub filled: u32,
    /// The total price of those shares.
    pub value: u64,
    /// The id of the order, if its remainder rests in the book.
    pub resting: Option<OrderId>,
}

/// A resting order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Resting {
    /// The side.
    pub side: Side,
    /// The price.
    pub price: u32,
    /// The number of shares that have not traded yet.
    pub remaining: u32,
    /// The whole quantity, including what has already traded.
    pub quantity: u32,
}

/// Why a command was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// There is no such trader.
    Trader,
    /// There is no such symbol.
    Symbol,
    /// The price is outside the range of this exchange.
    Price,
    /// The quantity is zero.
    Quantity,
    /// The trader does not have enough free cash or free shares.
    Funds,
    /// A [`Kind::PostOnly`] order would have traded at once.
    WouldTrade,
    /// A [`Kind::FillOrKill`] order would not have been filled completely.
    NotFillable,
    /// The trader has no such order in the book: it was filled or cancelled, or belongs to another trader.
    Unknown,
    /// The book holds the maximum number of orders.
    Full,
    /// The exchange has not seen the previous command of the trader.
    Number,
}

impl Side {
    /// The opposite side.
    #[must_use]
    pub const fn opposite(self) -> Self {
        match self {
            Self::Buy => Self::Sell,
            Self::Sell => Self::Buy,
        }
    }
}

impl Kind {
    /// All types.
    pub const ALL: &'static [Self] = &[
        Self::Limit,
        Self::PostOnly,
        Self::ImmediateOrCancel,
        Self::FillOrKill,
        Self::Market,
    ];
}

impl Refusal {
    /// All reasons.
    pub const ALL: &'static [Self] = &[
        Self::Trader,
        Self::Symbol,
        Self::Price,
        Self::Quantity,
        Self::Funds,
        Self::WouldTrade,
        Self::NotFillable,
        Self::Unknown,
        Self::Full,
        Self::Number,
    ];
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Trader => "there is no such trader",
            Self::Symbol => "there is no such symbol",
            Self::Price => "the price is outside the range of this exchange",
            Self::Quantity => "the order's quantity must be at least 1",
            Self::Funds => "the trader does not have enough free cash or shares",
            Self::WouldTrade => "the post-only order would have traded immediately",
            Self::NotFillable => "the fill-or-kill order could not be filled completely",
            Self::Unknown => "the trader has no such order in the book",
            Self::Full => "the order book already holds the maximum number of orders",
            Self::Number => "the exchange has not received the trader's previous command",
        })
    }
}
