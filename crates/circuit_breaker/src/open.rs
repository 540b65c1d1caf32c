//! Opens the shared circuits on the backend that a URL names.

use std::sync::Arc;

use backends::{
    __private::{compile_once, in_memory},
    Backend, Name, Result, Storage,
};

#[cfg(feature = "redis")]
use crate::RedisStore;
use crate::{DynStore, Memory};

/// Opens the store of shared circuits called `name` on `backend`, either in memory or on Redis. Pass the result to
/// `FleetMember::join` to connect a breaker to it.
///
/// An in-memory store is not shared between processes, so each process decides based on its own calls. The same
/// applies if `backend` is only a directory.
#[cfg_attr(
    feature = "fleet",
    doc = r#"
```
use circuit_breaker::{CircuitBreaker, FleetMember, FleetRules};
use std::time::Duration;

# #[tokio::main(flavor = "current_thread")]
# async fn main() -> circuit_breaker::Result<()> {
// Or "redis://10.0.0.1", ..
let backend = backends::Backend::open("memory:").await?;
let shared = circuit_breaker::open(&backend, "shop").await?;
let breaker = CircuitBreaker::new(5, Duration::from_secs(30));
let member = FleetMember::join(&breaker, shared, "payments", FleetRules::new(2, Duration::from_secs(30)));
# drop(member);
# Ok(())
# }
```
"#
)]
///
/// # Errors
///
/// - [`Unsupported`](crate::ErrorKind::Unsupported) if `backend` has no storage that supports circuits, or this
///   crate's feature for that storage is disabled.
/// - [`Invalid`](crate::ErrorKind::Invalid) if `name` is not a valid [`Name`].
///
/// # Cancel safety
///
/// Cancel safe.
pub async fn open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    open_boxed(backend, name).await
}

fn open_boxed(backend: &Backend, name: &str) -> impl Future<Output = Result<Arc<dyn DynStore>>> {
    compile_once(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<Arc<dyn DynStore>> {
    let name = Name::new(name)?;

    Ok(match backend.choose_volatile("circuits", &["memory", "redis"])? {
        Storage::Memory => {
            // `in_memory` returns the same store for each call with this name. It uses `health` to replace
            // one that was closed.
            let health = async |store: Arc<dyn DynStore>| store.as_ref().health().await;
            in_memory(backend, name.as_str(), health, || Ok(Arc::new(Memory::new()))).await?
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => Arc::new(RedisStore::new(redis.clone(), &name.portable_without_colons())?),
        other => return Err(other.not_compiled("circuit_breaker")),
    })
}
