//! Properties of journals that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.
//!
//! Damage to a frame hardly ever gets past its checksum, so [`entries`] and [`snapshot`] put their input into
//! valid frames.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use backends::Result;

use super::{
    Replay,
    frame::{Content, FRAMES_MARKER, SNAPSHOT_MARKER, write_frame},
    setup::{header, read_header},
};
use crate::{Action, Command, Exchange, Kind, Order, Setup, Side, market::Market};

/// A valid header of a few bytes may ask for 2^26 balances. Journals with more traders than this are skipped.
const MAX_TRADERS: u32 = 200;

/// A journal is refused, or gives a sound market. It makes no difference whether it is read in pieces.
pub fn journal(bytes: &[u8]) {
    if read_header(&mut &*bytes).is_ok_and(|setup| setup.traders > MAX_TRADERS) {
        return;
    }

    let at_once = replay(&[bytes]).ok();
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let in_pieces = replay(&[first, second]).ok();

    let states =
        [&at_once, &in_pieces].map(|read| read.as_ref().map(|market| market.as_ref().map(Market::state)));
    assert_eq!(states[0], states[1]);

    if let Some(Some(market)) = at_once {
        assert_sound(market);
    }
}

/// The entries of a frame are refused, or give a sound market.
pub fn entries(bytes: &[u8]) {
    if let Ok(Some(market)) = replay(&[&with_entries(bytes)]) {
        assert_sound(market);
    }
}

/// A snapshot is refused, or gives a sound market.
///
/// `bytes` are the length of the reasons of cancelled orders in one byte, these reasons, and the state.
pub fn snapshot(bytes: &[u8]) {
    if let Some(market) = restore(bytes) {
        assert_sound(market);
    }
}

/// A sound market passes its audit, is the same after a snapshot, and can go on trading.
fn assert_sound(market: Market) {
    assert_eq!(market.exchange().audit(), Ok(()));

    let setup = market.exchange().setup();
    let state = market.state();
    let reasons = market.cancel_reasons();
    let stored = with_snapshot(setup, &state[header(setup).len()..], &reasons);

    let again = replay(&[&stored])
        .ok()
        .flatten()
        .expect("a written snapshot is valid");
    assert_eq!((again.state(), again.cancel_reasons()), (state, reasons));

    let mut exchange = market.into_exchange();
    for side in [Side::Buy, Side::Sell] {
        trade(&mut exchange, side);
    }
    assert_eq!(exchange.audit(), Ok(()));
}

/// Places an order of the first trader that crosses the book of the first symbol.
fn trade(exchange: &mut Exchange, side: Side) {
    let order = Order {
        side,
        kind: Kind::Limit,
        price: if side == Side::Buy {
            exchange.setup().max_price
        } else {
            1
        },
        quantity: 20,
    };

    let command = Command {
        trader: 0,
        number: exchange.last(0).map_or(0, |last| last.number.wrapping_add(1)),
        symbol: 0,
        action: Action::Place(order),
    };
    let _ = exchange.apply(&command, |_| {});
}

/// Reads a journal piece by piece; `None` if it ends within its header or its snapshot.
fn replay(pieces: &[&[u8]]) -> Result<Option<Market>> {
    let mut replay = Replay::default();
    let mut unread = Vec::new();
    for piece in pieces {
        unread.extend_from_slice(piece);
        unread = replay.read(&unread, |_| {})?.to_vec();
    }

    Ok(replay.into_market())
}

fn restore(bytes: &[u8]) -> Option<Market> {
    let (reasons_len, rest) = bytes.split_first()?;
    let (reasons, state) = rest.split_at_checked(usize::from(*reasons_len))?;
    replay(&[&with_snapshot(&setup(), state, reasons)]).ok()?
}

fn with_entries(entries: &[u8]) -> Vec<u8> {
    let mut journal = [&header(&setup()), FRAMES_MARKER].concat();
    write_frame(Content::Entries, entries, &mut journal);
    journal
}

fn with_snapshot(setup: &Setup, state: &[u8], cancel_reasons: &[u8]) -> Vec<u8> {
    let mut journal = [&header(setup), SNAPSHOT_MARKER].concat();
    write_frame(Content::Snapshot, state, &mut journal);
    write_frame(Content::EndOfSnapshot, cancel_reasons, &mut journal);
    journal
}

fn setup() -> Setup {
    Setup {
        traders: 2,
        symbols: vec!["OAK".to_owned()],
        max_price: 200,
        cash: 10_000,
        shares: 100,
    }
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    use super::*;
    use crate::{journal::append_command, wire::Wire};

    const fn limit(side: Side, price: u32, quantity: u32) -> Order {
        Order {
            side,
            kind: Kind::Limit,
            price,
            quantity,
        }
    }

    /// A market with open, filled, replaced, cancelled and refused orders, and the entries of its journal.
    fn traded() -> (Market, Vec<u8>) {
        let mut market = Market::new(setup()).unwrap();
        let mut entries = Vec::new();
        market.set_time(1_000, &mut entries);
        for name in ["ann", "bob"] {
            market.find_or_add_trader(name, &mut entries).unwrap();
        }

        for (trader, id, order) in [
            (0, "a", limit(Side::Buy, 99, 5)),
            (0, "b", limit(Side::Buy, 98, 5)),
            (1, "c", limit(Side::Sell, 99, 2)),
            (1, "d", limit(Side::Sell, 101, 7)),
            (1, "e", limit(Side::Buy, 90, 1)),
        ] {
            market.place(trader, Some(id), 0, order, &mut entries).unwrap();
        }

        market.cancel(0, "b", &mut entries).unwrap();
        market.replace(1, "d", 102, 6, &mut entries).unwrap();
        let too_large = limit(Side::Sell, 101, 1_000);
        market.place(0, None, 0, too_large, &mut entries).unwrap_err();
        (market, entries)
    }

    fn state_without_header(market: &Market) -> Vec<u8> {
        market.state().split_off(header(&setup()).len())
    }

    #[test]
    fn any_journal_is_refused_or_gives_a_sound_market() {
        let mut plain = header(&setup());
        for (trader, side) in [(0, Side::Buy), (1, Side::Sell)] {
            let command = Command {
                trader,
                number: 1,
                symbol: 0,
                action: Action::Place(limit(side, 99, 5 - trader)),
            };
            append_command(&command, &mut plain);
        }

        let (market, entries) = traded();
        let compacted = with_snapshot(&setup(), &state_without_header(&market), &market.cancel_reasons());
        let samples = [plain, with_entries(&entries), compacted];

        assert!(samples.iter().all(|sample| replay(&[sample]).unwrap().is_some()));
        check_mutations(&samples, journal);
    }

    #[test]
    fn any_entries_are_refused_or_give_a_sound_market() {
        let (mut market, mut entries) = traded();
        market.add_symbol("ELM", &mut entries).unwrap();
        market.find_or_add_trader("cy", &mut entries).unwrap();

        let replayed = replay(&[&with_entries(&entries)]).unwrap().unwrap();
        assert_eq!(replayed.state(), market.state());
        check_mutations(&[entries], super::entries);
    }

    #[test]
    fn any_snapshot_is_refused_or_gives_a_sound_market() {
        let (market, _) = traded();
        let reasons = market.cancel_reasons();
        let sample = [vec![reasons.len() as u8], reasons, state_without_header(&market)].concat();

        assert_eq!(restore(&sample).unwrap().state(), market.state());
        check_mutations(&[sample], snapshot);
    }

    #[test]
    fn a_snapshot_with_two_orders_of_one_number_is_refused() {
        let (market, _) = traded();
        let mut order = market.order(0, "b").unwrap().clone();
        let mut valid = Vec::new();
        order.write(&mut valid);

        let mut forged = Vec::new();
        order.number = market.order(0, "a").unwrap().number;
        order.write(&mut forged);

        let mut state = state_without_header(&market);
        let start = state
            .windows(valid.len())
            .position(|bytes| bytes == valid)
            .unwrap();
        state[start..start + valid.len()].copy_from_slice(&forged);
        assert!(replay(&[&with_snapshot(&setup(), &state, &[])]).is_err());
    }
}
