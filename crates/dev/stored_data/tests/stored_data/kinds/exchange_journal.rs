//! The journal of an exchange, whose replay has to produce the same trades, accounts and books.

use exchange::{
    Action, Command, Exchange, Kind as OrderKind, Order, OrderId, Outcome, Reply, Setup, Side,
    journal::{self, Event, Replay},
};
use testkit::SplitMix64;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

const FILE: &str = "exchange.journal";
const TRADERS: u32 = 5;
const COMMANDS: u32 = 400;

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("exchange_journal", "fb60be5", &[Medium::Files], check).written_by(write)]
}

async fn write(location: &Location) -> Result {
    let setup = Setup {
        traders: TRADERS,
        symbols: vec!["ACME".to_owned(), "OAK-2".to_owned()],
        max_price: 1_000,
        cash: 100_000,
        shares: 500,
    };
    let mut bytes = journal::header(&setup);
    let mut exchange = Exchange::new(setup)?;

    let mut random = SplitMix64(7);
    let mut resting = Vec::new();
    for index in 0..COMMANDS {
        let mut command = random_command(index, &mut random);

        // A random id names no order, so use a real one if the trader has one.
        if let Action::Cancel(order) | Action::Replace { order, .. } = &mut command.action
            && let Some(own) = resting
                .iter()
                .rposition(|(trader, _, _)| *trader == command.trader)
        {
            (_, command.symbol, *order) = resting.remove(own);
        }

        let Reply::New(answer) = exchange.apply(&command, |_| {}) else {
            panic!("{command:?} was taken for a repetition");
        };
        if let Outcome::Placed(placed) = answer.outcome {
            resting.extend(placed.resting.map(|id| (command.trader, command.symbol, id)));
        }
        journal::append_command(&command, &mut bytes);
    }
    location.write(FILE, bytes)
}

/// Returns a command of any kind. The traders take turns.
fn random_command(index: u32, random: &mut SplitMix64) -> Command {
    let mut below = |end: u32| u32::try_from(random.below(end.into())).unwrap();
    let (price, quantity) = (90 + below(21), below(40));
    let order = OrderId(below(u32::MAX).into());

    let action = match below(10) {
        0 => Action::Cancel(order),
        1 => Action::Replace {
            order,
            price,
            quantity,
        },
        _ => Action::Place(Order {
            side: if below(2) == 0 { Side::Buy } else { Side::Sell },
            // Most orders are of the first kind, which rests in the book.
            kind: OrderKind::ALL[below(10).saturating_sub(5) as usize],
            price,
            quantity,
        }),
    };

    Command {
        trader: index % TRADERS,
        number: u64::from(index / TRADERS) + 1,
        symbol: below(2),
        action,
    }
}

async fn check(location: &Location) -> Result {
    let bytes = location.read(FILE)?;
    let mut replay = Replay::default();
    let (mut trades, mut refused) = (Vec::new(), 0);
    let rest = replay.read(&bytes, |event| match event {
        Event::Trade(trade) => trades.push(trade),
        Event::Response(answer) => refused += u64::from(matches!(answer.outcome, Outcome::Refused(_))),
    })?;
    assert_eq!(rest.len(), 0, "bytes at the end of the journal were not read");

    let exchange = replay.into_exchange().ok_or("the journal has no header")?;
    assert_eq!(exchange.audit(), Ok(()));

    let symbols = &exchange.setup().symbols;
    let mut lines = vec![format!("{} trades, {refused} refused, {symbols:?}", trades.len())];
    for trade in trades {
        let side = if trade.side == Side::Buy { "buys" } else { "sells" };
        let (quantity, symbol, price) = (trade.quantity, trade.symbol, trade.price);
        lines.push(format!(
            "{side} {quantity} of {symbol} at {price} from {:x}",
            trade.order.0
        ));
    }
    lines.extend((0..TRADERS).map(|trader| describe_trader(&exchange, trader)));
    for symbol in [0, 1] {
        lines.extend([Side::Buy, Side::Sell].map(|side| describe_book(&exchange, symbol, side)));
    }
    location.assert_recorded("exchange", &lines)
}

fn describe_trader(exchange: &Exchange, trader: u32) -> String {
    let cash = exchange.accounts().cash(trader);
    let shares = [0, 1].map(|symbol| {
        let shares = exchange.accounts().shares(trader, symbol);
        (shares.free, shares.held)
    });
    let last = exchange.last(trader).map(|answer| answer.number);
    format!(
        "{trader} has {} {} {shares:?} after {last:?}",
        cash.free, cash.held
    )
}

fn describe_book(exchange: &Exchange, symbol: u32, side: Side) -> String {
    let orders = exchange
        .book(symbol)
        .unwrap()
        .orders(side)
        .map(|(id, owner, order)| {
            format!(
                "{:x} of {owner}: {} of {} at {}",
                id.0, order.remaining, order.quantity, order.price
            )
        });
    orders.collect::<Vec<_>>().join("; ")
}
