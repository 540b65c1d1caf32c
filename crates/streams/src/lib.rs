#![doc = include_str!("../README.md")]

// How an entry travels: `Stream::append` stores a record in the partition of its key. The background task of
// a `Consumer` (`driver.rs`) fetches entries through the `Member` of the backend. The `DeliveryQueue`
// (`algorithm/delivery_queue.rs`) decides which of them `Consumer::take` returns. The same task stores
// acknowledgements, and moves entries that have used up their attempts to the dead letters.
// `algorithm/attempts.rs` has the rule for attempts; backends only store them.

mod algorithm;
#[cfg(feature = "conformance")]
pub mod conformance;
mod consumer;
mod dead;
mod delivery;
#[cfg(feature = "disk")]
mod disk;
mod driver;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod groups;
pub mod handoff;
pub mod inbox;
#[cfg(feature = "json")]
mod json;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
mod notifier;
mod open;
mod options;
mod place;
#[cfg(feature = "postgres")]
mod postgres;
mod record;
#[cfg(feature = "redis")]
pub mod redis;
mod relay;
mod run;
pub mod shaper;
mod store;
mod telemetry;

#[cfg(feature = "disk")]
pub use crate::disk::{DiskLedger, DiskStream};
#[cfg(feature = "kafka")]
pub use crate::kafka::{KafkaBuilder, KafkaStream};
#[cfg(feature = "postgres")]
pub use crate::postgres::PostgresStream;
#[cfg(feature = "redis")]
pub use crate::redis::RedisStream;
pub use algorithm::{attempts::Attempts, meter::Meter, share::Share};
/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
pub use backends::{Backend, Error, ErrorKind, Result, Retry};
pub use clock::{Clock, CoarseClock, ManualClock, PreciseClock, Time, WallClock};
pub use consumer::{Consumer, Stats};
pub use dead::{DeadLetter, DeadLetters, Origin, Redriven, redrive};
pub use delivery::Delivery;
pub use groups::Group;
pub use handoff::Handoff;
pub use inbox::Inbox;
pub use memory::Memory;
pub use open::{SharedStream, open};
pub use options::Options;
pub use place::{Place, Position};
pub use record::Record;
pub use relay::relay;
pub use shaper::Shaper;
pub use store::{Ask, BoxFuture, Capability, DynStream, Entry, Fetched, Hold, Member, Stream};
