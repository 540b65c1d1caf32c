use std::{collections::BTreeMap, sync::Arc};

use backends::{Backend, Result, Storage};
use parking_lot::Mutex;

#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
use super::ServerQueue;
use super::{BoxFuture, Memory, Person, Queue, Record, Register};

/// Opens the queue `name` and its recipients where `backend` says: in memory, in a folder, on Redis, Kafka or
/// PostgreSQL.
///
/// The queue is the one that `ServerQueue` opens under this name. A folder has one queue, whatever the name
/// is.
///
/// One process owns the queue at a time. This call waits until no other process does, so a service that also
/// has other tasks calls it in a task of its own. Call it once in a process.
///
/// ```
/// use std::sync::Arc;
/// use notification::{Category, Center, Channel, People, Recording};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> backends::Result<()> {
/// // Or "./data", "redis://10.0.0.1", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let (queue, register) = notification::open(&backend, "main").await?;
/// let people = Arc::new(People::open([Category::new("news")], register).await?);
/// let mail = Arc::new(Recording::new());
/// let center = Center::builder(people).queue(queue).provider(Channel::Email, mail, vec![]).start()?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// `Unsupported` if no storage can hold notifications, or its feature of this crate is not enabled; `Invalid`
/// for a name that the storage refuses; `Corrupt` if a stored value is damaged; permanent errors of the
/// storage.
///
/// # Cancel safety
///
/// After a dropped call, other processes may have to wait for the end of the lease.
pub async fn open(backend: &Backend, name: &str) -> Result<(Arc<dyn Queue>, Arc<dyn Register>)> {
    Ok(
        match backend.choose("notifications", &["memory", "disk", "redis", "kafka", "postgres"])? {
            Storage::Memory => {
                let health = async |queue: Arc<dyn Queue>| queue.put(&[]).await.map(drop);
                let queue = backend
                    .in_memory(name, health, || Ok(Arc::new(Memory::new()) as Arc<dyn Queue>))
                    .await?;
                let health = async |_: Arc<Recipients>| Ok(());

                (
                    queue,
                    backend
                        .in_memory(name, health, || Ok(Arc::<Recipients>::default()))
                        .await?,
                )
            }
            #[cfg(feature = "disk")]
            Storage::Disk(disk) => both(stand_by(disk, name).await?),
            #[cfg(feature = "redis")]
            Storage::Redis(redis) => both(ServerQueue::redis(redis.clone(), name)?.stand_by().await?),
            #[cfg(feature = "kafka")]
            Storage::Kafka(kafka) => both(ServerQueue::kafka(kafka.clone(), name)?.stand_by().await?),
            #[cfg(feature = "postgres")]
            Storage::Postgres(postgres) => {
                both(ServerQueue::postgres(postgres.clone(), name)?.stand_by().await?)
            }
            other => return Err(other.not_compiled("case_studies")),
        },
    )
}

/// The queue also stores its recipients.
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
fn both(queue: impl Queue + Register) -> (Arc<dyn Queue>, Arc<dyn Register>) {
    let queue = Arc::new(queue);
    (queue.clone(), queue)
}

/// Waits until no other queue is open in the folder.
#[cfg(feature = "disk")]
async fn stand_by(disk: &backends::Disk, name: &str) -> Result<super::Disk> {
    use service::ownership;

    use super::{Disk, Settings, disk::LOCK, telemetry};

    let open = || Disk::open(disk.clone(), Settings::default(), Arc::new(clock::WallClock));
    let on_wait = || telemetry::standing_by(name, ownership::holder(disk.folder(), LOCK).as_deref());
    ownership::stand_by(open, on_wait).await
}

/// Recipients in memory.
#[derive(Debug, Default)]
struct Recipients(Mutex<BTreeMap<u32, Record>>);

impl Register for Recipients {
    fn load(&self, from: Person, most: usize) -> BoxFuture<'_, Result<Vec<Record>>> {
        Box::pin(async move {
            Ok(self
                .0
                .lock()
                .range(from.0..)
                .take(most)
                .map(|(_, record)| record.clone())
                .collect())
        })
    }

    fn save(&self, record: Record) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.0.lock().insert(record.person.0, record);
            Ok(())
        })
    }
}
