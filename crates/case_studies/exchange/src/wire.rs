//! The binary encoding of commands, answers, trades and quotes: numbers in groups of seven bits, the lowest
//! first (LEB128).

use super::{
    accounts::Balance,
    engine::{Action, Answer, Command, Outcome, Trade},
    order::{Kind, Order, OrderId, Placed, Refusal, Side},
};

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// The bytes end too early.
    Short,
    /// The bytes are not in this format.
    Wrong,
}

/// A type with a portable binary encoding.
pub(super) trait Wire: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(from: &mut &[u8]) -> Result<Self, Unreadable>;

    /// Decodes consecutive values; `None` unless they fill the bytes exactly.
    fn read_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        while !bytes.is_empty() {
            all.push(Self::read(&mut bytes).ok()?);
        }
        Some(all)
    }
}

impl Wire for u64 {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    #[inline]
    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let mut number = 0;
        for shift in (0..Self::BITS).step_by(7) {
            let (byte, rest) = from.split_first().ok_or(Unreadable::Short)?;
            *from = rest;

            let bits = Self::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(Unreadable::Wrong);
            }

            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }

        Err(Unreadable::Wrong)
    }
}

impl Wire for u32 {
    fn write(&self, out: &mut Vec<u8>) {
        u64::from(*self).write(out);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        u64::read(from)?.try_into().map_err(|_| Unreadable::Wrong)
    }
}

impl Wire for OrderId {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        u64::read(from).map(Self)
    }
}

impl Wire for Balance {
    fn write(&self, out: &mut Vec<u8>) {
        self.free.write(out);
        self.held.write(out);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        Ok(Self {
            free: u64::read(from)?,
            held: u64::read(from)?,
        })
    }
}

impl Wire for u8 {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let (byte, rest) = from.split_first().ok_or(Unreadable::Short)?;
        *from = rest;
        Ok(*byte)
    }
}

fn one_of<T: Copy>(all: &[T], place: u8) -> Result<T, Unreadable> {
    all.get(usize::from(place)).copied().ok_or(Unreadable::Wrong)
}

const SIDES: [Side; 2] = [Side::Buy, Side::Sell];
/// These tags follow the combinations of sides and kinds.
const REPLACE: u8 = 10;
const CANCEL: u8 = 11;
const RESUME: u8 = 12;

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

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let trader = u32::read(from)?;
        let number = u64::read(from)?;
        let symbol = u32::read(from)?;

        let action = match u8::read(from)? {
            REPLACE => Action::Replace {
                order: OrderId::read(from)?,
                price: u32::read(from)?,
                quantity: u32::read(from)?,
            },
            CANCEL => Action::Cancel(OrderId::read(from)?),
            RESUME => Action::Resume,
            tag => Action::Place(read_order(tag, from)?),
        };

        Ok(Self {
            trader,
            number,
            symbol,
            action,
        })
    }
}

const PLACED: u8 = 0;
const RESTING: u8 = 1;
const CANCELLED: u8 = 2;
/// The refusals follow this tag.
const REFUSED: u8 = 3;

impl Wire for Order {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(self.side as u8 * 5 + self.kind as u8);
        self.price.write(out);
        self.quantity.write(out);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        read_order(u8::read(from)?, from)
    }
}

/// Reads what follows the tag of an order.
fn read_order(tag: u8, from: &mut &[u8]) -> Result<Order, Unreadable> {
    let side = one_of(&SIDES, tag / 5)?;
    let kind = one_of(Kind::ALL, tag % 5)?;

    Ok(Order {
        side,
        kind,
        price: u32::read(from)?,
        quantity: u32::read(from)?,
    })
}

impl Wire for Answer {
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
                resting.iter().for_each(|order| order.write(out));
            }
            Outcome::Cancelled(quantity) => {
                out.push(CANCELLED);
                quantity.write(out);
            }
            Outcome::Refused(refusal) => out.push(REFUSED + refusal as u8),
        }

        [self.cash, self.shares]
            .iter()
            .for_each(|balance| balance.write(out));
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let trader = u32::read(from)?;
        let number = u64::read(from)?;

        let outcome = match u8::read(from)? {
            CANCELLED => Outcome::Cancelled(u32::read(from)?),
            tag @ (PLACED | RESTING) => {
                let filled = u32::read(from)?;
                let value = u64::read(from)?;

                let resting = if tag == RESTING {
                    Some(OrderId::read(from)?)
                } else {
                    None
                };

                Outcome::Placed(Placed {
                    filled,
                    value,
                    resting,
                })
            }
            refusal => Outcome::Refused(one_of(Refusal::ALL, refusal - REFUSED)?),
        };

        Ok(Self {
            trader,
            number,
            outcome,
            cash: Balance::read(from)?,
            shares: Balance::read(from)?,
        })
    }
}

impl Wire for Trade {
    fn write(&self, out: &mut Vec<u8>) {
        self.symbol.write(out);
        out.push(self.side as u8);
        self.order.write(out);
        self.price.write(out);
        self.quantity.write(out);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        Ok(Self {
            symbol: u32::read(from)?,
            side: one_of(&SIDES, u8::read(from)?)?,
            order: OrderId::read(from)?,
            price: u32::read(from)?,
            quantity: u32::read(from)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survives<T: Wire + PartialEq + std::fmt::Debug>(value: T) {
        let mut bytes = Vec::new();
        value.write(&mut bytes);

        for len in 0..bytes.len() {
            assert_eq!(T::read(&mut &bytes[..len]), Err(Unreadable::Short), "{value:?}");
        }

        let mut rest = &bytes[..];
        assert_eq!(T::read(&mut rest), Ok(value));
        assert!(rest.is_empty());
    }

    #[test]
    fn everything_comes_back_as_it_was_and_nothing_of_a_part() {
        for number in [0, 1, 127, 128, 1 << 35, u64::MAX] {
            survives(number);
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
            survives(Command {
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

            survives(Answer {
                trader: 7,
                number: 8,
                outcome,
                cash: balance,
                shares: Balance::default(),
            });
        }

        for side in SIDES {
            survives(Trade {
                symbol: 1,
                side,
                order,
                price: 77,
                quantity: 78,
            });
        }
    }

    #[test]
    fn what_is_none_of_ours_is_refused() {
        assert_eq!(u64::read(&mut &[0xff; 10][..]), Err(Unreadable::Wrong));
        assert_eq!(
            u32::read(&mut &[0xff, 0xff, 0xff, 0xff, 0x7f][..]),
            Err(Unreadable::Wrong)
        );
        assert_eq!(
            Command::read(&mut &[1, 1, 1, 13, 1, 1][..]),
            Err(Unreadable::Wrong)
        );
        assert_eq!(Answer::read(&mut &[1, 1, 200][..]), Err(Unreadable::Wrong));
    }
}
