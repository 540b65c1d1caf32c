//! Stores states, so that long streams need not be read from the beginning.
//!
//! A snapshot is the *register* `snapshot/STREAM` of a `CheckpointStore`: a named value, whose write must
//! name its current revision. The value is [`FORMAT`], the schema of the aggregate (4 bytes), the version
//! (8), shard (4) and number (8) of the last event, and the state. Numbers are little-endian.

use std::sync::Arc;

use backends::ErrorKind;

use super::LoadedState;
use crate::{Aggregate, Appended, DynCheckpointStore, EventError, Position, Snapshot, StreamId};

/// The version of the format, stored in the first byte.
const FORMAT: u8 = 1;

pub(super) struct Snapshots<A> {
    checkpoints: Arc<dyn DynCheckpointStore>,
    /// The number of events between two snapshots.
    interval: u64,
    schema: u32,
    /// The methods of `Snapshot`, as pointers, so that users of this type need only `A: Aggregate`.
    encode: fn(&A, &mut Vec<u8>) -> Result<(), EventError>,
    decode: fn(&[u8]) -> Result<A, EventError>,
}

impl<A: Aggregate> Snapshots<A> {
    pub(super) fn new(checkpoints: Arc<dyn DynCheckpointStore>, interval: u64) -> Self
    where
        A: Snapshot,
    {
        let schema = A::SCHEMA;
        let encode = A::encode_state;
        let decode = A::decode_state;

        Self {
            checkpoints,
            interval: interval.max(1),
            schema,
            encode,
            decode,
        }
    }

    /// Returns whether the append passed a multiple of the interval.
    pub(super) const fn is_interval_crossed(&self, version_before: u64, version_after: u64) -> bool {
        version_before / self.interval != version_after / self.interval
    }

    /// Replaces `loaded` by the snapshot of a stream, if there is a valid one. Errors are ignored, because
    /// the state can also be loaded from the events.
    pub(super) async fn load(&self, stream: &StreamId, loaded: &mut LoadedState<A>) {
        let Ok(Some(register)) = self.checkpoints.load(&register_name(stream)).await else {
            return;
        };

        if let Some((state, last_event)) = self.parse(&register.value) {
            *loaded = LoadedState {
                state,
                last_event,
                snapshot_revision: register.revision,
            };
        } else {
            // The snapshot is unusable, but its revision is needed to overwrite it.
            loaded.snapshot_revision = register.revision;
        }
    }

    /// Stores a state. Snapshots are a cache, so errors are ignored.
    pub(super) async fn save(&self, stream: &StreamId, loaded: &mut LoadedState<A>) {
        let Appended { version, position } = loaded.last_event;
        let mut value = vec![FORMAT];
        value.extend(self.schema.to_le_bytes());
        value.extend(version.to_le_bytes());
        value.extend(position.shard.to_le_bytes());
        value.extend(position.number.to_le_bytes());

        if (self.encode)(&loaded.state, &mut value).is_err() {
            return;
        }

        let name = register_name(stream);
        match self
            .checkpoints
            .save(&name, loaded.snapshot_revision, value)
            .await
        {
            Ok(revision) => loaded.snapshot_revision = revision,
            // Another handle has written the register. This snapshot is skipped, and the next one needs the
            // new revision to overwrite it.
            Err(error) if error.kind() == ErrorKind::Conflict => {
                if let Ok(Some(register)) = self.checkpoints.load(&name).await {
                    loaded.snapshot_revision = register.revision;
                }
            }
            Err(_) => {}
        }
    }

    /// The state and its last event; `None` for another format or schema, and for damaged bytes.
    fn parse(&self, value: &[u8]) -> Option<(A, Appended)> {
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

        let last_event = Appended {
            version: u64::from_le_bytes(*version),
            position,
        };
        Some(((self.decode)(value).ok()?, last_event))
    }
}

fn register_name(stream: &StreamId) -> String {
    format!("snapshot/{stream}")
}
