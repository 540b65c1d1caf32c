//! Opens a store on the backend that a URL names.

use std::sync::Arc;

use backends::{
    __private::{compile_once, in_memory},
    Backend, Name, Result, Storage,
};

#[cfg(feature = "scylla")]
use crate::CqlStore;
#[cfg(feature = "postgres")]
use crate::PostgresStore;
#[cfg(feature = "redis")]
use crate::RedisStore;
use crate::{DynStore, Limit, Memory};

mod short_limits;

use short_limits::{ShortLimits, check_periods};

/// Opens the store `name` on `backend`: in memory, or on Redis, ScyllaDB, Cassandra or PostgreSQL. Stores with
/// different names do not share quotas, unless their names map to the same CQL table (see below).
///
/// Limits cannot be stored in a directory. If `backend` has only a directory, they are kept in memory, so a restart
/// resets them. A request under a limit or a plan with a period of a day or more then fails with
/// [`Config`](crate::ErrorKind::Config), unless `backend` also lists `memory:`.
///
/// Such a request also fails on a server that would lose its usage; see
/// [`RateLimiter::open`](crate::RateLimiter::open).
///
/// A store in memory has the clock of [`RateLimiter::keyed`](crate::RateLimiter::keyed). With the feature `tokio`, it
/// follows Tokio's clock instead if Tokio's feature `test-util` lets your tests pause that.
///
/// On Redis, `name` is the key prefix (`RedisStore::new` uses `rl:`). On CQL, it is the table name, with each
/// character that is not allowed there replaced by `_` and two hexadecimal digits. For example, `shop-api`
/// becomes `shop_2dapi`. A store that is itself named `shop_2dapi` would use the same table, so do not use both
/// names in one keyspace. If the server cannot use `name`, for example because it is too long, a
/// [substitute name](Name::or_substitute) is used instead.
///
/// ```
/// use rate_limiter::{Limit, RateLimiter};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Or "redis://10.0.0.1", "scylla://10.0.0.1/shop", ..
/// let backend = backends::Backend::open("memory:").await?;
/// let store = rate_limiter::open(&backend, "shop").await?;
/// let limiter = RateLimiter::new(store, Limit::token_bucket("100/s burst 20".parse()?)?);
/// assert!(limiter.allow("alice").await?);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`Unsupported`](crate::ErrorKind::Unsupported) if `backend` has no storage that can hold limits, or if
///   this crate's feature for that storage is not enabled.
/// - [`Invalid`](crate::ErrorKind::Invalid) if `name` is not a valid [`Name`].
/// - Any error from the storage itself.
///
/// # Cancel safety
///
/// If you drop the future, the store's database table may already have been created.
pub async fn open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    open_for(backend, name, None).await
}

/// Opens a store, and fails if it would refuse every request under `limit`.
pub(crate) fn open_for(
    backend: &Backend,
    name: &str,
    limit: Option<&Limit>,
) -> impl Future<Output = Result<Arc<dyn DynStore>>> {
    compile_once(choose_and_open(backend, name, limit))
}

async fn choose_and_open(backend: &Backend, name: &str, limit: Option<&Limit>) -> Result<Arc<dyn DynStore>> {
    let name = Name::new(name)?;

    // Short limits may be lost with the process, so a backend that has only a directory keeps them in memory. Each
    // store checks the long ones itself.
    let storage = backend.choose_volatile("limits", &["memory", "redis", "scylla", "postgres"])?;

    Ok(match storage {
        Storage::Memory => {
            // `in_memory` returns the same store for each call with this name. It uses `health` to replace
            // one that was closed.
            let health = async |store: Arc<dyn DynStore>| store.as_ref().health().await;
            let store = in_memory(backend, name.as_str(), health, new_memory).await?;

            if is_memory_unlisted(backend) {
                if let Some(limit) = limit {
                    check_periods(limit, "open")?;
                }
                Arc::new(ShortLimits(store))
            } else {
                store
            }
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let store = RedisStore::builder().prefix(name.as_str()).build(redis.clone());
            if let Some(limit) = limit {
                store.check_durable(limit).await?;
            }
            Arc::new(store)
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => {
            let store = CqlStore::create(cql.clone(), &table_name(name)).await?;
            if let Some(limit) = limit {
                store.check_durable(limit).await?;
            }
            Arc::new(store)
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            Arc::new(PostgresStore::open(postgres.clone(), &name.portable()).await?)
        }
        other => return Err(other.not_compiled("rate_limiter")),
    })
}

fn is_memory_unlisted(backend: &Backend) -> bool {
    !backend
        .storages()
        .iter()
        .any(|storage| matches!(storage, Storage::Memory))
}

fn new_memory() -> Result<Arc<dyn DynStore>> {
    let builder = Memory::builder();
    #[cfg(feature = "tokio")]
    if clock::TokioClock::CAN_PAUSE {
        let builder = builder.clock(clock::TokioClock::new());
        return Ok(Arc::new(builder.build::<Vec<u8>, Limit>()?));
    }

    Ok(Arc::new(builder.build::<Vec<u8>, Limit>()?))
}

/// The table for `name`, which is `name` itself if a table can have it.
#[cfg(feature = "scylla")]
fn table_name(name: Name<'_>) -> String {
    /// The maximum length of the name of a table, which begins with a letter.
    const MAX_LEN: usize = 48;

    let fits =
        |name: &str| name.starts_with(|c: char| c.is_ascii_lowercase()) && escape(name).len() <= MAX_LEN;
    escape(&name.or_substitute(fits))
}

/// Returns a name unchanged if a table can have all its characters. Otherwise replaces each other character,
/// and also each `_`, by `_` and two hexadecimal digits.
#[cfg(feature = "scylla")]
fn escape(name: &str) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if name.bytes().all(is_allowed) {
        return name.to_owned();
    }

    let escape_byte = |byte: u8| {
        if is_allowed(byte) && byte != b'_' {
            char::from(byte).to_string()
        } else {
            format!("_{byte:02x}")
        }
    };

    name.bytes().map(escape_byte).collect()
}

#[cfg(all(test, feature = "scylla"))]
mod tests {
    fn table(name: &str) -> String {
        super::table_name(backends::conformance::done(backends::Name::new(name)))
    }

    #[test]
    fn names_keep_their_tables() {
        assert_eq!(table("shop_api"), "shop_api");
        assert_eq!(table("shop-api"), "shop_2dapi");
        assert_eq!(table("shop_2dapi"), "shop_2dapi");
        assert_eq!(table("shop-api_2"), "shop_2dapi_5f2");
        assert_ne!(table("Shop"), table("shop"));

        // These do not begin with a lower-case letter, or are too long. They get a substitute, which begins
        // with `x`.
        for name in ["Shop", "7", &"shop-".repeat(40)] {
            assert!(table(name).starts_with('x') && table(name).len() <= 48, "{name}");
        }
    }
}
