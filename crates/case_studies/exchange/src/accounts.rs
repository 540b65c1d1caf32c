//! The cash and the shares of traders.
//!
//! A balance has two parts: what is *free* for new orders, and what is *held* for orders that rest in a book.
//! A resting buy holds cash, a resting sell holds shares. In a trade, the *taker* (the incoming order) pays
//! from what is free, and the *maker* (the resting order) from what is held.

use super::{
    book::MatchEvent,
    order::{Resting, Side},
    wire::{DecodeError, Wire},
};

/// An amount of cash, or of the shares of one symbol, that a trader has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Balance {
    /// Available for new orders.
    pub free: u64,
    /// Held back for resting orders.
    pub held: u64,
}

/// The balances of all traders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    symbol_count: usize,
    /// By trader.
    cash: Vec<Balance>,
    /// One row for each trader, with one balance for each symbol: the index is `trader * symbols + symbol`.
    shares: Vec<Balance>,
}

impl Accounts {
    pub(super) fn new(traders: u32, symbol_count: usize, cash: u64, shares: u64) -> Self {
        let traders = traders as usize;

        Self {
            symbol_count,
            cash: vec![Balance::all_free(cash); traders],
            shares: vec![Balance::all_free(shares); traders * symbol_count],
        }
    }

    /// The cash of a trader; zero for an unknown trader.
    #[must_use]
    pub fn cash(&self, trader: u32) -> Balance {
        self.cash.get(trader as usize).copied().unwrap_or_default()
    }

    /// The shares of one symbol that a trader has; zero for an unknown trader or symbol.
    #[must_use]
    pub fn shares(&self, trader: u32, symbol: u32) -> Balance {
        if symbol as usize >= self.symbol_count {
            return Balance::default();
        }
        self.shares
            .get(self.shares_index(trader, symbol))
            .copied()
            .unwrap_or_default()
    }

    /// The free balance that an order of that side draws on.
    pub(super) fn free(&self, trader: u32, symbol: u32, side: Side) -> u64 {
        match side {
            Side::Buy => self.cash[trader as usize].free,
            Side::Sell => self.shares[self.shares_index(trader, symbol)].free,
        }
    }

    /// Settles a match of an order of `taker`, which is on `side`, with a resting order.
    #[inline]
    pub(super) fn settle(&mut self, taker: u32, symbol: u32, side: Side, event: MatchEvent) {
        match event {
            MatchEvent::Trade {
                owner,
                price,
                quantity,
                ..
            } => {
                let value = u64::from(price) * u64::from(quantity);
                let shares = u64::from(quantity);
                let taker_shares = self.shares_index(taker, symbol);
                let maker_shares = self.shares_index(owner, symbol);
                let taker = taker as usize;
                let maker = owner as usize;

                match side {
                    Side::Buy => {
                        self.cash[taker].free -= value;
                        self.cash[maker].free += value;
                        self.shares[maker_shares].held -= shares;
                        self.shares[taker_shares].free += shares;
                    }
                    Side::Sell => {
                        self.shares[taker_shares].free -= shares;
                        self.shares[maker_shares].free += shares;
                        self.cash[maker].held -= value;
                        self.cash[taker].free += value;
                    }
                }
            }
            // The taker has met their own order. It leaves the book without a trade, so what it held is
            // freed.
            MatchEvent::SelfTrade { price, quantity, .. } => {
                self.release(taker, symbol, side.opposite(), price, quantity);
            }
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for balance in self.cash.iter().chain(&self.shares) {
            balance.write(out);
        }
    }

    /// Reads the balances of as many traders and symbols as there are.
    pub(super) fn read(&mut self, input: &mut &[u8]) -> Result<(), DecodeError> {
        for balance in self.cash.iter_mut().chain(&mut self.shares) {
            *balance = Balance::read(input)?;
        }
        Ok(())
    }

    /// Adds a trader with these balances.
    pub(super) fn add_trader(&mut self, cash: u64, shares: u64) {
        self.cash.push(Balance::all_free(cash));
        self.shares
            .extend(std::iter::repeat_n(Balance::all_free(shares), self.symbol_count));
    }

    /// Adds a symbol of which each trader has this many shares.
    pub(super) fn add_symbol(&mut self, shares: u64) {
        let new = Balance::all_free(shares);
        // Append the new balance to the row of each trader.
        let rows = self.shares.chunks(self.symbol_count);
        self.shares = rows.flat_map(|row| row.iter().copied().chain([new])).collect();
        self.symbol_count += 1;
    }

    /// Holds back what a new resting order needs.
    pub(super) fn hold(&mut self, trader: u32, symbol: u32, side: Side, price: u32, quantity: u32) {
        let (balance, amount) = self.balance_for(trader, symbol, side, price, quantity);
        balance.free -= amount;
        balance.held += amount;
    }

    /// Frees what an order held back when it leaves the book.
    pub(super) fn release(&mut self, trader: u32, symbol: u32, side: Side, price: u32, quantity: u32) {
        let (balance, amount) = self.balance_for(trader, symbol, side, price, quantity);
        balance.held -= amount;
        balance.free += amount;
    }

    /// Counts what a resting order has to hold, without taking it from what is free. For an audit.
    pub(super) fn add_held(&mut self, owner: u32, symbol: u32, order: Resting) {
        let (balance, amount) = self.balance_for(owner, symbol, order.side, order.price, order.remaining);
        // The orders of a damaged snapshot may need more than any balance has.
        balance.held = balance.held.saturating_add(amount);
    }

    /// Checks that the total cash is still `cash` for each trader, and the total of each symbol `shares` for
    /// each trader. Also checks that the held amounts equal those in `held`, which the caller has summed from
    /// the books.
    pub(super) fn audit(&self, held: &Self, cash: u64, shares: u64) -> Result<(), String> {
        let traders = self.cash.len() as u128;
        let found = total(self.cash.iter());

        let expected = u128::from(cash) * traders;
        if found != expected {
            return Err(format!(
                "the traders' total cash is {found}, but should be {expected}"
            ));
        }

        for symbol in 0..self.symbol_count {
            let found = total(self.shares[symbol..].iter().step_by(self.symbol_count));
            let expected = u128::from(shares) * traders;
            if found != expected {
                return Err(format!(
                    "the traders hold {found} shares of symbol {symbol} in total, but should hold {expected}"
                ));
            }
        }

        let actual = self.cash.iter().chain(&self.shares).map(|balance| balance.held);
        let expected = held.cash.iter().chain(&held.shares).map(|balance| balance.held);
        match actual.zip(expected).find(|(actual, expected)| actual != expected) {
            Some((actual, expected)) => Err(format!(
                "an account has {actual} in cash or shares reserved, but its open orders need {expected}"
            )),
            None => Ok(()),
        }
    }

    /// The balance that an order draws on, and the amount that it holds back there.
    fn balance_for(
        &mut self,
        trader: u32,
        symbol: u32,
        side: Side,
        price: u32,
        quantity: u32,
    ) -> (&mut Balance, u64) {
        let shares_index = self.shares_index(trader, symbol);
        match side {
            Side::Buy => (
                &mut self.cash[trader as usize],
                u64::from(price) * u64::from(quantity),
            ),
            Side::Sell => (&mut self.shares[shares_index], quantity.into()),
        }
    }

    /// The index of a balance in `shares`.
    fn shares_index(&self, trader: u32, symbol: u32) -> usize {
        trader as usize * self.symbol_count + symbol as usize
    }
}

fn total<'a>(balances: impl Iterator<Item = &'a Balance>) -> u128 {
    balances
        .map(|balance| u128::from(balance.free) + u128::from(balance.held))
        .sum()
}

impl Balance {
    /// A balance of which nothing is held.
    pub(crate) const fn all_free(free: u64) -> Self {
        Self { free, held: 0 }
    }
}

impl Wire for Balance {
    fn write(&self, out: &mut Vec<u8>) {
        self.free.write(out);
        self.held.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            free: u64::read(input)?,
            held: u64::read(input)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_that_need_more_than_a_balance_can_hold_fail_the_audit() {
        let order = Resting {
            side: Side::Buy,
            price: 1 << 24,
            remaining: 1 << 31,
            quantity: 1 << 31,
        };

        // Together they need 2^64.
        let mut held = Accounts::new(1, 1, 0, 0);
        for _ in 0..512 {
            held.add_held(0, 0, order);
        }
        assert!(Accounts::new(1, 1, 5, 5).audit(&held, 5, 5).is_err());
    }
}
