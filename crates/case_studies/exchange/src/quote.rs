use backends::{Error, Result};
use bytes::Bytes;
use pubsub::{Bus, Event, Options, Overflow, Pattern, Subscription};

use super::{
    Book, Side,
    venue::{PRICES, VERSION, topic},
    wire::{Unreadable, Wire},
};

/// The prices of a symbol at one moment; 0 where there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Quote {
    /// The index of the symbol in the setup of the exchange.
    pub symbol: u32,
    /// The highest bid.
    pub bid: u32,
    /// The lowest ask.
    pub ask: u32,
    /// The price of the last trade.
    pub last: u32,
    /// The total number of shares traded.
    pub volume: u64,
}

/// The newest prices of all symbols. A slow reader skips prices, and never gets outdated ones.
#[derive(Debug)]
pub struct Prices {
    quotes: Subscription,
    skipped: u64,
}

impl Quote {
    /// Takes the best prices of the book.
    pub(super) fn look(&mut self, book: &Book) {
        self.bid = book.best(Side::Buy).unwrap_or(0);
        self.ask = book.best(Side::Sell).unwrap_or(0);
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        self.write(&mut out);
        out.into()
    }
}

impl Wire for Quote {
    fn write(&self, out: &mut Vec<u8>) {
        [self.symbol, self.bid, self.ask, self.last]
            .iter()
            .for_each(|number| number.write(out));
        self.volume.write(out);
    }

    fn read(from: &mut &[u8]) -> Result<Self, Unreadable> {
        let mut number = || u32::read(from);
        let symbol = number()?;
        let bid = number()?;
        let ask = number()?;
        let last = number()?;

        Ok(Self {
            symbol,
            bid,
            ask,
            last,
            volume: u64::read(from)?,
        })
    }
}

impl Prices {
    /// Follows the prices of the exchange with this name.
    ///
    /// # Errors
    ///
    /// The errors of [`Bus::subscribe`], and `Invalid` for a name that no exchange can have.
    pub async fn follow(bus: &impl Bus, exchange: &str) -> Result<Self, Error> {
        let pattern = Pattern::parse(&format!("{}.*", topic(exchange, PRICES)?))?;
        let quotes = bus
            .subscribe(&pattern, Options::new().overflow(Overflow::Conflate))
            .await?;
        Ok(Self { quotes, skipped: 0 })
    }

    /// The next quote; `None` when the bus was closed. Cancel safe.
    pub async fn next(&mut self) -> Option<Quote> {
        loop {
            match self.quotes.next().await? {
                Event::Message(message) => {
                    let quote = message
                        .payload()
                        .strip_prefix(&[VERSION])
                        .and_then(Quote::read_all);

                    if let Some([quote]) = quote.as_deref() {
                        return Some(*quote);
                    }
                }
                // The venue publishes all prices regularly, which replaces the missed ones.
                Event::Lagged(skipped) => self.skipped += skipped,
                Event::Gap(_) => {}
                Event::Closed => return None,
            }
        }
    }

    /// The number of quotes that were replaced by newer ones before they were read.
    #[must_use]
    pub const fn skipped(&self) -> u64 {
        self.skipped
    }
}
