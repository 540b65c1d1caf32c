//! The entries that a market writes to its journal, and the events that a replay of them reports.
//!
//! An entry is one byte, its tag, and then its fields.

use crate::{
    command::{Command, Response, Trade},
    wire::{DecodeError, Wire, read_text, write_text},
};

/// An event on an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A trade.
    Trade(Trade),
    /// The response to a command; it follows the trades that the command caused.
    Response(Response),
}

impl Event {
    /// Appends the event in its portable binary encoding.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Trade(trade) => trade.write(out),
            Self::Response(response) => response.write(out),
        }
    }
}

/// A change of a market, as its journal records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry<'a> {
    /// The time of the following entries, in milliseconds since 1970.
    Time(u64),
    /// A new trader.
    Trader(&'a str),
    /// A new symbol.
    Symbol(&'a str),
    /// An order that has an id of its trader's choice.
    Order(&'a str, Command),
    /// Any other command.
    Command(Command),
}

// The tags of entries.
const TIME: u8 = 0;
const TRADER: u8 = 1;
const SYMBOL: u8 = 2;
const ORDER: u8 = 3;
const COMMAND: u8 = 4;

impl<'a> Entry<'a> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Time(time) => {
                out.push(TIME);
                time.write(out);
            }
            Self::Trader(name) => {
                out.push(TRADER);
                write_text(name, out);
            }
            Self::Symbol(name) => {
                out.push(SYMBOL);
                write_text(name, out);
            }
            Self::Order(id, command) => {
                out.push(ORDER);
                write_text(id, out);
                command.write(out);
            }
            Self::Command(command) => {
                out.push(COMMAND);
                command.write(out);
            }
        }
    }

    pub(super) fn read(input: &mut &'a [u8]) -> Result<Self, DecodeError> {
        Ok(match u8::read(input)? {
            TIME => Self::Time(u64::read(input)?),
            TRADER => Self::Trader(read_text(input)?),
            SYMBOL => Self::Symbol(read_text(input)?),
            ORDER => Self::Order(read_text(input)?, Command::read(input)?),
            COMMAND => Self::Command(Command::read(input)?),
            _ => return Err(DecodeError::Malformed),
        })
    }
}
