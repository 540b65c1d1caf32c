//! A market in a snapshot, with everything on which later orders depend.
//!
//! The *state* is, in this order: the header of a journal, the engine, the time, each trader's name and
//! orders, and each symbol's trades. Numbers are variable-length integers, so a `u32` and a `u64` are encoded
//! alike.
//!
//! Why orders were cancelled is stored apart from the state, since nothing depends on it.

use std::sync::Arc;

use backends::{Error, Result};

use super::{Market, PastTrade, SymbolHistory};
use crate::{
    engine::Setup,
    journal::{frame::corrupt, setup::header},
    order::Side,
    wire::{DecodeError, Wire, read_text, write_text},
};

impl Market {
    /// The whole state in its portable binary encoding. The same journal gives the same bytes.
    #[must_use]
    pub fn state(&self) -> Vec<u8> {
        let mut out = header(self.exchange.setup());
        self.exchange.write(&mut out);
        self.time.write(&mut out);

        (self.names.len() as u32).write(&mut out);

        for (trader, name) in (0..).zip(&self.names) {
            write_text(name, &mut out);
            self.orders.write(trader, &mut out);
        }

        for history in &self.histories {
            history.write(&mut out);
        }

        out
    }

    /// Restores a market from the bytes of [`state`](Self::state) without their header. `setup` is the setup
    /// in that header.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](backends::ErrorKind::Corrupt) if the bytes are no such state.
    pub(crate) fn with_state(setup: Setup, state: &[u8]) -> Result<Self> {
        let mut market = Self::new(setup)?;
        let mut rest = state;
        if market.read(&mut rest).is_err() || !rest.is_empty() {
            return Err(damaged_snapshot());
        }

        Ok(market)
    }

    /// Encodes why orders were cancelled.
    pub(crate) fn cancel_reasons(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.orders.write_cancel_reasons(&mut out);
        out
    }

    /// Adds what [`cancel_reasons`](Self::cancel_reasons) has encoded to a market that has the same state.
    pub(crate) fn read_cancel_reasons(&mut self, bytes: &[u8]) -> Result<()> {
        self.orders
            .read_cancel_reasons(bytes)
            .map_err(|_| damaged_snapshot())
    }

    /// Reads the state into a new market.
    fn read(&mut self, input: &mut &[u8]) -> Result<(), DecodeError> {
        self.exchange.read(input)?;
        self.time = u64::read(input)?;

        let named_traders = u32::read(input)?;
        if named_traders > self.exchange.setup().traders {
            return Err(DecodeError::Malformed);
        }

        for trader in 0..named_traders {
            let name = read_text(input)?.into();
            self.names.push(Arc::clone(&name));
            self.traders_by_name.insert(name, trader);
            self.orders.read(input)?;
        }

        for history in &mut self.histories {
            *history = SymbolHistory::read(input)?;
        }

        Ok(())
    }
}

fn damaged_snapshot() -> Error {
    corrupt("the snapshot in the journal is corrupt")
}

impl Wire for SymbolHistory {
    fn write(&self, out: &mut Vec<u8>) {
        self.count.write(out);
        self.volume.write(out);

        (self.trades.len() as u64).write(out);
        for trade in &self.trades {
            trade.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let count = u64::read(input)?;
        let volume = u64::read(input)?;

        let recent_trades = u64::read(input)?;
        let trades = (0..recent_trades)
            .map(|_| PastTrade::read(input))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            trades,
            count,
            volume,
        })
    }
}

impl Wire for PastTrade {
    fn write(&self, out: &mut Vec<u8>) {
        self.number.write(out);
        self.time.write(out);
        self.side.write(out);
        self.price.write(out);
        self.quantity.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            number: u64::read(input)?,
            time: u64::read(input)?,
            side: Side::read(input)?,
            price: u32::read(input)?,
            quantity: u32::read(input)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use testkit::SplitMix64;

    use super::*;
    use crate::{Kind, Order};

    /// Makes `requests` random requests of three traders, some of them invalid. Returns the entries of the
    /// journal.
    fn trade(market: &mut Market, random: &mut SplitMix64, requests: u64) -> Vec<u8> {
        let mut journal = Vec::new();
        let mut accepted = 0;
        for _ in 0..requests {
            let time = random.below(1 << 40);
            market.set_time(time, &mut journal);
            let name = format!("trader-{}", random.below(3));
            let trader = market.find_or_add_trader(&name, &mut journal).unwrap();
            let price = 95 + random.below(11) as u32;
            let quantity = random.below(9) as u32;
            let newest = market.orders(trader).next_back().map_or(0, |order| order.number);
            // `~N` names the order with the number `N`: here, one of the trader's latest 20.
            let known = format!("~{}", newest.saturating_sub(random.below(20)));

            // Of ten requests, one cancels, one replaces, and eight place an order: two of each kind but the
            // first.
            accepted += u64::from(match random.below(10) {
                0 => market.cancel(trader, &known, &mut journal).is_ok(),
                1 => market
                    .replace(trader, &known, price, quantity, &mut journal)
                    .is_ok(),
                kind => {
                    let side = random.of(&[Side::Buy, Side::Sell]);
                    let order = Order {
                        side,
                        kind: Kind::ALL[kind as usize / 2],
                        price,
                        quantity,
                    };

                    market
                        .place(trader, None, random.below(2) as u32, order, &mut journal)
                        .is_ok()
                }
            });

            // Nothing reads the changes here, so they are discarded.
            market.take_changes(&mut Vec::new());
        }

        // The test would prove little if nearly all requests were refused.
        assert!(3 * accepted >= requests, "{accepted} of {requests}");
        journal
    }

    #[test]
    fn a_restored_market_behaves_like_the_original() {
        let symbols = ["OAK", "ELM"].map(String::from).to_vec();
        let setup = Setup {
            traders: 1,
            symbols,
            max_price: 200,
            cash: 10_000_000,
            shares: 100_000,
        };

        let mut market = Market::new(setup).unwrap();
        let mut random = SplitMix64(8);

        // The oldest finished orders of each trader are forgotten in the last round, and not before.
        for requests in [0, 10, 1_000, 28_000] {
            trade(&mut market, &mut random, requests);
            let state = market.state();
            let setup = market.exchange().setup().clone();
            let len = header(&setup).len();
            let mut again = Market::with_state(setup.clone(), &state[len..]).unwrap();
            assert!(again.state() == state, "after {requests} requests");

            // The same further requests must have the same effects on both markets.
            let seed = random.below(u64::MAX);
            let journals =
                [&mut market, &mut again].map(|market| trade(market, &mut SplitMix64(seed), 10_000));
            assert!(
                journals[0] == journals[1] && again.state() == market.state(),
                "after {requests} requests"
            );

            // A truncated state is refused.
            for end in [len, len + 1, state.len().midpoint(len), state.len() - 1] {
                assert!(
                    Market::with_state(setup.clone(), &state[len..end]).is_err(),
                    "{end} bytes"
                );
            }
        }
    }
}
