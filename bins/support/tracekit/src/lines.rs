//! Reads the lines of a trace, whether it is compressed or not, and in whichever usual encoding.

use std::{
    collections::VecDeque,
    io::{self, BufRead, BufReader, Cursor, Read},
};

use anyhow::{Context, bail};
use encoding_rs::{Decoder, Encoding, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

use crate::text::{counted, trim};

/// The longest line that is read, in bytes. It bounds the memory for a file without line breaks.
const MAX_LINE: usize = 1 << 20;
const BUFFER_SIZE: usize = 1 << 16;

/// The format is found from the first lines, up to this number and about this many bytes.
const SAMPLE_LINES: usize = 1_000;
const SAMPLE_BYTES: usize = 4 << 20;

const GZIP_SIGNATURE: &[u8] = b"\x1f\x8b";
/// The first bytes of files that are not read, and what to do with each.
const OTHER_SIGNATURES: [(&[u8], &str); 5] = [
    (
        b"\x28\xb5\x2f\xfd",
        "compressed by zstd; pipe `zstdcat FILE` into --trace -",
    ),
    (b"\xfd7zXZ", "compressed by xz; pipe `xzcat FILE` into --trace -"),
    (
        b"BZh91AY",
        "compressed by bzip2; pipe `bzcat FILE` into --trace -",
    ),
    (
        b"PK\x03\x04",
        "a ZIP archive or a spreadsheet; unpack it, or save it as CSV",
    ),
    (b"\xd0\xcf\x11\xe0", "a spreadsheet; save it as CSV"),
];

pub(crate) type Input = Box<dyn Read>;

/// A line that is not blank, without its line break.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    /// From 1.
    pub(crate) number: u64,
    pub(crate) text: Vec<u8>,
}

impl Line {
    /// Why no format can read the line, if that is so.
    pub(crate) fn defect(&self) -> Option<&'static str> {
        if self.text.len() >= MAX_LINE {
            Some("longer than 1 MiB")
        } else if self.text.contains(&0) {
            Some("not text")
        } else {
            None
        }
    }
}

pub(crate) struct Lines {
    input: BufReader<Input>,
    /// A line feed, or a carriage return in a file that has only those.
    terminator: u8,
    /// The number of lines taken from `input`.
    pub(crate) count: u64,
    /// Lines that were put back, and come before those of `input`.
    pending: VecDeque<Line>,
    /// The names of the compression and the encoding, unless the file is plain.
    pub(crate) wrappers: Vec<&'static str>,
}

impl Lines {
    /// Recognises compression and encoding by the first bytes: standard input has no name to tell them.
    pub(crate) fn new(input: Input) -> anyhow::Result<Self> {
        let mut wrappers = Vec::new();
        let (mut head, mut input) = peek(input)?;

        if head.starts_with(GZIP_SIGNATURE) {
            wrappers.push("gzip");
            let unpacked = Box::new(MultiGzDecoder::new(input));
            (head, input) = peek(unpacked).context("the gzip data is damaged or cut off")?;
        }
        if let Some((_, advice)) = OTHER_SIGNATURES.iter().find(|(start, _)| head.starts_with(start)) {
            bail!("the file is {advice}");
        }
        if let Some(encoding) = utf16_of(&head) {
            wrappers.push("UTF-16");
            (head, input) = peek(Box::new(Utf16::new(input, encoding)))?;
        }

        let has_only_returns = head.contains(&b'\r') && !head.contains(&b'\n');
        Ok(Self {
            input: BufReader::with_capacity(BUFFER_SIZE, input),
            terminator: if has_only_returns { b'\r' } else { b'\n' },
            count: 0,
            pending: VecDeque::new(),
            wrappers,
        })
    }

    /// Returns the first lines, which [`next`](Self::next) then returns again.
    pub(crate) fn sample(&mut self) -> anyhow::Result<Vec<Line>> {
        let mut sample = Vec::new();
        let mut bytes = 0;
        while sample.len() < SAMPLE_LINES
            && bytes < SAMPLE_BYTES
            && let Some(line) = self.next()?
        {
            bytes += line.text.len();
            sample.push(line);
        }

        self.put_back(sample.clone());
        Ok(sample)
    }

    pub(crate) fn put_back(&mut self, lines: Vec<Line>) {
        for line in lines.into_iter().rev() {
            self.pending.push_front(line);
        }
    }

    pub(crate) fn next(&mut self) -> anyhow::Result<Option<Line>> {
        if let Some(line) = self.pending.pop_front() {
            return Ok(Some(line));
        }

        self.read_line().with_context(|| {
            let lines = counted(self.count, "line");
            if self.wrappers.contains(&"gzip") {
                format!("the gzip data is damaged or cut off after {lines}")
            } else {
                format!("cannot be read after {lines}")
            }
        })
    }

    fn read_line(&mut self) -> io::Result<Option<Line>> {
        loop {
            let mut text = Vec::new();
            let mut limited = self.input.by_ref().take(MAX_LINE as u64);
            if limited.read_until(self.terminator, &mut text)? == 0 {
                return Ok(None);
            }
            if text.starts_with(GZIP_SIGNATURE) {
                return Err(io::Error::other(
                    "gzip data follows plain text; join the files with `zcat -f`",
                ));
            }
            self.count += 1;

            if text.len() == MAX_LINE && text.last() != Some(&self.terminator) {
                self.input.skip_until(self.terminator)?;
            } else {
                strip_marks(&mut text);
            }

            if !trim(&text).is_empty() {
                let number = self.count;
                return Ok(Some(Line { number, text }));
            }
        }
    }
}

/// Removes the line break, and what programs leave around a line: a byte order mark where files were joined,
/// zeros where a log was truncated under its writer, and the end-of-file character of DOS.
fn strip_marks(text: &mut Vec<u8>) {
    const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

    while text.pop_if(|byte| matches!(byte, b'\n' | b'\r' | 0x1a)).is_some() {}

    let zeros = text.iter().take_while(|byte| **byte == 0).count();
    text.drain(..zeros);
    while text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len());
    }
}

/// Returns the first bytes of `input`, and an input that still has them.
fn peek(mut input: Input) -> io::Result<(Vec<u8>, Input)> {
    let mut head = Vec::new();
    input.by_ref().take(BUFFER_SIZE as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

/// PowerShell and spreadsheets write UTF-16. Without a byte order mark, every second byte of Latin text is 0.
fn utf16_of(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255, ..] => Some(UTF_16BE),
        _ => None,
    }
}

/// Reads UTF-16 as UTF-8.
struct Utf16 {
    input: BufReader<Input>,
    decoder: Decoder,
    decoded: VecDeque<u8>,
}

impl Utf16 {
    fn new(input: Input, encoding: &'static Encoding) -> Self {
        Self {
            input: BufReader::new(input),
            decoder: encoding.new_decoder(),
            decoded: VecDeque::new(),
        }
    }
}

impl Read for Utf16 {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty() {
            let encoded = self.input.fill_buf()?;
            if encoded.is_empty() {
                break;
            }

            let mut text = String::with_capacity(BUFFER_SIZE);
            let (_, consumed, _) = self.decoder.decode_to_string(encoded, &mut text, false);
            self.input.consume(consumed);
            self.decoded = text.into_bytes().into();
        }

        self.decoded.read(buffer)
    }
}
