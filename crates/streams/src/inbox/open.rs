//! The store of an inbox on a backend that is chosen at run time, by a URL or a path.

use std::time::Duration;

use backends::{
    __private::{compile_once, in_memory},
    Backend, Name, Result, Storage,
};

use super::{Claim, Id, InboxStore, MemoryInbox};

/// The store of an [`Inbox`](super::Inbox) on a backend that is chosen at run time. Clones refer to the same store.
#[derive(Clone, Debug)]
pub struct SharedInboxStore(Store);

#[derive(Clone, Debug)]
enum Store {
    Memory(MemoryInbox),
    #[cfg(feature = "disk")]
    Disk(crate::DiskLedger),
    #[cfg(feature = "redis")]
    Redis(super::RedisInbox),
    #[cfg(feature = "postgres")]
    Postgres(super::PostgresInbox),
}

impl SharedInboxStore {
    /// Opens the store `name` on `backend`, which can be memory, a directory, Redis or PostgreSQL. The store
    /// remembers each handled message for at least `retention`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](backends::ErrorKind::Unsupported) if `backend` has no storage that supports inboxes, or this
    /// crate's feature for that storage is disabled. [`Invalid`](backends::ErrorKind::Invalid) if `name` is not a
    /// valid [`Name`]. [`Config`](backends::ErrorKind::Config) if `retention` is zero. Errors from the storage are
    /// passed on.
    ///
    /// Also returns [`Config`](backends::ErrorKind::Config) if the server's settings [lose acknowledged writes](Backend::choose).
    pub async fn open(backend: &Backend, name: &str, retention: Duration) -> Result<Self> {
        Self::open_boxed(backend, name, retention).await
    }

    fn open_boxed(backend: &Backend, name: &str, retention: Duration) -> impl Future<Output = Result<Self>> {
        compile_once(Self::choose_and_open(backend, name, retention))
    }

    async fn choose_and_open(backend: &Backend, name: &str, retention: Duration) -> Result<Self> {
        let name = Name::new(name)?;

        Ok(Self(
            match backend
                .choose("inboxes", &["memory", "disk", "redis", "postgres"])
                .await?
            {
                Storage::Memory => {
                    let store = MemoryInbox::new(retention)?;
                    let first =
                        in_memory(backend, name.as_str(), |_| async { Ok(()) }, || Ok(store.clone())).await?;
                    Store::Memory(store.sharing(first))
                }
                #[cfg(feature = "disk")]
                Storage::Disk(disk) => Store::Disk(
                    crate::DiskLedger::open(disk.clone(), &name.portable())
                        .await?
                        .retention(retention)?,
                ),
                #[cfg(feature = "redis")]
                Storage::Redis(redis) => {
                    Store::Redis(super::RedisInbox::open(redis.clone(), &name.portable(), retention).await?)
                }
                #[cfg(feature = "postgres")]
                Storage::Postgres(postgres) => {
                    let name = name.portable();
                    Store::Postgres(
                        Box::pin(super::PostgresInbox::open(postgres.clone(), &name, retention)).await?,
                    )
                }
                other => return Err(other.not_compiled("streams")),
            },
        ))
    }
}

/// Calls a method of the store. The future is boxed, so that callers do not grow with the largest one.
macro_rules! forward {
    ($shared:ident.$method:ident($($argument:ident),*)) => {
        match &$shared.0 {
            Store::Memory(store) => store.$method($($argument),*).await,
            #[cfg(feature = "disk")]
            Store::Disk(store) => Box::pin(store.$method($($argument),*)).await,
            #[cfg(feature = "redis")]
            Store::Redis(store) => Box::pin(store.$method($($argument),*)).await,
            #[cfg(feature = "postgres")]
            Store::Postgres(store) => Box::pin(store.$method($($argument),*)).await,
        }
    };
}

impl InboxStore for SharedInboxStore {
    async fn contains(&self, id: Id) -> Result<bool> {
        forward!(self.contains(id))
    }

    async fn insert(&self, id: Id) -> Result<()> {
        forward!(self.insert(id))
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        forward!(self.each(visit))
    }

    async fn claim(&self, id: Id, owner: u64, lease: Duration) -> Result<Claim> {
        forward!(self.claim(id, owner, lease))
    }

    async fn complete(&self, id: Id) -> Result<()> {
        forward!(self.complete(id))
    }

    async fn release(&self, id: Id, owner: u64) -> Result<()> {
        forward!(self.release(id, owner))
    }

    async fn pause(&self, duration: Duration) {
        forward!(self.pause(duration));
    }

    async fn health(&self) -> Result<()> {
        forward!(self.health())
    }
}
