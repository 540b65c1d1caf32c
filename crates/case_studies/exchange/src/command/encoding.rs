//! The binary encoding of commands, responses and trades, on the bus and in the journal.
//!
//! Fields follow each other as variable-length integers. An enum is one byte, its *tag*, and then the fields
//! of its variant. The tags are stored on disk, so they never change.

use super::{Action, Command, Outcome, Response, Trade};
use crate::{
    accounts::Balance,
    order::{Kind, Order, OrderId, Placed, Refusal, Side},
    wire::{DecodeError, Wire},
};

/// The variant at this index.
fn variant<T: Copy>(all: &[T], index: u8) -> Result<T, DecodeError> {
    all.get(usize::from(index)).copied().ok_or(DecodeError::Malformed)
}

const SIDES: [Side; 2] = [Side::Buy, Side::Sell];

// The tags of actions. 0 to 9 place an order: `side * KINDS + kind`.
const KINDS: u8 = 5;
const REPLACE: u8 = 10;
const CANCEL: u8 = 11;
const RESUME: u8 = 12;

impl Wire for OrderId {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::read(input).map(Self)
    }
}

impl Wire for Side {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        variant(&SIDES, u8::read(input)?)
    }
}

impl Wire for Command {
    fn write(&self, out: &mut Vec<u8>) {
        self.trader.write(out);
        self.number.write(out);
        self.symbol.write(out);

        match self.action {
            Action::Place(order) => order.write(out),
            Action::Replace {
                order,
                price,
                quantity,
            } => {
                out.push(REPLACE);
                order.write(out);
                price.write(out);
                quantity.write(out);
            }
            Action::Cancel(order) => {
                out.push(CANCEL);
                order.write(out);
            }
            Action::Resume => out.push(RESUME),
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let trader = u32::read(input)?;
        let number = u64::read(input)?;
        let symbol = u32::read(input)?;

        let action = match u8::read(input)? {
            REPLACE => Action::Replace {
                order: OrderId::read(input)?,
                price: u32::read(input)?,
                quantity: u32::read(input)?,
            },
            CANCEL => Action::Cancel(OrderId::read(input)?),
            RESUME => Action::Resume,
            tag => Action::Place(read_order(tag, input)?),
        };

        Ok(Self {
            trader,
            number,
            symbol,
            action,
        })
    }
}

impl Wire for Order {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(self.side as u8 * KINDS + self.kind as u8);
        self.price.write(out);
        self.quantity.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        read_order(u8::read(input)?, input)
    }
}

/// Reads what follows the tag of an order.
fn read_order(tag: u8, input: &mut &[u8]) -> Result<Order, DecodeError> {
    let side = variant(&SIDES, tag / KINDS)?;
    let kind = variant(Kind::ALL, tag % KINDS)?;

    Ok(Order {
        side,
        kind,
        price: u32::read(input)?,
        quantity: u32::read(input)?,
    })
}

// The tags of outcomes. A placed order has `RESTING` if it stays in the book, and its id then follows.
const PLACED: u8 = 0;
const RESTING: u8 = 1;
const CANCELLED: u8 = 2;
/// The tag of a refusal is this number plus its index in `Refusal::ALL`.
const REFUSED: u8 = 3;

impl Wire for Response {
    fn write(&self, out: &mut Vec<u8>) {
        self.trader.write(out);
        self.number.write(out);

        match self.outcome {
            Outcome::Placed(Placed {
                filled,
                value,
                resting,
            }) => {
                out.push(if resting.is_some() { RESTING } else { PLACED });
                filled.write(out);
                value.write(out);
                if let Some(order) = resting {
                    order.write(out);
                }
            }
            Outcome::Cancelled(quantity) => {
                out.push(CANCELLED);
                quantity.write(out);
            }
            Outcome::Refused(refusal) => out.push(REFUSED + refusal as u8),
        }

        self.cash.write(out);
        self.shares.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let trader = u32::read(input)?;
        let number = u64::read(input)?;

        let outcome = match u8::read(input)? {
            CANCELLED => Outcome::Cancelled(u32::read(input)?),
            tag @ (PLACED | RESTING) => {
                let filled = u32::read(input)?;
                let value = u64::read(input)?;

                let resting = if tag == RESTING {
                    Some(OrderId::read(input)?)
                } else {
                    None
                };

                Outcome::Placed(Placed {
                    filled,
                    value,
                    resting,
                })
            }
            refusal => Outcome::Refused(variant(Refusal::ALL, refusal - REFUSED)?),
        };

        Ok(Self {
            trader,
            number,
            outcome,
            cash: Balance::read(input)?,
            shares: Balance::read(input)?,
        })
    }
}

impl Wire for Trade {
    fn write(&self, out: &mut Vec<u8>) {
        self.symbol.write(out);
        self.side.write(out);
        self.order.write(out);
        self.price.write(out);
        self.quantity.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            symbol: u32::read(input)?,
            side: Side::read(input)?,
            order: OrderId::read(input)?,
            price: u32::read(input)?,
            quantity: u32::read(input)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `value` is read back as it was written, and that each shorter prefix of its bytes is
    /// `Truncated`.
    fn assert_round_trip<T: Wire + PartialEq + std::fmt::Debug>(value: T) {
        let mut bytes = Vec::new();
        value.write(&mut bytes);

        for len in 0..bytes.len() {
            assert_eq!(
                T::read(&mut &bytes[..len]),
                Err(DecodeError::Truncated),
                "{value:?}"
            );
        }

        let mut rest = &bytes[..];
        assert_eq!(T::read(&mut rest), Ok(value));
        assert!(rest.is_empty());
    }

    #[test]
    fn values_round_trip_and_truncated_bytes_are_refused() {
        for number in [0, 1, 127, 128, 1 << 35, u64::MAX] {
            assert_round_trip(number);
        }

        let order = OrderId(5 << 32 | 9);
        let actions = SIDES.iter().flat_map(|side| {
            let order = move |kind: &Kind| Order {
                side: *side,
                kind: *kind,
                price: 300,
                quantity: u32::MAX,
            };

            Kind::ALL.iter().map(move |kind| Action::Place(order(kind)))
        });

        let more = [
            Action::Replace {
                order,
                price: 1,
                quantity: 2,
            },
            Action::Cancel(order),
            Action::Resume,
        ];

        for action in actions.chain(more) {
            assert_round_trip(Command {
                trader: 1_999,
                number: 1 << 40,
                symbol: 3,
                action,
            });
        }

        let placed = [None, Some(order)].map(|resting| {
            Outcome::Placed(Placed {
                filled: 7,
                value: u64::MAX,
                resting,
            })
        });

        let refused = Refusal::ALL.iter().copied().map(Outcome::Refused);
        for outcome in placed.into_iter().chain([Outcome::Cancelled(9)]).chain(refused) {
            let balance = Balance {
                free: 1,
                held: 1 << 50,
            };

            assert_round_trip(Response {
                trader: 7,
                number: 8,
                outcome,
                cash: balance,
                shares: Balance::default(),
            });
        }

        for side in SIDES {
            assert_round_trip(Trade {
                symbol: 1,
                side,
                order,
                price: 77,
                quantity: 78,
            });
        }
    }

    #[test]
    fn oversized_integers_and_unknown_tags_are_malformed() {
        // Integers that are too large for their types.
        assert_eq!(u64::read(&mut &[0xff; 10][..]), Err(DecodeError::Malformed));
        assert_eq!(
            u32::read(&mut &[0xff, 0xff, 0xff, 0xff, 0x7f][..]),
            Err(DecodeError::Malformed)
        );
        assert_eq!(
            Command::read(&mut &[1, 1, 1, 13, 1, 1][..]),
            Err(DecodeError::Malformed)
        );
        // 200, after the trader and the number, is the tag of no outcome.
        assert_eq!(Response::read(&mut &[1, 1, 200][..]), Err(DecodeError::Malformed));
    }
}
