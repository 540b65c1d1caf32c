//! The format of a batch: appends that one transaction has added to the log together.
//!
//! Numbers are little-endian, and the sizes in parentheses are bytes.
//!
//! ```text
//! batch:   format (1), id by which its writer recognises it (16), appends
//! append:  version of the stream before (8), length of the name (2), length of the events (4),
//!          number of commands (4), number of events (4), name of the stream, commands, events
//! command: id (16), number of events up to its last one (4)
//! event:   length of the kind (1), length of the payload (4), version of the kind (4), kind, payload
//! ```
//!
//! If any event has metadata, the events are followed by [`METADATA_MARKER`] and the [`list`] of their
//! metadata. Then come [`STAMP_MARKER`] and the stamp (8), if the append has one. All of this is within the
//! length of the events.

use crate::{CommandId, NewEvents, StreamId, backend::BatchBuilder, metadata::list, parts::take};

const FORMAT: u8 = 1;
/// The size of a stored command: its id, and the number of events up to its last one.
const COMMAND_BYTES: usize = 16 + 4;
/// Marks the start of the metadata. It looks like the head of an event with an impossibly long payload, so
/// release 0.1.0, which knows no metadata, stops reading events there.
const METADATA_MARKER: [u8; 9] = [0, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
/// Marks the stamp. Releases that know no stamps stop reading events there, for the same reason.
const STAMP_MARKER: [u8; 9] = [0, 0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0];

/// A stored append.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredAppend<'a> {
    pub(super) stream: &'a str,
    /// The version of the stream before the append.
    pub(super) version_before: u64,
    /// The number of events.
    pub(super) count: u64,
    commands: &'a [u8],
    events: &'a [u8],
    /// The whole append.
    bytes: &'a [u8],
}

/// A stored event.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct StoredEvent<'a> {
    /// The name and the version of its kind.
    pub(super) kind: (&'a str, u32),
    pub(super) payload: &'a [u8],
    pub(super) metadata: &'a [u8],
    pub(super) stamp: u64,
}

/// Returns an empty batch.
pub(super) fn begin(id: u128) -> Vec<u8> {
    let mut batch = vec![FORMAT];
    batch.extend(id.to_le_bytes());
    batch
}

/// Adds an append to a batch.
pub(super) fn add(batch: &mut Vec<u8>, stream: &StreamId, version_before: u64, events: &NewEvents) {
    let name = stream.as_str().as_bytes();
    batch.extend(version_before.to_le_bytes());
    batch.extend((name.len() as u16).to_le_bytes());

    // The length of the events is filled in at the end.
    let length_offset = batch.len();
    batch.extend(0_u32.to_le_bytes());
    batch.extend((events.commands().count() as u32).to_le_bytes());
    batch.extend((events.len() as u32).to_le_bytes());
    batch.extend(name);

    for (command, count) in events.commands() {
        batch.extend(command.0.to_le_bytes());
        batch.extend((count as u32).to_le_bytes());
    }

    let start = batch.len();
    for (kind, payload) in events.iter() {
        batch.push(kind.name().len() as u8);
        batch.extend((payload.len() as u32).to_le_bytes());
        batch.extend(kind.version().to_le_bytes());
        batch.extend(kind.name().as_bytes());
        batch.extend(payload);
    }

    if events.has_metadata() {
        batch.extend(METADATA_MARKER);
        for metadata in events.raw_metadata() {
            list::push(batch, metadata);
        }
    }

    batch.extend(STAMP_MARKER);
    batch.extend(events.stamp().to_le_bytes());

    let bytes = (batch.len() - start) as u32;
    batch[length_offset..length_offset + 4].copy_from_slice(&bytes.to_le_bytes());
}

/// Returns the appends of a batch, or `None` if the format is another one.
pub(super) fn read(batch: &[u8]) -> Option<Vec<StoredAppend<'_>>> {
    let mut input = batch.strip_prefix(&[FORMAT])?;
    // Skips the id of the batch.
    take::<16>(&mut input)?;

    let mut appends = Vec::new();
    while !input.is_empty() {
        let start = input;
        let version_before = u64::from_le_bytes(take(&mut input)?);
        let name_len = usize::from(u16::from_le_bytes(take(&mut input)?));
        let events_len = take_length(&mut input)?;
        let command_count = take_length(&mut input)?;
        let count = take_length(&mut input)?;

        let stream = str::from_utf8(input.split_off(..name_len)?).ok()?;
        let commands = input.split_off(..command_count.checked_mul(COMMAND_BYTES)?)?;
        let events = input.split_off(..events_len)?;
        let bytes = &start[..start.len() - input.len()];

        appends.push(StoredAppend {
            stream,
            version_before,
            count: count as u64,
            commands,
            events,
            bytes,
        });
    }

    Some(appends)
}

impl StoredEvent<'_> {
    /// Adds the event to `batch`. Returns `false` if that is full.
    pub(super) fn push_to(&self, batch: &mut BatchBuilder, number: u64, stream: &str, version: u64) -> bool {
        let fits = batch.push(number, stream, version, self.kind, self.payload, self.metadata);
        if fits {
            batch.set_stamp(self.stamp);
        }
        fits
    }
}

impl<'a> StoredAppend<'a> {
    /// The commands, each with the number of events up to its last one.
    pub(super) fn commands(&self) -> impl Iterator<Item = (CommandId, u64)> + use<'a> {
        let (commands, _) = self.commands.as_chunks::<COMMAND_BYTES>();
        commands.iter().filter_map(|command| {
            let command = &mut &command[..];
            let id = u128::from_le_bytes(take(command)?);
            Some((CommandId(id), take_length(command)? as u64))
        })
    }

    /// The events, up to the first that cannot be read.
    pub(super) fn events(&self) -> impl Iterator<Item = StoredEvent<'a>> + use<'a> {
        let mut input = self.events;
        let mut metadata = self
            .after_events()
            .and_then(|rest| rest.strip_prefix(&METADATA_MARKER));
        let stamp = self.stamp().unwrap_or(0);
        // Without a list of metadata, `list::next` gives each event an empty one.
        std::iter::from_fn(move || {
            let event = next_event(&mut input)?;
            Some(StoredEvent {
                metadata: list::next(&mut metadata)?,
                stamp,
                ..event
            })
        })
    }

    /// The stamp, if the append has one.
    fn stamp(&self) -> Option<u64> {
        let mut input = self.after_events()?;

        let mut metadata = input.strip_prefix(&METADATA_MARKER);
        for _ in 0..self.count {
            list::next(&mut metadata)?;
        }
        input = metadata.unwrap_or(input);

        take(&mut input.strip_prefix(&STAMP_MARKER)?).map(u64::from_le_bytes)
    }

    /// The bytes that follow the last event.
    fn after_events(&self) -> Option<&'a [u8]> {
        let mut input = self.events;
        for _ in 0..self.count {
            next_event(&mut input)?;
        }
        Some(input)
    }

    /// Returns a batch of this append alone, for the index. Its id is 0, since no writer has to recognise it.
    pub(super) fn single_batch(&self) -> Vec<u8> {
        let mut batch = begin(0);
        batch.extend(self.bytes);
        batch
    }
}

/// Takes an event, without its metadata.
fn next_event<'a>(input: &mut &'a [u8]) -> Option<StoredEvent<'a>> {
    let kind_len = usize::from(take::<1>(input)?[0]);
    let payload_len = take_length(input)?;
    let version = u32::from_le_bytes(take(input)?);
    let kind = str::from_utf8(input.split_off(..kind_len)?).ok()?;

    Some(StoredEvent {
        kind: (kind, version),
        payload: input.split_off(..payload_len)?,
        metadata: &[],
        stamp: 0,
    })
}

/// Takes a length or a count of 4 bytes.
fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    take(bytes).map(|number| u32::from_le_bytes(number) as usize)
}

#[test]
fn a_reader_that_knows_no_metadata_and_no_stamps_finds_the_same_events() {
    use crate::{Event, EventError, Kind, Metadata};

    struct Opened;

    impl Event for Opened {
        fn kind(&self) -> Kind {
            Kind::new("opened", 1)
        }

        fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
            payload.extend(b"xyz");
            Ok(())
        }

        fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, EventError> {
            Ok(Self)
        }
    }

    for metadata in [Metadata::new(), Metadata::new().with("user", "ann")] {
        let mut events = NewEvents::new();
        events
            .add_with_metadata(&[Opened, Opened], None, &metadata)
            .unwrap();

        let mut batch = begin(7);
        add(&mut batch, &StreamId::new("account", "a").unwrap(), 0, &events);

        // Such a reader takes events until one cannot be read.
        let mut input = read(&batch).unwrap()[0].events;
        let found: Vec<_> = std::iter::from_fn(|| next_event(&mut input)).collect();

        let opened = StoredEvent {
            kind: ("opened", 1),
            payload: b"xyz",
            metadata: b"",
            stamp: 0,
        };
        assert_eq!(found, [opened; 2]);
    }
}
