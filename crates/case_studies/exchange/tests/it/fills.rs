use std::{collections::HashMap, env};

use exchange::{Book, Kind, MatchEvent, Order, OrderId, Side};
use testkit::SplitMix64;

use super::reference::{Fill, Reference};

/// The number of orders to compare. For the long test, set `EXCHANGE_ORDERS=10000000` and use `--release`.
fn orders() -> u64 {
    env::var("EXCHANGE_ORDERS").map_or(60_000, |orders| orders.parse().unwrap())
}

const OWNERS: u64 = 40;
/// The number of recent orders that may be replaced or cancelled.
const KNOWN: usize = 4_096;

/// A placed order, with its id in the reference and in the book.
#[derive(Clone, Copy)]
struct Known {
    name: u64,
    owner: u32,
    id: OrderId,
}

#[test]
fn every_fill_is_that_of_the_reference_book() {
    let mut book = Book::new(1 << 20);
    let mut reference = Reference::default();
    let mut random = SplitMix64(2026);
    let mut known = vec![None::<Known>; KNOWN];
    let mut names = HashMap::new();
    let mut middle = 500_000_i64;

    let mut trades = 0_u64;
    for name in 0..orders() {
        // The market moves, sometimes by a lot.
        middle += random.below(7) as i64 - 3 + if random.below(50_000) == 0 { 5_000 } else { 0 };
        middle = middle.clamp(10_000, 1_000_000);
        let owner = random.below(OWNERS) as u32;
        let side = random.of(&[Side::Buy, Side::Sell]);
        let away = (random.below(60) * random.below(60) / 40) as i64 - 12;

        let price = if side == Side::Buy {
            middle - away
        } else {
            middle + away
        } as u32;

        let quantity = 1 + random.below(100) as u32;
        let pick = known[random.below(KNOWN as u64) as usize];

        let mut fills = Vec::new();
        let mut hear = |event| {
            let (order, price, quantity) = match event {
                MatchEvent::Trade {
                    order,
                    price,
                    quantity,
                    ..
                } => (order, price, quantity),
                MatchEvent::SelfTrade { order, price, .. } => (order, price, 0),
            };

            fills.push((names[&order], price, quantity));
        };

        let (expected, placed, who): (Option<Vec<Fill>>, _, _) = match (random.below(100), pick) {
            (0..30, Some(Known { name, owner, id })) => {
                assert_eq!(
                    book.cancel(owner, id).map(|order| order.remaining),
                    reference.cancel(name)
                );
                continue;
            }
            (30..38, Some(pick)) => {
                let expected = reference.replace(pick.name, price, quantity);
                (
                    expected,
                    book.replace(pick.owner, pick.id, price, quantity, &mut hear),
                    pick,
                )
            }
            (kind, _) => {
                let kind = match kind {
                    38..45 => Kind::PostOnly,
                    45..50 => Kind::ImmediateOrCancel,
                    50..55 => Kind::FillOrKill,
                    55..60 => Kind::Market,
                    _ => Kind::Limit,
                };

                let order = Order {
                    side,
                    kind,
                    price,
                    quantity,
                };

                let placed = book.place(owner, order, &mut hear);
                (
                    reference.place(name, owner, order),
                    placed,
                    Known {
                        name,
                        owner,
                        id: OrderId(0),
                    },
                )
            }
        };

        assert_eq!(
            placed.is_ok().then_some(&fills),
            expected.as_ref(),
            "order {name}"
        );

        trades += fills.len() as u64;
        if let Some(id) = placed.ok().and_then(|placed| placed.resting) {
            names.insert(id, who.name);
            known[who.name as usize % KNOWN] = Some(Known { id, ..who });
        }

        if name % 10_000 == 9_999 {
            same(&book, &reference);
            // Drop the ids of orders that are gone.
            let resting = [Side::Buy, Side::Sell]
                .into_iter()
                .flat_map(|side| book.orders(side));
            names = resting.map(|(id, ..)| (id, names[&id])).collect();
        }
    }

    same(&book, &reference);
    assert!(trades > orders() / 5, "{trades} fills");
}

#[track_caller]
fn same(book: &Book, reference: &Reference) {
    for side in [Side::Buy, Side::Sell] {
        let ours = book
            .orders(side)
            .map(|(_, owner, order)| (owner, order.price, order.remaining));
        assert!(ours.eq(reference.side(side)), "{side:?}");

        let mut depth: Vec<(u32, u64)> = Vec::new();
        for (_, price, remaining) in reference.side(side) {
            match depth.last_mut().filter(|level| level.0 == price) {
                Some(level) => level.1 += u64::from(remaining),
                None => depth.push((price, remaining.into())),
            }
        }

        assert!(book.depth(side).eq(depth), "{side:?}");
    }
}
