//! Reads the lines of a trace, whether it is compressed or not, and in whichever usual encoding.

use std::{
    borrow::Cow,
    collections::VecDeque,
    io::{self, BufRead, BufReader, Cursor, Read},
};

use anyhow::{Context, bail};
use encoding_rs::{Decoder, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;
use service::__private::encoding_of;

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
    pub(crate) text: String,
}

impl Line {
    /// Why no format can read the line, if that is so.
    pub(crate) fn defect(&self) -> Option<&'static str> {
        if self.text.len() >= MAX_LINE {
            Some("longer than 1 MiB")
        } else if self.text.contains('\0') {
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
            (head, input) = peek(unpacked).context("the gzip data is corrupt or cut off")?;
        }
        if let Some((_, advice)) = OTHER_SIGNATURES.iter().find(|(start, _)| head.starts_with(start)) {
            bail!("the file is {advice}");
        }
        let (encoding, _) = encoding_of(&head);
        if [UTF_16LE, UTF_16BE].contains(&encoding) {
            wrappers.push("UTF-16");
            let decoded = Utf16(BufReader::new(input), encoding.new_decoder());
            (head, input) = peek(Box::new(BufReader::new(decoded)))?;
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
                format!("the gzip data is corrupt or cut off after {lines}")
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
            }

            let text = decode_line(&text);
            if !trim(&text).is_empty() {
                let number = self.count;
                return Ok(Some(Line { number, text }));
            }
        }
    }
}

/// Removes the line break, and what programs leave around a line: a byte order mark where files were joined,
/// zeros where a log was truncated under its writer, and the end-of-file character of DOS.
fn decode_line(line: &[u8]) -> String {
    // Clients send bytes in any encoding, so each line has its own.
    let text = str::from_utf8(line).map_or_else(|_| encoding_of(line).0.decode(line).0, Cow::Borrowed);
    let text = text.trim_start_matches(['\0', '\u{feff}']);
    text.trim_end_matches(['\n', '\r', '\u{1a}']).to_owned()
}

/// Returns the first bytes of `input`, and an input that still has them.
fn peek(mut input: Input) -> io::Result<(Vec<u8>, Input)> {
    let mut head = Vec::new();
    input.by_ref().take(BUFFER_SIZE as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

/// Reads UTF-16 as UTF-8. Each read needs room for a whole character, so it belongs in a `BufReader`.
struct Utf16(BufReader<Input>, Decoder);

impl Read for Utf16 {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(input, decoder) = self;
        loop {
            let (_, read, written, _) = decoder.decode_to_utf8(input.fill_buf()?, buffer, false);
            input.consume(read);
            if written > 0 || read == 0 {
                return Ok(written);
            }
        }
    }
}
