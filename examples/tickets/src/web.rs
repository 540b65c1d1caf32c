//! The interface over HTTP. `?` turns the error of a pattern into a response with a fitting status.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    response::{ErrorResponse, Result},
    routing::get,
};
use cache::SimpleCache;
use cqrs::View;
use rate_limiter::SharedLimiter;
use saga::SagaOutcome;
use tokio::time::timeout;

use crate::{
    concert::{CONCERTS, SEATS, Sold},
    sale::{Sale, Sales, order_id},
};

/// How long a customer waits for an order before being told to retry.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

struct App {
    sales: Sales,
    limiter: SharedLimiter,
    sold: View<Sold>,
    /// The page of each concert.
    pages: SimpleCache<String, String>,
}

pub(crate) fn router(sales: Sales, limiter: SharedLimiter, sold: View<Sold>) -> Router {
    let pages = SimpleCache::builder()
        .time_to_live(Duration::from_secs(1))
        .build();

    Router::new()
        .route("/{concert}", get(show_concert))
        .route(
            "/{concert}/{customer}/{number}",
            get(check_ticket).put(buy_ticket),
        )
        .with_state(Arc::new(App {
            sales,
            limiter,
            sold,
            pages,
        }))
}

/// Says how many seats are left. The response may be a second old.
async fn show_concert(State(app): State<Arc<App>>, Path(concert): Path<String>) -> Result<String> {
    if !CONCERTS.contains(&concert.as_str()) {
        return Err(reply(StatusCode::NOT_FOUND, "no such concert"));
    }

    let render = async {
        let sold = app.sold.read(|sold| sold.seats(&concert));
        format!("{} seats left\n", SEATS - sold)
    };
    Ok(app.pages.get_or_insert_with(&concert, render).await)
}

/// Sells a seat. A customer who repeats the request gets the same response, and pays once.
async fn buy_ticket(
    State(app): State<Arc<App>>,
    Path([concert, customer, number]): Path<[String; 3]>,
) -> Result<String> {
    let Some(order) = order_id(&concert, &customer, &number) else {
        return Err(reply(
            StatusCode::NOT_FOUND,
            "no such concert, or a customer with a dot",
        ));
    };

    if !app.limiter.allow(&customer).await? {
        return Err(reply(
            StatusCode::TOO_MANY_REQUESTS,
            "too many orders, try again later",
        ));
    }

    let sale = Sale {
        order: order.clone(),
        concert,
        customer,
        // The first step sets it.
        seat: 0,
    };

    // After the timeout, the saga continues in the background.
    let Ok(outcome) = timeout(ORDER_TIMEOUT, app.sales.execute_or_join(order, sale)).await else {
        return Err(reply(
            StatusCode::ACCEPTED,
            "the order is still in progress, ask again",
        ));
    };

    match outcome? {
        SagaOutcome::Completed(sale) => Ok(format!("seat {}\n", sale.seat)),
        SagaOutcome::Undone { cause, .. } => Err(reply(StatusCode::CONFLICT, cause.reason())),
        SagaOutcome::Parked { why, .. } => Err(reply(StatusCode::ACCEPTED, &why)),
    }
}

/// Checks a ticket at the door.
async fn check_ticket(
    State(app): State<Arc<App>>,
    Path([concert, customer, number]): Path<[String; 3]>,
) -> Result<String> {
    let Some(order) = order_id(&concert, &customer, &number) else {
        return Err(reply(StatusCode::NOT_FOUND, "no such ticket"));
    };

    // A Bloom filter turns away most forged tickets without a request to the storage.
    if !app.sold.read(|sold| sold.may_have_ticket(&order)) {
        return Err(reply(StatusCode::NOT_FOUND, "no such ticket"));
    }

    // A filter may be wrong when it says yes, so the events decide.
    let concert = app.sales.services().concerts.current(&concert).await?.state;
    match concert.ticket(&order) {
        Some(seat) => Ok(format!("seat {seat}\n")),
        None => Err(reply(StatusCode::NOT_FOUND, "no such ticket")),
    }
}

fn reply(status: StatusCode, text: &str) -> ErrorResponse {
    (status, format!("{text}\n")).into()
}
