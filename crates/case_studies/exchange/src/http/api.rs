//! The HTTP API. `api.json` describes it, and a test checks that the two agree.

use std::sync::Arc;

use axum::{
    Router,
    body::to_bytes,
    extract::{Request as HttpRequest, State},
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::{Deserialize, Serialize};
use service::{
    Problem, Role,
    request::{Names, has_type, number, parameter},
    response::{Answer, json, with_header},
};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Inner, Trader,
    message::{BookView, OrderRequest, OrderView, TradeView},
    sequencer::Request,
    socket,
};
use crate::{Balance, Status};

type App = State<Arc<Inner>>;

pub(super) fn routes(service: &Arc<Inner>) -> Router {
    Router::new()
        .route("/orders", get(orders).post(place))
        .route("/orders/{id}", get(order).patch(replace).delete(cancel))
        .route("/account", get(account))
        .route("/symbols", get(symbols))
        .route("/book/{symbol}", get(book))
        .route("/trades/{symbol}", get(trades))
        .route("/ws", get(socket::open))
        .with_state(Arc::clone(service))
}

/// The routes that need no token with the role `read`.
pub(super) fn open_routes(service: &Arc<Inner>) -> Router {
    Router::new()
        .route("/state", get(state))
        .route("/openapi.json", get(describe))
        .with_state(Arc::clone(service))
}

/// The description of the API in `OpenAPI` 3.1.
async fn describe() -> Response {
    (
        [(header::CONTENT_TYPE, "application/json")],
        include_str!("api.json"),
    )
        .into_response()
}

async fn place(State(app): App, Trader(trader): Trader, request: HttpRequest) -> Answer {
    let ask: OrderRequest = body(request).await?;
    if !ask.is_new_order() {
        let detail = "a new order has no action: use PATCH or DELETE for others";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
    }

    let request = ask.request(&app)?;
    let (order, is_new) = app
        .sequencer
        .execute(trader, request)
        .await?
        .map_err(|(_, rejection)| rejection)?;

    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };

    let location = format!("{}/orders/{}", app.access.public_url().path(), order.id);
    Ok(with_header(
        json(status, &OrderView::new(&app, &order)),
        header::LOCATION,
        &location,
    ))
}

async fn replace(
    State(app): App,
    Names(id): Names<String>,
    Trader(trader): Trader,
    request: HttpRequest,
) -> Answer {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Change {
        price: u32,
        quantity: u32,
    }

    let Change { price, quantity } = body(request).await?;
    change(
        &app,
        trader,
        Request::Replace {
            id: id.into(),
            price,
            quantity,
        },
    )
    .await
}

async fn cancel(State(app): App, Names(id): Names<String>, Trader(trader): Trader) -> Answer {
    change(&app, trader, Request::Cancel { id: id.into() }).await
}

async fn change(app: &Inner, trader: Arc<str>, request: Request) -> Answer {
    let (order, _) = app
        .sequencer
        .execute(trader, request)
        .await?
        .map_err(|(_, rejection)| rejection)?;
    Ok(json(StatusCode::OK, &OrderView::new(app, &order)))
}

async fn order(State(app): App, Names(id): Names<String>, Trader(trader): Trader) -> Answer {
    let find = move |market: &super::Market| market.order(market.trader(&trader)?, &id).cloned();
    let order = app.sequencer.read(move |seen| find(seen.market)).await?;
    let order = order.ok_or_else(|| Problem::not_found("there is no order with this id"))?;
    Ok(json(StatusCode::OK, &OrderView::new(&app, &order)))
}

async fn orders(State(app): App, Trader(trader): Trader, uri: Uri) -> Answer {
    #[derive(Serialize)]
    struct Orders<'a> {
        orders: Vec<OrderView<'a>>,
        next: Option<u64>,
    }

    let limit = number(&uri, "limit", 100, 1..=1_000)? as usize;
    let before = number(&uri, "before", u64::MAX, 1..=u64::MAX)?;

    let is_all = match parameter(&uri, "status").as_deref() {
        None | Some("open") => false,
        Some("all") => true,
        Some(_) => return Err(Problem::bad_request("status must be open or all")),
    };

    let mut orders = app
        .sequencer
        .read(move |seen| {
            let trader = seen.market.trader(&trader).unwrap_or(u32::MAX);
            let orders = seen
                .market
                .orders(trader)
                .rev()
                .filter(|order| order.number < before);

            let orders = orders.filter(|order| is_all || order.status == Status::Open);
            orders.take(limit + 1).cloned().collect::<Vec<_>>()
        })
        .await?;

    let has_more = orders.len() > limit;
    orders.truncate(limit);
    let next = orders.last().filter(|_| has_more).map(|order| order.number);
    let orders = orders.iter().map(|order| OrderView::new(&app, order)).collect();
    Ok(json(StatusCode::OK, &Orders { orders, next }))
}

async fn account(State(app): App, Trader(trader): Trader) -> Answer {
    #[derive(Serialize)]
    struct Amount {
        free: u64,
        held: u64,
    }

    #[derive(Serialize)]
    struct Account<'a> {
        trader: &'a str,
        cash: Amount,
        shares: std::collections::BTreeMap<&'a str, Amount>,
    }

    let amount = |Balance { free, held }| Amount { free, held };
    let name = Arc::clone(&trader);

    let (cash, shares) = app
        .sequencer
        .read(move |seen| {
            let exchange = seen.market.exchange();
            let setup = exchange.setup();
            let accounts = exchange.accounts();
            let symbols = 0..setup.symbols.len() as u32;

            match seen.market.trader(&name) {
                Some(trader) => (
                    accounts.cash(trader),
                    symbols.map(|symbol| accounts.shares(trader, symbol)).collect(),
                ),
                // A trader has an account from the first order on.
                None => {
                    let free = |free| Balance { free, held: 0 };
                    (
                        free(setup.cash),
                        symbols.map(|_| free(setup.shares)).collect::<Vec<_>>(),
                    )
                }
            }
        })
        .await?;

    let shares = app
        .symbols
        .iter()
        .map(String::as_str)
        .zip(shares.into_iter().map(amount))
        .collect();

    Ok(json(
        StatusCode::OK,
        &Account {
            trader: &trader,
            cash: amount(cash),
            shares,
        },
    ))
}

async fn symbols(State(app): App) -> Answer {
    #[derive(Serialize)]
    struct Listed<'a> {
        symbol: &'a str,
        bid: Option<u32>,
        ask: Option<u32>,
        last: Option<u32>,
        volume: u64,
    }

    #[derive(Serialize)]
    struct Symbols<'a> {
        symbols: Vec<Listed<'a>>,
        highest_price: u32,
    }

    let count = app.symbols.len() as u32;
    let quotes = app.sequencer.read(move |seen| {
        (0..count)
            .filter_map(|at| seen.market.quote(at))
            .collect::<Vec<_>>()
    });

    let price = |price| Some(price).filter(|price| *price > 0);
    let quotes = quotes.await?;
    let symbols = quotes.iter().map(|quote| Listed {
        symbol: app.name(quote.symbol),
        bid: price(quote.bid),
        ask: price(quote.ask),
        last: price(quote.last),
        volume: quote.volume,
    });

    Ok(json(
        StatusCode::OK,
        &Symbols {
            symbols: symbols.collect(),
            highest_price: app.highest,
        },
    ))
}

async fn book(State(app): App, Names(name): Names<String>, uri: Uri) -> Answer {
    let symbol = app.known_symbol(&name)?;
    let depth = number(&uri, "depth", 10, 1..=1_000)? as usize;
    let book = app
        .sequencer
        .read(move |seen| serde_json::to_value(BookView::new(seen.market, symbol, depth)));
    let book = book
        .await?
        .map_err(|_| Problem::unavailable("the book cannot be read"))?;

    Ok(json(StatusCode::OK, &book))
}

async fn trades(State(app): App, Names(name): Names<String>, uri: Uri) -> Answer {
    #[derive(Serialize)]
    struct Trades {
        symbol: String,
        trades: Vec<TradeView>,
    }

    let symbol = app.known_symbol(&name)?;
    let limit = number(&uri, "limit", 100, 1..=1_000)? as usize;

    let trades = app.sequencer.read(move |seen| {
        seen.market
            .trades(symbol)
            .rev()
            .take(limit)
            .map(TradeView::from)
            .collect::<Vec<_>>()
    });

    Ok(json(
        StatusCode::OK,
        &Trades {
            symbol: name,
            trades: trades.await?,
        },
    ))
}

async fn state(State(app): App, request: HttpRequest) -> Answer {
    #[derive(Serialize)]
    struct State {
        journal: u64,
        digest: String,
    }

    app.access.permit(&request, Role::Operate)?;
    let (journal, state) = app
        .sequencer
        .read(|seen| (seen.journal, seen.market.state()))
        .await?;

    Ok(json(
        StatusCode::OK,
        &State {
            journal,
            digest: format!("{:032x}", xxh3_128(&state)),
        },
    ))
}

/// Reads a body in JSON, of up to 16 KiB.
async fn body<T: serde::de::DeserializeOwned>(request: HttpRequest) -> Result<T, Problem> {
    const MOST: usize = 16 << 10;

    if !has_type(request.headers(), "application/json") {
        // A form on another site cannot send this content type.
        return Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "send application/json",
        ));
    }

    let body = to_bytes(request.into_body(), MOST).await;
    let body =
        body.map_err(|_| Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "an order has at most 16 KiB"))?;
    serde_json::from_slice(&body)
        .map_err(|error| Problem::bad_request(format!("this is not a valid order: {error}")))
}
