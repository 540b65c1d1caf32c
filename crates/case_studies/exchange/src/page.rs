//! A web page with live books, trades and prices.
//!
//! | path | what |
//! |---|---|
//! | `/` | the page |
//! | `/events` | its event stream: first all symbols with their last minute, then the changes |

use std::{collections::VecDeque, sync::Arc};

use axum::{
    Router,
    http::HeaderMap,
    response::Html,
    routing::{MethodRouter, get},
};
use parking_lot::Mutex;
use serde::Serialize;
use service::{
    Access,
    page::{Live, document},
    response::html,
};

use crate::{command::Trade, engine::Exchange, order::Side, quote::Quote};

mod markup;

use markup::TITLE;

/// The content of the page. Clones share it.
///
/// ```
/// let page = exchange::page::Page::new();
/// let router = page.router(); // for axum::serve; then call `page.show(..)` ten times a second
/// ```
#[derive(Clone)]
pub struct Page(Arc<Inner>);

struct Inner {
    /// Sends the events to the browsers.
    live: Live,
    symbols: Mutex<Vec<History>>,
}

/// The recent prices and trades of a symbol, as shown on the page.
#[derive(Default)]
struct History {
    prices: VecDeque<u32>,
    trades: VecDeque<TradeRow>,
}

/// A figure above the books: its label, and its value with the unit.
pub type Figure = (&'static str, String);

/// A trade as the browser gets it: the price, the quantity, and whether the incoming order was buying.
type TradeRow = (u32, u32, bool);

/// A symbol as the browser gets it. Prices are in ticks; `bids` and `asks` have a price and its quantity.
#[derive(Clone, Serialize)]
struct SymbolView<'a> {
    name: &'a str,
    volume: u64,
    bids: Vec<(u32, u64)>,
    asks: Vec<(u32, u64)>,
    prices: Vec<u32>,
    trades: Vec<TradeRow>,
}

/// An event of the stream. In a change, the symbols have only their new prices and trades.
#[derive(Serialize)]
struct PageEvent<'a> {
    symbols: Vec<SymbolView<'a>>,
    figures: &'a [Figure],
}

/// The number of prices in a chart: one minute at ten updates a second.
const CHART_LEN: usize = 600;
/// The number of trades that are kept for a symbol.
const MAX_TRADES: usize = 16;
/// The number of prices on each side of a book.
const DEPTH: usize = 10;

impl Page {
    /// A page without content.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(Inner {
            live: Live::new(),
            symbols: Mutex::default(),
        }))
    }

    /// Shows the current state of the exchange, and the trades since the last call. Call it about ten times a
    /// second.
    ///
    /// # Errors
    ///
    /// Returns an error if the content cannot be written as JSON.
    pub fn show(
        &self,
        exchange: &Exchange,
        quotes: impl Iterator<Item = Quote>,
        trades: &[Trade],
        figures: &[Figure],
    ) -> serde_json::Result<()> {
        let names = &exchange.setup().symbols;
        let mut histories = self.0.symbols.lock();
        histories.resize_with(names.len(), History::default);

        // `state` is for a browser that connects, and has the whole history. `change` has only what is new.
        let mut state = PageEvent {
            symbols: Vec::new(),
            figures,
        };
        let mut change = PageEvent {
            symbols: Vec::new(),
            figures,
        };
        for quote in quotes {
            let Some(book) = exchange.book(quote.symbol) else {
                continue;
            };

            // `last` is 0 until the symbol has traded. The chart gets no point until then.
            let price = (quote.last > 0).then_some(quote.last);
            let changed = SymbolView {
                name: &names[quote.symbol as usize],
                volume: quote.volume,
                bids: book.depth(Side::Buy).take(DEPTH).collect(),
                asks: book.depth(Side::Sell).take(DEPTH).collect(),
                prices: price.into_iter().collect(),
                trades: last_trades(trades, quote.symbol),
            };

            let history = &mut histories[quote.symbol as usize];
            push_bounded(&mut history.prices, &changed.prices, CHART_LEN);
            push_bounded(&mut history.trades, &changed.trades, MAX_TRADES);

            state.symbols.push(SymbolView {
                prices: history.prices.iter().copied().collect(),
                trades: history.trades.iter().copied().collect(),
                ..changed.clone()
            });
            change.symbols.push(changed);
        }

        self.0.live.advance(&state, &change)
    }

    /// The router that serves the paths of the page.
    pub fn router(&self) -> Router {
        self.routes(get(Html(document(TITLE, &markup::market_page()))))
    }

    /// The router for the service in [`http`](crate::http), whose page also has the forms of its viewer.
    /// `max_price` is in ticks.
    pub(super) fn service_router(&self, access: &Access, max_price: u32) -> Router {
        let access = access.clone();
        self.routes(get(move |headers: HeaderMap| async move {
            let body = markup::service_page(&access, &headers, max_price);
            html(access.public_url(), CONTENT_SECURITY_POLICY, TITLE, &body)
        }))
    }

    fn routes(&self, page: MethodRouter) -> Router {
        let live = self.0.live.clone();
        Router::new()
            .route("/", page)
            .route("/events", get(move || async move { live.events() }))
    }
}

/// The last trades of one symbol, the oldest first.
fn last_trades(trades: &[Trade], symbol: u32) -> Vec<TradeRow> {
    let mut rows: Vec<_> = trades
        .iter()
        .rev()
        .filter(|trade| trade.symbol == symbol)
        .take(MAX_TRADES)
        .map(|trade| (trade.price, trade.quantity, trade.side == Side::Buy))
        .collect();
    rows.reverse();
    rows
}

/// Appends to a queue, and keeps its newest `max_len` entries.
fn push_bounded<T: Copy>(queue: &mut VecDeque<T>, new: &[T], max_len: usize) {
    queue.extend(new);
    queue.drain(..queue.len().saturating_sub(max_len));
}

impl Default for Page {
    fn default() -> Self {
        Self::new()
    }
}

backends::impl_debug!(Page { live: 0.live });

/// No other site may show the page in a frame, where a click on that site could send an order.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                      connect-src 'self'; img-src data:; form-action 'self'; base-uri 'self'; \
                      frame-ancestors 'none'";
