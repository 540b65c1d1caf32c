//! One shard of the in-memory store: its log, and the indexes of its streams and commands.
//!
//! The events are stored only in the log. An event has a *number* in the log, and a *version* in its stream.
//! Both count from 1. Each event links back to the previous one of its stream, so a stream is read backwards:
//! from its last event, or from a *mark*, which is the number of every `MARK_INTERVAL`-th event of the
//! stream.
//!
//! A `u32` named `stream` is an index into `streams`. A `StreamId` caches that index, which saves a lookup.
//! The argument `tag` identifies the store, so that an index that was cached for another store is not used.

use backends::{Error, ErrorKind, Result, Retry};
use hashbrown::{HashMap, HashTable};

use super::{BACKEND, closed, command_end, log::Log};
use crate::{
    AppendError, Appended, CommandId, NewEvents, Position, StreamId, backend::Batch, stamp::Base,
    stream_id::hash_of,
};

/// The distance of the marks in a stream, in versions. Reads of long streams start at a mark.
const MARK_INTERVAL: u64 = 1_024;

pub(super) struct Shard {
    /// The number of this shard.
    number: u32,
    /// The stamp of the appends whose writers have not chosen one.
    stamp: u64,
    log: Log,
    streams: Vec<Stream>,
    /// For long streams, the numbers of the events whose versions are multiples of [`MARK_INTERVAL`].
    marks: HashMap<u32, Vec<u64>>,
    /// Finds the index of a stream by its name.
    names: HashTable<StreamName>,
    /// The commands with an id, by which a repeated command is recognised.
    commands: HashTable<ExecutedCommand>,
    is_closed: bool,
}

/// Aligned so that it does not span two cache lines.
#[repr(align(32))]
struct Stream {
    id: StreamId,
    version: u64,
    /// The number of its last event; 0 for none.
    last: u64,
}

struct StreamName {
    hash: u64,
    stream: u32,
}

/// A command with an id, and the version and number of its last event.
struct ExecutedCommand {
    hash: u64,
    stream: u32,
    command: CommandId,
    version: u64,
    number: u64,
}

impl Shard {
    pub(super) fn new(number: u32, stamp: u64) -> Self {
        Self {
            number,
            stamp,
            log: Log::default(),
            streams: Vec::new(),
            marks: HashMap::new(),
            names: HashTable::new(),
            commands: HashTable::new(),
            is_closed: false,
        }
    }

    /// Appends `events` if the stream is at the version `expected`, and has none of their commands yet.
    pub(super) fn append(
        &mut self,
        tag: u32,
        id: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        if self.is_closed {
            return Err(closed(BACKEND, "append").into());
        }

        let found = self.stream_index(tag, id);
        // This precedes the check of the version, so that a repeated command is not reported as a conflict.
        if let Some(stream) = found {
            for (command, _) in events.commands() {
                if let Some(first) = self.find_command(stream, command) {
                    return Err(AppendError::Repeated { command, first });
                }
            }
        }

        // The links between events have 32 bits.
        if self.log.last_number() + events.len() as u64 > u64::from(u32::MAX) {
            let text = "the in-memory shard is full: it has room for 2^32 events";
            return Err(Error::new(ErrorKind::Overloaded, BACKEND, "append", text)
                .with_retry(Retry::Never)
                .into());
        }

        let (version, last) = found.map_or((0, 0), |stream| {
            let Stream { version, last, .. } = self.streams[stream as usize];
            (version, last)
        });
        if version != expected || events.base().is_some_and(|base| !self.is_base(base, last)) {
            return Err(AppendError::Conflict { version });
        }

        let stream = match found {
            Some(stream) => stream,
            // An empty append does not create the stream.
            None if events.is_empty() => return Ok(self.appended(0, 0)),
            None => self.add_stream(tag, id),
        };

        let appended = self.push_events(stream, events);
        self.index_commands(stream, events, appended);
        Ok(appended)
    }

    /// Returns whether the event with the number `last`, which is 0 for none, is `base`.
    #[inline]
    fn is_base(&self, base: Base, last: u64) -> bool {
        if base.number != last || last == 0 {
            return false;
        }

        let (chunk, index) = self.log.find(last);
        chunk.stamp(index) == Some(base.stamp)
    }

    /// Adds events to the log and to their stream, and returns the last event of the stream.
    #[inline]
    fn push_events(&mut self, stream: u32, events: &NewEvents) -> Appended {
        let Stream { id, version, last } = &mut self.streams[stream as usize];
        let stamp = events.stamp.unwrap_or(self.stamp);

        for (event, metadata) in events.iter().zip(events.raw_metadata()) {
            let number = self.log.last_number() + 1;
            // The link to the previous event of the stream is its distance in the log; 0 for the first event.
            let previous_distance = if *last == 0 { 0 } else { (number - *last) as u32 };
            *version += 1;
            self.log
                .push(*version, previous_distance, id.as_bytes(), event, metadata, stamp);
            *last = number;

            if version.is_multiple_of(MARK_INTERVAL) {
                self.marks.entry(stream).or_default().push(number);
            }
        }

        let version = *version;
        let last = *last;
        self.appended(version, last)
    }

    /// Remembers the commands of an append that ends at `appended`.
    #[inline]
    fn index_commands(&mut self, stream: u32, events: &NewEvents, appended: Appended) {
        for (command, count) in events.commands() {
            // `count` is the number of events of this append up to the last one of the command.
            let Appended { version, position } = command_end(appended, events.len(), count);
            let hash = hash_of(&(stream, command));

            let executed = ExecutedCommand {
                hash,
                stream,
                command,
                version,
                number: position.number,
            };
            self.commands
                .insert_unique(hash, executed, |executed| executed.hash);
        }
    }

    /// Returns the last event of a command, if the stream contains it.
    pub(super) fn find(&self, tag: u32, id: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        self.ensure_open("find")?;
        Ok(self
            .stream_index(tag, id)
            .and_then(|stream| self.find_command(stream, command)))
    }

    /// Reads up to `limit` events of a stream after the version `after`.
    pub(super) fn read(&self, tag: u32, id: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.ensure_open("read")?;
        let Some(index) = self.stream_index(tag, id) else {
            return Ok(Batch::empty(self.number));
        };

        let stream = &self.streams[index as usize];
        let last_wanted = stream.version.min(after.saturating_add(limit as u64));
        if after >= last_wanted {
            return Ok(Batch::empty(self.number));
        }

        // Starts at the first mark at or after the version `last_wanted`, or else at the last event, and
        // follows the links back to the first requested event. The mark at index `i` has the version
        // `(i + 1) * MARK_INTERVAL`.
        let mark_ordinal = last_wanted.div_ceil(MARK_INTERVAL);
        let mark = self
            .marks
            .get(&index)
            .and_then(|marks| marks.get(mark_ordinal as usize - 1));
        let (mut number, mut version) = match mark {
            Some(&number) => (number, mark_ordinal * MARK_INTERVAL),
            None => (stream.last, stream.version),
        };

        let mut numbers = Vec::with_capacity((last_wanted - after) as usize);
        while version > after {
            if version <= last_wanted {
                numbers.push(number);
            }
            number -= u64::from(self.log.record(number).previous_distance);
            version -= 1;
        }

        let mut batch = Batch::builder(self.number);
        // The version of the last event in the batch.
        let mut last_read = after;

        // Copy the events oldest first, until the batch is full.
        for number in numbers.into_iter().rev() {
            let (chunk, index) = self.log.find(number);
            if !batch.push_copy(&chunk.recorded(self.number, index)) {
                break;
            }
            last_read += 1;
        }

        let is_end = last_read == stream.version;
        Ok(batch.build(is_end))
    }

    pub(super) fn read_log(&self, after: u64, limit: usize) -> Result<Batch> {
        self.ensure_open("read")?;
        Ok(self.log.read(self.number, after, limit))
    }

    pub(super) fn last_number(&self) -> Result<u64> {
        self.ensure_open("news")?;
        Ok(self.log.last_number())
    }

    pub(super) const fn close(&mut self) {
        self.is_closed = true;
    }

    fn ensure_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed {
            Err(closed(BACKEND, op))
        } else {
            Ok(())
        }
    }

    /// Returns the index of a stream in `streams`.
    fn stream_index(&self, tag: u32, id: &StreamId) -> Option<u32> {
        id.cached_index(tag).or_else(|| {
            let is_match =
                |name: &StreamName| name.hash == id.hash() && self.streams[name.stream as usize].id == *id;
            let stream = self.names.find(id.hash(), is_match)?.stream;
            id.cache_index(tag, stream);
            Some(stream)
        })
    }

    /// Adds an empty stream, and returns its index.
    fn add_stream(&mut self, tag: u32, id: &StreamId) -> u32 {
        let stream = self.streams.len() as u32;
        id.cache_index(tag, stream);

        self.streams.push(Stream {
            id: id.clone(),
            version: 0,
            last: 0,
        });

        self.names.insert_unique(
            id.hash(),
            StreamName {
                hash: id.hash(),
                stream,
            },
            |name| name.hash,
        );

        stream
    }

    /// Returns the last event of a command, if the stream contains it.
    fn find_command(&self, stream: u32, command: CommandId) -> Option<Appended> {
        if self.commands.is_empty() {
            return None;
        }
        let is_match = |executed: &ExecutedCommand| executed.stream == stream && executed.command == command;
        let executed = self.commands.find(hash_of(&(stream, command)), is_match)?;
        Some(self.appended(executed.version, executed.number))
    }

    const fn appended(&self, version: u64, number: u64) -> Appended {
        Appended {
            version,
            position: Position {
                shard: self.number,
                number,
            },
        }
    }
}
