//! Puts the requests of a trace in the order of their times, and keeps them for any number of replays.
//!
//! A server logs a request when it ends, and several workers write to one file, so times are only nearly in
//! order. Requests wait in a buffer, whose older half is written out whenever it is full.

use std::io::{self, Read, Seek, Write};

use tempfile::SpooledTempFile;

/// A request may be this many lines later in the file than its time says.
pub(crate) const MAX_DISPLACEMENT: usize = 250_000;
/// Beyond this many bytes, the requests are kept in a temporary file.
const MAX_IN_MEMORY: usize = 4 << 20;

/// A time and a key.
const RECORD_SIZE: usize = 8 + 4;
const RECORDS_PER_READ: u64 = 1 << 14;

/// A request of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Its time in microseconds; 0 in a trace without times. It never decreases during a replay.
    pub micros: u64,
    /// The number of its key, which is below [`Trace::key_count`](crate::Trace::key_count).
    pub key: u32,
}

#[derive(Debug)]
pub(crate) struct Spool {
    file: SpooledTempFile,
    waiting: Vec<Request>,
    max_displacement: usize,
    /// The time of the last request in `file`.
    written_until: u64,
}

impl Spool {
    pub(crate) fn new(max_displacement: usize) -> Self {
        Self {
            file: SpooledTempFile::new(MAX_IN_MEMORY),
            waiting: Vec::new(),
            max_displacement,
            written_until: 0,
        }
    }

    /// Whether a request at this time can no longer be put in its place.
    pub(crate) const fn is_too_late(&self, micros: u64) -> bool {
        micros < self.written_until
    }

    pub(crate) fn push(&mut self, request: Request) -> io::Result<()> {
        self.waiting.push(request);
        if self.waiting.len() < 2 * self.max_displacement {
            return Ok(());
        }
        self.write_oldest(self.max_displacement)
    }

    /// Ends the input.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.write_oldest(self.waiting.len())?;
        self.waiting = Vec::new();
        Ok(())
    }

    fn write_oldest(&mut self, count: usize) -> io::Result<()> {
        // A stable sort keeps the order of the file among equal times, and is fast on nearly sorted input.
        self.waiting.sort_by_key(|request| request.micros);

        let mut records = Vec::with_capacity(count * RECORD_SIZE);
        for request in self.waiting.drain(..count) {
            records.extend(request.micros.to_le_bytes());
            records.extend(request.key.to_le_bytes());
            self.written_until = request.micros;
        }
        self.file.write_all(&records)
    }

    /// Calls `visit` for each request, in order.
    pub(crate) fn replay(&mut self, mut visit: impl FnMut(Request)) -> io::Result<()> {
        self.file.rewind()?;

        let mut records = Vec::new();
        loop {
            records.clear();
            let mut next = (&mut self.file).take(RECORDS_PER_READ * RECORD_SIZE as u64);
            if next.read_to_end(&mut records)? == 0 {
                return Ok(());
            }

            for [micros @ .., a, b, c, d] in records.as_chunks::<RECORD_SIZE>().0 {
                visit(Request {
                    micros: u64::from_le_bytes(*micros),
                    key: u32::from_le_bytes([*a, *b, *c, *d]),
                });
            }
        }
    }
}
