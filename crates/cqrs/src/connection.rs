//! Connections to servers, and their settings. Each connection type requires its backend's feature.
//!
//! You only need these types to set up a connection yourself, for example to change a timeout. Otherwise, pass a
//! [`Backend`](crate::Backend) to [`open`](crate::open()).

pub use backends::Config;
#[cfg(feature = "scylla")]
pub use backends::Cql;
#[cfg(feature = "disk")]
pub use backends::Disk;
#[cfg(feature = "kafka")]
pub use backends::Kafka;
#[cfg(feature = "postgres")]
pub use backends::Postgres;
#[cfg(feature = "redis")]
pub use backends::Redis;
