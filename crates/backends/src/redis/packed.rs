//! Redis commands in their wire format, so that sending many costs little more than copying.
//!
//! A command is an array of strings, here called words. `GET k` is `*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`: a header
//! with the number of words, and then each word after a header with its length.

use std::{iter, ops::Range};

use redis::Cmd;

/// A generous estimate of the header and the line end of one word.
const FRAMING_BYTES: usize = 16;
/// Enough for the call of a script with a few numbers.
const TYPICAL_COMMAND_BYTES: usize = 192;
/// The number of decimal digits of `u64::MAX`.
const MAX_DIGITS: usize = 20;

/// A batch of encoded Redis commands, each with a single key.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    /// The end of each command in `bytes`.
    ends: Vec<usize>,
}

/// A pre-encoded command without its key, for sending the same command with many keys.
///
/// ```
/// use backends::redis_1::{Batch, KeyedCommand};
///
/// let mut script = KeyedCommand::new(["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "1"]);
/// script.number(500);
/// let mut batch = Batch::with_capacity(2);
/// batch.push_keyed(&script, b"one").push_keyed(&script, b"another");
/// assert_eq!(batch.len(), 2);
/// ```
#[derive(Clone, Debug)]
pub struct KeyedCommand {
    /// Number of words, without the key.
    word_count: usize,
    bytes: Vec<u8>,
    /// The offset in `bytes` at which the key is inserted.
    key_offset: usize,
}

impl Batch {
    /// Creates an empty batch with capacity for this many commands.
    #[must_use]
    pub fn with_capacity(commands: usize) -> Self {
        Self {
            bytes: Vec::new(),
            ends: Vec::with_capacity(commands),
        }
    }

    /// Adds a command that you built with the `redis` crate.
    pub fn push(&mut self, command: &Cmd) -> &mut Self {
        command.write_packed_command(&mut self.bytes);
        self.ends.push(self.bytes.len());
        self
    }

    /// Adds `command` to the batch, with `key` as its key.
    pub fn push_keyed(&mut self, command: &KeyedCommand, key: &[u8]) -> &mut Self {
        let (before_key, after_key) = command.bytes.split_at(command.key_offset);
        let Self { bytes, ends } = self;
        if ends.is_empty() {
            // Assume that the other commands have the same length.
            let command_len = command.bytes.len() + key.len() + FRAMING_BYTES;
            bytes.reserve(command_len * ends.capacity().max(1));
        }

        // The key is one more word.
        write_header(bytes, b'*', command.word_count + 1);
        bytes.extend_from_slice(before_key);
        write_word(bytes, key);
        bytes.extend_from_slice(after_key);
        ends.push(bytes.len());
        self
    }

    /// Adds a command whose last argument you encode directly into the batch, without an intermediate buffer.
    ///
    /// `before` holds the command's name and all other arguments. `fill` must append the last argument, exactly
    /// `len` bytes, to the buffer that it receives.
    ///
    /// # Panics
    ///
    /// Panics if `fill` does not write exactly `len` bytes.
    pub fn push_filled(
        &mut self,
        before: &[&[u8]],
        len: usize,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> &mut Self {
        let Self { bytes, ends } = self;
        if ends.is_empty() {
            // Assume that the other commands have the same length.
            let before_len: usize = before.iter().map(|word| word.len() + FRAMING_BYTES).sum();
            let command_len = before_len + len + FRAMING_BYTES;
            bytes.reserve(command_len * ends.capacity().max(1));
        }

        write_header(bytes, b'*', before.len() + 1);
        for word in before {
            write_word(bytes, word);
        }
        write_header(bytes, b'$', len);

        let start = bytes.len();
        fill(bytes);
        assert_eq!(bytes.len() - start, len, "`fill` must write exactly `len` bytes");
        bytes.extend_from_slice(b"\r\n");
        ends.push(bytes.len());
        self
    }

    /// Returns the number of commands in the batch.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns `true` if the batch has no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns a new batch with the commands at these indices, in the given order.
    ///
    /// # Panics
    ///
    /// Panics if an index is not less than [`len`](Self::len).
    #[must_use]
    pub fn select(&self, indices: &[usize]) -> Self {
        let mut selected = Self::with_capacity(indices.len());
        for &index in indices {
            selected.bytes.extend_from_slice(self.encoded(index..index + 1));
            selected.ends.push(selected.bytes.len());
        }
        selected
    }

    /// The encoded commands at these indices.
    pub(super) fn encoded(&self, indices: Range<usize>) -> &[u8] {
        &self.bytes[self.start_of(indices.start)..self.start_of(indices.end)]
    }

    /// The offset in `bytes` of the command at this index, which is the end of its predecessor.
    fn start_of(&self, index: usize) -> usize {
        if index == 0 { 0 } else { self.ends[index - 1] }
    }

    /// The arguments of the command at this index, including its name.
    pub(super) fn words(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        words(self.encoded(index..index + 1))
    }
}

impl KeyedCommand {
    /// Creates a command. `before` holds the command's name, followed by any arguments that come before the
    /// key.
    #[must_use]
    pub fn new<W: AsRef<[u8]>>(before: impl IntoIterator<Item = W>) -> Self {
        let mut command = Self {
            word_count: 0,
            bytes: Vec::with_capacity(TYPICAL_COMMAND_BYTES),
            key_offset: 0,
        };

        for word in before {
            command.arg(word);
        }

        command.key_offset = command.bytes.len();
        command
    }

    /// Adds an argument after the key.
    pub fn arg(&mut self, argument: impl AsRef<[u8]>) -> &mut Self {
        write_word(&mut self.bytes, argument.as_ref());
        self.word_count += 1;
        self
    }

    /// Adds a numeric argument after the key, encoded in decimal.
    pub fn number(&mut self, number: u64) -> &mut Self {
        self.arg(format_decimal(number, &mut [0; MAX_DIGITS]))
    }
}

/// Appends an encoded command.
pub(super) fn write_command(bytes: &mut Vec<u8>, words: &[&[u8]]) {
    write_header(bytes, b'*', words.len());
    for word in words {
        write_word(bytes, word);
    }
}

fn write_word(bytes: &mut Vec<u8>, word: &[u8]) {
    write_header(bytes, b'$', word.len());
    bytes.extend_from_slice(word);
    bytes.extend_from_slice(b"\r\n");
}

/// Appends the line that begins an array (`*`) or a string (`$`) of this length.
fn write_header(bytes: &mut Vec<u8>, type_byte: u8, len: usize) {
    // Most lengths have one or two digits.
    match len {
        0..10 => bytes.extend_from_slice(&[type_byte, b'0' + len as u8, b'\r', b'\n']),
        10..100 => {
            let tens = b'0' + (len / 10) as u8;
            let ones = b'0' + (len % 10) as u8;
            bytes.extend_from_slice(&[type_byte, tens, ones, b'\r', b'\n']);
        }
        _ => {
            bytes.push(type_byte);
            bytes.extend_from_slice(format_decimal(len as u64, &mut [0; MAX_DIGITS]));
            bytes.extend_from_slice(b"\r\n");
        }
    }
}

/// Writes the digits of `number` to the end of `buffer`, and returns them.
fn format_decimal(mut number: u64, buffer: &mut [u8; MAX_DIGITS]) -> &[u8] {
    let mut start = MAX_DIGITS - 1;
    while number >= 10 {
        buffer[start] = b'0' + (number % 10) as u8;
        number /= 10;
        start -= 1;
    }

    buffer[start] = b'0' + number as u8;
    &buffer[start..]
}

/// The words of an encoded command.
fn words(encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (_word_count, mut unread) = split_header(encoded).unwrap_or_default();

    iter::from_fn(move || {
        let (len, after_header) = split_header(unread)?;
        unread = after_header.get(len + b"\r\n".len()..)?;
        after_header.get(..len)
    })
}

/// Returns the length in the header at the start of `bytes`, and the bytes after that header.
fn split_header(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let line_end = bytes.iter().position(|&byte| byte == b'\r')?;
    let digits = bytes.get(1..line_end)?;
    let len = digits
        .iter()
        .fold(0, |sum, digit| sum * 10 + usize::from(digit - b'0'));

    Some((len, bytes.get(line_end + b"\r\n".len()..)?))
}

#[cfg(test)]
mod tests {
    use redis::cmd;

    use super::*;

    #[test]
    fn a_keyed_command_is_encoded_as_the_driver_does() {
        for (key, value) in [
            ("", ""),
            ("k", "123456789"),
            ("0123456789", "v"),
            (&"long".repeat(300), "x"),
        ] {
            let mut driver = cmd("EVALSHA");
            driver.arg("hash").arg(1).arg(key).arg(value);
            let mut keyed = KeyedCommand::new(["EVALSHA", "hash", "1"]);
            keyed.arg(value);

            for number in [0, 9, 10, 123_456, u64::MAX] {
                driver.arg(number);
                keyed.number(number);
            }

            let mut ours = Batch::default();
            let mut theirs = Batch::default();
            ours.push_keyed(&keyed, key.as_bytes())
                .push_keyed(&KeyedCommand::new(["GET"]), b"k");
            theirs
                .push(&driver)
                .push_filled(&[b"GET"], 1, |out| out.push(b'k'));
            assert_eq!((&ours.bytes, &ours.ends), (&theirs.bytes, &theirs.ends));

            let words: Vec<_> = ours.words(0).collect();
            assert_eq!(
                words[..5],
                [&b"EVALSHA"[..], b"hash", b"1", key.as_bytes(), value.as_bytes()]
            );
            // The last of the five numbers.
            assert_eq!(words[9], u64::MAX.to_string().as_bytes());
            assert_eq!(ours.words(1).collect::<Vec<_>>(), [b"GET", &b"k"[..]]);
        }
    }

    #[test]
    fn select_copies_commands_in_the_given_order() {
        let mut batch = Batch::with_capacity(3);
        for key in ["a", "bb", "ccc"] {
            batch.push_keyed(&KeyedCommand::new(["GET"]), key.as_bytes());
        }

        assert!(!batch.is_empty() && batch.select(&[]).is_empty());
        let again = batch.select(&[2, 0]);
        assert_eq!(again.len(), 2);
        assert_eq!(
            again.encoded(0..2),
            b"*2\r\n$3\r\nGET\r\n$3\r\nccc\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"
        );
        assert_eq!(
            batch.encoded(1..3),
            [batch.encoded(1..2), batch.encoded(2..3)].concat()
        );
    }
}
