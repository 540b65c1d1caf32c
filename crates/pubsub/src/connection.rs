//! Connections to servers, and their settings. Each connection needs the feature of its backend.
//!
//! You need these types only to set up a connection yourself, for example to change a timeout. Otherwise, pass a
//! [`Backend`](crate::Backend) to [`open`](crate::open()).

pub use backends::Config;
#[cfg(feature = "kafka")]
pub use backends::Kafka;
#[cfg(feature = "redis")]
pub use backends::Redis;
