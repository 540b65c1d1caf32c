//! Frames: the records of a journal file. A frame is what was written at once, and after a crash it is there
//! completely or not at all.
//!
//! | bytes | content |
//! |---|---|
//! | 4 | the length of the payload, little-endian |
//! | 4 | the complement of that length, so that a damaged length is not taken for an incomplete frame |
//! | 4 | the checksum of the payload |
//! | length | the payload: one byte for its [`Content`], and the data |

use backends::{Error, ErrorKind, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::entry::Entry;
use crate::{
    command::Command,
    wire::{DecodeError, Wire},
};

/// The marker that ends the plain commands of a journal, after which frames follow. Its first bytes are a
/// number too large for a trader, so it is no valid command, and releases without frames refuse the file.
pub(super) const FRAMES_MARKER: &[u8] = b"\xff\xff\xff\xff\xff\x7fexchange journal 2\n";
/// The marker that begins a snapshot. It is no valid command either.
pub(super) const SNAPSHOT_MARKER: &[u8] = b"\xfe\xff\xff\xff\xff\x7fexchange snapshot 1\n";

/// The content of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Commands without tags.
    Commands,
    /// The entries of a market.
    Entries,
    /// A part of a snapshot.
    Snapshot,
    /// Ends a snapshot. Its data are the reasons of cancelled orders, which release 0.1.0 neither writes nor
    /// reads.
    EndOfSnapshot,
}

const CONTENTS: [Content; 4] = [
    Content::Commands,
    Content::Entries,
    Content::Snapshot,
    Content::EndOfSnapshot,
];
const LATER_RELEASE: &str = "the journal has entries from a newer version";

/// The bytes before the payload of a frame.
const HEADER_LEN: usize = 12;

/// Writes a frame.
#[cfg(any(test, fuzzing, feature = "journal"))]
pub(super) fn write_frame(content: Content, bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    // The header is filled in below, once the payload and its checksum are known.
    out.extend_from_slice(&[0; HEADER_LEN]);
    out.push(content as u8);
    out.extend_from_slice(bytes);

    let payload = &out[start + HEADER_LEN..];
    let len = payload.len() as u32;

    let fields = [len, !len, checksum(payload)].map(u32::to_le_bytes);
    out[start..start + HEADER_LEN].copy_from_slice(fields.as_flattened());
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
    let Some((header, body)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Ok(None);
    };

    let [len, complement, expected_checksum] = header_fields(header);
    if len == 0 || complement != !len {
        return incomplete_or_corrupt(body);
    }

    let Some((payload, rest)) = body.split_at_checked(len as usize) else {
        return Ok(None);
    };
    if checksum(payload) != expected_checksum {
        return incomplete_or_corrupt(rest);
    }

    let content = CONTENTS.iter().find(|content| **content as u8 == payload[0]);
    let content = content.ok_or_else(|| corrupt(LATER_RELEASE))?;

    Ok(Some(Frame {
        content: *content,
        bytes: &payload[1..],
        rest,
    }))
}

/// The three numbers in the header of a frame.
fn header_fields(header: &[u8; HEADER_LEN]) -> [u32; 3] {
    let (fields, _) = header.as_chunks::<4>();
    std::array::from_fn(|index| u32::from_le_bytes(fields[index]))
}

/// Judges an invalid frame by what follows it. After a power cut, the file may be longer than what was
/// written of its last frame, and the rest is zeros. Any other data after it mean that a complete frame was
/// damaged.
fn incomplete_or_corrupt<T>(following: &[u8]) -> Result<Option<T>> {
    if following.iter().all(|byte| *byte == 0) {
        Ok(None)
    } else {
        Err(corrupt("the journal is corrupt"))
    }
}

/// Passes the entries of a frame to `on_entry`.
pub(super) fn read_entries<'a>(
    frame: &Frame<'a>,
    mut on_entry: impl FnMut(Entry<'a>) -> Result<()>,
) -> Result<()> {
    let mut bytes = frame.bytes;
    while !bytes.is_empty() {
        let entry = match frame.content {
            Content::Commands => Command::read(&mut bytes).map(Entry::Command),
            Content::Entries => Entry::read(&mut bytes),
            // These frames have no entries.
            Content::Snapshot | Content::EndOfSnapshot => Err(DecodeError::Malformed),
        };
        // The checksum of the frame was right, so an entry that cannot be read is taken for one of
        // a later release.
        on_entry(entry.map_err(|_| corrupt(LATER_RELEASE))?)?;
    }

    Ok(())
}

fn checksum(payload: &[u8]) -> u32 {
    xxh3_64(payload) as u32
}

/// The error for a journal that cannot be read.
pub(crate) fn corrupt(text: &str) -> Error {
    Error::new(ErrorKind::Corrupt, "memory", "replay", text)
}
