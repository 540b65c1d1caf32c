//! Stores the logouts and realms of a service on any storage.

use std::{fmt, sync::Arc};

use backends::{Backend, BoxFuture, Error, ErrorKind, Result, Storage, text::check_name};

#[cfg(feature = "redis")]
use self::redis::RedisStore;
#[cfg(feature = "scylla")]
use self::scylla::CqlStore;

#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "scylla")]
mod scylla;

/// A logout or a realm.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The time of the logout, in seconds since 1970.
    pub(super) at: u64,
    /// The id of the login, or the realm.
    pub(super) id: u128,
}

/// The entries of one service.
pub(super) trait Store: fmt::Debug + Send + Sync {
    /// Stores an entry, and may remove those that are older than [`RETENTION`](super::RETENTION). Safe to repeat.
    fn add(&self, entry: Entry) -> BoxFuture<'_, Result<()>>;

    /// Returns at least those entries from the time `since` on that no earlier call has returned. Cancel safe.
    fn read(&self, since: u64) -> BoxFuture<'_, Result<Vec<Entry>>>;
}

/// `None` for memory, which lasts no longer than the process.
pub(super) async fn open(backend: &Backend, name: &str) -> Result<Option<Arc<dyn Store>>> {
    check_name("logins", name).map_err(|text| Error::new(ErrorKind::Invalid, "any", "open", text))?;
    let kinds = ["memory", "disk", "redis", "postgres", "scylla", "kafka"];

    match backend.choose("logins", &kinds).await? {
        Storage::Memory => Ok(None),
        #[cfg(feature = "disk")]
        Storage::Disk(storage) => Ok(Some(Arc::new(disk::DiskStore::open(storage, name).await?))),
        #[cfg(feature = "redis")]
        Storage::Redis(storage) => Ok(Some(Arc::new(RedisStore::new(storage, name)))),
        #[cfg(feature = "postgres")]
        Storage::Postgres(storage) => Ok(Some(Arc::new(
            postgres::PostgresStore::open(storage, name).await?,
        ))),
        #[cfg(feature = "scylla")]
        Storage::Cql(storage) => Ok(Some(Arc::new(CqlStore::open(storage, name).await?))),
        #[cfg(feature = "kafka")]
        Storage::Kafka(storage) => Ok(Some(Arc::new(kafka::KafkaStore::open(storage, name).await?))),
        other => Err(other.not_compiled("service")),
    }
}

impl Entry {
    /// Realms are dated so far ahead that every read finds them, and that they never expire.
    const REALM_TIME: u64 = 1 << 40;

    pub(super) const fn realm(id: u128) -> Self {
        Self {
            at: Self::REALM_TIME,
            id,
        }
    }

    pub(super) const fn is_realm(&self) -> bool {
        self.at == Self::REALM_TIME
    }
}

#[cfg(any(
    feature = "disk",
    feature = "kafka",
    feature = "postgres",
    feature = "redis",
    feature = "scylla"
))]
impl Entry {
    /// The form in which every storage has it.
    fn text(&self) -> String {
        format!("{} {:032x}", self.at, self.id)
    }

    fn parse(backend: &'static str, text: &str) -> Result<Self> {
        let parse = || {
            let (at, id) = text.split_once(' ')?;
            Some(Self {
                at: at.parse().ok()?,
                id: u128::from_str_radix(id, 16).ok()?,
            })
        };
        parse().ok_or_else(|| Error::unexpected_reply(backend, "read logouts"))
    }
}

/// The time before which logouts may be removed, in seconds since 1970.
#[cfg(any(feature = "disk", feature = "postgres", feature = "redis"))]
fn oldest_needed() -> i64 {
    super::now().saturating_sub(super::RETENTION).cast_signed()
}
