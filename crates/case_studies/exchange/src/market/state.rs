//! A market as bytes, with everything on which later orders depend.

use backends::Result;

use super::{Market, PastTrade, Symbol, client_orders::ClientOrders};
use crate::{
    engine::Setup,
    journal::{begin, corrupt, read_text, write_text},
    order::Side,
    wire::{Unreadable, Wire},
};

impl Market {
    /// The whole state in its portable binary encoding. The same journal gives the same bytes.
    #[must_use]
    pub fn state(&self) -> Vec<u8> {
        let mut out = begin(self.exchange.setup());
        self.exchange.write(&mut out);
        self.time.write(&mut out);
        (self.names.len() as u64).write(&mut out);

        for (trader, name) in (0..).zip(&self.names) {
            write_text(name, &mut out);
            self.orders.write(trader, &mut out);
        }

        self.symbols.iter().for_each(|symbol| symbol.write(&mut out));
        out
    }

    /// The market with this setup and the state that follows the setup in the bytes of
    /// [`state`](Self::state).
    ///
    /// # Errors
    ///
    /// `Corrupt` if the bytes are no such state.
    pub(crate) fn with_state(setup: Setup, state: &[u8]) -> Result<Self> {
        let mut market = Self::new(setup)?;
        let mut rest = state;
        let read = market.read(&mut rest);
        read.ok()
            .filter(|()| rest.is_empty())
            .ok_or_else(|| corrupt("the snapshot in the journal is damaged"))?;
        Ok(market)
    }

    fn read(&mut self, from: &mut &[u8]) -> Result<(), Unreadable> {
        self.exchange.read(from)?;
        self.time = u64::read(from)?;
        self.orders = ClientOrders::default();

        let names = u32::read(from)?;
        if names > self.exchange.setup().traders {
            return Err(Unreadable::Wrong);
        }

        for trader in 0..names {
            let name = read_text(from)?.into();
            self.names.push(std::sync::Arc::clone(&name));
            self.numbers.insert(name, trader);
            self.orders.read(from)?;
        }

        for symbol in &mut self.symbols {
            *symbol = Symbol::read(from)?;
        }
        Ok(())
    }
}

impl Wire for Symbol {
    fn write(&self, out: &mut Vec<u8>) {
        [self.count, self.volume, self.trades.len() as u64]
            .iter()
            .for_each(|number| number.write(out));

        for PastTrade {
            number,
            time,
            side,
            price,
            quantity,
        } in &self.trades
        {
            [*number, *time].iter().for_each(|number| number.write(out));
            out.push(*side as u8);
            [*price, *quantity].iter().for_each(|number| number.write(out));
        }
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let count = u64::read(from)?;
        let volume = u64::read(from)?;
        let trades = u64::read(from)?;

        let trade = |_| {
            let number = u64::read(from)?;
            let time = u64::read(from)?;

            let side = match u8::read(from)? {
                0 => Side::Buy,
                1 => Side::Sell,
                _ => return Err(Unreadable::Wrong),
            };

            Ok(PastTrade {
                number,
                time,
                side,
                price: u32::read(from)?,
                quantity: u32::read(from)?,
            })
        };

        Ok(Self {
            count,
            volume,
            trades: (0..trades).map(trade).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use testkit::SplitMix64;

    use super::*;
    use crate::{Kind, Order};

    /// Requests of random traders, some of them invalid. Returns the entries of the journal.
    fn trade(market: &mut Market, random: &mut SplitMix64, requests: u64) -> Vec<u8> {
        let mut journal = Vec::new();
        let mut accepted = 0;
        for _ in 0..requests {
            let time = random.below(1 << 40);
            market.set_time(time, &mut journal);
            let name = format!("trader-{}", random.below(3));
            let trader = market.admit(&name, &mut journal).unwrap();
            let price = 95 + random.below(11) as u32;
            let quantity = random.below(9) as u32;
            let newest = market.orders(trader).next_back().map_or(0, |order| order.number);
            let known = format!("~{}", newest.saturating_sub(random.below(20)));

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

            market.take_changes();
        }

        assert!(3 * accepted >= requests, "{accepted} of {requests}");
        journal
    }

    #[test]
    fn a_restored_market_goes_on_as_the_one_before() {
        let symbols = ["OAK", "ELM"].map(String::from).to_vec();
        let setup = Setup {
            traders: 1,
            symbols,
            highest: 200,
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
            let len = begin(&setup).len();
            let mut again = Market::with_state(setup.clone(), &state[len..]).unwrap();
            assert!(again.state() == state, "after {requests} requests");

            let seed = random.below(u64::MAX);
            let journals =
                [&mut market, &mut again].map(|market| trade(market, &mut SplitMix64(seed), 10_000));
            assert!(
                journals[0] == journals[1] && again.state() == market.state(),
                "after {requests} requests"
            );

            for end in [len, len + 1, state.len().midpoint(len), state.len() - 1] {
                assert!(
                    Market::with_state(setup.clone(), &state[len..end]).is_err(),
                    "{end} bytes"
                );
            }
        }
    }
}
