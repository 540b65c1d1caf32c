//! The orders of one symbol, in price-time priority: the best price first, and the oldest order first at each
//! price.
//!
//! A *resting* order, the *maker* of a later trade, waits in the book. It occupies a *slot* of one table, and
//! the slots of the orders at one price form a doubly linked list: a *level*. An [`OrderId`] is the index of
//! the slot in its low 32 bits, and the *generation* of the slot in its high ones, so an id finds its order
//! without a search, and is never reused.
//!
//! Only `Limit` and `PostOnly` orders may rest; of other kinds, the part that does not trade at once is
//! dropped. A `PostOnly` order is refused if it would trade, and a `FillOrKill` order unless all of it would.

use crate::order::{Kind, Order, OrderId, Placed, Refusal, Resting, Side};

mod levels;
mod price_set;
mod state;

use levels::Levels;
use price_set::PriceSet;

/// The order book of one symbol.
///
/// It is a pure function of its inputs: no clock, no randomness, integers only. Resting orders lie in one
/// table, and the orders at a price form a linked list in their order, so placing, matching and cancelling
/// need no search.
///
/// ```
/// use exchange::{Book, Kind, MatchEvent, Order, Side};
///
/// let mut book = Book::new(100_000);
/// let sell = Order { side: Side::Sell, kind: Kind::Limit, price: 1_000, quantity: 5 };
/// book.place(1, sell, |_| {}).unwrap();
/// let buy = Order { side: Side::Buy, kind: Kind::Market, price: 0, quantity: 3 };
/// let placed = book.place(2, buy, |event| {
///     assert!(matches!(event, MatchEvent::Trade { owner: 1, price: 1_000, .. }));
/// });
/// assert_eq!(placed.unwrap().filled, 3);
/// ```
#[derive(Clone, Debug)]
pub struct Book {
    /// Resting orders and free slots; slot 0 is neither.
    slots: Vec<Slot>,
    /// The head of the list of free slots; `NO_SLOT` if there is none.
    first_free: u32,
    /// Indexed by price. Every bid is below every ask, so all orders at one price are on the same side.
    levels: Levels,
    /// The prices that have orders.
    prices: PriceSet,
    max_price: u32,
    /// The highest bid, or `NO_BID`.
    best_bid: u32,
    /// The lowest ask, or `NO_ASK`.
    best_ask: u32,
}

/// What happens when an incoming order meets a resting one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchEvent {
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
    SelfTrade {
        /// The resting order.
        order: OrderId,
        /// Its price.
        price: u32,
        /// The shares that it had left.
        quantity: u32,
    },
}

/// A resting order, or a free slot for one. It has 32 bytes, so that no slot spans two cache lines.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Counts how often the slot was freed, so that order ids never repeat.
    generation: u32,
    owner: u32,
    price: u32,
    /// The shares that have not traded yet; zero in a free slot.
    remaining: u32,
    /// The quantity, including what has traded.
    total: u32,
    /// The next order at the same price, or the next free slot; `NO_SLOT` without one.
    next: u32,
    /// The previous order at the same price; `NO_SLOT` without one.
    previous: u32,
    is_buy: bool,
    is_post_only: bool,
}

// `Levels` allocates the levels in pages, and `PriceSet` has a bit for each price. A page is removed when its
// word of bits becomes empty, so both must cover the same number of prices.
const _: () = assert!(levels::PAGE_LEN == price_set::BITS as usize);

/// The slot index that ends a list.
const NO_SLOT: u32 = 0;
/// The best bid of a book without one: below every price.
const NO_BID: u32 = 0;
/// The best ask of a book without one: above every price.
const NO_ASK: u32 = u32::MAX;
/// The highest price that a book supports.
pub(super) const MAX_PRICE: u32 = 1 << 24;
/// The maximum number of orders that can rest at once.
const MAX_ORDERS: usize = 1 << 24;

impl Book {
    /// An empty book for prices from 1 to `max_price`, which is capped at 2^24.
    ///
    /// Its memory grows with its orders: 32 bytes for each, 1 KiB for each range of 64 prices that has one,
    /// and 2 bits for each price below the highest one that was used.
    #[must_use]
    pub fn new(max_price: u32) -> Self {
        Self {
            slots: vec![Slot::default()],
            first_free: NO_SLOT,
            levels: Levels::default(),
            prices: PriceSet::default(),
            max_price: max_price.clamp(1, MAX_PRICE),
            best_bid: NO_BID,
            best_ask: NO_ASK,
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
        mut on_match: impl FnMut(MatchEvent),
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

        // `limit` is the worst price at which the order may trade.
        let limit = if kind == Kind::Market {
            self.market_limit(side)
        } else {
            price
        };

        if limit == 0 || limit > self.max_price() {
            return Err(Refusal::Price);
        }

        let may_rest = matches!(kind, Kind::Limit | Kind::PostOnly);
        if may_rest && self.is_full() {
            return Err(Refusal::Full);
        }

        if kind == Kind::PostOnly && self.crosses(side, limit) {
            return Err(Refusal::WouldTrade);
        }

        if kind == Kind::FillOrKill {
            let (fillable_shares, _) = self.fillable(owner, side, limit, quantity);
            if fillable_shares < quantity {
                return Err(Refusal::NotFillable);
            }
        }

        let (filled, value) = self.match_order(owner, side, limit, quantity, &mut on_match);
        let mut placed = Placed {
            filled,
            value,
            resting: None,
        };

        if may_rest && filled < quantity {
            let slot = Slot {
                owner,
                price,
                remaining: quantity - filled,
                total: quantity,
                is_buy: side == Side::Buy,
                is_post_only: kind == Kind::PostOnly,
                ..Slot::default()
            };

            let index = self.insert(slot);
            placed.resting = Some(self.id_of(index));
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
        mut on_match: impl FnMut(MatchEvent),
    ) -> Result<Placed, Refusal> {
        let index = self.find_slot(owner, order).ok_or(Refusal::Unknown)?;
        let slot = self.slots[index as usize];

        if quantity == 0 {
            return Err(Refusal::Quantity);
        }

        if price == 0 || price > self.max_price() {
            return Err(Refusal::Price);
        }

        let side = slot.side();
        let already_traded = slot.total - slot.remaining;
        let remaining = quantity.saturating_sub(already_traded);
        if remaining == 0 {
            self.unlink(index);
            self.release(index);
            return Ok(Placed::default());
        }

        // An order that only shrinks keeps its priority.
        if price == slot.price && remaining <= slot.remaining {
            self.levels[price].quantity -= u64::from(slot.remaining - remaining);

            self.slots[index as usize] = Slot {
                remaining,
                total: quantity,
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

        // Any other change is a new order in the old slot, which keeps its id. It first trades what it can.
        self.unlink(index);
        let (filled, value) = self.match_order(owner, side, price, remaining, &mut on_match);
        if filled == remaining {
            self.release(index);
            return Ok(Placed {
                filled,
                value,
                resting: None,
            });
        }

        self.slots[index as usize] = Slot {
            price,
            remaining: remaining - filled,
            total: quantity,
            ..slot
        };

        self.link(index);

        Ok(Placed {
            filled,
            value,
            resting: Some(order),
        })
    }

    /// Removes an order from the book; `None` if `owner` has no such order there.
    #[inline]
    pub fn cancel(&mut self, owner: u32, order: OrderId) -> Option<Resting> {
        let index = self.find_slot(owner, order)?;
        let resting = self.slots[index as usize].resting();
        self.unlink(index);
        self.release(index);
        Some(resting)
    }

    /// A resting order; `None` if `owner` has no such order in the book.
    #[must_use]
    pub fn order(&self, owner: u32, order: OrderId) -> Option<Resting> {
        Some(self.slots[self.find_slot(owner, order)? as usize].resting())
    }

    /// The best price of a side: the highest bid or the lowest ask.
    #[must_use]
    pub fn best(&self, side: Side) -> Option<u32> {
        match side {
            Side::Buy => Some(self.best_bid).filter(|bid| *bid != NO_BID),
            Side::Sell => Some(self.best_ask).filter(|ask| *ask != NO_ASK),
        }
    }

    /// The prices of a side with the total quantity at each, the best price first.
    pub fn depth(&self, side: Side) -> impl Iterator<Item = (u32, u64)> {
        let next = move |price: &u32| match side {
            Side::Buy => self.prices.below(*price),
            Side::Sell => self.prices.above(*price),
        };
        let prices = std::iter::successors(self.best(side), next);
        prices.map(move |price| (price, self.levels[price].quantity))
    }

    /// All orders of a side with their ids and owners, in the order in which they trade.
    pub fn orders(&self, side: Side) -> impl Iterator<Item = (OrderId, u32, Resting)> {
        let slots = self.depth(side).flat_map(move |(price, _)| self.slots_at(price));
        slots.map(move |index| {
            let slot = &self.slots[index as usize];
            (self.id_of(index), slot.owner, slot.resting())
        })
    }

    /// How many of `quantity` shares an order of `owner` would trade at once at `limit` or better prices, and
    /// what they cost.
    #[must_use]
    pub fn fillable(&self, owner: u32, side: Side, limit: u32, quantity: u32) -> (u32, u64) {
        let mut remaining = quantity;
        let mut value = 0;
        for (_, maker_owner, resting) in self.orders(side.opposite()) {
            let is_worse = match side {
                Side::Buy => resting.price > limit,
                Side::Sell => resting.price < limit,
            };

            if remaining == 0 || is_worse {
                break;
            }

            // An order of the same owner would be removed instead of trading, so it fills nothing.
            if maker_owner != owner {
                let traded = remaining.min(resting.remaining);
                remaining -= traded;
                value += u64::from(traded) * u64::from(resting.price);
            }
        }

        (quantity - remaining, value)
    }

    /// The highest price that the book supports.
    #[must_use]
    pub const fn max_price(&self) -> u32 {
        self.max_price
    }

    /// The price that matches every order of the other side.
    pub(super) fn market_limit(&self, side: Side) -> u32 {
        match side {
            Side::Buy => self.max_price(),
            Side::Sell => 1,
        }
    }

    /// Whether no further order can rest.
    #[inline]
    const fn is_full(&self) -> bool {
        // Slot 0 holds no order, so a full table has `MAX_ORDERS + 1` slots.
        self.first_free == NO_SLOT && self.slots.len() > MAX_ORDERS
    }

    /// Whether an order at this price would trade at once.
    fn crosses(&self, side: Side, price: u32) -> bool {
        match side {
            Side::Buy => price >= self.best_ask,
            Side::Sell => price <= self.best_bid,
        }
    }

    /// Trades up to `quantity` shares; returns the number traded and their cost.
    #[inline]
    fn match_order(
        &mut self,
        owner: u32,
        side: Side,
        limit: u32,
        quantity: u32,
        on_match: &mut impl FnMut(MatchEvent),
    ) -> (u32, u64) {
        if !self.crosses(side, limit) {
            return (0, 0);
        }

        match side {
            Side::Buy => self.sweep::<true>(owner, limit, quantity, on_match),
            Side::Sell => self.sweep::<false>(owner, limit, quantity, on_match),
        }
    }

    /// Trades with the resting orders from the best price to `limit`; returns the shares traded and their
    /// cost. `BUY` is the side of the incoming order, so that each side gets a loop without that branch.
    fn sweep<const BUY: bool>(
        &mut self,
        owner: u32,
        limit: u32,
        quantity: u32,
        on_match: &mut impl FnMut(MatchEvent),
    ) -> (u32, u64) {
        let mut remaining = quantity;
        let mut value = 0;
        while remaining > 0 {
            let price = if BUY { self.best_ask } else { self.best_bid };
            // Without an order, the best price lies beyond every limit.
            let is_beyond = if BUY { price > limit } else { price < limit };
            if is_beyond {
                break;
            }

            let level = &mut self.levels[price];
            let mut index = level.first;
            while index != NO_SLOT && remaining > 0 {
                let maker = &mut self.slots[index as usize];
                let order = order_id(index, maker.generation);

                // How many shares leave the resting order. An order of the same owner is removed whole,
                // without trading.
                let removed = if maker.owner == owner {
                    on_match(MatchEvent::SelfTrade {
                        order,
                        price,
                        quantity: maker.remaining,
                    });
                    maker.remaining
                } else {
                    let traded = remaining.min(maker.remaining);
                    remaining -= traded;
                    value += u64::from(price) * u64::from(traded);

                    on_match(MatchEvent::Trade {
                        order,
                        owner: maker.owner,
                        price,
                        quantity: traded,
                    });

                    traded
                };

                level.quantity -= u64::from(removed);
                maker.remaining -= removed;

                // The resting order has shares left, so the incoming one is filled.
                if maker.remaining > 0 {
                    break;
                }

                let next = maker.next;
                free_slot(maker, index, &mut self.first_free);
                index = next;
            }

            // The orders before this slot have left the level.
            level.first = index;
            if index == NO_SLOT {
                level.last = NO_SLOT;
                self.remove_level(price);
            } else {
                self.slots[index as usize].previous = NO_SLOT;
            }
        }

        (quantity - remaining, value)
    }

    /// The slots of the orders at a price that has some, the oldest first.
    #[inline]
    fn slots_at(&self, price: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(Some(self.levels[price].first), move |index| {
            let next = self.slots[*index as usize].next;
            (next != NO_SLOT).then_some(next)
        })
    }

    /// The slot of an order of `owner`.
    #[inline]
    fn find_slot(&self, owner: u32, order: OrderId) -> Option<u32> {
        let (index, generation) = split_id(order);
        let slot = self.slots.get(index as usize)?;
        let is_resting = slot.generation == generation && slot.remaining > 0;
        (is_resting && slot.owner == owner).then_some(index)
    }

    /// The id of the order in a slot.
    fn id_of(&self, index: u32) -> OrderId {
        order_id(index, self.slots[index as usize].generation)
    }

    /// Adds an order to the book; returns its slot.
    #[inline]
    fn insert(&mut self, slot: Slot) -> u32 {
        let index = if self.first_free == NO_SLOT {
            self.slots.push(slot);
            self.slots.len() as u32 - 1
        } else {
            let index = self.first_free;
            let reused = &mut self.slots[index as usize];
            self.first_free = reused.next;
            *reused = Slot {
                // `free_slot` has advanced the generation, so the ids of earlier orders stay invalid.
                generation: reused.generation,
                ..slot
            };
            index
        };

        self.link(index);
        index
    }

    /// Appends an order to the list of its price.
    #[inline]
    fn link(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let level = self.levels.get_or_insert(slot.price);
        level.quantity += u64::from(slot.remaining);
        slot.next = NO_SLOT;
        slot.previous = level.last;

        let price = slot.price;
        let is_buy = slot.is_buy;
        let last = level.last;
        level.last = index;

        if last == NO_SLOT {
            level.first = index;
            self.prices.insert(price);

            if is_buy {
                self.best_bid = self.best_bid.max(price);
            } else {
                self.best_ask = self.best_ask.min(price);
            }
        } else {
            self.slots[last as usize].next = index;
        }
    }

    /// Removes an order from the list of its price.
    #[inline]
    fn unlink(&mut self, index: u32) {
        let Slot {
            price,
            remaining,
            next,
            previous,
            ..
        } = self.slots[index as usize];

        let level = &mut self.levels[price];
        level.quantity -= u64::from(remaining);

        match previous {
            NO_SLOT => level.first = next,
            _ => self.slots[previous as usize].next = next,
        }

        match next {
            NO_SLOT => level.last = previous,
            _ => self.slots[next as usize].previous = previous,
        }

        if level.first == NO_SLOT {
            self.remove_level(price);
        }
    }

    /// Updates the best prices after the last order at a price has gone.
    #[inline]
    fn remove_level(&mut self, price: u32) {
        let is_page_empty = self.prices.remove(price);
        if is_page_empty {
            self.levels.remove_page(price);
        }

        if price == self.best_bid {
            self.best_bid = self.prices.below(price).unwrap_or(NO_BID);
        } else if price == self.best_ask {
            self.best_ask = self.prices.above(price).unwrap_or(NO_ASK);
        }
    }

    /// Frees the slot of an order that is in no level any more.
    #[inline]
    fn release(&mut self, index: u32) {
        free_slot(&mut self.slots[index as usize], index, &mut self.first_free);
    }
}

/// The id of the order in a slot.
#[inline]
fn order_id(index: u32, generation: u32) -> OrderId {
    OrderId(u64::from(generation) << 32 | u64::from(index))
}

/// The index and the generation of the slot that an id names.
#[inline]
const fn split_id(id: OrderId) -> (u32, u32) {
    (id.0 as u32, (id.0 >> 32) as u32)
}

/// Puts a slot at the head of the free list. A slot whose generation has reached `u32::MAX` is never used
/// again, so that no id repeats.
#[inline]
fn free_slot(slot: &mut Slot, index: u32, free_list: &mut u32) {
    slot.remaining = 0;
    if slot.generation < u32::MAX {
        slot.generation += 1;
        slot.next = *free_list;
        *free_list = index;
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
            remaining: self.remaining,
            quantity: self.total,
        }
    }
}
