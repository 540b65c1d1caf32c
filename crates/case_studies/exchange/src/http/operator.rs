//! The routes for operators: all accounts, the pause of trading, and a digest of the state.
//!
//! They lie outside the guard of the other routes, since the role `operate` includes neither `read` nor
//! `write`. So each handler checks the token itself.

use std::{cmp::Reverse, sync::Arc};

use axum::{
    Router,
    extract::{Request, State},
    http::StatusCode,
    response::Response,
    routing::get,
};
use serde::{Deserialize, Serialize};
use service::{
    Problem, Role,
    list::{Listing, Query},
    request::number as query_number,
    response::json,
};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    api::{DEFAULT_LIMIT, MAX_LIMIT},
    context::{App, Context},
    order_request::json_body,
    view::BalanceView,
};
use crate::{accounts::Balance, market::Market};

pub(super) fn routes(app: &Arc<Context>) -> Router {
    Router::new()
        .route("/accounts", get(list_accounts))
        .route("/trading", get(get_trading).patch(set_trading))
        .route("/state", get(get_state))
        .with_state(Arc::clone(app))
}

#[derive(Serialize)]
struct Account {
    trader: String,
    /// All cash, and all shares at the price of their last trade, in ticks.
    worth: u128,
    cash: BalanceView,
    open_orders: usize,
}

async fn list_accounts(State(app): App, request: Request) -> Result<Response, Problem> {
    app.access.permit(&request, Role::Operate)?;
    let offset = query_number(request.uri(), "offset", 0, 0..=u32::MAX.into())? as usize;
    let query = Query::parse(request.uri(), DEFAULT_LIMIT, MAX_LIMIT)?;
    let offset = query.cursor()?.unwrap_or(offset);

    let accounts = app
        .sequencer
        .read(move |market| by_worth(market, offset, &query))
        .await?;
    Ok(accounts.json("accounts"))
}

/// A page of the matching accounts, the one with the highest worth first. The cursor is the number of accounts
/// to skip.
fn by_worth(market: &Market, offset: usize, query: &Query) -> Listing<Account, usize> {
    let names = market.names();
    // Symbols are numbered from 0, and the first number without a quote ends them.
    let quotes = (0..).map_while(|symbol| market.quote(symbol));
    let last_prices: Vec<u32> = quotes.map(|quote| quote.last).collect();

    // Of two accounts with the same worth, the older one is first.
    let mut ranking: Vec<_> = (0..names.len() as u32)
        .filter(|trader| query.matches([&names[*trader as usize]]))
        .map(|trader| (Reverse(worth(market, trader, &last_prices)), trader))
        .collect();
    ranking.sort_unstable();

    let total = Some(ranking.len() as u64);
    let page = Listing::cut(ranking.into_iter().skip(offset), query.limit, |_| {
        offset + query.limit
    });
    let accounts = page.map(|(Reverse(worth), trader)| Account {
        trader: names[trader as usize].to_string(),
        worth,
        cash: market.exchange().accounts().cash(trader).into(),
        open_orders: market.open_orders(trader),
    });
    Listing { total, ..accounts }
}

/// The cash of a trader, plus their shares at the last prices. A symbol that has never traded has the last
/// price 0, and so adds nothing.
fn worth(market: &Market, trader: u32, last_prices: &[u32]) -> u128 {
    let accounts = market.exchange().accounts();

    let mut worth = total(accounts.cash(trader));
    for (symbol, price) in (0..).zip(last_prices) {
        worth += total(accounts.shares(trader, symbol)) * u128::from(*price);
    }
    worth
}

fn total(balance: Balance) -> u128 {
    u128::from(balance.free) + u128::from(balance.held)
}

/// The body of `/trading`, in both directions.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Trading {
    paused: bool,
}

async fn get_trading(State(app): App, request: Request) -> Result<Response, Problem> {
    // Both operators and traders may read this, and neither role includes the other.
    let is_operator = app.access.may(request.headers(), Role::Operate);
    let role = if is_operator { Role::Operate } else { Role::Read };
    app.access.permit(&request, role)?;

    let paused = app.sequencer.inspect(|state| state.is_paused).await?;
    Ok(json(StatusCode::OK, &Trading { paused }))
}

async fn set_trading(State(app): App, request: Request) -> Result<Response, Problem> {
    app.access.permit(&request, Role::Operate)?;
    let trading: Trading = json_body(request).await?;

    app.sequencer.set_paused(trading.paused).await?;
    Ok(json(StatusCode::OK, &trading))
}

/// Responds with the length of the journal and a digest of the state at that point.
async fn get_state(State(app): App, request: Request) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct Body {
        journal: u64,
        digest: String,
    }

    app.access.permit(&request, Role::Operate)?;
    let (journal, bytes) = app
        .sequencer
        .inspect(|state| (state.journal_len, state.market.state()))
        .await?;

    let digest = format!("{:032x}", xxh3_128(&bytes));
    Ok(json(StatusCode::OK, &Body { journal, digest }))
}
