//! Opens a queue and its recipients on whichever storage a [`Backend`] names.

use std::{collections::BTreeMap, sync::Arc};

use backends::{
    __private::{compile_once, in_memory},
    Backend, Result, Storage,
};
use parking_lot::Mutex;

use crate::{
    BoxFuture, Queue, RecipientId,
    backend::{RecipientRecord, RecipientStore},
};
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
use crate::{ServerQueue, ServerQueueOptions};

/// Opens the queue `name` and its recipients where `backend` says: in memory, in a directory, on Redis, Kafka
/// or PostgreSQL.
///
/// The queue is the one that `ServerQueue` opens under this name. A directory has only one queue.
///
/// One process owns the queue at a time. This call waits until no other process does, so a service that also
/// has other tasks calls it in a task of its own. Call it once in a process.
///
/// ```
/// use std::sync::Arc;
/// use notification::{Category, Center, Channel, Recipients, Recording};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> backends::Result<()> {
/// // Or "./data", "redis://10.0.0.1", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let (queue, store) = notification::open(&backend, "main").await?;
/// let recipients = Arc::new(Recipients::open_by_name([Category::new("news")], &[], store).await?);
/// let mail = Arc::new(Recording::new());
/// let center = Center::builder(recipients).queue(queue).provider(Channel::Email, mail, vec![]).start()?;
/// # Ok(())
/// # }
/// ```
///
/// # Sending a mail for each record of a stream
///
/// Only the queue's owner should consume those records. In every process, start a task that calls `open` and
/// then joins a consumer group used only for mails. Standbys wait in `open`, so they do not join. See
/// `examples/tickets/src/paid.rs`.
///
/// # Errors
///
/// [`Unsupported`](backends::ErrorKind::Unsupported) if no storage can hold notifications, or its feature of
/// this crate is not enabled; [`Invalid`](backends::ErrorKind::Invalid) for a name that the storage refuses;
/// [`Corrupt`](backends::ErrorKind::Corrupt) if a stored value is damaged; permanent errors of the storage.
///
/// Also returns [`Config`](backends::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose),
/// and for a second name in a directory.
///
/// # Cancel safety
///
/// After a dropped call, other processes may have to wait for the end of the lease.
pub async fn open(backend: &Backend, name: &str) -> Result<(Queue, Arc<dyn RecipientStore>)> {
    open_boxed(backend, name).await
}

fn open_boxed(
    backend: &Backend,
    name: &str,
) -> impl Future<Output = Result<(Queue, Arc<dyn RecipientStore>)>> {
    compile_once(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<(Queue, Arc<dyn RecipientStore>)> {
    let storage = backend
        .choose("notifications", &["memory", "disk", "redis", "kafka", "postgres"])
        .await?;

    match storage {
        Storage::Memory => open_in_memory(backend, name).await,
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => {
            service::ownership::claim_name(backend, "notifications", name).await?;
            let disk = stand_by(disk, name).await?;
            Ok((disk.queue().clone(), Arc::new(disk)))
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => open_on_server(ServerQueue::redis(redis.clone(), name)?).await,
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => open_on_server(ServerQueue::kafka(kafka.clone(), name)?).await,
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => open_on_server(ServerQueue::postgres(postgres.clone(), name)?).await,
        other => Err(other.not_compiled("notification")),
    }
}

/// Returns the queue and the store that `backend` keeps under `name`, so that all callers share them. A queue
/// that was closed fails an empty `put`, and is then replaced by a new one.
async fn open_in_memory(backend: &Backend, name: &str) -> Result<(Queue, Arc<dyn RecipientStore>)> {
    let check_queue = async |queue: Queue| queue.put(&[], &[]).await.map(drop);
    let queue = in_memory(backend, name, check_queue, || Ok(Queue::default())).await?;

    // The store of recipients cannot be closed, so it is never replaced.
    let check_store = async |_: Arc<MemoryRecipientStore>| Ok(());
    let store = in_memory(backend, name, check_store, || {
        Ok(Arc::<MemoryRecipientStore>::default())
    })
    .await?;

    Ok((queue, store))
}

/// Waits until no other process owns the queue, which also stores its recipients.
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
async fn open_on_server(options: ServerQueueOptions) -> Result<(Queue, Arc<dyn RecipientStore>)> {
    let server = options.stand_by().await?;
    Ok((server.queue().clone(), Arc::new(server)))
}

/// Waits until no other queue is open in the directory.
#[cfg(feature = "disk")]
async fn stand_by(disk: &backends::Disk, name: &str) -> Result<super::Disk> {
    use service::ownership;

    use super::{Disk, Settings, disk::LOCK, telemetry};

    let open = || Disk::open(disk.clone(), Settings::default(), Arc::new(clock::WallClock));
    let on_wait = || telemetry::standing_by(name, ownership::holder(disk.directory(), LOCK).as_deref());
    ownership::stand_by(open, on_wait).await
}

/// Recipients in memory.
#[derive(Debug, Default)]
struct MemoryRecipientStore {
    records: Mutex<BTreeMap<u32, RecipientRecord>>,
    category_names: Mutex<Option<String>>,
}

impl RecipientStore for MemoryRecipientStore {
    fn load(&self, from: RecipientId, max: usize) -> BoxFuture<'_, Result<Vec<RecipientRecord>>> {
        Box::pin(async move {
            let records = self.records.lock();
            let page = records.range(from.0..).take(max);
            Ok(page.map(|(_, record)| record.clone()).collect())
        })
    }

    fn save(&self, records: Vec<RecipientRecord>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let numbered = records.into_iter().map(|record| (record.person.0, record));
            self.records.lock().extend(numbered);
            Ok(())
        })
    }

    fn load_category_names(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async { Ok(self.category_names.lock().clone()) })
    }

    fn save_category_names(&self, names: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            *self.category_names.lock() = Some(names);
            Ok(())
        })
    }
}
