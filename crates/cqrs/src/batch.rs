//! Batches of events in shared memory.
//!
//! A [`Batch`] is a range of a [`Chunk`], which packs many events into one buffer. The in-memory store
//! shares its chunks with readers without a copy; other stores fill a [`BatchBuilder`]. A [`Recorded`] is
//! a view of one event. It has a *number* in the log of its shard, and a *version* in its stream.

use std::{fmt, num::NonZeroU64, ops::Range, sync::Arc};

use xxhash_rust::xxh3::xxh3_64;

use crate::{Event, EventError, Kind, Metadata, Position, read_event};

/// The events returned by one read from a store. Clones are cheap.
#[derive(Clone, Default)]
pub struct Batch {
    shard: u32,
    /// `None` if there are no events.
    chunk: Option<Arc<Chunk>>,
    range: Range<usize>,
    is_end: bool,
    server: Option<NonZeroU64>,
}

/// A stored event: its serialized payload, together with its stream, version, position and metadata.
///
/// ```
/// fn print_event(event: &cqrs::Recorded<'_>) {
///     if event.category() == "account" {
///         println!("{}: {} at version {}", event.key(), event.kind().name(), event.version());
///     }
/// }
/// ```
#[derive(Clone, Copy)]
pub struct Recorded<'a> {
    position: Position,
    version: u64,
    stream: &'a [u8],
    kind: &'a Kind,
    payload: &'a [u8],
    metadata: &'a [u8],
    stamp: Option<u64>,
}

/// An event that outlives its batch. Clones are cheap.
#[derive(Clone)]
pub(crate) struct OwnedEvent {
    chunk: Arc<Chunk>,
    index: usize,
    pub(crate) position: Position,
    /// The [`stream_hash`] of its stream.
    pub(crate) hash: u64,
    pub(crate) bytes: usize,
}

/// Many events: their records, and the names and payloads in one buffer.
#[derive(Default)]
pub(crate) struct Chunk {
    /// The number in the log to which `Record::from_base` is added.
    base: u64,
    records: Vec<Record>,
    /// For each event in turn: the name of its stream, its payload, and its metadata.
    data: Vec<u8>,
    /// A short list, since a service has few kinds of events.
    kinds: Vec<Kind>,
    /// The length of the metadata of each event, up to the last event that has some. Apart from the records,
    /// so that events without metadata take no more memory.
    metadata_lengths: Vec<u32>,
    /// The stamp of each event, up to the last event whose stamp is not `usual_stamp`. `None` if the store keeps none.
    stamps: Option<Vec<u64>>,
    usual_stamp: u64,
}

/// The fixed-size part of an event in a chunk.
#[derive(Clone, Copy)]
pub(crate) struct Record {
    pub(crate) version: u64,
    /// The number of the event, relative to the base.
    from_base: u32,
    /// The end of the data of this event, which is the name of its stream, its payload and its metadata.
    end: u32,
    /// For the in-memory log: the distance to the previous event of the stream; 0 for the first.
    pub(crate) previous_distance: u32,
    /// The length of the name of the stream.
    stream_len: u16,
    /// An index into the kinds of the chunk.
    kind_index: u16,
}

impl Batch {
    /// Returns a builder for a batch of events from `shard`. You only need this to implement a backend.
    #[must_use]
    pub fn builder(shard: u32) -> BatchBuilder {
        BatchBuilder {
            shard,
            chunk: Chunk::default(),
        }
    }

    pub(crate) const fn new(shard: u32, chunk: Arc<Chunk>, range: Range<usize>, is_end: bool) -> Self {
        Self {
            shard,
            chunk: Some(chunk),
            range,
            is_end,
            server: None,
        }
    }

    pub(crate) const fn empty(shard: u32) -> Self {
        Self {
            shard,
            chunk: None,
            range: 0..0,
            is_end: true,
            server: None,
        }
    }

    /// Identifies the run of the server that has returned the batch. Another one may have other events at the
    /// same positions.
    pub(crate) const fn server(&self) -> Option<NonZeroU64> {
        self.server
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn with_server(self, server: Option<NonZeroU64>) -> Self {
        Self { server, ..self }
    }

    /// Returns the number of events in the batch.
    #[must_use]
    pub fn len(&self) -> usize {
        self.range.len()
    }

    /// Returns whether there are no events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    /// Returns `true` if the read reached the end of the stream or log, and `false` if more events may be available.
    #[must_use]
    pub const fn is_end(&self) -> bool {
        self.is_end
    }

    /// Returns the shard that the events were read from.
    #[must_use]
    pub const fn shard(&self) -> u32 {
        self.shard
    }

    /// Returns an iterator over the events, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Recorded<'_>> {
        self.range.clone().map(|index| match &self.chunk {
            Some(chunk) => chunk.recorded(self.shard, index),
            None => unreachable!("an empty batch has no range"),
        })
    }

    /// Returns the event at `index`, or `None` if the index is out of bounds.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<Recorded<'_>> {
        let chunk = self.chunk.as_ref()?;
        (index < self.len()).then(|| chunk.recorded(self.shard, self.range.start + index))
    }

    /// The events after a number. The numbers must have no gaps.
    #[cfg(feature = "kafka")]
    pub(crate) fn after(&self, number: u64) -> Self {
        let first = self.get(0).map_or(0, |event| event.position().number);
        // How many events of this batch have a number up to `number`.
        let skipped = (number + 1).saturating_sub(first).min(self.len() as u64) as usize;
        Self {
            range: self.range.start + skipped..self.range.end,
            ..self.clone()
        }
    }

    /// Returns the last event, or `None` if the batch is empty.
    #[must_use]
    pub fn last(&self) -> Option<Recorded<'_>> {
        self.get(self.len().checked_sub(1)?)
    }

    /// Copies the events in groups of 16, so that one that is kept for long does not keep the whole batch.
    pub(crate) fn to_owned_events(&self) -> Vec<OwnedEvent> {
        let mut events = Vec::with_capacity(self.len());
        let Some(source) = &self.chunk else { return events };

        for start in self.range.clone().step_by(16) {
            let chunk = Arc::new(source.copy_range(start..self.range.end.min(start + 16)));
            for index in 0..chunk.len() {
                let event = chunk.recorded(self.shard, index);
                events.push(OwnedEvent {
                    chunk: Arc::clone(&chunk),
                    index,
                    position: event.position,
                    hash: stream_hash(event.stream),
                    bytes: event.payload.len() + event.metadata.len(),
                });
            }
        }
        events
    }
}

impl OwnedEvent {
    pub(crate) fn get(&self) -> Recorded<'_> {
        self.chunk.recorded(self.position.shard, self.index)
    }

    pub(crate) fn stream(&self) -> &str {
        as_utf8(self.stream_bytes())
    }

    /// The name of the stream, without the cost of checking its UTF-8.
    pub(crate) fn stream_bytes(&self) -> &[u8] {
        let start = self.chunk.data_start(self.index);
        &self.chunk.data[start..start + usize::from(self.chunk.record(self.index).stream_len)]
    }
}

pub(crate) fn stream_hash(stream: &[u8]) -> u64 {
    xxh3_64(stream)
}

/// A builder for a [`Batch`], which a backend fills with the events that it has read.
pub struct BatchBuilder {
    shard: u32,
    chunk: Chunk,
}

impl BatchBuilder {
    /// The size at which a batch is full, in bytes.
    pub(crate) const MAX_BYTES: usize = 8 << 20;

    /// Adds an event. `number` is its number in the shard's log, `version` is its version in the stream, and `kind` is
    /// its name and schema version. For `metadata`, pass the bytes that
    /// [`NewEvents::raw_metadata`](crate::NewEvents::raw_metadata) returned when the event was appended.
    ///
    /// Returns `false` without adding the event if the batch is full. In that case, build this batch, and start the
    /// next one with this event.
    #[must_use]
    pub fn push(
        &mut self,
        number: u64,
        stream: &str,
        version: u64,
        kind: (&str, u32),
        payload: &[u8],
        metadata: &[u8],
    ) -> bool {
        let chunk = &mut self.chunk;
        if chunk.records.is_empty() {
            chunk.base = number;
        }

        // A record stores its distance from `base` in 32 bits, and the length of its stream's name in 16.
        let Ok(from_base) = u32::try_from(number - chunk.base) else {
            return false;
        };
        let is_name_too_long = stream.len() > usize::from(u16::MAX);
        if chunk.data.len() >= Self::MAX_BYTES || is_name_too_long {
            return false;
        }

        let position = EventPosition {
            from_base,
            version,
            previous_distance: 0,
        };
        let (kind_name, kind_version) = kind;
        let new_kind = || Kind::stored(kind_name, kind_version);
        chunk.push(position, stream.as_bytes(), kind, new_kind, payload, metadata);
        true
    }

    /// Sets the [stamp](crate::NewEvents::stamp) of the most recently added event. A stamp is a random number that
    /// identifies an append. Pass the one that your backend stored with the event, or 0 if there is none.
    pub fn set_stamp(&mut self, stamp: u64) {
        self.chunk.set_stamp(stamp);
    }

    /// Adds at most `limit` events of another batch, and returns how many fitted.
    #[cfg(feature = "kafka")]
    pub(crate) fn extend(&mut self, batch: &Batch, limit: usize) -> usize {
        batch
            .iter()
            .take(limit)
            .take_while(|event| self.push_copy(event))
            .count()
    }

    /// Adds an event of another batch. Returns `false` if this one is full.
    pub(crate) fn push_copy(&mut self, event: &Recorded<'_>) -> bool {
        let Recorded {
            position,
            version,
            kind,
            payload,
            metadata,
            stamp,
            ..
        } = *event;

        let kind = (kind.name(), kind.version());
        let fits = self.push(position.number, event.stream(), version, kind, payload, metadata);
        if fits && let Some(stamp) = stamp {
            self.set_stamp(stamp);
        }
        fits
    }

    /// Builds a batch after which there may be more events.
    #[cfg(any(feature = "disk", feature = "kafka", feature = "postgres", feature = "scylla"))]
    pub(crate) fn build_partial(self) -> Batch {
        self.build(false)
    }

    /// Builds a batch that has reached the end of what could be read.
    #[cfg(any(feature = "disk", feature = "scylla"))]
    pub(crate) fn build_to_end(self) -> Batch {
        self.build(true)
    }

    /// Builds the batch. Set `is_end` to `true` if the read reached the end of the stream or log.
    #[must_use]
    pub fn build(self, is_end: bool) -> Batch {
        let range = 0..self.chunk.len();
        Batch::new(self.shard, Arc::new(self.chunk), range, is_end)
    }
}

/// The position of an event in its log and its stream.
#[derive(Clone, Copy)]
pub(crate) struct EventPosition {
    /// The number of the event, relative to the base of the chunk.
    pub(crate) from_base: u32,
    pub(crate) version: u64,
    /// See `Record::previous_distance`.
    pub(crate) previous_distance: u32,
}

impl Chunk {
    /// An empty chunk with capacity for this many records and bytes. Events with `usual_stamp` need no memory for it.
    pub(crate) fn with_capacity(base: u64, records: usize, bytes: usize, usual_stamp: u64) -> Self {
        let records = Vec::with_capacity(records);
        let data = Vec::with_capacity(bytes);

        Self {
            base,
            records,
            data,
            usual_stamp,
            ..Self::default()
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.data.len()
    }

    pub(crate) fn record(&self, index: usize) -> &Record {
        &self.records[index]
    }

    /// Adds an event. `new_kind` creates the kind if the chunk does not contain it yet.
    pub(crate) fn push(
        &mut self,
        position: EventPosition,
        stream: &[u8],
        (kind_name, kind_version): (&str, u32),
        new_kind: impl FnOnce() -> Kind,
        payload: &[u8],
        metadata: &[u8],
    ) {
        let known = self
            .kinds
            .iter()
            .position(|known| known.version() == kind_version && known.name() == kind_name);
        let kind_index = known.unwrap_or_else(|| {
            self.kinds.push(new_kind());
            self.kinds.len() - 1
        });

        self.data.extend_from_slice(stream);
        self.data.extend_from_slice(payload);

        if !metadata.is_empty() {
            self.data.extend_from_slice(metadata);
            // Fill in 0 for the earlier events without metadata, so that the list has the indices of
            // `records`.
            self.metadata_lengths.resize(self.records.len(), 0);
            self.metadata_lengths.push(metadata.len() as u32);
        }

        self.records.push(Record {
            version: position.version,
            from_base: position.from_base,
            end: self.data.len() as u32,
            previous_distance: position.previous_distance,
            stream_len: stream.len() as u16,
            kind_index: kind_index as u16,
        });
    }

    pub(crate) fn stamp(&self, index: usize) -> Option<u64> {
        let stamps = self.stamps.as_ref()?;
        Some(stamps.get(index).copied().unwrap_or(self.usual_stamp))
    }

    /// Sets the stamp of the last event.
    #[inline]
    pub(crate) fn set_stamp(&mut self, stamp: u64) {
        let stamps = self.stamps.get_or_insert_default();
        if stamp != self.usual_stamp && !self.records.is_empty() {
            stamps.resize(self.records.len() - 1, self.usual_stamp);
            stamps.push(stamp);
        }
    }

    /// Copies some of the events.
    pub(crate) fn copy_range(&self, range: Range<usize>) -> Self {
        let from = self.data_start(range.start);
        let to = self.data_start(range.end);

        let metadata_lengths = copy_part(&self.metadata_lengths, &range);
        let stamps = self.stamps.as_ref().map(|stamps| copy_part(stamps, &range));

        // The copied data begins at 0, so the offsets into it move.
        let mut records = self.records[range].to_vec();
        for record in &mut records {
            record.end -= from as u32;
        }

        Self {
            base: self.base,
            records,
            data: self.data[from..to].to_vec(),
            kinds: self.kinds.clone(),
            metadata_lengths,
            stamps,
            usual_stamp: self.usual_stamp,
        }
    }

    pub(crate) fn recorded(&self, shard: u32, index: usize) -> Recorded<'_> {
        let record = &self.records[index];
        let data = &self.data[self.data_start(index)..record.end as usize];
        let metadata_length = self
            .metadata_lengths
            .get(index)
            .map_or(0, |length| *length as usize);
        let (data, metadata) = data.split_at(data.len() - metadata_length);
        let (stream, payload) = data.split_at(usize::from(record.stream_len));

        Recorded {
            position: Position {
                shard,
                number: self.base + u64::from(record.from_base),
            },
            version: record.version,
            stream,
            kind: &self.kinds[usize::from(record.kind_index)],
            payload,
            metadata,
            stamp: self.stamp(index),
        }
    }

    /// The start of the data of an event.
    fn data_start(&self, index: usize) -> usize {
        index
            .checked_sub(1)
            .map_or(0, |before| self.records[before].end as usize)
    }
}

impl<'a> Recorded<'a> {
    /// Returns the position of this event in its shard's log.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Returns the name of the event's stream, such as `account-alice`.
    #[must_use]
    pub fn stream(&self) -> &'a str {
        as_utf8(self.stream)
    }

    /// Returns the category of the event's stream, such as `account` for `account-alice`.
    #[must_use]
    pub fn category(&self) -> &'a str {
        let (category, _) = self.category_and_key();
        as_utf8(category)
    }

    /// Returns the key of the event's stream, such as `alice` for `account-alice`.
    #[must_use]
    pub fn key(&self) -> &'a str {
        let (_, key) = self.category_and_key();
        as_utf8(key)
    }

    /// Returns the version of the stream after this event. A stream's first event has version 1.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the name and schema version of the event.
    #[must_use]
    pub const fn kind(&self) -> &'a Kind {
        self.kind
    }

    /// Returns the serialized event. Use [`decode`](Self::decode) to deserialize it.
    #[must_use]
    pub const fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// Decodes the metadata that was stored with this event. The result is empty if the event has no metadata.
    ///
    /// # Errors
    ///
    /// Returns an error if the metadata is corrupt, or if a newer version of this crate wrote it in an unknown format.
    pub fn metadata(&self) -> Result<Metadata, EventError> {
        Metadata::decode(self.metadata)
    }

    /// Returns the metadata as undecoded bytes, which are empty if the event has none. Use this to copy events from
    /// one log to another.
    #[must_use]
    pub const fn raw_metadata(&self) -> &'a [u8] {
        self.metadata
    }

    /// Returns the event's stamp, a random number that identifies the append that stored it. After the store is
    /// restored from a backup, a new event can reuse the position of a lost one. The stamp lets you tell the two
    /// apart.
    ///
    /// In [`Memory`](crate::Memory), appends share their stamps, which still differ after a restart.
    ///
    /// The stamp is 0 if the event was stored without one. It can be `None` if the feed does not support
    /// [stamps](crate::backend::Capability::stamps).
    #[must_use]
    pub const fn stamp(&self) -> Option<u64> {
        self.stamp
    }

    /// Deserializes the event as an `E`. If it was stored with an older schema version, the [upcasts](Event::UPCASTS)
    /// of `E` convert it first.
    ///
    /// # Errors
    ///
    /// Returns an error if an upcast fails, if `E` has no event with this name and version, or if the payload is
    /// invalid.
    pub fn decode<E: Event>(&self) -> Result<E, EventError> {
        read_event(self.kind.name(), self.kind.version(), self.payload)
    }

    fn category_and_key(&self) -> (&'a [u8], &'a [u8]) {
        let dash = self.stream.iter().position(|byte| *byte == b'-');
        match dash {
            Some(dash) => (&self.stream[..dash], &self.stream[dash + 1..]),
            None => (self.stream, &[]),
        }
    }
}

/// Copies a range of a list that may end before it.
fn copy_part<T: Copy>(list: &[T], range: &Range<usize>) -> Vec<T> {
    list.iter().take(range.end).skip(range.start).copied().collect()
}

/// Converts bytes that came from a `str`, so the empty fallback is never used.
fn as_utf8(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap_or_default()
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

backends::impl_debug!(BatchBuilder { events: chunk.len() });

impl fmt::Debug for Recorded<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            position,
            version,
            kind,
            payload,
            ..
        } = self;

        let stream = self.stream();
        let name = kind.name();
        let bytes = payload.len();
        // Errors name an event in this form.
        let stream = backends::__private::excerpt(stream);
        write!(f, "{stream}@{version} at {position}: {name} of {bytes} bytes")
    }
}
