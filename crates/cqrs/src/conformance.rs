//! The test cases that every implementation of [`EventStore`](crate::EventStore) must pass.
//!
//! Run each of the [`cases()`] with a new [`Fixture`], which holds an empty store and a second handle to it. A
//! case panics if the store violates the [contract](crate::EventStore).
//!
//! Each step of a case may take up to 30 s.

use std::{sync::Arc, time::Duration};

use backends::conformance::{done as expect_ok, kind_of as error_kind};

use crate::{
    AppendError, Appended, CommandId, DynStore, Event, EventError, Kind, NewEvents, Result, StreamId,
    backend::{Batch, BoxFuture, Capability, DynCheckpointStore},
};

mod appends;
mod commands;
mod lifecycle;
mod logs;
mod metadata;
mod reactors;
mod readers;
mod registers;
mod restores;
mod writers;

/// The time limit of each step.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The event store that a test case runs against.
#[derive(Clone)]
pub struct Fixture {
    store: Arc<dyn DynStore>,
    /// A second handle, as another process would have it.
    other: Arc<dyn DynStore>,
    /// The store's `CheckpointStore`.
    registers: Arc<dyn DynCheckpointStore>,
    hold: Arc<Hold>,
}

/// A function that you provide so that a test case can pause an append halfway.
///
/// The function receives a new stream, the events to append to it, and a callback. It must start the append, call
/// the callback, and let the append complete only after the callback has returned. The callback blocks its thread.
pub type Hold = dyn Fn(StreamId, NewEvents, Box<dyn FnOnce() + Send>) -> BoxFuture<'static, Result<Appended, AppendError>>
    + Send
    + Sync;

backends::conformance_case!(Fixture, Capability);

/// Returns all test cases for an event store.
#[must_use]
pub fn cases() -> Vec<Case> {
    let all = [
        appends::cases,
        commands::cases,
        writers::cases,
        logs::cases,
        metadata::cases,
        readers::cases,
        reactors::cases,
        registers::cases,
        restores::cases,
        lifecycle::cases,
    ];

    all.into_iter().flat_map(|cases| cases()).collect()
}

impl Fixture {
    /// Creates a fixture for one test case.
    ///
    /// `store` and `other` are two handles to the same empty store, as two processes would have. `registers` is
    /// that store's checkpoint store, and `hold` pauses an append as described in [`Hold`].
    pub fn new(
        store: Arc<dyn DynStore>,
        other: Arc<dyn DynStore>,
        registers: Arc<dyn DynCheckpointStore>,
        hold: Arc<Hold>,
    ) -> Self {
        Self {
            store,
            other,
            registers,
            hold,
        }
    }

    /// Appends strings as events, and panics if that fails.
    async fn append(&self, stream: &str, expected: u64, texts: &[&str]) -> Appended {
        expect_ok(
            self.store
                .append(&stream_id(stream), expected, &new_events(texts, None))
                .await,
        )
    }

    /// Returns the strings of a stream.
    async fn texts(&self, stream: &str) -> Vec<String> {
        texts(&expect_ok(self.store.read(&stream_id(stream), 0, 1_000).await))
    }

    /// Returns the events of all logs, by shard.
    async fn logs(&self) -> Vec<Vec<LogEntry>> {
        let mut logs = Vec::new();
        for shard in 0..self.store.capability().shards {
            logs.push(self.log(shard).await);
        }
        logs
    }

    async fn log(&self, shard: u32) -> Vec<LogEntry> {
        let mut log: Vec<LogEntry> = Vec::new();
        loop {
            let after = log.last().map_or(0, |last| last.number);
            let batch = expect_ok(self.store.read_shard(shard, after, 1_000).await);
            if batch.is_empty() {
                return log;
            }

            for event in batch.iter() {
                assert_eq!(event.position().shard, shard);
                log.push(LogEntry {
                    number: event.position().number,
                    stream: event.stream().to_owned(),
                    version: event.version(),
                });
            }
        }
    }
}

/// An event as a log lists it.
#[derive(Clone)]
struct LogEntry {
    number: u64,
    stream: String,
    version: u64,
}

backends::impl_debug!(Fixture { store });

/// An event that consists of its payload.
#[derive(Clone, Debug, PartialEq)]
struct Text(String);

impl Event for Text {
    fn kind(&self) -> Kind {
        Kind::new("text", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(self.0.as_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        match (name, version) {
            ("text", 1) => String::from_utf8(payload.to_vec())
                .map(Self)
                .map_err(EventError::new),
            _ => Err(EventError::unknown(name, version)),
        }
    }
}

/// The stream with this key in the category `case`.
fn stream_id(stream: &str) -> StreamId {
    expect_ok(StreamId::new("case", stream))
}

/// Encodes strings as the events of one command.
fn new_events(texts: &[&str], command: Option<CommandId>) -> NewEvents {
    let texts: Vec<Text> = texts.iter().map(|text| Text((*text).to_owned())).collect();
    let mut events = NewEvents::new();
    expect_ok(events.add(&texts, command));
    events
}

fn texts(batch: &Batch) -> Vec<String> {
    batch
        .iter()
        .map(|event| expect_ok(event.decode::<Text>()).0)
        .collect()
}

/// Returns the version of the stream in a conflict, and panics on any other result.
fn expect_conflict(result: Result<Appended, AppendError>) -> u64 {
    match result {
        Err(AppendError::Conflict { version }) => version,
        other => panic!("expected a conflict, got {other:?}"),
    }
}

/// Returns the command and its first result if it was repeated, and panics on any other result.
fn expect_repeated(result: Result<Appended, AppendError>) -> (CommandId, Appended) {
    match result {
        Err(AppendError::Repeated { command, first }) => (command, first),
        other => panic!("expected a repetition, got {other:?}"),
    }
}

async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    let waited = tokio::time::timeout(TIMEOUT, future).await;
    waited.unwrap_or_else(|_| panic!("{what}: not within {TIMEOUT:?}"))
}
