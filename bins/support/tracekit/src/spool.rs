//! Puts the requests of a trace in the order of their times, and keeps them for any number of replays.
//!
//! A server logs a request when it ends, and the logs of several servers cover the same hours, so times come
//! in any order. This is an external merge sort: each full buffer is written out as a sorted *run*, and a
//! replay merges the runs.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque, binary_heap::PeekMut},
    io::{self, Read, Seek, SeekFrom, Write},
    ops::Range,
};

use tempfile::SpooledTempFile;

/// The number of requests that are sorted in memory.
pub(crate) const RUN_LENGTH: usize = 250_000;
/// Beyond this many bytes, the requests are kept in a temporary file.
const MAX_IN_MEMORY: usize = 4 << 20;

/// A time, a key and a cost.
const RECORD_SIZE: usize = 8 + 4 + 4;
/// The bytes that a replay reads of a run at a time.
const READ_SIZE: u64 = 1_024 * RECORD_SIZE as u64;

/// A request of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Its time in microseconds; 0 in a trace without times. It never decreases during a replay.
    pub micros: u64,
    /// The number of its key, which is below [`Trace::key_count`](crate::Trace::key_count).
    pub key: u32,
    /// The tokens that it takes from a limit; 1 without `--trace-cost`. It may be 0.
    pub cost: u32,
}

#[derive(Debug)]
pub(crate) struct Spool {
    file: SpooledTempFile,
    waiting: Vec<Request>,
    run_length: usize,
    /// The bytes of each run in `file`.
    runs: Vec<Range<u64>>,
}

/// The position of a replay in one run.
struct RunReader {
    unread: Range<u64>,
    buffered: VecDeque<Request>,
}

impl Spool {
    pub(crate) fn new(run_length: usize) -> Self {
        Self {
            file: SpooledTempFile::new(MAX_IN_MEMORY),
            waiting: Vec::new(),
            run_length,
            runs: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, request: Request) -> io::Result<()> {
        self.waiting.push(request);
        if self.waiting.len() < self.run_length {
            return Ok(());
        }
        self.write_run()
    }

    /// Ends the input.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.write_run()?;
        self.waiting = Vec::new();
        Ok(())
    }

    /// Calls `visit` for each request, in order.
    pub(crate) fn replay(&mut self, mut visit: impl FnMut(Request)) -> io::Result<()> {
        let mut readers: Vec<_> = self.runs.iter().cloned().map(RunReader::new).collect();

        // The next request of each run. Among equal times, the number of the run keeps the order of the file.
        let mut heads = BinaryHeap::new();
        for (run, reader) in readers.iter_mut().enumerate() {
            if let Some(first) = reader.next(&mut self.file)? {
                heads.push(Reverse((first.micros, run, first.key, first.cost)));
            }
        }

        while let Some(mut head) = heads.peek_mut() {
            let Reverse((micros, run, key, cost)) = *head;
            visit(Request { micros, key, cost });

            if let Some(next) = readers[run].next(&mut self.file)? {
                *head = Reverse((next.micros, run, next.key, next.cost));
            } else {
                PeekMut::pop(head);
            }
        }
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        // A stable sort keeps the order of the file among equal times, and is fast on nearly sorted input.
        self.waiting.sort_by_key(|request| request.micros);

        let mut records = Vec::with_capacity(self.waiting.len() * RECORD_SIZE);
        for request in self.waiting.drain(..) {
            records.extend(request.micros.to_le_bytes());
            records.extend(request.key.to_le_bytes());
            records.extend(request.cost.to_le_bytes());
        }

        let start = self.runs.last().map_or(0, |run| run.end);
        self.runs.push(start..start + records.len() as u64);
        self.file.write_all(&records)
    }
}

impl RunReader {
    const fn new(run: Range<u64>) -> Self {
        Self {
            unread: run,
            buffered: VecDeque::new(),
        }
    }

    fn next(&mut self, file: &mut SpooledTempFile) -> io::Result<Option<Request>> {
        if self.buffered.is_empty() {
            self.refill(file)?;
        }
        Ok(self.buffered.pop_front())
    }

    fn refill(&mut self, file: &mut SpooledTempFile) -> io::Result<()> {
        let size = READ_SIZE.min(self.unread.end - self.unread.start);
        let mut records = vec![0; size as usize];
        file.seek(SeekFrom::Start(self.unread.start))?;
        file.read_exact(&mut records)?;
        self.unread.start += size;

        for record in records.as_chunks::<RECORD_SIZE>().0 {
            let fields = u128::from_le_bytes(*record);
            self.buffered.push_back(Request {
                micros: fields as u64,
                key: (fields >> 64) as u32,
                cost: (fields >> 96) as u32,
            });
        }
        Ok(())
    }
}
