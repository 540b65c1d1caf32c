//! What the `patterns` command needs to show operators a storage. None of it is public API, and it may change in any
//! release. Feature `jobs`.
//!
//! The calls accept a server whatever its settings are. On disk, they fail for a stream that another
//! process has open. They are cancel safe.

use std::collections::BTreeSet;

use backends::{Backend, BoxFuture, Result, Storage};

pub use crate::jobs::{queue::Queue, store::Command};
use crate::{
    Stream, dead,
    open::{Opened, STORAGES_OF_TOOLS, open_stored},
};

/// One stream of a storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSummary {
    /// The name under which it is stored, which may be a substitute.
    pub name: String,
    /// What its slowest group has not handled, or all records if it has no group.
    pub waiting: u64,
    /// The letters in `NAME.dead`.
    pub dead: u64,
}

/// Lists the streams of a storage, sorted by name. `NAME.dead` is left out if `NAME` exists. On Kafka, every topic counts
/// as a stream, unless its name starts with `__`.
pub fn list_streams(backend: &Backend) -> BoxFuture<'_, Result<Vec<StreamSummary>>> {
    Box::pin(async move {
        let backend = &backend.clone().unchecked();
        let storage = backend.choose("streams", STORAGES_OF_TOOLS).await?;
        let names = stream_names(storage).await?;

        let mut summaries = Vec::new();
        for name in &names {
            if name
                .strip_suffix(dead::SUFFIX)
                .is_some_and(|origin| names.contains(origin))
            {
                continue;
            }
            let Some(stream) = open_stored(storage, name).await?.map(Opened::into_shared) else {
                continue;
            };

            let waiting = match stream.groups().await?.iter().map(|group| group.waiting).max() {
                Some(waiting) => waiting,
                // For a group that does not exist, this counts all records.
                None => stream.waiting("workers").await?,
            };
            let dead = match open_stored(storage, &dead::dead_letter_name(name)).await? {
                Some(letters) => letters.into_shared().waiting(dead::GROUP).await?,
                None => 0,
            };

            summaries.push(StreamSummary {
                name: name.clone(),
                waiting,
                dead,
            });
        }
        Ok(summaries)
    })
}

#[allow(clippy::unused_async, reason = "it awaits nothing without features")]
async fn stream_names(storage: &Storage) -> Result<BTreeSet<String>> {
    match storage {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => crate::DiskStream::names(disk).await,
        #[cfg(feature = "redis")]
        Storage::Redis(server) => crate::RedisStream::names(server).await,
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            let topics = kafka.topic_names("list").await?;
            Ok(topics
                .into_iter()
                .filter(|name| !name.starts_with("__"))
                .collect())
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => crate::PostgresStream::names(postgres).await,
        other => Err(other.not_compiled("streams")),
    }
}
