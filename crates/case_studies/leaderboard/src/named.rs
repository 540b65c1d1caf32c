//! Named boards: participants with ids, seasons and settings, as the service offers them. They are in memory,
//! on disk, on Redis or on Kafka. Their contract is [`Store`](crate::backend::Store).

pub(crate) mod batch;
pub(crate) mod calendar;
mod codec;
mod command;
#[cfg(feature = "disk")]
pub(crate) mod disk;
#[cfg(feature = "http")]
pub mod http;
mod id;
#[cfg(feature = "kafka")]
pub(crate) mod kafka;
pub(crate) mod local;
pub(crate) mod open;
mod order;
pub(crate) mod query;
mod ranking;
#[cfg(feature = "redis")]
pub(crate) mod redis;
mod requests;
pub(crate) mod search;
pub(crate) mod season;
pub(crate) mod settings;
mod state;
pub(crate) mod store;
mod stored_settings;
mod table;

#[cfg(feature = "redis")]
pub use self::redis::RedisStore;
