//! Opens the event store in a directory or on a server.

use std::sync::Arc;

use backends::Storage;
use binkit::Target;
use cqrs::{RedisStore, SharedStore};

/// Opens the event store, with this many `shards` on a server. It stays after the run only in a directory.
pub(crate) fn open(target: &Target, shards: u32) -> anyhow::Result<SharedStore> {
    // A macro, because `remove` is a method of each type of store, and not of a trait.
    macro_rules! temporary {
        ($future:expr) => {{
            let store = target.block_on($future)?;
            let to_remove = store.clone();
            target.defer(async move { to_remove.remove().await });
            Arc::new(store)
        }};
    }

    let name = target.name();
    Ok(match target.storage().clone() {
        Storage::Disk(_) => target.block_on(cqrs::open(target.backend(), "shop"))?,
        Storage::Redis(redis) => temporary!(RedisStore::open_with_shards(redis, name, shards)),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            temporary!(cqrs::PostgresStore::open_with_shards(postgres, name, shards))
        }
        // The temporary keyspace takes the store with it.
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => {
            Arc::new(target.block_on(cqrs::CqlStore::open_with_shards(cql, "shop", shards))?)
        }
        _ => return Err(target.not_built_in()),
    })
}
