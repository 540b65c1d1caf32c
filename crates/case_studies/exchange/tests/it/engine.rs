//! The matching engine and its journal.

use std::assert_matches;

use backends::ErrorKind;
use exchange::{
    Action, Command, Exchange, Kind, Order, OrderId, Outcome, Refusal, Reply, Setup, Side,
    journal::{Event, Replay, append_command, header},
};
use testkit::SplitMix64;

pub(super) fn setup(traders: u32) -> Setup {
    let symbols = ["ACME", "GLOBEX", "INITECH"].map(String::from).to_vec();
    // Balances are low, so that many orders cannot be paid for.
    Setup {
        traders,
        symbols,
        max_price: 2_000,
        cash: 400_000,
        shares: 300,
    }
}

/// A random action, often an invalid one.
pub(super) fn action(random: &mut SplitMix64, known: &[OrderId]) -> Action {
    let price = 980 + random.below(41) as u32;
    let quantity = random.below(60) as u32;

    let order = known.get(random.below(64) as usize).copied();
    match (random.below(10), order) {
        (0..2, Some(order)) => Action::Cancel(order),
        (2..4, Some(order)) => Action::Replace {
            order,
            price,
            quantity,
        },
        _ => {
            let side = random.of(&[Side::Buy, Side::Sell]);
            let kind = random.of(Kind::ALL);

            Action::Place(Order {
                side,
                kind,
                price,
                quantity,
            })
        }
    }
}

#[test]
fn cash_and_shares_are_conserved_and_the_journal_gives_the_same_bytes() {
    let setup = setup(20);
    let mut journal = header(&setup);
    let mut exchange = Exchange::new(setup).unwrap();
    let mut random = SplitMix64(11);
    let mut events = Vec::new();
    let mut known = vec![Vec::new(); 20];

    let mut refused = [0; Refusal::ALL.len()];
    for _ in 0..20_000 {
        let trader = random.below(20) as u32;
        let number = exchange.last(trader).unwrap().number + 1;
        let known = &mut known[trader as usize];

        // Some commands name an unknown symbol.
        let command = Command {
            trader,
            number,
            symbol: random.below(31) as u32 / 10,
            action: action(&mut random, known),
        };

        let reply = exchange.apply(&command, |trade| Event::Trade(trade).write(&mut events));
        let Reply::New(response) = reply else {
            panic!("{command:?}: {reply:?}")
        };

        Event::Response(response).write(&mut events);
        append_command(&command, &mut journal);

        match response.outcome {
            Outcome::Placed(placed) => known.extend(placed.resting),
            Outcome::Refused(refusal) => refused[refusal as usize] += 1,
            Outcome::Cancelled(_) => {}
        }

        known.drain(..known.len().saturating_sub(40));
        if number.is_multiple_of(50) {
            exchange.audit().unwrap();
        }
    }

    exchange.audit().unwrap();

    for refusal in [
        Refusal::Symbol,
        Refusal::Quantity,
        Refusal::Funds,
        Refusal::WouldTrade,
        Refusal::NotFillable,
        Refusal::Unknown,
    ] {
        assert!(refused[refusal as usize] > 0, "{refusal}");
    }

    // The pieces end at arbitrary bytes.
    let mut replay = Replay::default();
    let mut again = Vec::new();

    let mut rest = Vec::new();
    for piece in journal.chunks(1_000) {
        rest.extend_from_slice(piece);
        let left = replay.read(&rest, |event| event.write(&mut again)).unwrap().len();
        rest.drain(..rest.len() - left);
    }

    assert!(rest.is_empty());
    assert!(events == again, "the events are others");
    assert!(
        exchange.state() == replay.exchange().unwrap().state(),
        "the state is another"
    );
}

#[test]
fn each_number_is_carried_out_once_and_answered_alike() {
    let mut exchange = Exchange::new(setup(2)).unwrap();
    let order = Order {
        side: Side::Buy,
        kind: Kind::Limit,
        price: 1_000,
        quantity: 10,
    };

    let say = |number, action| Command {
        trader: 1,
        number,
        symbol: 0,
        action,
    };

    let first = say(1, Action::Place(order));
    let Reply::New(response) = exchange.apply(&first, |_| {}) else {
        panic!("it is new")
    };

    assert_eq!((response.cash.free, response.cash.held), (390_000, 10_000));
    // The same command, a `Resume`, and another order with the same number.
    for again in [
        first,
        say(0, Action::Resume),
        say(
            1,
            Action::Place(Order {
                quantity: 99,
                ..order
            }),
        ),
    ] {
        assert_eq!(exchange.apply(&again, |_| {}), Reply::Known(response));
    }

    let Reply::Known(early) = exchange.apply(&say(3, Action::Place(order)), |_| {}) else {
        panic!("2 is missing")
    };

    assert_eq!(early.outcome, Outcome::Refused(Refusal::Number));
    assert_matches!(
        exchange.apply(&say(2, Action::Place(order)), |_| {}),
        Reply::New(_)
    );
    assert_eq!(exchange.apply(&first, |_| {}), Reply::Stale);
    assert_eq!(exchange.accounts().cash(1).held, 20_000);

    let stranger = Command { trader: 2, ..first };
    let Reply::Known(response) = exchange.apply(&stranger, |_| {}) else {
        panic!("there are two")
    };

    assert_eq!(response.outcome, Outcome::Refused(Refusal::Trader));
    exchange.audit().unwrap();
}

#[test]
fn a_trader_cannot_spend_more_than_the_balance() {
    let mut exchange = Exchange::new(Setup {
        cash: 1_000,
        shares: 10,
        ..setup(3)
    })
    .unwrap();

    let mut numbers = [0; 3];
    let mut say = |trader: u32, side, kind, price, quantity| {
        numbers[trader as usize] += 1;

        let action = Action::Place(Order {
            side,
            kind,
            price,
            quantity,
        });

        let command = Command {
            trader,
            number: numbers[trader as usize],
            symbol: 0,
            action,
        };

        match exchange.apply(&command, |_| {}) {
            Reply::New(response) => response.outcome,
            reply => panic!("{reply:?}"),
        }
    };

    let funds = Outcome::Refused(Refusal::Funds);
    assert_eq!(say(0, Side::Sell, Kind::Limit, 100, 11), funds);
    assert_matches!(say(0, Side::Sell, Kind::Limit, 100, 10), Outcome::Placed(_));

    // All shares are held back for the resting order.
    assert_eq!(say(0, Side::Sell, Kind::Limit, 101, 1), funds);
    assert_matches!(say(1, Side::Buy, Kind::Limit, 50, 10), Outcome::Placed(_));
    assert_eq!(say(1, Side::Buy, Kind::Market, 0, 6), funds);
    assert_matches!(say(1, Side::Buy, Kind::Market, 0, 5), Outcome::Placed(placed) if placed.value == 500);
    exchange.audit().unwrap();
}

#[test]
fn what_makes_no_exchange_or_no_journal_is_refused() {
    let good = setup(2);
    for setup in [
        Setup {
            traders: 0,
            ..good.clone()
        },
        Setup {
            symbols: vec![],
            ..good.clone()
        },
        Setup {
            symbols: vec!["A".into(), "A".into()],
            ..good.clone()
        },
        Setup {
            symbols: vec!["A.B".into()],
            ..good.clone()
        },
        Setup {
            max_price: 0,
            ..good.clone()
        },
        Setup {
            cash: u64::MAX,
            ..good.clone()
        },
    ] {
        assert_eq!(
            Exchange::new(setup.clone()).unwrap_err().kind(),
            ErrorKind::Invalid,
            "{setup:?}"
        );
    }

    let read = |journal: &[u8]| {
        Replay::default()
            .read(journal, |_| {})
            .map_err(|error| error.kind())
            .map(<[u8]>::len)
    };

    assert_eq!(read(b"exchange jour"), Ok(13));
    assert_eq!(read(b"another journal"), Err(ErrorKind::Corrupt));

    let mut journal = header(&good);
    let order = Order {
        side: Side::Buy,
        kind: Kind::Limit,
        price: 1_000,
        quantity: 10,
    };

    // The first command of the trader is missing.
    append_command(
        &Command {
            trader: 1,
            number: 2,
            symbol: 0,
            action: Action::Place(order),
        },
        &mut journal,
    );

    assert_eq!(read(&journal), Err(ErrorKind::Corrupt));
}
