//! Orders, books and trades as clients get them in JSON. The description of the API, `api.json`, explains the
//! members. Prices are in ticks, times in milliseconds since 1970.

use serde::{Deserialize, Serialize};

use crate::{
    accounts::Balance,
    book::Book,
    market::{ClientOrder, Market, PastTrade, Status},
    order::{Kind, Order, Side},
};

/// A [`Side`] with its name in JSON.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JsonSide {
    Buy,
    Sell,
}

/// A [`Kind`] with its name in JSON.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JsonKind {
    #[default]
    Limit,
    PostOnly,
    ImmediateOrCancel,
    FillOrKill,
    Market,
}

impl From<JsonSide> for Side {
    fn from(side: JsonSide) -> Self {
        match side {
            JsonSide::Buy => Self::Buy,
            JsonSide::Sell => Self::Sell,
        }
    }
}

impl From<Side> for JsonSide {
    fn from(side: Side) -> Self {
        match side {
            Side::Buy => Self::Buy,
            Side::Sell => Self::Sell,
        }
    }
}

impl From<JsonKind> for Kind {
    fn from(kind: JsonKind) -> Self {
        match kind {
            JsonKind::Limit => Self::Limit,
            JsonKind::PostOnly => Self::PostOnly,
            JsonKind::ImmediateOrCancel => Self::ImmediateOrCancel,
            JsonKind::FillOrKill => Self::FillOrKill,
            JsonKind::Market => Self::Market,
        }
    }
}

impl From<Kind> for JsonKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Limit => Self::Limit,
            Kind::PostOnly => Self::PostOnly,
            Kind::ImmediateOrCancel => Self::ImmediateOrCancel,
            Kind::FillOrKill => Self::FillOrKill,
            Kind::Market => Self::Market,
        }
    }
}

/// An order as its trader sees it.
#[derive(Serialize)]
pub(super) struct OrderView<'a> {
    id: &'a str,
    number: u64,
    symbol: &'a str,
    side: JsonSide,
    #[serde(rename = "type")]
    kind: JsonKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    price: Option<u32>,
    quantity: u32,
    filled: u32,
    value: u64,
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    time: u64,
}

impl<'a> OrderView<'a> {
    /// `symbols` are the names of all symbols.
    pub(super) fn new(symbols: &'a [String], order: &'a ClientOrder) -> Self {
        let Order {
            side,
            kind,
            price,
            quantity,
        } = order.order;

        let (status, reason) = match order.status {
            Status::Open => ("open", None),
            Status::Filled => ("filled", None),
            Status::Cancelled => (
                "cancelled",
                order.cancel_reason().map(|reason| reason.to_string()),
            ),
            Status::Refused(refusal) => ("refused", Some(refusal.to_string())),
        };

        Self {
            id: &order.id,
            number: order.number,
            // An order names its symbol by an index.
            symbol: symbols.get(order.symbol as usize).map_or("", String::as_str),
            side: side.into(),
            kind: kind.into(),
            price: (kind != Kind::Market).then_some(price),
            quantity,
            filled: order.filled,
            value: order.value,
            status,
            reason,
            time: order.time,
        }
    }
}

/// The best prices of a symbol with the quantity at each, and its trades.
#[derive(Serialize)]
pub(super) struct BookView<'a> {
    symbol: &'a str,
    bids: Vec<(u32, u64)>,
    asks: Vec<(u32, u64)>,
    last: Option<u32>,
    volume: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    trades: Option<Vec<TradeView>>,
}

impl<'a> BookView<'a> {
    /// The book of a known symbol.
    pub(super) fn new(market: &'a Market, symbol: u32, depth: usize) -> Self {
        let exchange = market.exchange();
        let book = exchange.book(symbol);
        let quote = market.quote(symbol).unwrap_or_default();

        Self {
            symbol: exchange
                .setup()
                .symbols
                .get(symbol as usize)
                .map_or("", String::as_str),
            bids: best_levels(book, Side::Buy, depth),
            asks: best_levels(book, Side::Sell, depth),
            // A quote has the last price 0 until the first trade.
            last: (quote.last > 0).then_some(quote.last),
            volume: quote.volume,
            trades: None,
        }
    }

    /// Adds these trades, the oldest first.
    pub(super) fn with_trades<'t>(self, trades: impl Iterator<Item = &'t PastTrade>) -> Self {
        Self {
            trades: Some(trades.map(Into::into).collect()),
            ..self
        }
    }
}

/// The best `depth` prices of one side, each with its number of shares.
fn best_levels(book: Option<&Book>, side: Side, depth: usize) -> Vec<(u32, u64)> {
    book.map_or_else(Vec::new, |book| book.depth(side).take(depth).collect())
}

/// A trade as everyone sees it.
#[derive(Serialize)]
pub(super) struct TradeView {
    number: u64,
    side: JsonSide,
    price: u32,
    quantity: u32,
    time: u64,
}

impl From<&PastTrade> for TradeView {
    fn from(trade: &PastTrade) -> Self {
        let PastTrade {
            number,
            time,
            side,
            price,
            quantity,
        } = *trade;

        Self {
            number,
            side: side.into(),
            price,
            quantity,
            time,
        }
    }
}

/// Cash, or the shares of one symbol.
#[derive(Serialize)]
pub(super) struct BalanceView {
    free: u64,
    held: u64,
}

impl From<Balance> for BalanceView {
    fn from(Balance { free, held }: Balance) -> Self {
        Self { free, held }
    }
}
