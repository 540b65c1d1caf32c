//! Opens a bus on a backend that the configuration chooses.

use std::sync::Arc;

use backends::{
    __private::{compile_once, in_memory},
    Backend, Name, Result, Storage,
};

#[cfg(feature = "kafka")]
use crate::KafkaBus;
#[cfg(feature = "redis")]
use crate::RedisBus;
use crate::{DynBus, Memory};

/// A bus whose backend is chosen at run time, as returned by [`open`]. Clones refer to the same bus.
///
/// Import [`Bus`](crate::Bus) for its methods. With [`DynBus`] in scope as well, calls are ambiguous.
///
/// ```
/// use pubsub::{Bus, Message, SharedBus};
///
/// async fn announce(bus: &SharedBus) -> pubsub::Result<()> {
///     bus.publish(Message::new(&"orders.created".parse()?, "7")).await
/// }
/// ```
pub type SharedBus = Arc<dyn DynBus>;

/// Opens the bus `name` on `backend`, which can be Redis, Kafka or memory. There is no on-disk bus, so a disk backend
/// gives you an in-memory bus, which is not shared between processes.
///
/// There is no bus on CQL, because a table cannot notify subscribers.
///
/// Buses with different names, or on different Redis databases, never receive each other's messages. You get the same
/// bus as from `RedisBus::with_prefix(redis, "name:")` or `KafkaBus::builder().prefix("name.")`. If `name` is not
/// allowed on the backend, the bus uses a [substitute name](Name::or_substitute) that is derived from it.
///
/// ```
/// use pubsub::{Backend, Bus, Event, Message, Options, SharedBus};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Or "redis://10.0.0.1", "kafka://10.0.0.1", ..
/// let backend = Backend::open("memory:").await?;
/// let bus: SharedBus = pubsub::open(&backend, "shop").await?;
/// let mut orders = bus.subscribe(&"orders.*".parse()?, Options::default()).await?;
/// bus.publish(Message::new(&"orders.books".parse()?, "3 books")).await?;
/// let Some(Event::Message(order)) = orders.next().await else { return Err("no message".into()) };
/// assert_eq!(&order.payload()[..], b"3 books");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Unsupported`](crate::ErrorKind::Unsupported) if `backend` has no storage that supports pub/sub, or this crate's
/// feature for that storage is disabled. [`Invalid`](crate::ErrorKind::Invalid) if `name` is not a valid [`Name`].
///
/// # Cancel safety
///
/// Cancel safe.
pub async fn open(backend: &Backend, name: &str) -> Result<SharedBus> {
    open_boxed(backend, name).await
}

fn open_boxed(backend: &Backend, name: &str) -> impl Future<Output = Result<SharedBus>> {
    compile_once(choose_and_open(backend, name))
}

async fn choose_and_open(backend: &Backend, name: &str) -> Result<SharedBus> {
    let name = Name::new(name)?;

    let bus: SharedBus = match backend.choose_volatile("messages", &["memory", "redis", "kafka"])? {
        Storage::Memory => {
            // The backend keeps one bus for each name, so that all callers share it. It calls `health` to replace a
            // bus that was closed.
            let health = async |bus: Arc<dyn DynBus>| bus.as_ref().health().await;
            in_memory(backend, name.as_str(), health, || Ok(Arc::new(Memory::new()))).await?
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            // A brace could form a hash tag, which would put all channels of a cluster into one slot.
            let name = name.or_substitute(|name| !name.contains('{'));
            Arc::new(RedisBus::with_prefix(redis.clone(), &format!("{name}:"))?)
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            let name = name.or_substitute(crate::kafka::is_prefix);
            Arc::new(
                KafkaBus::builder()
                    .prefix(format!("{name}."))
                    .build(kafka.clone())?,
            )
        }
        other => return Err(other.not_compiled("pubsub")),
    };

    Ok(bus)
}
