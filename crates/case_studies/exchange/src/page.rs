//! A web page with live books, trades and prices. Feature `http`.
//!
//! | path | what |
//! |---|---|
//! | `/` | the page |
//! | `/events` | its event stream: first all symbols with their last minute, then the changes |

use std::{collections::VecDeque, sync::Arc};

use axum::{
    Router,
    http::header,
    response::{Html, IntoResponse},
    routing::get,
};
use parking_lot::Mutex;
use serde::Serialize;
use service::{
    Access,
    page::{FOLLOW, LOGOUT, Live, document, document_at},
};

use super::{Exchange, Quote, Side, Trade};

/// The content of the page. Clones share it.
#[derive(Clone)]
pub struct Page(Arc<Inner>);

struct Inner {
    live: Live,
    symbols: Mutex<Vec<History>>,
}

/// The recent prices and trades of a symbol, as shown on the page.
#[derive(Default)]
struct History {
    prices: VecDeque<u32>,
    trades: VecDeque<(u32, u32, bool)>,
}

/// A figure above the books: its label, and its value with the unit.
pub type Figure = (&'static str, String);

/// A symbol as the browser gets it: prices in ticks, and trades as price, quantity and whether the incoming
/// order was buying.
#[derive(Serialize)]
struct Symbol<'a> {
    name: &'a str,
    volume: u64,
    bids: Vec<(u32, u64)>,
    asks: Vec<(u32, u64)>,
    prices: Vec<u32>,
    trades: Vec<(u32, u32, bool)>,
}

#[derive(Serialize)]
struct Snapshot<'a> {
    symbols: Vec<Symbol<'a>>,
    figures: &'a [Figure],
}

/// The number of prices in a chart: one minute at ten updates a second.
const LINE: usize = 600;
const TRADES: usize = 16;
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
        let mut history = self.0.symbols.lock();
        history.resize_with(names.len(), History::default);

        let mut all = Vec::new();
        let mut new = Vec::new();
        for quote in quotes {
            let (Some(history), Some(book)) = (
                history.get_mut(quote.symbol as usize),
                exchange.book(quote.symbol),
            ) else {
                continue;
            };

            let own = trades
                .iter()
                .rev()
                .filter(|trade| trade.symbol == quote.symbol)
                .take(TRADES);

            let mut own: Vec<_> = own
                .map(|trade| (trade.price, trade.quantity, trade.side == Side::Buy))
                .collect();
            own.reverse();

            // A chart begins with the first trade.
            let price = Some(quote.last).filter(|last| *last > 0);
            keep(&mut history.prices, price, LINE);
            keep(&mut history.trades, own.iter().copied(), TRADES);

            let symbol = |prices, trades| Symbol {
                name: &names[quote.symbol as usize],
                volume: quote.volume,
                bids: book.depth(Side::Buy).take(DEPTH).collect(),
                asks: book.depth(Side::Sell).take(DEPTH).collect(),
                prices,
                trades,
            };

            all.push(symbol(
                history.prices.iter().copied().collect(),
                history.trades.iter().copied().collect(),
            ));
            new.push(symbol(price.into_iter().collect(), own));
        }

        self.0.live.advance(
            &Snapshot {
                symbols: all,
                figures,
            },
            &Snapshot {
                symbols: new,
                figures,
            },
        )
    }

    /// The router that serves the paths of the page.
    pub fn router(&self) -> Router {
        let html = document(TITLE, &format!("{BODY}<script>\n{FOLLOW}{SCRIPT}</script>"));
        self.serve(Html(html))
    }

    /// The same with the orders of the trader who looks at it, for the service in [`http`](super::http).
    pub(super) fn router_with_orders(&self, access: &Access) -> Router {
        let orders = ORDERS.replace("{{trader}}", if access.is_open() { NAME } else { LOGOUT });
        let body = format!("{BODY}{orders}<script>\n{FOLLOW}{SCRIPT}{ORDERS_SCRIPT}</script>");

        // No other site may show it in a frame, where a click on that site could send an order.
        const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
                              img-src data:; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

        let headers = [
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::REFERRER_POLICY, "same-origin"),
        ];
        self.serve((headers, Html(document_at(access.public_url(), TITLE, &body))))
    }

    fn serve(&self, page: impl IntoResponse + Clone + Send + Sync + 'static) -> Router {
        let live = self.0.live.clone();
        Router::new()
            .route("/", get(move || async { page }))
            .route("/events", get(move || async move { live.events() }))
    }
}

/// Appends to the queue, and keeps its newest `most` entries.
fn keep<T>(newest: &mut VecDeque<T>, more: impl IntoIterator<Item = T>, most: usize) {
    newest.extend(more);
    newest.drain(..newest.len().saturating_sub(most));
}

impl Default for Page {
    fn default() -> Self {
        Self::new()
    }
}

backends::impl_debug!(Page { live: 0.live });

const TITLE: &str = "Stock exchange";
const BODY: &str = include_str!("page/body.html");
const SCRIPT: &str = include_str!("page/script.js");
const ORDERS: &str = include_str!("page/orders.html");
const NAME: &str = "<form><input name=\"trader\" maxlength=\"64\" required placeholder=\"Your name\" aria-label=\"Your name\">\
                    <button class=\"quiet\">Trade</button></form>";
const ORDERS_SCRIPT: &str = include_str!("page/orders.js");
