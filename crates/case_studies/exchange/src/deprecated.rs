//! The names of release 0.1.0 that have been replaced. Each forwards to its successor.

use backends::Result;
use pubsub::Bus;

#[doc(hidden)]
pub use crate::book::MatchEvent as Met;
use crate::{Action, Batch, Book, Command, Response, Setup, Side, Trader, Venue, journal};
#[cfg(feature = "journal")]
use crate::{Market, journal::JournalFile};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Response`")]
pub type Answer = Response;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `header`")]
#[must_use]
pub fn begin(setup: &Setup) -> Vec<u8> {
    journal::header(setup)
}

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `append_command`")]
#[inline]
pub fn note(command: &Command, journal: &mut Vec<u8>) {
    journal::append_command(command, journal);
}

impl Book {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `fillable`")]
    #[must_use]
    pub fn reach(&self, owner: u32, side: Side, limit: u32, quantity: u32) -> (u32, u64) {
        self.fillable(owner, side, limit, quantity)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_price`")]
    #[must_use]
    pub fn highest(&self) -> u32 {
        self.max_price()
    }
}

impl Trader {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `send`")]
    pub async fn say(&mut self, symbol: u32, action: Action) -> Result<Response> {
        self.send(symbol, action).await
    }
}

impl<B: Bus> Venue<B> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `publish`")]
    pub async fn tell(&mut self, batch: Batch) -> Result<()> {
        self.publish(batch).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `publish_quotes`")]
    pub async fn quote(&mut self, all: bool) -> Result<()> {
        self.publish_quotes(all).await
    }
}

#[cfg(feature = "journal")]
impl JournalFile {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `compact`")]
    pub fn shorten(&mut self, market: &Market) -> Result<()> {
        self.compact(market)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `set_compaction_threshold`")]
    pub const fn set_growth(&mut self, bytes: u64) {
        self.set_compaction_threshold(bytes);
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `truncated_bytes`")]
    #[must_use]
    pub const fn cut(&self) -> u64 {
        self.truncated_bytes()
    }
}
