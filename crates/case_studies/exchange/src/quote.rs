//! Market data on the bus: the best prices of a symbol, and a subscription to them.

use backends::{Error, Result};
use bytes::Bytes;
use pubsub::{Bus, Event, Options, Overflow, Subscription};

use crate::{
    book::Book,
    order::Side,
    topics::{self, PRICES, VERSION},
    wire::{DecodeError, Wire},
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
///
/// ```
/// # async fn example(bus: pubsub::Memory) -> backends::Result<()> {
/// let mut prices = exchange::Prices::follow(&bus, "market").await?;
/// while let Some(quote) = prices.next().await {
///     println!("symbol {}: {} bid, {} asked", quote.symbol, quote.bid, quote.ask);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Prices {
    quotes: Subscription,
    /// The number of quotes that newer ones have replaced.
    skipped: u64,
}

impl Quote {
    /// Copies the best bid and ask from the book.
    pub(super) fn set_best_prices(&mut self, book: &Book) {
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
        for number in [self.symbol, self.bid, self.ask, self.last] {
            number.write(out);
        }
        self.volume.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            symbol: u32::read(input)?,
            bid: u32::read(input)?,
            ask: u32::read(input)?,
            last: u32::read(input)?,
            volume: u64::read(input)?,
        })
    }
}

impl Prices {
    /// Follows the prices of the exchange with this name.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a name that no exchange can have. Any other kind means
    /// that [`Bus::subscribe`] has failed.
    pub async fn follow(bus: &impl Bus, exchange: &str) -> Result<Self, Error> {
        // Each symbol has a topic, and `Conflate` keeps only the newest unread message of each.
        let pattern = topics::pattern(exchange, PRICES)?;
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
                    // A message that is not exactly one quote is skipped.
                    if let Some([quote]) = topics::decode::<Quote>(&message).as_deref() {
                        return Some(*quote);
                    }
                }
                // Newer quotes have replaced this many unread ones.
                Event::Lagged(skipped) => self.skipped += skipped,
                // The venue publishes all prices regularly, which replaces the missed ones.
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
