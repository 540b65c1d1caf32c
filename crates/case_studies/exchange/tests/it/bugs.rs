//! Known bugs of matching engines, one test each.

use Side::{Buy, Sell};
use exchange::{Book, Kind, Placed, Refusal, Side};

use super::{order, place, rest};

#[test]
fn a_maker_that_is_partly_filled_keeps_its_place() {
    let mut book = Book::new(1_000);
    let first = rest(&mut book, 1, Sell, 100, 10);
    rest(&mut book, 2, Sell, 100, 10);
    place(&mut book, 3, order(Buy, Kind::Market, 0, 4)).0.unwrap();

    let left: Vec<_> = book
        .orders(Sell)
        .map(|(id, owner, order)| (id == first, owner, order.remaining))
        .collect();
    assert_eq!(left, [(true, 1, 6), (false, 2, 10)]);
}

#[test]
fn a_trade_has_the_price_of_the_one_that_rested() {
    let mut book = Book::new(1_000);
    rest(&mut book, 1, Sell, 100, 10);
    assert_eq!(
        place(&mut book, 2, order(Buy, Kind::Limit, 105, 10)).1,
        [(100, 10)]
    );
    rest(&mut book, 1, Buy, 90, 10);
    assert_eq!(
        place(&mut book, 2, order(Sell, Kind::Limit, 85, 10)).1,
        [(90, 10)]
    );
}

#[test]
fn fill_or_kill_that_cannot_be_filled_trades_nothing() {
    let mut book = Book::new(1_000);
    rest(&mut book, 1, Sell, 100, 5);
    rest(&mut book, 2, Sell, 101, 5);

    // The third price is beyond the limit, and the owner's own order does not count.
    rest(&mut book, 3, Sell, 102, 5);
    rest(&mut book, 9, Sell, 101, 5);
    let before: Vec<_> = book.orders(Sell).collect();
    let killed = place(&mut book, 9, order(Buy, Kind::FillOrKill, 101, 11));
    assert_eq!(killed, (Err(Refusal::NotFillable), vec![]));
    assert_eq!(book.orders(Sell).collect::<Vec<_>>(), before);

    let filled = place(&mut book, 9, order(Buy, Kind::FillOrKill, 101, 10));
    assert_eq!(filled.1, [(100, 5), (101, 5)]);
}

#[test]
fn a_marketable_limit_stops_at_its_limit() {
    let mut book = Book::new(1_000);
    for price in 100..105 {
        rest(&mut book, 1, Sell, price, 5);
    }

    let (placed, trades) = place(&mut book, 2, order(Buy, Kind::Limit, 102, 100));
    assert_eq!(trades, [(100, 5), (101, 5), (102, 5)]);

    // The remainder is now the best bid.
    assert!(placed.unwrap().resting.is_some());
    assert_eq!((book.best(Buy), book.best(Sell)), (Some(102), Some(103)));
}

#[test]
fn a_replaced_order_trades_and_leaves_no_crossed_book() {
    let mut book = Book::new(1_000);
    rest(&mut book, 1, Sell, 100, 5);
    let bid = rest(&mut book, 2, Buy, 90, 8);
    let placed = book.replace(2, bid, 101, 8, |_| {}).unwrap();

    assert_eq!(
        placed,
        Placed {
            filled: 5,
            value: 500,
            resting: Some(bid)
        }
    );

    assert_eq!((book.best(Buy), book.best(Sell)), (Some(101), None));
}

#[test]
fn a_replaced_order_counts_what_it_has_traded() {
    let mut book = Book::new(1_000);
    let bid = rest(&mut book, 1, Buy, 90, 100);
    place(&mut book, 2, order(Sell, Kind::Market, 0, 40)).0.unwrap();

    // The new total is 80, of which 40 have traded.
    book.replace(1, bid, 90, 80, |_| {}).unwrap();
    assert_eq!(book.order(1, bid).unwrap().remaining, 40);
    assert_eq!(book.replace(1, bid, 95, 30, |_| {}).unwrap(), Placed::default());
    assert_eq!((book.order(1, bid), book.best(Buy)), (None, None));
}

#[test]
fn only_a_smaller_quantity_keeps_the_place_in_the_queue() {
    let owners = |book: &Book| book.orders(Buy).map(|(_, owner, _)| owner).collect::<Vec<_>>();
    let mut book = Book::new(1_000);
    let first = rest(&mut book, 1, Buy, 90, 10);
    rest(&mut book, 2, Buy, 90, 10);
    book.replace(1, first, 90, 5, |_| {}).unwrap();
    assert_eq!(owners(&book), [1, 2]);
    book.replace(1, first, 90, 6, |_| {}).unwrap();
    assert_eq!(owners(&book), [2, 1]);
}

#[test]
fn nothing_of_an_immediate_order_rests() {
    let mut book = Book::new(1_000);
    rest(&mut book, 1, Sell, 100, 5);

    for kind in [Kind::ImmediateOrCancel, Kind::Market] {
        let placed = place(&mut book, 2, order(Buy, kind, 100, 8)).0.unwrap();
        assert_eq!(placed.resting, None);
        assert_eq!((book.best(Buy), book.best(Sell)), (None, None));
    }
}

#[test]
fn the_name_of_an_order_that_is_gone_names_no_other() {
    let mut book = Book::new(1_000);
    let gone = rest(&mut book, 1, Buy, 90, 10);
    assert_eq!(book.cancel(1, gone).map(|order| order.remaining), Some(10));

    // This order reuses the slot.
    let next = rest(&mut book, 1, Buy, 91, 10);
    assert!(gone != next && book.cancel(1, gone).is_none());
    assert_eq!(book.replace(1, gone, 92, 1, |_| {}), Err(Refusal::Unknown));
    place(&mut book, 2, order(Sell, Kind::Market, 0, 10)).0.unwrap();
    assert!(book.cancel(1, next).is_none());

    // Other owners cannot cancel an order.
    let own = rest(&mut book, 1, Buy, 90, 10);
    assert!(book.cancel(2, own).is_none() && book.cancel(1, own).is_some());
}

#[test]
fn the_next_price_is_the_best_once_a_price_is_empty() {
    let mut book = Book::new(1 << 20);
    let orders = [500, 900_000, 501].map(|price| rest(&mut book, 1, Sell, price, 1));
    book.cancel(1, orders[0]).unwrap();
    assert_eq!(book.best(Sell), Some(501));
    place(&mut book, 2, order(Buy, Kind::Market, 0, 1)).0.unwrap();
    assert_eq!(book.best(Sell), Some(900_000));
    book.cancel(1, orders[1]).unwrap();
    assert_eq!(book.best(Sell), None);
    assert_eq!(
        place(&mut book, 2, order(Buy, Kind::Market, 0, 1)),
        (Ok(Placed::default()), vec![])
    );
}

#[test]
fn orders_of_one_trader_do_not_match() {
    let mut book = Book::new(1_000);
    rest(&mut book, 1, Sell, 100, 5);
    rest(&mut book, 2, Sell, 100, 5);

    // The older order of the same owner leaves the book, and the new one continues.
    let (placed, trades) = place(&mut book, 1, order(Buy, Kind::Limit, 100, 8));
    assert_eq!(trades, [(100, 5)]);
    assert!(placed.unwrap().resting.is_some() && book.best(Sell).is_none());
}

#[test]
fn a_post_only_order_never_trades_first() {
    let mut book = Book::new(1_000);
    rest(&mut book, 1, Sell, 100, 5);
    assert_eq!(
        place(&mut book, 2, order(Buy, Kind::PostOnly, 100, 5)),
        (Err(Refusal::WouldTrade), vec![])
    );

    let bid = place(&mut book, 2, order(Buy, Kind::PostOnly, 99, 5))
        .0
        .unwrap()
        .resting
        .unwrap();

    // The same holds for a replacement, which leaves the order unchanged.
    assert_eq!(book.replace(2, bid, 100, 5, |_| {}), Err(Refusal::WouldTrade));
    assert_eq!(
        book.order(2, bid).map(|order| (order.price, order.remaining)),
        Some((99, 5))
    );
}

#[test]
fn what_is_no_order_is_refused() {
    let mut book = Book::new(1_000);
    for (price, quantity, why) in [
        (0, 1, Refusal::Price),
        (1_001, 1, Refusal::Price),
        (5, 0, Refusal::Quantity),
    ] {
        for side in [Buy, Sell] {
            assert_eq!(
                place(&mut book, 1, order(side, Kind::Limit, price, quantity)).0,
                Err(why)
            );
        }
    }

    let bid = rest(&mut book, 1, Buy, 1_000, u32::MAX);
    assert_eq!(book.replace(1, bid, 0, 1, |_| {}), Err(Refusal::Price));
    assert_eq!(book.replace(1, bid, 5, 0, |_| {}), Err(Refusal::Quantity));
    assert_eq!(
        place(&mut book, 2, order(Sell, Kind::Limit, 1, u32::MAX)).1,
        [(1_000, u32::MAX)]
    );
}
