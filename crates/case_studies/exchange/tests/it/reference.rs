//! A reference book that is as simple as possible.

use std::collections::{BTreeMap, HashMap};

use exchange::{Kind, Order, Side};

/// The price as a rank, so that the best comes first on both sides, and then the time of arrival.
type Key = (i64, u64);
/// The id of the resting order, its price, and the quantity traded: zero if both orders have the same owner.
pub(super) type Fill = (u64, u32, u32);

#[derive(Default)]
pub(super) struct Reference {
    sides: [BTreeMap<Key, Rest>; 2],
    places: HashMap<u64, (Side, Key)>,
    time: u64,
}

struct Rest {
    name: u64,
    owner: u32,
    remaining: u32,
    whole: u32,
    kind: Kind,
}

fn rank(side: Side, price: u32) -> i64 {
    if side == Side::Buy {
        -i64::from(price)
    } else {
        price.into()
    }
}

impl Reference {
    /// Returns `None` if the order is refused.
    pub(super) fn place(&mut self, name: u64, owner: u32, order: Order) -> Option<Vec<Fill>> {
        let Order {
            side,
            kind,
            price,
            quantity,
        } = order;

        let limit = if kind == Kind::Market {
            i64::MAX
        } else {
            rank(side.opposite(), price)
        };

        let makers = &mut self.sides[side.opposite() as usize];
        let reach = || {
            makers
                .iter()
                .take_while(|(key, _)| key.0 <= limit)
                .map(|(_, maker)| maker)
        };

        let others = || {
            reach()
                .filter(|maker| maker.owner != owner)
                .map(|maker| u64::from(maker.remaining))
                .sum()
        };

        if kind == Kind::PostOnly && reach().next().is_some()
            || kind == Kind::FillOrKill && u64::from(quantity) > others()
        {
            return None;
        }

        let mut remaining = quantity;
        let mut fills = Vec::new();
        while remaining > 0
            && let Some(mut first) = makers.first_entry().filter(|first| first.key().0 <= limit)
        {
            let price = first.key().0.unsigned_abs() as u32;
            let maker = first.get_mut();
            let traded = if maker.owner == owner {
                0
            } else {
                remaining.min(maker.remaining)
            };

            (remaining, maker.remaining) = (remaining - traded, maker.remaining - traded);
            fills.push((maker.name, price, traded));

            if traded == 0 || maker.remaining == 0 {
                self.places.remove(&first.remove().name);
            }
        }

        if remaining > 0 && [Kind::Limit, Kind::PostOnly].contains(&kind) {
            self.time += 1;
            let key = (rank(side, price), self.time);
            self.places.insert(name, (side, key));

            self.sides[side as usize].insert(
                key,
                Rest {
                    name,
                    owner,
                    remaining,
                    whole: quantity,
                    kind,
                },
            );
        }

        Some(fills)
    }

    /// Returns the quantity that was left.
    pub(super) fn cancel(&mut self, name: u64) -> Option<u32> {
        let (side, key) = self.places.remove(&name)?;
        self.sides[side as usize].remove(&key).map(|rest| rest.remaining)
    }

    pub(super) fn replace(&mut self, name: u64, price: u32, quantity: u32) -> Option<Vec<Fill>> {
        let (side, key) = *self.places.get(&name)?;
        let rest = self.sides[side as usize].get_mut(&key)?;
        let owner = rest.owner;
        let kind = rest.kind;
        let traded = rest.whole - rest.remaining;

        let remaining = quantity.saturating_sub(traded);
        if key.0 == rank(side, price) && (1..=rest.remaining).contains(&remaining) {
            rest.remaining = remaining;
            rest.whole = quantity;
            return Some(Vec::new());
        }

        let best = self.sides[side.opposite() as usize].keys().next();
        if remaining > 0
            && kind == Kind::PostOnly
            && best.is_some_and(|best| best.0 <= rank(side.opposite(), price))
        {
            return None;
        }

        self.cancel(name);

        let fills = if remaining > 0 {
            self.place(
                name,
                owner,
                Order {
                    side,
                    kind,
                    price,
                    quantity: remaining,
                },
            )?
        } else {
            Vec::new()
        };

        if let Some((_, key)) = self.places.get(&name) {
            self.sides[side as usize].get_mut(key)?.whole = quantity;
        }
        Some(fills)
    }

    /// The owners, prices and quantities of a side, in the order in which they trade.
    pub(super) fn side(&self, side: Side) -> impl Iterator<Item = (u32, u32, u32)> {
        self.sides[side as usize]
            .iter()
            .map(|(key, rest)| (rest.owner, key.0.unsigned_abs() as u32, rest.remaining))
    }
}
