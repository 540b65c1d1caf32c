//! Reads the lines of a log, which may be gzipped, in UTF-8 or in UTF-16 with a byte order mark.

use std::{
    borrow::Cow,
    collections::VecDeque,
    io::{self, BufRead, BufReader, Cursor, Read},
};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;

use super::LogError;
use crate::{encoding::refuse_archive, records::trim, size::MAX_LINE_BYTES};

const BUFFER_SIZE: usize = 1 << 16;

/// The format is found from the first lines, up to this number and about this many bytes.
const SAMPLE_LINES: usize = 1_000;
const SAMPLE_BYTES: usize = 4 << 20;

const GZIP: &str = "gzip";
const UTF_16: &str = "UTF-16";

const GZIP_SIGNATURE: &[u8] = b"\x1f\x8b";
/// The first bytes of files with other compressions, what they are, and the command that unpacks them.
const OTHER_COMPRESSIONS: [(&[u8], &str, &str); 3] = [
    (
        b"\x28\xb5\x2f\xfd",
        "the file is compressed by zstd",
        "`zstdcat FILE`",
    ),
    (b"\xfd7zXZ", "the file is compressed by xz", "`xzcat FILE`"),
    (b"BZh91AY", "the file is compressed by bzip2", "`bzcat FILE`"),
];

type Input = Box<dyn Read>;

/// A line that is not blank.
#[derive(Clone, Debug)]
pub struct Line {
    /// From 1.
    pub number: u64,
    /// Without the line break.
    pub text: String,
    /// Why no format can read the line, if that is so.
    pub(super) defect: Option<&'static str>,
}

pub(super) struct Lines {
    input: BufReader<Input>,
    /// A line feed, or a carriage return in a file that has only those.
    terminator: u8,
    /// The bytes of the latest line.
    buffer: Vec<u8>,
    /// The number of lines taken from `input`.
    pub(super) count: u64,
    /// Lines that were put back, and come before those of `input`.
    pending: VecDeque<Line>,
    /// The names of the compression and the encoding, unless the file is plain.
    pub(super) wrappers: Vec<&'static str>,
}

impl Lines {
    /// Recognises compression and encoding by the first bytes: standard input has no name to tell them.
    pub(super) fn new(input: Input) -> Result<Self, LogError> {
        let mut wrappers = Vec::new();
        let (mut head, mut input) = peek(input).map_err(|error| unreadable(&error, &wrappers, 0))?;

        if head.starts_with(GZIP_SIGNATURE) {
            wrappers.push(GZIP);
            let unpacked = Box::new(MultiGzDecoder::new(input));
            (head, input) = peek(unpacked).map_err(|error| unreadable(&error, &wrappers, 0))?;
        }
        if let Some(&(_, reason, command)) = OTHER_COMPRESSIONS
            .iter()
            .find(|(start, ..)| head.starts_with(start))
        {
            return Err(LogError::NeedsConversion { reason, command });
        }
        refuse_archive(&head).map_err(|error| LogError::Other(error.message().to_owned()))?;
        if Encoding::for_bom(&head).is_some_and(|(encoding, _)| encoding != UTF_8) {
            wrappers.push(UTF_16);
        }

        // UTF-8 passes unchecked, so that a damaged line can be told from one that has a replacement character.
        let decoded = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(input);
        let (head, input) = peek(Box::new(decoded)).map_err(|error| unreadable(&error, &wrappers, 0))?;

        let has_only_returns = head.contains(&b'\r') && !head.contains(&b'\n');
        Ok(Self {
            input: BufReader::with_capacity(BUFFER_SIZE, input),
            terminator: if has_only_returns { b'\r' } else { b'\n' },
            buffer: Vec::new(),
            count: 0,
            pending: VecDeque::new(),
            wrappers,
        })
    }

    /// Returns the first lines, which [`next`](Self::next) then returns again.
    pub(super) fn sample(&mut self) -> Result<Vec<Line>, LogError> {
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

    pub(super) fn put_back(&mut self, lines: Vec<Line>) {
        for line in lines.into_iter().rev() {
            self.pending.push_front(line);
        }
    }

    pub(super) fn next(&mut self) -> Result<Option<Line>, LogError> {
        if let Some(line) = self.pending.pop_front() {
            return Ok(Some(line));
        }

        self.read_line()
            .map_err(|error| unreadable(&error, &self.wrappers, self.count))
    }

    fn read_line(&mut self) -> io::Result<Option<Line>> {
        loop {
            self.buffer.clear();
            let mut limited = self.input.by_ref().take(MAX_LINE_BYTES as u64);
            if limited.read_until(self.terminator, &mut self.buffer)? == 0 {
                return Ok(None);
            }
            if self.buffer.starts_with(GZIP_SIGNATURE) {
                return Err(io::Error::other(
                    "gzip data follows plain text; join the files with `zcat -f`",
                ));
            }
            self.count += 1;

            let is_too_long =
                self.buffer.len() == MAX_LINE_BYTES && self.buffer.last() != Some(&self.terminator);
            if is_too_long {
                self.input.skip_until(self.terminator)?;
            }

            let decoded = str::from_utf8(&self.buffer)
                .map_or_else(|_| String::from_utf8_lossy(&self.buffer), Cow::Borrowed);
            let text = without_leftovers(&decoded);
            if trim(text).is_empty() {
                continue;
            }

            // In UTF-16, the decoder has already replaced what is damaged.
            let is_damaged = matches!(decoded, Cow::Owned(_))
                || text.contains('\0')
                || (self.wrappers.contains(&UTF_16) && text.contains(char::REPLACEMENT_CHARACTER));
            let defect = match (is_too_long, is_damaged) {
                (true, _) => Some("longer than 1 MiB"),
                (_, true) => Some("not text in UTF-8 (if the file has another encoding, save it as UTF-8)"),
                _ => None,
            };
            return Ok(Some(Line {
                number: self.count,
                text: text.to_owned(),
                defect,
            }));
        }
    }
}

/// Removes the line break, and what programs leave around a line: a byte order mark where files were joined,
/// zeros where a log was truncated under its writer, and the end-of-file character of DOS.
fn without_leftovers(line: &str) -> &str {
    let text = line.trim_start_matches(['\0', '\u{feff}']);
    text.trim_end_matches(['\n', '\r', '\u{1a}'])
}

/// The error for a read that has failed after this many `lines`.
fn unreadable(error: &io::Error, wrappers: &[&str], lines: u64) -> LogError {
    let what = if wrappers.contains(&GZIP) {
        "the gzip data is corrupt or cut off"
    } else {
        "cannot be read"
    };
    LogError::Other(match lines {
        0 => format!("{what}: {error}"),
        _ => format!("{what} after line {lines}: {error}"),
    })
}

/// Returns the first bytes of `input`, and an input that still has them.
fn peek(mut input: Input) -> io::Result<(Vec<u8>, Input)> {
    let mut head = Vec::new();
    input.by_ref().take(BUFFER_SIZE as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}
