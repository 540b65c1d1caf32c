//! The journal: every executed command, from which an exchange can be rebuilt.
//!
//! [`header`] and [`append_command`] write the commands to wherever the caller keeps them, and [`Replay`]
//! reads them. `JournalFile`, behind the feature `journal`, keeps them in a file, and continues it after a
//! restart.
//!
//! A journal has three parts:
//!
//! 1. the header, with the [`Setup`](crate::Setup) of the exchange;
//! 2. plain commands, or a snapshot of the state, or nothing;
//! 3. in a file: frames, each with a checksum and the commands that were written at once.

use backends::Result;

use crate::{
    command::Command,
    engine::Exchange,
    market::Market,
    order::Side,
    wire::{DecodeError, Wire},
};

pub(crate) mod entry;
#[cfg(feature = "journal")]
pub(crate) mod file;
pub(crate) mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub(crate) mod setup;

use entry::Entry;
pub use entry::Event;
#[cfg(feature = "journal")]
pub use file::JournalFile;
use frame::{Content, FRAMES_MARKER, SNAPSHOT_MARKER, corrupt, read_entries, read_frame};
pub use setup::header;
use setup::read_header;

/// Rebuilds an exchange from its journal, which is read in pieces.
///
/// ```
/// use exchange::{Action, Command, Exchange, Kind, Order, Reply, Setup, Side};
/// use exchange::journal::{Replay, append_command, header};
///
/// let setup = Setup { traders: 2, symbols: vec!["ACME".into()], max_price: 1_000, cash: 10_000, shares: 100 };
/// let mut journal = header(&setup);
/// let mut exchange = Exchange::new(setup)?;
/// let order = Order { side: Side::Buy, kind: Kind::Limit, price: 99, quantity: 5 };
/// let command = Command { trader: 1, number: 1, symbol: 0, action: Action::Place(order) };
/// if let Reply::New(_) = exchange.apply(&command, |_| {}) {
///     append_command(&command, &mut journal); // written before the trader gets the response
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
    /// The length in bytes of the state in the snapshot; 0 without one.
    snapshot_len: u64,
}

/// The part of a journal that is being read.
#[derive(Debug, Default)]
enum Part {
    /// Plain commands, with which a journal may begin.
    #[default]
    Commands,
    /// A snapshot, with which a journal may begin instead. It holds the bytes of the state that were read so
    /// far.
    Snapshot(Vec<u8>),
    /// Frames, with which every journal ends.
    Frames,
}

/// Appends an executed command.
#[inline]
pub fn append_command(command: &Command, journal: &mut Vec<u8>) {
    command.write(journal);
}

impl Replay {
    /// Executes the next commands, and returns the bytes after the last complete record. Calls `on_event` for
    /// the same events as the original execution. A journal may begin with a snapshot; it has no record of
    /// earlier events.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](backends::ErrorKind::Corrupt) if the journal cannot be read, or if the exchange refuses to
    /// execute a command of the journal.
    pub fn read<'a>(&mut self, journal: &'a [u8], mut on_event: impl FnMut(Event)) -> Result<&'a [u8]> {
        let mut rest = journal;
        // The first call reads the header. A market is an exchange with the names of its traders and the ids
        // of their orders.
        let market = match &mut self.market {
            Some(market) => market,
            None => match read_header(&mut rest) {
                Ok(setup) => self.market.insert(Market::new(setup)?),
                Err(DecodeError::Truncated) => return Ok(journal),
                Err(DecodeError::Malformed) => {
                    return Err(corrupt(
                        "the data is not a journal of an exchange: its header is invalid",
                    ));
                }
            },
        };

        // Plain commands follow the header, until a marker begins a snapshot or the frames.
        if matches!(self.part, Part::Commands) {
            match replay_plain_commands(market, &mut rest, &mut on_event)? {
                Some(next_part) => self.part = next_part,
                None => return Ok(rest),
            }
        }

        // A snapshot is collected from its frames, and replaces the market at its end. All other frames have
        // entries, which are executed.
        while let Some(frame) = read_frame(rest)? {
            match (&mut self.part, frame.content) {
                (Part::Snapshot(state), Content::Snapshot) => state.extend_from_slice(frame.bytes),
                (Part::Snapshot(state), Content::EndOfSnapshot) => {
                    *market = Market::with_state(market.exchange().setup().clone(), state)?;
                    // The last frame of a snapshot says why orders were cancelled.
                    market.read_cancel_reasons(frame.bytes)?;
                    self.snapshot_len = state.len() as u64;
                    self.part = Part::Frames;
                }
                (Part::Snapshot(_), _) => return Err(corrupt("the journal is corrupt")),
                _ => read_entries(&frame, |entry| market.replay(entry, &mut on_event))?,
            }

            rest = frame.rest;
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
        match self.part {
            // The journal has ended within its snapshot.
            Part::Snapshot(_) => None,
            Part::Commands | Part::Frames => self.market,
        }
    }
}

/// Executes the plain commands at the start of `input`, and advances it. Returns the part that follows their
/// end marker, or `None` if the input ends before that.
fn replay_plain_commands(
    market: &mut Market,
    input: &mut &[u8],
    on_event: &mut impl FnMut(Event),
) -> Result<Option<Part>> {
    loop {
        if let Some(frames) = input.strip_prefix(FRAMES_MARKER) {
            *input = frames;
            return Ok(Some(Part::Frames));
        }

        if let Some(snapshot) = input.strip_prefix(SNAPSHOT_MARKER) {
            *input = snapshot;
            return Ok(Some(Part::Snapshot(Vec::new())));
        }

        // A copy is read, so that `input` stays at the start of a command that is incomplete.
        let mut after_command = *input;
        match Command::read(&mut after_command) {
            Ok(command) => market.replay(Entry::Command(command), on_event)?,
            Err(DecodeError::Truncated) => return Ok(None),
            // A marker that is cut off is no valid command either, but more bytes will complete it.
            Err(DecodeError::Malformed) if is_partial_marker(input) => return Ok(None),
            Err(DecodeError::Malformed) => return Err(corrupt("the journal is corrupt")),
        }

        *input = after_command;
    }
}

/// Whether the bytes are the beginning of a marker whose end has not been read yet.
fn is_partial_marker(bytes: &[u8]) -> bool {
    FRAMES_MARKER.starts_with(bytes) || SNAPSHOT_MARKER.starts_with(bytes)
}

impl Exchange {
    /// The whole state in its portable binary encoding: the balances and the last response of each trader,
    /// and every order in the order in which they trade. The same commands give the same bytes.
    #[must_use]
    pub fn state(&self) -> Vec<u8> {
        let symbols = 0..self.setup().symbols.len() as u32;
        let mut out = header(self.setup());

        for trader in 0..self.setup().traders {
            if let Some(response) = self.last(trader) {
                response.write(&mut out);
            }

            for symbol in symbols.clone() {
                self.accounts().shares(trader, symbol).write(&mut out);
            }
            self.accounts().cash(trader).write(&mut out);
        }

        let books = symbols.filter_map(|symbol| self.book(symbol));
        let orders = books.flat_map(|book| book.orders(Side::Buy).chain(book.orders(Side::Sell)));
        for (id, owner, order) in orders {
            id.write(&mut out);
            for number in [owner, order.price, order.remaining, order.quantity] {
                number.write(&mut out);
            }
        }

        out
    }
}
