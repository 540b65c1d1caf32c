//! The routes for traders: orders, the account, and the market. `api.json` describes them, and a test checks
//! that the two agree.
//!
//! No handler touches the market itself. It hands a request, or a function that reads, to the *sequencer*:
//! the one thread that owns the market.
//!
//! Handlers use three extractors: `App` for their shared state, `Trader` for the name of the sender, and
//! `Names` for the parameters in the path.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    extract::{Request as HttpRequest, State},
    http::{StatusCode, Uri, header},
    response::Response,
    routing::get,
};
use serde::{Deserialize, Serialize};
use service::{
    Problem,
    list::{Listing, Query},
    request::{Names, number as query_number, parameter},
    response::{json, with_header},
};

use super::{
    context::{App, Context, Trader},
    order_request::{OrderRequest, invalid, json_body},
    request::{Request, Restated},
    socket,
    view::{BalanceView, BookView, OrderView, TradeView},
};
use crate::{
    accounts::Balance,
    market::{ClientOrder, Market, Rejection, Status},
    quote::Quote,
};

/// The description of the API in OpenAPI 3.1.
pub(super) const DESCRIPTION: &str = include_str!("api.json");

/// The number of items on a page of a list, unless the request has a `limit`.
pub(super) const DEFAULT_LIMIT: usize = 100;
pub(super) const MAX_LIMIT: usize = 1_000;

/// The routes that need the role `read`, or `write` for a change.
pub(super) fn routes(app: &Arc<Context>) -> Router {
    Router::new()
        .route("/orders", get(list_orders).post(place_order))
        .route(
            "/orders/{id}",
            get(get_order).patch(replace_order).delete(cancel_order),
        )
        .route("/account", get(get_account))
        .route("/symbols", get(list_symbols))
        .route("/book/{symbol}", get(get_book))
        .route("/trades/{symbol}", get(list_trades))
        .route("/ws", get(socket::open))
        .with_state(Arc::clone(app))
}

/// The route of the description, which needs no token.
pub(super) fn description_route() -> Router {
    let response = ([(header::CONTENT_TYPE, "application/json")], DESCRIPTION);
    Router::new().route("/openapi.json", get(response))
}

async fn place_order(
    State(app): App,
    Trader(trader): Trader,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let body: OrderRequest = json_body(request).await?;
    if !body.is_new_order() {
        return Err(invalid(
            "a new order has no action: use PATCH or DELETE for others",
        ));
    }

    let accepted = app.sequencer.execute(trader, body.validate(&app)?).await?;

    // A repetition of an earlier order, with the same id and content, gets 200.
    let status = if accepted.is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let response = json(status, &OrderView::new(&app.symbols, &accepted.order));
    let location = format!("{}/orders/{}", app.access.public_url().path(), accepted.order.id);
    Ok(with_header(response, header::LOCATION, &location))
}

async fn replace_order(
    State(app): App,
    Names(id): Names<String>,
    Trader(trader): Trader,
    request: HttpRequest,
) -> Result<Response, Problem> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        price: u32,
        quantity: u32,
    }

    let Body { price, quantity } = json_body(request).await?;
    let request = Request::Replace {
        id: id.into(),
        price,
        quantity,
        restated: Restated::default(),
    };
    let accepted = app.sequencer.execute(trader, request).await?;
    Ok(order_response(&app, &accepted.order))
}

async fn cancel_order(
    State(app): App,
    Names(id): Names<String>,
    Trader(trader): Trader,
) -> Result<Response, Problem> {
    let request = Request::Cancel {
        id: id.into(),
        restated: Restated::default(),
    };
    let accepted = app.sequencer.execute(trader, request).await?;
    Ok(order_response(&app, &accepted.order))
}

async fn get_order(
    State(app): App,
    Names(id): Names<String>,
    Trader(trader): Trader,
) -> Result<Response, Problem> {
    let order = app
        .sequencer
        .read(move |market| market.order(market.trader(&trader)?, &id).cloned())
        .await?;
    Ok(order_response(&app, &order.ok_or(Rejection::Unknown)?))
}

fn order_response(app: &Context, order: &ClientOrder) -> Response {
    json(StatusCode::OK, &OrderView::new(&app.symbols, order))
}

/// Returns a page of orders, the newest first. The cursor is the number of an order.
async fn list_orders(State(app): App, Trader(trader): Trader, uri: Uri) -> Result<Response, Problem> {
    let query = Query::parse(&uri, DEFAULT_LIMIT, MAX_LIMIT)?;
    // The last two arguments of `query_number` are the default and the allowed range.
    let before = query_number(&uri, "before", u64::MAX, 1..=u64::MAX)?;
    let before = query.cursor()?.unwrap_or(before);
    let is_wanted: fn(Status) -> bool = match parameter(&uri, "status").as_deref() {
        None | Some("open") => |status| status == Status::Open,
        Some("finished") => |status| status != Status::Open,
        Some("all") => |_| true,
        Some(_) => return Err(Problem::bad_request("status must be open, finished or all")),
    };

    let context = Arc::clone(&app);
    let read = move |market: &Market| {
        let orders = market
            .trader(&trader)
            .into_iter()
            .flat_map(|trader| market.orders(trader));
        let wanted = orders
            .rev()
            .filter(|order| order.number < before && is_wanted(order.status))
            .filter(|order| query.matches([&*order.id, context.symbol_name(order.symbol)]));
        Listing::cut(wanted, query.limit, |order| order.number).map(ClientOrder::clone)
    };

    let Listing { items, next, total } = app.sequencer.read(read).await?;
    let items = items
        .iter()
        .map(|order| OrderView::new(&app.symbols, order))
        .collect();
    Ok(Listing { items, next, total }.json("orders"))
}

async fn get_account(State(app): App, Trader(trader): Trader) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct Body<'a> {
        trader: &'a str,
        cash: BalanceView,
        shares: BTreeMap<&'a str, BalanceView>,
    }

    let name = Arc::clone(&trader);
    let (cash, shares) = app.sequencer.read(move |market| balances(market, &name)).await?;

    let symbols = app.symbols.iter().map(String::as_str);
    let body = Body {
        trader: &trader,
        cash: cash.into(),
        shares: symbols.zip(shares.into_iter().map(BalanceView::from)).collect(),
    };
    Ok(json(StatusCode::OK, &body))
}

/// The cash of a trader, and their shares by symbol.
fn balances(market: &Market, trader: &str) -> (Balance, Vec<Balance>) {
    let setup = market.exchange().setup();
    let symbols = setup.symbols.len();

    // An account is opened by its first order. Until then, the trader sees what it will begin with.
    let Some(trader) = market.trader(trader) else {
        let shares = vec![Balance::all_free(setup.shares); symbols];
        return (Balance::all_free(setup.cash), shares);
    };

    let accounts = market.exchange().accounts();
    let shares = (0..symbols as u32).map(|symbol| accounts.shares(trader, symbol));
    (accounts.cash(trader), shares.collect())
}

async fn list_symbols(State(app): App) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct Symbol<'a> {
        symbol: &'a str,
        bid: Option<u32>,
        ask: Option<u32>,
        last: Option<u32>,
        volume: u64,
    }

    #[derive(Serialize)]
    struct Body<'a> {
        symbols: Vec<Symbol<'a>>,
        highest_price: u32,
    }

    let quotes = app.sequencer.read(all_quotes).await?;
    let symbols = quotes.iter().map(|quote| Symbol {
        symbol: app.symbol_name(quote.symbol),
        bid: known_price(quote.bid),
        ask: known_price(quote.ask),
        last: known_price(quote.last),
        volume: quote.volume,
    });

    let body = Body {
        symbols: symbols.collect(),
        highest_price: app.max_price,
    };
    Ok(json(StatusCode::OK, &body))
}

/// The quotes of all symbols. `quote` returns `None` after the last one.
fn all_quotes(market: &Market) -> Vec<Quote> {
    (0..).map_while(|symbol| market.quote(symbol)).collect()
}

/// A quote has 0 where there is no price.
fn known_price(price: u32) -> Option<u32> {
    (price > 0).then_some(price)
}

async fn get_book(State(app): App, Names(name): Names<String>, uri: Uri) -> Result<Response, Problem> {
    let symbol = app.known_symbol(&name)?;
    let depth = query_number(&uri, "depth", 10, 1..=1_000)? as usize;

    // The sequencer encodes the response itself, while it has the market at hand.
    let read = move |market: &Market| json(StatusCode::OK, &BookView::new(market, symbol, depth));
    Ok(app.sequencer.read(read).await?)
}

async fn list_trades(State(app): App, Names(name): Names<String>, uri: Uri) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct Body {
        symbol: String,
        trades: Vec<TradeView>,
        next: Option<u64>,
    }

    let symbol = app.known_symbol(&name)?;
    let query = Query::parse(&uri, DEFAULT_LIMIT, MAX_LIMIT)?;
    let before = query.cursor()?.unwrap_or(u64::MAX);

    let read = move |market: &Market| {
        let trades = market.trades(symbol).rev().filter(|trade| trade.number < before);
        Listing::cut(trades, query.limit, |trade| trade.number).map(TradeView::from)
    };
    let listing = app.sequencer.read(read).await?;

    let body = Body {
        symbol: name,
        trades: listing.items,
        next: listing.next,
    };
    Ok(json(StatusCode::OK, &body))
}
