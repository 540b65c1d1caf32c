//! The orders of one symbol, in price-time priority: the best price first, and the oldest order first at each
//! price.

use super::{
    order::{Kind, Order, OrderId, Placed, Refusal, Resting, Side},
    prices::Prices,
};

mod state;

/// The order book of one symbol.
///
/// It is a pure function of its inputs: no clock, no randomness, integers only. Resting orders lie in one
/// table, and the orders at a price form a linked list in their order, so placing, matching and cancelling
/// need no search.
///
/// ```
/// use exchange::{Book, Kind, Met, Order, Side};
///
/// let mut book = Book::new(100_000);
/// let sell = Order { side: Side::Sell, kind: Kind::Limit, price: 1_000, quantity: 5 };
/// book.place(1, sell, |_| {}).unwrap();
/// let buy = Order { side: Side::Buy, kind: Kind::Market, price: 0, quantity: 3 };
/// let placed = book.place(2, buy, |met| assert!(matches!(met, Met::Trade { owner: 1, price: 1_000, .. })));
/// assert_eq!(placed.unwrap().filled, 3);
/// ```
#[derive(Clone, Debug)]
pub struct Book {
    /// Resting orders and free slots; slot 0 is neither.
    slots: Vec<Slot>,
    /// The first free slot.
    free: u32,
    /// Indexed by price. The book is never crossed, so a price belongs to one side.
    levels: Box<[Level]>,
    /// The prices that have orders.
    prices: Prices,
    /// The highest bid; 0 without one.
    bid: u32,
    /// The lowest ask; above every price without one.
    ask: u32,
}

/// What happens when an incoming order meets a resting one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Met {
    /// They trade at the price of the resting order.
    Trade {
        /// The resting order.
        order: OrderId,
        /// The owner of the resting order.
        owner: u32,
        /// The price of the resting order, at which both trade.
        price: u32,
        /// The number of shares.
        quantity: u32,
    },
    /// Both have the same owner: the resting order leaves the book instead of trading.
    Own {
        /// The resting order.
        order: OrderId,
        /// Its price.
        price: u32,
        /// The shares that it had left.
        quantity: u32,
    },
}

/// 32 bytes, so that no slot spans two cache lines.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Counts how often the slot was freed, so that order ids never repeat.
    turn: u32,
    owner: u32,
    price: u32,
    /// Zero in a free slot.
    left: u32,
    whole: u32,
    /// The next order at the same price, or the next free slot; 0 without one.
    next: u32,
    previous: u32,
    is_buy: bool,
    is_post_only: bool,
}

#[derive(Clone, Copy, Debug, Default, bytemuck::Zeroable)]
#[repr(C)]
struct Level {
    first: u32,
    last: u32,
    quantity: u64,
}

const NONE: u32 = 0;
const NO_ASK: u32 = u32::MAX;
/// The highest price that a book supports.
pub(super) const HIGHEST: u32 = 1 << 24;
/// The most orders that can rest at once.
const MOST: usize = 1 << 24;

impl Book {
    /// An empty book for prices from 1 to `highest`, which is capped at 2^24. It takes 16 bytes for each
    /// price that is used.
    #[must_use]
    pub fn new(highest: u32) -> Self {
        let highest = highest.clamp(1, HIGHEST);
        Self {
            slots: vec![Slot::default()],
            free: NONE,
            levels: bytemuck::allocation::zeroed_slice_box(highest as usize + 1),
            prices: Prices::new(highest),
            bid: 0,
            ask: NO_ASK,
        }
    }

    /// Places an order. Calls `on_match` for each match, in order, before it returns.
    ///
    /// # Errors
    ///
    /// Returns the reason if the order is refused; the book is unchanged then.
    #[inline]
    pub fn place(
        &mut self,
        owner: u32,
        order: Order,
        mut on_match: impl FnMut(Met),
    ) -> Result<Placed, Refusal> {
        let Order {
            side,
            kind,
            price,
            quantity,
        } = order;

        if quantity == 0 {
            return Err(Refusal::Quantity);
        }

        let limit = if kind == Kind::Market {
            self.worst(side)
        } else {
            price
        };

        if limit == 0 || limit > self.highest() {
            return Err(Refusal::Price);
        }

        let rests = matches!(kind, Kind::Limit | Kind::PostOnly);
        if rests && self.free == NONE && self.slots.len() > MOST {
            return Err(Refusal::Full);
        }

        if kind == Kind::PostOnly && self.crosses(side, limit) {
            return Err(Refusal::WouldTrade);
        }

        if kind == Kind::FillOrKill && self.reach(owner, side, limit, quantity).0 < quantity {
            return Err(Refusal::NotWhole);
        }

        let (filled, value) = self.take(owner, side, limit, quantity, &mut on_match);
        let mut placed = Placed {
            filled,
            value,
            resting: None,
        };

        if rests && filled < quantity {
            let slot = Slot {
                owner,
                price,
                left: quantity - filled,
                whole: quantity,
                is_buy: side == Side::Buy,
                is_post_only: kind == Kind::PostOnly,
                ..Slot::default()
            };

            let at = self.enter(slot);
            placed.resting = Some(self.name(at));
        }

        Ok(placed)
    }

    /// Changes the price and the quantity of an order. The quantity includes what has already traded; an
    /// order that has traded that much leaves the book. The order keeps its id. It keeps its priority too if
    /// only its quantity decreases; otherwise it enters the book again, behind all others at its price, and
    /// may trade.
    ///
    /// # Errors
    ///
    /// Returns the reason if the change is refused; the order is unchanged then.
    pub fn replace(
        &mut self,
        owner: u32,
        order: OrderId,
        price: u32,
        quantity: u32,
        mut on_match: impl FnMut(Met),
    ) -> Result<Placed, Refusal> {
        let at = self.locate(owner, order).ok_or(Refusal::Unknown)?;
        let slot = self.slots[at as usize];

        if quantity == 0 {
            return Err(Refusal::Quantity);
        }

        if price == 0 || price > self.highest() {
            return Err(Refusal::Price);
        }

        let side = slot.side();
        let left = quantity.saturating_sub(slot.whole - slot.left);
        if left == 0 {
            self.unlink(at);
            self.release(at);
            return Ok(Placed::default());
        }

        if price == slot.price && left <= slot.left {
            self.levels[price as usize].quantity -= u64::from(slot.left - left);

            self.slots[at as usize] = Slot {
                left,
                whole: quantity,
                ..slot
            };

            return Ok(Placed {
                resting: Some(order),
                ..Placed::default()
            });
        }

        if slot.is_post_only && self.crosses(side, price) {
            return Err(Refusal::WouldTrade);
        }

        self.unlink(at);
        let (filled, value) = self.take(owner, side, price, left, &mut on_match);
        if filled == left {
            self.release(at);
            return Ok(Placed {
                filled,
                value,
                resting: None,
            });
        }

        self.slots[at as usize] = Slot {
            price,
            left: left - filled,
            whole: quantity,
            ..slot
        };

        self.link(at);

        Ok(Placed {
            filled,
            value,
            resting: Some(order),
        })
    }

    /// Removes an order from the book; `None` if `owner` has no such order there.
    #[inline]
    pub fn cancel(&mut self, owner: u32, order: OrderId) -> Option<Resting> {
        let at = self.locate(owner, order)?;
        let resting = self.slots[at as usize].resting();
        self.unlink(at);
        self.release(at);
        Some(resting)
    }

    /// A resting order; `None` if `owner` has no such order in the book.
    #[must_use]
    pub fn order(&self, owner: u32, order: OrderId) -> Option<Resting> {
        Some(self.slots[self.locate(owner, order)? as usize].resting())
    }

    /// The best price of a side: the highest bid or the lowest ask.
    #[must_use]
    pub fn best(&self, side: Side) -> Option<u32> {
        match side {
            Side::Buy => Some(self.bid).filter(|bid| *bid > 0),
            Side::Sell => Some(self.ask).filter(|ask| *ask != NO_ASK),
        }
    }

    /// The prices of a side with the total quantity at each, the best price first.
    pub fn depth(&self, side: Side) -> impl Iterator<Item = (u32, u64)> {
        let next = move |price: &u32| match side {
            Side::Buy => self.prices.below(*price),
            Side::Sell => self.prices.above(*price),
        };
        let prices = std::iter::successors(self.best(side), next);
        prices.map(move |price| (price, self.levels[price as usize].quantity))
    }

    /// All orders of a side with their ids and owners, in the order in which they trade.
    pub fn orders(&self, side: Side) -> impl Iterator<Item = (OrderId, u32, Resting)> {
        let at_price = move |(price, _): (u32, u64)| {
            let next = move |at: &u32| Some(self.slots[*at as usize].next).filter(|next| *next != NONE);
            std::iter::successors(Some(self.levels[price as usize].first), next)
        };

        self.depth(side).flat_map(at_price).map(move |at| {
            let slot = &self.slots[at as usize];
            (self.name(at), slot.owner, slot.resting())
        })
    }

    /// How many shares an order of `owner` would trade at once at this price or better ones, and what they
    /// cost.
    #[must_use]
    pub fn reach(&self, owner: u32, side: Side, limit: u32, quantity: u32) -> (u32, u64) {
        let mut left = quantity;
        let mut value = 0;
        for (_, other, resting) in self.orders(side.opposite()) {
            let is_worse = match side {
                Side::Buy => resting.price > limit,
                Side::Sell => resting.price < limit,
            };

            if left == 0 || is_worse {
                break;
            }

            if other != owner {
                let traded = left.min(resting.left);
                left -= traded;
                value += u64::from(traded) * u64::from(resting.price);
            }
        }

        (quantity - left, value)
    }

    /// The highest price that the book supports.
    #[must_use]
    pub fn highest(&self) -> u32 {
        self.levels.len() as u32 - 1
    }

    /// The price that matches every order of the other side.
    pub(super) fn worst(&self, side: Side) -> u32 {
        match side {
            Side::Buy => self.highest(),
            Side::Sell => 1,
        }
    }

    fn crosses(&self, side: Side, price: u32) -> bool {
        match side {
            Side::Buy => price >= self.ask,
            Side::Sell => price <= self.bid,
        }
    }

    /// Trades up to `quantity` shares; returns the number traded and their cost.
    #[inline]
    fn take(
        &mut self,
        owner: u32,
        side: Side,
        limit: u32,
        quantity: u32,
        on_match: &mut impl FnMut(Met),
    ) -> (u32, u64) {
        if !self.crosses(side, limit) {
            return (0, 0);
        }

        match side {
            Side::Buy => self.sweep::<true>(owner, limit, quantity, on_match),
            Side::Sell => self.sweep::<false>(owner, limit, quantity, on_match),
        }
    }

    fn sweep<const BUY: bool>(
        &mut self,
        owner: u32,
        limit: u32,
        quantity: u32,
        on_match: &mut impl FnMut(Met),
    ) -> (u32, u64) {
        let mut left = quantity;
        let mut value = 0;
        while left > 0 {
            let price = if BUY { self.ask } else { self.bid };
            // Without an order, the best price lies beyond every limit.
            let is_beyond = if BUY { price > limit } else { price < limit };
            if is_beyond {
                break;
            }

            let level = &mut self.levels[price as usize];
            let mut at = level.first;
            while at != NONE && left > 0 {
                let maker = &mut self.slots[at as usize];
                let order = OrderId(u64::from(maker.turn) << 32 | u64::from(at));

                let quantity = if maker.owner == owner {
                    on_match(Met::Own {
                        order,
                        price,
                        quantity: maker.left,
                    });
                    maker.left
                } else {
                    let quantity = left.min(maker.left);
                    left -= quantity;
                    value += u64::from(price) * u64::from(quantity);

                    on_match(Met::Trade {
                        order,
                        owner: maker.owner,
                        price,
                        quantity,
                    });

                    quantity
                };

                level.quantity -= u64::from(quantity);
                maker.left -= quantity;

                if maker.left > 0 {
                    break;
                }

                let next = maker.next;
                free(maker, at, &mut self.free);
                at = next;
            }

            level.first = at;

            if at == NONE {
                level.last = NONE;
                self.abandon(price);
            } else {
                self.slots[at as usize].previous = NONE;
            }
        }

        (quantity - left, value)
    }

    /// The slot of an order of `owner`.
    #[inline]
    fn locate(&self, owner: u32, order: OrderId) -> Option<u32> {
        let turn = (order.0 >> 32) as u32;
        let at = order.0 as u32;
        let slot = self.slots.get(at as usize)?;
        (slot.turn == turn && slot.left > 0 && slot.owner == owner).then_some(at)
    }

    fn name(&self, at: u32) -> OrderId {
        OrderId(u64::from(self.slots[at as usize].turn) << 32 | u64::from(at))
    }

    /// Adds an order to the book; returns its slot.
    #[inline]
    fn enter(&mut self, slot: Slot) -> u32 {
        let at = self.free;
        let at = match self.slots.get_mut(at as usize).filter(|_| at != NONE) {
            Some(place) => {
                self.free = place.next;

                *place = Slot {
                    turn: place.turn,
                    next: NONE,
                    ..slot
                };

                at
            }
            None => {
                self.slots.push(slot);
                self.slots.len() as u32 - 1
            }
        };

        self.link(at);
        at
    }

    /// Appends an order to the list of its price.
    #[inline]
    fn link(&mut self, at: u32) {
        let slot = &mut self.slots[at as usize];
        let level = &mut self.levels[slot.price as usize];
        level.quantity += u64::from(slot.left);
        slot.next = NONE;
        slot.previous = level.last;

        let price = slot.price;
        let is_buy = slot.is_buy;
        let last = level.last;
        level.last = at;

        if last == NONE {
            level.first = at;
            self.prices.insert(price);

            if is_buy {
                self.bid = self.bid.max(price);
            } else {
                self.ask = self.ask.min(price);
            }
        } else {
            self.slots[last as usize].next = at;
        }
    }

    #[inline]
    fn unlink(&mut self, at: u32) {
        let Slot {
            price,
            left,
            next,
            previous,
            ..
        } = self.slots[at as usize];

        let level = &mut self.levels[price as usize];
        level.quantity -= u64::from(left);

        match previous {
            NONE => level.first = next,
            _ => self.slots[previous as usize].next = next,
        }

        match next {
            NONE => level.last = previous,
            _ => self.slots[next as usize].previous = previous,
        }

        if level.first == NONE {
            self.abandon(price);
        }
    }

    /// Updates the best prices after the last order at a price has gone.
    #[inline]
    fn abandon(&mut self, price: u32) {
        self.prices.remove(price);
        if price == self.bid {
            self.bid = self.prices.below(price).unwrap_or(0);
        } else if price == self.ask {
            self.ask = self.prices.above(price).unwrap_or(NO_ASK);
        }
    }

    #[inline]
    fn release(&mut self, at: u32) {
        free(&mut self.slots[at as usize], at, &mut self.free);
    }
}

/// Frees a slot, unless its ids would repeat.
#[inline]
fn free(slot: &mut Slot, at: u32, first: &mut u32) {
    slot.left = 0;
    if slot.turn < u32::MAX {
        slot.turn += 1;
        slot.next = *first;
        *first = at;
    }
}

impl Slot {
    const fn side(&self) -> Side {
        if self.is_buy { Side::Buy } else { Side::Sell }
    }

    const fn resting(&self) -> Resting {
        Resting {
            side: self.side(),
            price: self.price,
            left: self.left,
            whole: self.whole,
        }
    }
}
