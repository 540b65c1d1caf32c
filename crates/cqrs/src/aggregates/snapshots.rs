//! Stores states, so that long streams need not be read from the beginning.
//!
//! A snapshot is the *register* `snapshot/STREAM` of a `CheckpointStore`: a named value, whose write must
//! name its current revision. The value is [`FORMAT`], the schema of the aggregate (4 bytes), the version
//! (8), shard (4), number (8), digest (8) and stamp (8) of the last event, and the state. Numbers are
//! little-endian. [`FORMAT_WITHOUT_FINGERPRINT`] lacks the digest and the stamp.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};

use super::LoadedState;
use crate::{
    Aggregate, Appended, EventError, Position, Snapshot, StreamId, backend::DynCheckpointStore, parts::take,
    stamp::Fingerprint, store::SNAPSHOT_PREFIX, telemetry,
};

/// The version of the format, stored in the first byte.
const FORMAT: u8 = 2;
const FORMAT_WITHOUT_FINGERPRINT: u8 = 1;
/// The stored stamp of an event from a store that keeps none. Stamps are below 2^63.
const NO_STAMP: u64 = u64::MAX;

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

        if let Some(snapshot) = self.parse(&register.value) {
            *loaded = snapshot;
        }
        // Even if the snapshot is unusable, its revision is needed to overwrite it.
        loaded.snapshot_revision = register.revision;
    }

    /// Stores a state. Snapshots are a cache, so a failure is only reported.
    pub(super) async fn save(&self, stream: &StreamId, loaded: &mut LoadedState<A>) {
        if let Err(error) = self.try_save(stream, loaded).await {
            telemetry::upkeep_failed("snapshot", stream.as_str(), &error);
        }
    }

    async fn try_save(&self, stream: &StreamId, loaded: &mut LoadedState<A>) -> Result<()> {
        let value = self
            .stored_form(loaded)
            .map_err(|error| Error::new(ErrorKind::Invalid, "snapshot", "save", error.to_string()))?;

        let name = register_name(stream);
        match self
            .checkpoints
            .save(&name, loaded.snapshot_revision, value)
            .await
        {
            Ok(revision) => loaded.snapshot_revision = revision,
            // Another handle has written the register, or a restore has set it back. This snapshot is
            // skipped, and the next one needs the present revision to overwrite it.
            Err(error) if error.kind() == ErrorKind::Conflict => {
                let register = self.checkpoints.load(&name).await?;
                loaded.snapshot_revision = register.map_or(0, |register| register.revision);
            }
            Err(error) => return Err(error),
        }

        Ok(())
    }

    /// The value of the register. Fails for a state that cannot be read back.
    fn stored_form(&self, loaded: &LoadedState<A>) -> Result<Vec<u8>, EventError> {
        let Appended { version, position } = loaded.last_event;
        let Fingerprint { stamp, digest } = loaded.fingerprint;

        let mut value = vec![FORMAT];
        value.extend(self.schema.to_le_bytes());
        value.extend(version.to_le_bytes());
        value.extend(position.shard.to_le_bytes());
        value.extend(position.number.to_le_bytes());
        value.extend(digest.unwrap_or(0).to_le_bytes());
        value.extend(stamp.unwrap_or(NO_STAMP).to_le_bytes());

        let start = value.len();
        (self.encode)(&loaded.state, &mut value)?;
        (self.decode)(&value[start..])?;
        Ok(value)
    }

    /// The state and its last event; `None` for another format or schema, and for damaged bytes.
    fn parse(&self, value: &[u8]) -> Option<LoadedState<A>> {
        let (&format, value) = value.split_first()?;
        let mut value = value.strip_prefix(&self.schema.to_le_bytes())?;

        let version = take(&mut value).map(u64::from_le_bytes)?;
        let position = Position {
            shard: take(&mut value).map(u32::from_le_bytes)?,
            number: take(&mut value).map(u64::from_le_bytes)?,
        };

        let fingerprint = match format {
            FORMAT => Fingerprint {
                digest: Some(u64::from_le_bytes(take(&mut value)?)),
                stamp: Some(u64::from_le_bytes(take(&mut value)?)).filter(|stamp| *stamp != NO_STAMP),
            },
            FORMAT_WITHOUT_FINGERPRINT => Fingerprint::default(),
            _ => return None,
        };

        Some(LoadedState {
            state: (self.decode)(value).ok()?,
            last_event: Appended { version, position },
            fingerprint,
            snapshot_revision: 0,
        })
    }
}

fn register_name(stream: &StreamId) -> String {
    format!("{SNAPSHOT_PREFIX}{stream}")
}
