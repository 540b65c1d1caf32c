//! Stores states, so that long streams need not be read from the beginning.
//!
//! A snapshot is the register `snapshot/STREAM` of a `CheckpointStore`. Its value is [`FORMAT`], the
//! schema of the aggregate (4 bytes), the version (8), shard (4) and number (8) of the last event, and
//! the state. Numbers are little-endian.

use std::sync::Arc;

use backends::ErrorKind;

use super::LoadedState;
use crate::{Aggregate, Appended, DynCheckpointStore, EventError, Position, Snapshot, StreamId};

/// The version of the format, stored in the first byte.
const FORMAT: u8 = 1;

pub(super) struct Snapshots<A> {
    checkpoints: Arc<dyn DynCheckpointStore>,
    /// The number of events between two snapshots.
    every: u64,
    schema: u32,
    encode: fn(&A, &mut Vec<u8>) -> Result<(), EventError>,
    decode: fn(&[u8]) -> Result<A, EventError>,
}

impl<A: Aggregate> Snapshots<A> {
    pub(super) fn new(checkpoints: Arc<dyn DynCheckpointStore>, every: u64) -> Self
    where
        A: Snapshot,
    {
        let schema = A::SCHEMA;
        let encode = A::encode_state;
        let decode = A::decode_state;

        Self {
            checkpoints,
            every: every.max(1),
            schema,
            encode,
            decode,
        }
    }

    /// Returns whether the append passed a multiple of the interval.
    pub(super) const fn is_due(&self, before: u64, after: u64) -> bool {
        before / self.every != after / self.every
    }

    /// Loads the snapshot of a stream, if there is a valid one.
    pub(super) async fn load(&self, stream: &StreamId, loaded: &mut LoadedState<A>) {
        let Ok(Some(register)) = self.checkpoints.load(&name(stream)).await else {
            return;
        };

        if let Some((state, at)) = self.read(&register.value) {
            *loaded = LoadedState {
                state,
                at,
                revision: register.revision,
            };
        } else {
            // The snapshot is unusable, but its revision is needed to overwrite it.
            loaded.revision = register.revision;
        }
    }

    /// Stores a state. Snapshots are a cache, so errors are ignored.
    pub(super) async fn save(&self, stream: &StreamId, loaded: &mut LoadedState<A>) {
        let Appended { version, position } = loaded.at;
        let mut value = vec![FORMAT];
        value.extend(self.schema.to_le_bytes());
        value.extend(version.to_le_bytes());
        value.extend(position.shard.to_le_bytes());
        value.extend(position.number.to_le_bytes());

        if (self.encode)(&loaded.state, &mut value).is_err() {
            return;
        }

        let name = name(stream);
        match self.checkpoints.save(&name, loaded.revision, value).await {
            Ok(revision) => loaded.revision = revision,
            // Another handle has written the register. The next snapshot replaces its value.
            Err(error) if error.kind() == ErrorKind::Conflict => {
                if let Ok(Some(register)) = self.checkpoints.load(&name).await {
                    loaded.revision = register.revision;
                }
            }
            Err(_) => {}
        }
    }

    fn read(&self, value: &[u8]) -> Option<(A, Appended)> {
        let value = value
            .strip_prefix(&[FORMAT])?
            .strip_prefix(&self.schema.to_le_bytes())?;
        let (version, value) = value.split_first_chunk()?;
        let (shard, value) = value.split_first_chunk()?;
        let (number, value) = value.split_first_chunk()?;
        let position = Position {
            shard: u32::from_le_bytes(*shard),
            number: u64::from_le_bytes(*number),
        };

        let at = Appended {
            version: u64::from_le_bytes(*version),
            position,
        };
        Some(((self.decode)(value).ok()?, at))
    }
}

fn name(stream: &StreamId) -> String {
    format!("snapshot/{stream}")
}
