//! Opens named boards on the storage that a [`Backend`] names.

use std::sync::Arc;

use backends::{__private::in_memory, Backend, BoxFuture, Result, Storage};

#[cfg(feature = "disk")]
use crate::DiskStore;
#[cfg(feature = "kafka")]
use crate::KafkaStore;
#[cfg(feature = "redis")]
use crate::RedisStore;
use crate::{DynStore, MemoryStore, backend::Store};

/// Opens the boards `name` where `backend` says: in memory, in a directory, on Redis, or on Kafka.
///
/// Any number of processes share the boards of a server. A directory has only one set of boards,
/// and one process at a time owns them: this call waits until no other process does. Call it once in a
/// process.
///
/// ```
/// use leaderboard::{Batch, Entry, Options, Reported, Settings};
/// use clock::{Clock, WallClock};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> backends::Result<()> {
/// // Or "./data", "redis://10.0.0.1", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let boards = leaderboard::open(&backend, "game").await?;
/// boards.save_with_options("high-scores", &Settings::default(), &Options::default(), WallClock.now()).await?;
///
/// let mut points = Batch::default();
/// points.push(Entry { id: "ann", points: 300, name: Some("Ann") })?;
/// points.push(Entry { id: "ben", points: 500, name: None })?;
/// let reported = boards.report("high-scores", &points, Some("round-7"), WallClock.now()).await?;
/// assert_eq!(reported, Reported::Counted(1));
///
/// let leaders = boards.rows("high-scores", 1, 0, 10).await?;
/// assert_eq!(&*leaders[0].id, "ben");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Unsupported`](backends::ErrorKind::Unsupported) if no storage can hold boards, or its feature of this
/// crate is not enabled; [`Invalid`](backends::ErrorKind::Invalid) for a name that the storage refuses; the
/// errors of the storage.
///
/// Also returns [`Config`](backends::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose),
/// and for a second name in a directory.
///
/// # Cancel safety
///
/// A dropped call may have created tables.
pub async fn open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    open_boxed(backend, name).await
}

/// Boxed, so that the stores are compiled in this crate, and not again in each caller.
fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn DynStore>>> {
    Box::pin(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    let storage = backend
        .choose("boards", &["memory", "disk", "redis", "kafka"])
        .await?;

    match storage {
        Storage::Memory => Ok(Arc::new(open_in_memory(backend, name).await?)),
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => {
            service::ownership::claim_name(backend, "boards", name).await?;
            Ok(Arc::new(DiskStore::stand_by(disk.clone()).await?))
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Ok(Arc::new(RedisStore::open(redis.clone(), name).await?)),
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => Ok(Arc::new(KafkaStore::open(kafka.clone(), name).await?)),
        other => Err(other.not_compiled("leaderboard")),
    }
}

/// The store that `backend` has in memory under this name, or else a new one.
async fn open_in_memory(backend: &Backend, name: &str) -> Result<MemoryStore> {
    // `in_memory` uses this to replace a store that was closed.
    let check_health = async |store: MemoryStore| Store::health(&store).await;
    let create = || Ok(MemoryStore::default());
    in_memory(backend, name, check_health, create).await
}
