//! Orders, books and trades as clients send and get them: in JSON.

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use service::Problem;

use super::{Inner, sequencer::Request};
use crate::{Book, ClientOrder, Kind, Market, Order, PastTrade, Rejection, Side, Status};

/// A request about an order: the body of `POST /orders`, or a message to the WebSocket.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OrderRequest {
    #[serde(default)]
    action: Action,
    id: Option<Box<str>>,
    symbol: Option<Box<str>>,
    side: Option<WireSide>,
    #[serde(default, rename = "type")]
    kind: WireKind,
    price: Option<u32>,
    quantity: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    #[default]
    Place,
    Replace,
    Cancel,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum WireSide {
    Buy,
    Sell,
}

#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum WireKind {
    #[default]
    Limit,
    PostOnly,
    ImmediateOrCancel,
    FillOrKill,
    Market,
}

impl OrderRequest {
    /// Whether it places a new order.
    pub(super) fn is_new_order(&self) -> bool {
        self.action == Action::Place
    }

    pub(super) fn into_id(self) -> Option<Box<str>> {
        self.id
    }

    /// Checks what can be checked without the market.
    pub(super) fn request(&self, service: &Inner) -> Result<Request, Problem> {
        let wrong = |detail: String| Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail);
        let missing = |what: &str| wrong(format!("the order has no {what}"));

        if let Some(id) = &self.id {
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            // The service gives ids like ~17 to orders that come without one.
            let own = id
                .strip_prefix('~')
                .filter(|_| self.action != Action::Place)
                .unwrap_or(&**id);

            if !(1..=64).contains(&own.len()) || !own.bytes().all(is_letter) {
                return Err(wrong("an id has 1 to 64 letters, digits, - and _".to_owned()));
            }
        }

        let price = || match self.price {
            Some(price) if (1..=service.highest).contains(&price) => Ok(price),
            Some(_) => Err(wrong(format!("a price must be from 1 to {}", service.highest))),
            None => Err(missing("price")),
        };

        let quantity = || match self.quantity {
            Some(0) => Err(wrong("an order must be for 1 share or more".to_owned())),
            Some(quantity) => Ok(quantity),
            None => Err(missing("quantity")),
        };

        if self.action == Action::Place {
            let Some(name) = &self.symbol else {
                return Err(missing("symbol"));
            };

            let Some(symbol) = service.symbol(name) else {
                return Err(wrong(format!("there is no symbol {name:?}")));
            };

            let Some(side) = self.side else {
                return Err(missing("side"));
            };

            let kind = self.kind.into();
            let price = match (kind, self.price) {
                (Kind::Market, None) => 0,
                (Kind::Market, Some(_)) => return Err(wrong("a market order has no price".to_owned())),
                _ => price()?,
            };

            let order = Order {
                side: side.into(),
                kind,
                price,
                quantity: quantity()?,
            };

            return Ok(Request::Place {
                id: self.id.clone(),
                symbol,
                order,
            });
        }

        let Some(id) = self.id.clone() else {
            return Err(missing("id"));
        };

        if self.action == Action::Cancel {
            return Ok(Request::Cancel { id });
        }

        Ok(Request::Replace {
            id,
            price: price()?,
            quantity: quantity()?,
        })
    }
}

impl From<WireSide> for Side {
    fn from(side: WireSide) -> Self {
        match side {
            WireSide::Buy => Self::Buy,
            WireSide::Sell => Self::Sell,
        }
    }
}

impl From<Side> for WireSide {
    fn from(side: Side) -> Self {
        match side {
            Side::Buy => Self::Buy,
            Side::Sell => Self::Sell,
        }
    }
}

impl From<WireKind> for Kind {
    fn from(kind: WireKind) -> Self {
        match kind {
            WireKind::Limit => Self::Limit,
            WireKind::PostOnly => Self::PostOnly,
            WireKind::ImmediateOrCancel => Self::ImmediateOrCancel,
            WireKind::FillOrKill => Self::FillOrKill,
            WireKind::Market => Self::Market,
        }
    }
}

impl From<Kind> for WireKind {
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
    side: WireSide,
    #[serde(rename = "type")]
    kind: WireKind,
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
    pub(super) fn new(service: &'a Inner, order: &'a ClientOrder) -> Self {
        let Order {
            side,
            kind,
            price,
            quantity,
        } = order.order;

        let (status, refusal) = match order.status {
            Status::Open => ("open", None),
            Status::Filled => ("filled", None),
            Status::Cancelled => ("cancelled", None),
            Status::Refused(refusal) => ("refused", Some(refusal)),
        };

        Self {
            id: &order.id,
            number: order.number,
            symbol: service.name(order.symbol),
            side: side.into(),
            kind: kind.into(),
            price: Some(price).filter(|_| kind != Kind::Market),
            quantity,
            filled: order.filled,
            value: order.value,
            status,
            reason: refusal.map(|refusal| refusal.to_string()),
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
        let levels = |side| {
            let depth = |book: &Book| book.depth(side).take(depth).collect();
            market.exchange().book(symbol).map(depth).unwrap_or_default()
        };

        let quote = market.quote(symbol).unwrap_or_default();
        Self {
            symbol: market
                .exchange()
                .setup()
                .symbols
                .get(symbol as usize)
                .map_or("", String::as_str),
            bids: levels(Side::Buy),
            asks: levels(Side::Sell),
            last: Some(quote.last).filter(|last| *last > 0),
            volume: quote.volume,
            trades: None,
        }
    }

    /// Adds these trades, the oldest first.
    pub(super) fn trades<'t>(self, trades: impl Iterator<Item = &'t PastTrade>) -> Self {
        Self {
            trades: Some(trades.map(Into::into).collect()),
            ..self
        }
    }
}

#[derive(Serialize)]
pub(super) struct TradeView {
    number: u64,
    side: WireSide,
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

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let status = match rejection {
            Rejection::Refused(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Rejection::Taken | Rejection::Finished => StatusCode::CONFLICT,
            Rejection::Unknown => StatusCode::NOT_FOUND,
        };
        Self::new(status, rejection.to_string())
    }
}
