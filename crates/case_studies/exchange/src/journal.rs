//! The journal: every executed command, from which an exchange can be rebuilt.
//!
//! [`begin`] and [`note`] write the commands to wherever the caller keeps them. `JournalFile`, behind the
//! feature `journal`, keeps them in a file, and continues it after a restart.

use backends::{Error, ErrorKind, Result};

use super::{
    engine::{Answer, Command, Exchange, Setup, Trade},
    market::Market,
    order::Side,
    wire::{Unreadable, Wire},
};

mod entry;
#[cfg(feature = "journal")]
mod file;

use entry::{Content, FRAMES, Frame, SNAPSHOT, read_entries, read_frame};
pub(super) use entry::{Entry, read_text, write_text};
#[cfg(feature = "journal")]
pub use file::JournalFile;
#[cfg(feature = "http")]
pub(super) use file::Snapshot;

/// The header of a journal: its name and its version.
const HEAD: &[u8] = b"exchange journal 1\n";

/// An event on an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A trade.
    Trade(Trade),
    /// The answer to a command; it follows the trades that the command caused.
    Answer(Answer),
}

/// Rebuilds an exchange from its journal, which is read in pieces.
///
/// ```
/// use exchange::{Action, Command, Exchange, Kind, Order, Reply, Setup, Side, journal::Replay, journal::begin, journal::note};
///
/// let setup = Setup { traders: 2, symbols: vec!["ACME".into()], highest: 1_000, cash: 10_000, shares: 100 };
/// let mut journal = begin(&setup);
/// let mut exchange = Exchange::new(setup)?;
/// let order = Order { side: Side::Buy, kind: Kind::Limit, price: 99, quantity: 5 };
/// let command = Command { trader: 1, number: 1, symbol: 0, action: Action::Place(order) };
/// if let Reply::New(_) = exchange.apply(&command, |_| {}) {
///     note(&command, &mut journal); // written before the trader gets the answer
/// }
///
/// let mut replay = Replay::default();
/// let rest = replay.read(&journal, |_| {})?;
/// assert!(rest.is_empty());
/// assert_eq!(replay.exchange().unwrap().state(), exchange.state());
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Debug, Default)]
pub struct Replay {
    market: Option<Market>,
    part: Part,
    /// The length of the snapshot.
    snapshot: u64,
}

/// The part of a journal that is being read.
#[derive(Debug, Default)]
enum Part {
    /// Plain commands, with which a journal may begin.
    #[default]
    Commands,
    /// A snapshot, with which it may begin, too: what was read so far.
    Snapshot(Vec<u8>),
    /// Frames, with which every journal ends.
    Frames,
}

/// The beginning of a journal: the header and the setup.
#[must_use]
pub fn begin(setup: &Setup) -> Vec<u8> {
    let mut out = HEAD.to_vec();
    setup.traders.write(&mut out);
    setup.highest.write(&mut out);
    setup.cash.write(&mut out);
    setup.shares.write(&mut out);
    (setup.symbols.len() as u64).write(&mut out);

    for symbol in &setup.symbols {
        write_text(symbol, &mut out);
    }
    out
}

/// Appends an executed command.
#[inline]
pub fn note(command: &Command, journal: &mut Vec<u8>) {
    command.write(journal);
}

impl Event {
    /// Appends the event in its portable binary encoding.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Trade(trade) => trade.write(out),
            Self::Answer(answer) => answer.write(out),
        }
    }
}

impl Replay {
    /// Executes the next commands, and returns the bytes after the last complete record. Calls `tell` for the
    /// same events as the original execution. A journal may begin with a snapshot; it has no record of
    /// earlier events.
    ///
    /// # Errors
    ///
    /// `Corrupt` if the journal cannot be read, or if the exchange refuses to execute a command of the
    /// journal.
    pub fn read<'a>(&mut self, journal: &'a [u8], mut tell: impl FnMut(Event)) -> Result<&'a [u8]> {
        let mut rest = journal;
        let market = match &mut self.market {
            Some(market) => market,
            None => match setup(&mut rest) {
                Ok(setup) => self.market.insert(Market::new(setup)?),
                Err(Unreadable::Short) => return Ok(journal),
                Err(Unreadable::Wrong) => return Err(corrupt("this is not a journal of an exchange")),
            },
        };

        while matches!(self.part, Part::Commands) {
            if let Some(frames) = rest.strip_prefix(FRAMES) {
                rest = frames;
                self.part = Part::Frames;
                break;
            }

            if let Some(snapshot) = rest.strip_prefix(SNAPSHOT) {
                rest = snapshot;
                self.part = Part::Snapshot(Vec::new());
                break;
            }

            let mut next = rest;
            match Command::read(&mut next) {
                Ok(command) => market.replay(Entry::Command(command), &mut tell)?,
                Err(Unreadable::Short) => return Ok(rest),
                Err(Unreadable::Wrong) if [FRAMES, SNAPSHOT].iter().any(|mark| mark.starts_with(rest)) => {
                    return Ok(rest);
                }
                Err(Unreadable::Wrong) => return Err(corrupt("the journal is damaged")),
            }

            rest = next;
        }

        while let Some(Frame {
            content,
            bytes,
            rest: next,
        }) = read_frame(rest)?
        {
            match (&mut self.part, content) {
                (Part::Snapshot(state), Content::Snapshot) => state.extend_from_slice(bytes),
                (Part::Snapshot(state), Content::EndOfSnapshot) => {
                    *market = Market::with_state(market.exchange().setup().clone(), state)?;
                    self.snapshot = state.len() as u64;
                    self.part = Part::Frames;
                }
                (Part::Snapshot(_), _) => return Err(corrupt("the journal is damaged")),
                _ => read_entries(content, bytes, |entry| market.replay(entry, &mut tell))?,
            }

            rest = next;
        }

        Ok(rest)
    }

    /// The exchange as rebuilt so far; `None` until the beginning of the journal was read.
    #[must_use]
    pub const fn exchange(&self) -> Option<&Exchange> {
        match &self.market {
            Some(market) if !matches!(self.part, Part::Snapshot(_)) => Some(market.exchange()),
            _ => None,
        }
    }

    /// The rebuilt exchange, ready for further commands.
    #[must_use]
    pub fn into_exchange(self) -> Option<Exchange> {
        self.into_market().map(Market::into_exchange)
    }

    /// The rebuilt exchange with the names of its traders and the ids of their orders.
    #[must_use]
    pub fn into_market(self) -> Option<Market> {
        let is_partial = matches!(self.part, Part::Snapshot(_));
        self.market.filter(|_| !is_partial)
    }
}

impl Exchange {
    /// The whole state in its portable binary encoding: the balances and the last answer of each trader, and
    /// every order in the order in which they trade. The same commands give the same bytes.
    #[must_use]
    pub fn state(&self) -> Vec<u8> {
        let mut out = begin(self.setup());
        for trader in 0..self.setup().traders {
            self.last(trader).iter().for_each(|answer| answer.write(&mut out));
            let symbols = 0..self.setup().symbols.len() as u32;

            let shares = symbols.map(|symbol| self.accounts().shares(trader, symbol));
            for balance in shares.chain([self.accounts().cash(trader)]) {
                balance.free.write(&mut out);
                balance.held.write(&mut out);
            }
        }

        let books = (0..self.setup().symbols.len() as u32).filter_map(|symbol| self.book(symbol));
        for (name, owner, order) in
            books.flat_map(|book| book.orders(Side::Buy).chain(book.orders(Side::Sell)))
        {
            name.write(&mut out);
            for number in [owner, order.price, order.left, order.whole] {
                number.write(&mut out);
            }
        }

        out
    }
}

fn setup(from: &mut &[u8]) -> Result<Setup, Unreadable> {
    let common = from.len().min(HEAD.len());
    if from[..common] != HEAD[..common] {
        return Err(Unreadable::Wrong);
    }

    *from = from.get(HEAD.len()..).ok_or(Unreadable::Short)?;
    let traders = u32::read(from)?;
    let highest = u32::read(from)?;
    let cash = u64::read(from)?;
    let shares = u64::read(from)?;
    let symbols = (0..u64::read(from)?).map(|_| read_text(from).map(str::to_owned));

    Ok(Setup {
        symbols: symbols.collect::<Result<_, _>>()?,
        traders,
        highest,
        cash,
        shares,
    })
}

pub(super) fn corrupt(text: &str) -> Error {
    Error::new(ErrorKind::Corrupt, "memory", "replay", text)
}
