//! [`open`]: a stream on a backend that is chosen at run time, by a URL or a path.

use std::{borrow::Cow, sync::Arc};

use backends::{__private::compile_once, Backend, BoxFuture, Name, Result, Storage};

#[cfg(feature = "redis")]
use self::redis::check_separate;
#[cfg(feature = "disk")]
use crate::DiskStream;
#[cfg(feature = "kafka")]
use crate::KafkaStream;
#[cfg(feature = "postgres")]
use crate::PostgresStream;
#[cfg(feature = "redis")]
use crate::RedisStream;
use crate::{DynStream, Memory, memory};

#[cfg(feature = "redis")]
mod redis;
mod substitute;

pub(crate) use substitute::remember_name;

/// The storages that can hold a stream.
pub(crate) const STORAGES: &[&str] = &["memory", "disk", "redis", "kafka", "postgres"];
/// Those in which a tool can find the streams of another process.
pub(crate) const STORAGES_OF_TOOLS: &[&str] = &["disk", "redis", "kafka", "postgres"];

/// A stream whose backend is chosen at run time, as returned by [`open`]. Clones refer to the same stream.
///
/// Import [`Stream`](crate::Stream) for its methods. With [`DynStream`] in scope as well, calls are
/// ambiguous.
///
/// ```
/// use streams::{Backend, Record, SharedStream, Stream};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> streams::Result<()> {
/// let orders: SharedStream = streams::open(&Backend::open("memory:").await?, "orders").await?;
/// orders.append_one(Record::new("paid")).await?;
/// # Ok(())
/// # }
/// ```
pub type SharedStream = Arc<dyn DynStream>;

/// Opens the stream `name` on `backend`, and creates it if it does not exist. The backend can be memory, a directory,
/// Redis, Kafka or PostgreSQL.
///
/// You get the same stream as from `DiskStream::open`, `KafkaStream::builder().open` and so on. If `name` is not
/// allowed on the backend, the stream uses a [substitute name](Name::or_substitute) that is derived from it.
///
/// ```
/// use streams::{Consumer, Options, Record, Stream};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> streams::Result<()> {
/// // Or "./data", "redis://10.0.0.1", "kafka://10.0.0.1", ..
/// let backend = streams::Backend::open("memory:").await?;
/// let orders = streams::open(&backend, "orders").await?;
/// orders.append_one(Record::new("3 books").with_key("ann")).await?;
///
/// let printer = Consumer::join(&orders, "printers", Options::new()).await?;
/// for order in printer.take(10).await? {
///     printer.ack(&order);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Unsupported`](backends::ErrorKind::Unsupported) if `backend` has no storage that supports streams, or this
/// crate's feature for that storage is disabled. [`Invalid`](backends::ErrorKind::Invalid) if `name` is not a valid
/// [`Name`]. On Redis, [`Conflict`](backends::ErrorKind::Conflict) if a new stream would share a key with an existing
/// one, as `orders:0` would with the first partition of `orders`. Errors from the storage are passed on.
///
/// Also returns [`Config`](backends::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose).
///
/// # Cancel safety
///
/// A dropped call may have created the stream.
pub async fn open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStream>> {
    let stream = open_boxed(backend, name).await?;
    Ok(remember_name(stream, backend, name))
}

/// Opens the stream `name` like [`open`], but returns `None` instead of creating it. The stream can have any number
/// of partitions. This is useful in tools, where a user may misspell a name. It accepts a server or a topic
/// whatever its settings are.
///
/// # Errors
///
/// The same as [`open`]. [`Unsupported`](backends::ErrorKind::Unsupported) for the in-memory backend, because no
/// other process can have created a stream there.
///
/// # Cancel safety
///
/// Cancel safe.
pub async fn open_existing(backend: &Backend, name: &str) -> Result<Option<SharedStream>> {
    let stream = open_existing_boxed(backend, name).await?;
    Ok(stream.map(|stream| remember_name(stream, backend, name)))
}

fn open_existing_boxed(backend: &Backend, name: &str) -> impl Future<Output = Result<Option<SharedStream>>> {
    compile_once(find_and_open(backend, name))
}

async fn find_and_open(backend: &Backend, name: &str) -> Result<Option<SharedStream>> {
    let name = Name::new(name)?;
    // A tool has to reach the records on any server.
    let backend = backend.clone().unchecked();
    let storage = backend.choose("streams", STORAGES_OF_TOOLS).await?;

    let opened = open_stored(storage, &stored_name(storage, name)).await?;
    Ok(opened.map(Opened::into_shared))
}

/// The name under which a storage keeps a stream, unless that is memory.
pub(crate) fn stored_name<'a>(storage: &Storage, name: Name<'a>) -> Cow<'a, str> {
    match storage.name() {
        "kafka" => name.portable_without_colons(),
        _ => name.portable(),
    }
}

/// Opens the stream that is stored as `name`, if it exists.
#[allow(clippy::unused_async, reason = "it awaits nothing without features")]
pub(crate) async fn open_stored(storage: &Storage, name: &str) -> Result<Option<Opened>> {
    // If only the in-memory backend is compiled in, the name is not used.
    let _ = name;

    match storage {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => {
            if !DiskStream::exists(disk, name).await? {
                return Ok(None);
            }
            Ok(Some(Opened::Disk(DiskStream::open(disk.clone(), name).await?)))
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let Some(partitions) = RedisStream::stored_partitions(redis, name).await? else {
                return Ok(None);
            };
            let stream = RedisStream::open_unchecked(redis.clone().into(), name, partitions).await?;
            Ok(Some(Opened::Redis(stream)))
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            if !KafkaStream::exists(kafka, name).await? {
                return Ok(None);
            }
            let stream = KafkaStream::builder().open(kafka.clone(), name).await?;
            Ok(Some(Opened::Kafka(stream)))
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            let Some(partitions) = PostgresStream::stored_partitions(postgres, name).await? else {
                return Ok(None);
            };
            let stream = PostgresStream::open_with_partitions(postgres.clone(), name, partitions).await?;
            Ok(Some(Opened::Postgres(stream)))
        }
        other => Err(other.not_compiled("streams")),
    }
}

/// Boxed, so that the stores are compiled in this crate, and not again in each caller.
fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn DynStream>>> {
    Box::pin(async move { choose_and_open(backend, name).await.map(Opened::into_shared) })
}

pub(crate) async fn choose_and_open(backend: &Backend, name: &str) -> Result<Opened> {
    let name = Name::new(name)?;

    Ok(match backend.choose("streams", STORAGES).await? {
        Storage::Memory => Opened::Memory(memory::open(backend, name.as_str()).await?),
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => Opened::Disk(DiskStream::open(disk.clone(), &name.portable()).await?),
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let name = name.portable();
            check_separate(redis, &name).await?;
            Opened::Redis(
                RedisStream::open_unchecked(redis.clone().into(), &name, crate::redis::PARTITIONS).await?,
            )
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            let mut builder = KafkaStream::builder();
            builder.is_for_letters = name.as_str().ends_with(crate::dead::SUFFIX);
            Opened::Kafka(
                builder
                    .open(kafka.clone(), &name.portable_without_colons())
                    .await?,
            )
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            Opened::Postgres(PostgresStream::open(postgres.clone(), &name.portable()).await?)
        }
        other => return Err(other.not_compiled("streams")),
    })
}

/// A stream that still has the type of its backend.
pub(crate) enum Opened {
    Memory(Memory),
    #[cfg(feature = "disk")]
    Disk(DiskStream),
    #[cfg(feature = "redis")]
    Redis(RedisStream),
    #[cfg(feature = "kafka")]
    Kafka(KafkaStream),
    #[cfg(feature = "postgres")]
    Postgres(PostgresStream),
}

impl Opened {
    pub(crate) fn into_shared(self) -> SharedStream {
        match self {
            Self::Memory(stream) => Arc::new(stream),
            #[cfg(feature = "disk")]
            Self::Disk(stream) => Arc::new(stream),
            #[cfg(feature = "redis")]
            Self::Redis(stream) => Arc::new(stream),
            #[cfg(feature = "kafka")]
            Self::Kafka(stream) => Arc::new(stream),
            #[cfg(feature = "postgres")]
            Self::Postgres(stream) => Arc::new(stream),
        }
    }
}
