//! An order as its trader knows it, from its placement to its end, and its encoding in a snapshot.

use std::{fmt, sync::Arc};

use crate::{
    command::{Command, Outcome},
    order::{Order, OrderId, Placed, Refusal},
    wire::{DecodeError, Wire, read_text, write_text},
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
    pub(super) original: Order,
    /// Its id in the book, while it rests there.
    pub(super) resting: Option<OrderId>,
    pub(super) cancel_reason: Option<CancelReason>,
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

/// Why an order was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CancelReason {
    /// Its trader requested it.
    Requested,
    /// A later order of the same trader would have traded with it.
    SelfTrade,
    /// It was a market or immediate-or-cancel order, and the book had too few shares for it.
    NoLiquidity,
}

impl ClientOrder {
    /// The order that `command` has just placed, with this outcome.
    pub(super) fn new(id: &str, command: &Command, order: Order, time: u64, outcome: Outcome) -> Self {
        let mut new = Self {
            id: id.into(),
            number: command.number,
            symbol: command.symbol,
            order,
            filled: 0,
            value: 0,
            status: Status::Open,
            time,
            original: order,
            resting: None,
            cancel_reason: None,
        };

        match outcome {
            Outcome::Placed(placed) => {
                new.filled = placed.filled;
                new.value = placed.value;
                new.resting = placed.resting;

                if placed.filled == order.quantity {
                    new.status = Status::Filled;
                } else if placed.resting.is_none() {
                    new.cancel(CancelReason::NoLiquidity);
                }
            }
            Outcome::Refused(refusal) => new.status = Status::Refused(refusal),
            // Only a command that cancels has this outcome. The arm makes the match complete.
            Outcome::Cancelled(_) => new.cancel(CancelReason::Requested),
        }

        new
    }

    /// Why the order was cancelled. `None` if it was not, or if it comes from a snapshot of release 0.1.0.
    #[must_use]
    pub const fn cancel_reason(&self) -> Option<CancelReason> {
        self.cancel_reason
    }

    pub(super) const fn cancel(&mut self, reason: CancelReason) {
        self.status = Status::Cancelled;
        self.cancel_reason = Some(reason);
    }

    /// Takes a new price and quantity, and what the order has traded because of them.
    pub(super) fn replace(&mut self, price: u32, quantity: u32, placed: Placed) {
        self.filled += placed.filled;
        self.value += placed.value;

        // An order that has already traded the new quantity leaves the book, and counts as filled.
        self.order.price = price;
        self.order.quantity = quantity.max(self.filled);
        if placed.resting.is_none() {
            self.status = Status::Filled;
        }
    }
}

impl fmt::Display for CancelReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Requested => "its trader asked for it",
            Self::SelfTrade => "it would have traded with a later order of the same trader",
            Self::NoLiquidity => "the book had no more shares to trade with it",
        })
    }
}

impl Wire for CancelReason {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let tag = u8::read(input)?;
        let all = [Self::Requested, Self::SelfTrade, Self::NoLiquidity];
        all.get(usize::from(tag)).copied().ok_or(DecodeError::Malformed)
    }
}

// The tags of a status. The refusals follow `REFUSED`, in the order of `Refusal::ALL`.
const OPEN: u8 = 0;
const FILLED: u8 = 1;
const CANCELLED: u8 = 2;
const REFUSED: u8 = 3;

/// The reason of a cancellation is not a part of this encoding.
impl Wire for ClientOrder {
    fn write(&self, out: &mut Vec<u8>) {
        write_text(&self.id, out);
        self.order.write(out);
        self.original.write(out);

        // The id plus one; 0 stands for an order that does not rest.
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
            Status::Open => OPEN,
            Status::Filled => FILLED,
            Status::Cancelled => CANCELLED,
            Status::Refused(refusal) => REFUSED + refusal as u8,
        });
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let id = read_text(input)?.into();
        let order = Order::read(input)?;
        let original = Order::read(input)?;
        let number = u64::read(input)?;
        let symbol = u32::read(input)?;
        let filled = u32::read(input)?;
        let value = u64::read(input)?;
        let time = u64::read(input)?;
        let resting = u64::read(input)?.checked_sub(1).map(OrderId);

        let status = match u8::read(input)? {
            OPEN => Status::Open,
            FILLED => Status::Filled,
            CANCELLED => Status::Cancelled,
            tag => {
                let refusal = Refusal::ALL.get(usize::from(tag - REFUSED));
                Status::Refused(*refusal.ok_or(DecodeError::Malformed)?)
            }
        };

        Ok(Self {
            id,
            number,
            symbol,
            order,
            filled,
            value,
            status,
            time,
            original,
            resting,
            cancel_reason: None,
        })
    }
}
