//! Publishes what everyone may see of the market: books and trades for WebSockets, and the content of the
//! page.
//!
//! It runs on a timer, the *tick*, and not for each order. A book is encoded as JSON once for all clients,
//! and only if it has changed.

use std::{mem, time::Duration};

use axum::extract::ws::Utf8Bytes;
use service::Followed;

use super::view::BookView;
use crate::{
    command::Trade,
    market::Market,
    order::OrderId,
    page::{Figure, Page},
};

/// Books as JSON, each with the index of its symbol.
pub(super) type Books = Vec<(u32, Utf8Bytes)>;

/// How often WebSockets get new books.
pub(super) const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_SECOND: u64 = 20;
/// The page gets ten updates a second.
const TICKS_PER_PAGE_UPDATE: u64 = 2;
/// The number of prices on each side of a book for WebSockets.
const DEPTH: usize = 20;
/// The maximum number of trades in a book for WebSockets.
const MAX_TRADES: usize = 50;

pub(super) struct Publisher {
    /// The feed for WebSockets. Its state has all books, and each change has those that have changed.
    books: Followed<Books, Books>,
    page: Page,
    /// By symbol.
    feeds: Vec<Feed>,
    ticks: u64,
    requests_this_second: u64,
    requests_last_second: u64,
}

/// What was published of one symbol.
#[derive(Clone, Default)]
struct Feed {
    /// The book with its last trades, for a client that has just connected or has skipped an update.
    book: Utf8Bytes,
    /// Whether `book` shows the current state.
    is_current: bool,
    /// The number of the last trade that WebSockets have.
    last_trade_sent: u64,
    /// The number of the last trade that the page has.
    last_trade_shown: u64,
}

impl Publisher {
    pub(super) fn new(market: &Market, page: Page, books: Followed<Books, Books>) -> Self {
        Self {
            books,
            page,
            feeds: vec![Feed::default(); market.exchange().setup().symbols.len()],
            ticks: 0,
            requests_this_second: 0,
            requests_last_second: 0,
        }
    }

    pub(super) const fn count_request(&mut self) {
        self.requests_this_second += 1;
    }

    /// Makes the next tick publish the book of this symbol.
    pub(super) fn mark_changed(&mut self, symbol: u32) {
        if let Some(feed) = self.feeds.get_mut(symbol as usize) {
            feed.is_current = false;
        }
    }

    /// Call it once every [`TICK`].
    pub(super) fn publish(&mut self, market: &Market, is_paused: bool) {
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            self.requests_last_second = mem::take(&mut self.requests_this_second);
        }

        self.publish_books(market);
        if self.ticks.is_multiple_of(TICKS_PER_PAGE_UPDATE) {
            self.update_page(market, is_paused);
        }
        self.ticks += 1;
    }

    /// Sends the books that have changed since the last tick to the WebSockets.
    fn publish_books(&mut self, market: &Market) {
        let mut changes = Books::new();
        for (symbol, feed) in (0..).zip(&mut self.feeds) {
            if feed.is_current {
                continue;
            }

            // The book is encoded twice. The change has only the new trades. The full book has all recent
            // ones: trades count from 1, so 0 excludes none.
            changes.push((symbol, encode_book(market, symbol, feed.last_trade_sent)));
            feed.book = encode_book(market, symbol, 0);
            feed.is_current = true;
            feed.last_trade_sent = last_trade(market, symbol);
        }

        if !changes.is_empty() {
            let all: Books = (0..)
                .zip(self.feeds.iter().map(|feed| feed.book.clone()))
                .collect();
            self.books.advance(all, changes);
        }
    }

    /// Gives the page the current quotes, and the trades that it has not shown yet.
    fn update_page(&mut self, market: &Market, is_paused: bool) {
        let mut new_trades = Vec::new();
        for (symbol, feed) in (0..).zip(&mut self.feeds) {
            for trade in market
                .trades(symbol)
                .filter(|trade| trade.number > feed.last_trade_shown)
            {
                // The resting order is not known any more, and the page does not show it.
                new_trades.push(Trade {
                    symbol,
                    side: trade.side,
                    order: OrderId(0),
                    price: trade.price,
                    quantity: trade.quantity,
                });
            }
            feed.last_trade_shown = last_trade(market, symbol);
        }

        // Symbols are numbered from 0, and `quote` returns `None` after the last one.
        let quotes = (0..).map_while(|symbol| market.quote(symbol));
        let figures: [Figure; 3] = [
            ("Orders a second", self.requests_last_second.to_string()),
            ("Traders", market.traders().to_string()),
            // The script of the page reads this one.
            ("Trading", if is_paused { "paused" } else { "open" }.to_owned()),
        ];

        // Numbers and names can always be written as JSON.
        let _ = self.page.show(market.exchange(), quotes, &new_trades, &figures);
    }
}

/// The book of a symbol as JSON, with the newest of the trades whose numbers are above `after`.
fn encode_book(market: &Market, symbol: u32, after: u64) -> Utf8Bytes {
    let trades = market.trades(symbol);
    let too_old = trades.len().saturating_sub(MAX_TRADES);
    let trades = trades.skip(too_old).filter(|trade| trade.number > after);
    let book = BookView::new(market, symbol, DEPTH).with_trades(trades);

    // Numbers and names can always be written as JSON.
    serde_json::to_string(&book).unwrap_or_default().into()
}

/// The number of the last trade of a symbol; 0 without one.
fn last_trade(market: &Market, symbol: u32) -> u64 {
    market.trades(symbol).next_back().map_or(0, |trade| trade.number)
}
