//! The register `reactor/NAME`, which holds the progress of a reactor. It is written by compare-and-swap on
//! its revision.
//!
//! The extension of the stored progress is [`EXTENSION_FORMAT`], the checkpoint `inherited` as text, and the
//! stamp of each shard (4 bytes, little-endian).

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};

use crate::{
    Checkpoint, Recorded,
    backend::{DynCheckpointStore, DynFeed},
    parts::take,
    progress::{Progress, put_text, take_text},
    stamp::short_stamp,
};

const EXTENSION_FORMAT: u8 = 1;

pub(super) struct ProgressRegister {
    name: String,
    checkpoints: Arc<dyn DynCheckpointStore>,
}

#[derive(Clone, Default)]
pub(super) struct StoredProgress {
    pub(super) progress: Progress,
    /// The revision of the register, which the next write has to name; 0 if it does not exist.
    pub(super) revision: u64,
    /// For each shard, the short stamp of the last event that was seen; 0 if it is unknown. It reveals a loss
    /// of events after a restart.
    pub(super) stamps: Vec<u32>,
    /// Whether release 0.1.2 or an earlier one has written the register last.
    pub(super) is_from_earlier_release: bool,
    /// The events that such a release may have begun with ids that lack the stamp. They keep those ids.
    pub(super) inherited: Checkpoint,
}

impl StoredProgress {
    /// Remembers the stamp of the last event that was seen in its shard.
    pub(super) fn set_stamp(&mut self, last: &Recorded<'_>) {
        let shard = last.position().shard as usize;
        let stamp = short_stamp(last);

        if stamp != 0 && self.stamps.len() <= shard {
            self.stamps.resize(shard + 1, 0);
        }
        if let Some(stored) = self.stamps.get_mut(shard) {
            *stored = stamp;
        }
    }

    /// Forgets all events after `last`. Shards that have not reached it stay as they are.
    pub(super) async fn rewind(&mut self, feed: &dyn DynFeed, last: &Checkpoint) -> Result<()> {
        let seen = self.progress.seen().clone();
        for position in last.positions().filter(|last| last.number < seen.at(last.shard)) {
            let batch = feed.read_shard(position.shard, position.number - 1, 1).await?;
            let text = format!("cannot resume the reactor: the store has no event at position {position}");
            self.set_stamp(
                &batch
                    .last()
                    .ok_or(Error::new(ErrorKind::Corrupt, "reactor", "resume", text))?,
            );
        }
        self.progress.rewind(last);
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut extension = vec![EXTENSION_FORMAT];
        put_text(&mut extension, &self.inherited.to_string());
        extension.extend(self.stamps.iter().flat_map(|stamp| stamp.to_le_bytes()));
        self.progress.encode(&extension)
    }

    fn decode(value: &[u8], revision: u64) -> Option<Self> {
        let (progress, extension) = Progress::decode(value)?;
        let mut stored = Self {
            progress,
            revision,
            is_from_earlier_release: extension.is_empty(),
            ..Self::default()
        };

        if !extension.is_empty() {
            let mut extension = extension.strip_prefix(&[EXTENSION_FORMAT])?;
            stored.inherited = take_text(&mut extension)?.parse().ok()?;
            while !extension.is_empty() {
                stored.stamps.push(take(&mut extension).map(u32::from_le_bytes)?);
            }
        }
        Some(stored)
    }
}

impl ProgressRegister {
    pub(super) fn new(reactor: &str, checkpoints: Arc<dyn DynCheckpointStore>) -> Self {
        Self {
            name: format!("reactor/{reactor}"),
            checkpoints,
        }
    }

    pub(super) async fn load(&self) -> Result<StoredProgress> {
        let Some(stored) = self.checkpoints.load(&self.name).await? else {
            return Ok(StoredProgress::default());
        };

        StoredProgress::decode(&stored.value, stored.revision).ok_or_else(|| {
            let text = format!(
                "the progress saved in {} is corrupt, or was written by a newer version",
                self.name
            );
            Error::new(ErrorKind::Corrupt, "reactor", "load", text)
        })
    }

    /// Stores the first progress of a reactor. If another instance is faster, this returns that one's progress instead.
    pub(super) async fn create(&self, first: StoredProgress) -> Result<StoredProgress> {
        match self.checkpoints.save(&self.name, 0, first.encode()).await {
            Err(error) if error.kind() == ErrorKind::Conflict => self.load().await,
            saved => saved.map(|revision| StoredProgress { revision, ..first }),
        }
    }

    /// Writes the progress, and updates its revision. It is safe to repeat the call after any error. Returns
    /// `Conflict` if another process has written the register, or a restore has set it back.
    pub(super) async fn save(&self, stored: &mut StoredProgress) -> Result<()> {
        let value = stored.encode();

        stored.revision = match self.checkpoints.save(&self.name, stored.revision, value).await {
            Err(error) if error.kind() == ErrorKind::Conflict => {
                // An earlier call may have succeeded although its response was lost.
                let current = self.checkpoints.load(&self.name).await?;
                let value = stored.encode();
                let own = current.filter(|current| *current.value == *value).ok_or(error)?;

                // That write may not have reached a synchronous standby. Only another write waits for it.
                self.checkpoints.save(&self.name, own.revision, value).await?
            }
            saved => saved?,
        };
        Ok(())
    }
}
