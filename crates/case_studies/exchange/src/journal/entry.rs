//! What a journal contains after the setup: plain commands, as format version 1 has them, or a snapshot; then
//! frames.
//!
//! A frame is what was written at once: its length, the complement of the length and a checksum, in four
//! bytes each, and then plain commands or entries. A snapshot is a state in several frames.

use backends::Result;
use xxhash_rust::xxh3::xxh3_64;

use super::corrupt;
use crate::{
    engine::Command,
    wire::{Unreadable, Wire},
};

/// What has happened on an exchange.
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

/// Ends the plain commands of a journal. No command begins like this, so earlier releases refuse the file.
pub(super) const FRAMES: &[u8] = b"\xff\xff\xff\xff\xff\x7fexchange journal 2\n";
/// Begins a snapshot. No command begins like this either.
pub(super) const SNAPSHOT: &[u8] = b"\xfe\xff\xff\xff\xff\x7fexchange snapshot 1\n";

/// The content of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Commands without tags.
    Commands,
    Entries,
    /// A part of a snapshot.
    Snapshot,
    EndOfSnapshot,
}

const CONTENTS: [Content; 4] = [
    Content::Commands,
    Content::Entries,
    Content::Snapshot,
    Content::EndOfSnapshot,
];
const LATER: &str = "the journal has entries of a later release";

const TIME: u8 = 0;
const TRADER: u8 = 1;
const SYMBOL: u8 = 2;
const ORDER: u8 = 3;
const COMMAND: u8 = 4;

/// The bytes before the content of a frame.
const HEAD: usize = 12;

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

    fn read(from: &mut &'a [u8]) -> Result<Self, Unreadable> {
        Ok(match u8::read(from)? {
            TIME => Self::Time(u64::read(from)?),
            TRADER => Self::Trader(read_text(from)?),
            SYMBOL => Self::Symbol(read_text(from)?),
            ORDER => Self::Order(read_text(from)?, Command::read(from)?),
            COMMAND => Self::Command(Command::read(from)?),
            _ => return Err(Unreadable::Wrong),
        })
    }
}

/// Encodes a name or an id of at most 255 bytes.
pub(crate) fn write_text(text: &str, out: &mut Vec<u8>) {
    out.push(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

pub(crate) fn read_text<'a>(from: &mut &'a [u8]) -> Result<&'a str, Unreadable> {
    let len = usize::from(u8::read(from)?);
    let (text, rest) = from.split_at_checked(len).ok_or(Unreadable::Short)?;
    *from = rest;
    std::str::from_utf8(text).map_err(|_| Unreadable::Wrong)
}

/// Writes a frame.
#[cfg(feature = "journal")]
pub(super) fn write_frame(content: Content, bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD]);
    out.push(content as u8);
    out.extend_from_slice(bytes);

    let payload = &out[start + HEAD..];
    let len = payload.len() as u32;

    let sum = checksum(payload);
    for (at, number) in [len, !len, sum].into_iter().enumerate() {
        out[start + 4 * at..][..4].copy_from_slice(&number.to_le_bytes());
    }
}

/// A frame that was read.
pub(super) struct Frame<'a> {
    pub(super) content: Content,
    pub(super) bytes: &'a [u8],
    /// What follows the frame.
    pub(super) rest: &'a [u8],
}

/// Reads the next frame; `None` if it is incomplete.
pub(super) fn read_frame(bytes: &[u8]) -> Result<Option<Frame<'_>>> {
    let Some((head, body)) = bytes.split_at_checked(HEAD) else {
        return Ok(None);
    };

    let number = |at: usize| {
        head[at..at + 4]
            .iter()
            .rev()
            .fold(0, |number, byte| number << 8 | u32::from(*byte))
    };

    let len = number(0);
    let sum = number(8);

    // After a power cut, the file may be longer than what was written of the last frame; the rest is zeros
    // then.
    let incomplete = |rest: &[u8]| {
        let is_last = rest.iter().all(|byte| *byte == 0);
        if is_last {
            Ok(None)
        } else {
            Err(corrupt("the journal is damaged"))
        }
    };

    if len == 0 || number(4) != !len {
        return incomplete(body);
    }

    let Some((payload, rest)) = body.split_at_checked(len as usize) else {
        return Ok(None);
    };

    if checksum(payload) != sum {
        return incomplete(rest);
    }

    let content = CONTENTS.iter().find(|content| **content as u8 == payload[0]);
    let content = content.ok_or_else(|| corrupt(LATER))?;

    Ok(Some(Frame {
        content: *content,
        bytes: &payload[1..],
        rest,
    }))
}

/// Passes the entries of a frame to `take`.
pub(super) fn read_entries<'a>(
    content: Content,
    mut bytes: &'a [u8],
    mut take: impl FnMut(Entry<'a>) -> Result<()>,
) -> Result<()> {
    while !bytes.is_empty() {
        let entry = match content {
            Content::Commands => Command::read(&mut bytes).map(Entry::Command),
            Content::Entries => Entry::read(&mut bytes),
            Content::Snapshot | Content::EndOfSnapshot => Err(Unreadable::Wrong),
        };
        take(entry.map_err(|_| corrupt(LATER))?)?;
    }

    Ok(())
}

fn checksum(payload: &[u8]) -> u32 {
    xxh3_64(payload) as u32
}
