//! The exchange: its books against a simple reference book, known bugs of matching engines, and the gateway.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod bugs;
mod engine;
mod fills;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "journal")]
mod journal;
mod reference;
mod way;

use exchange::{Book, Kind, MatchEvent, Order, OrderId, Placed, Refusal, Side};

fn order(side: Side, kind: Kind, price: u32, quantity: u32) -> Order {
    Order {
        side,
        kind,
        price,
        quantity,
    }
}

/// Places an order; also returns its trades as price and quantity.
fn place(book: &mut Book, owner: u32, order: Order) -> (Result<Placed, Refusal>, Vec<(u32, u32)>) {
    let mut trades = Vec::new();
    let placed = book.place(owner, order, |event| {
        if let MatchEvent::Trade { price, quantity, .. } = event {
            trades.push((price, quantity));
        }
    });
    (placed, trades)
}

/// Places an order that must rest.
#[track_caller]
fn rest(book: &mut Book, owner: u32, side: Side, price: u32, quantity: u32) -> OrderId {
    place(book, owner, order(side, Kind::Limit, price, quantity))
        .0
        .unwrap()
        .resting
        .unwrap()
}
