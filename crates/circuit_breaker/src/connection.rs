//! Server connections and their settings. Each connection type requires the Cargo feature for its backend.
//!
//! You need these types only to build a backend yourself, for example to change a timeout. Otherwise, pass
//! a [`Backend`](crate::Backend) to [`open`](crate::open()).

pub use backends::Config;
#[cfg(feature = "redis")]
pub use backends::Redis;
