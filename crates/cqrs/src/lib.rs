// How a command travels: `Aggregates::execute` loads the state of the aggregate, calls `Aggregate::handle`,
// and appends the new events to the `EventStore`. After a conflict with another writer, it decides again.
// Each `View`, `Reactor` and `Tables` is a `Follower`, which reads the log of every shard in batches, and
// stores its progress together with the results.
//
// The example in the README needs this feature.
#![cfg_attr(any(not(doctest), feature = "json"), doc = include_str!("../README.md"))]

mod aggregate;
mod aggregates;
mod append;
#[cfg(any(feature = "scylla", feature = "postgres"))]
mod append_queue;
mod batch;
#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "disk")]
mod disk;
mod event;
mod follower;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod history;
#[cfg(feature = "json")]
pub mod json;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
mod metadata;
mod notifier;
mod open;
mod parts;
mod position;
#[cfg(feature = "postgres")]
mod postgres;
mod progress;
mod reactor;
#[cfg(feature = "redis")]
mod redis;
mod reexports;
mod scenario;
#[cfg(feature = "scylla")]
mod scylla;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod shard_ends;
mod store;
mod stream_id;
mod telemetry;
#[cfg(any(feature = "redis", feature = "scylla", feature = "postgres"))]
mod throttle;
mod view;

#[cfg(feature = "disk")]
pub use crate::disk::DiskStore;
#[cfg(feature = "rusqlite-0_39")]
pub use crate::disk::tables::{TableError, TableProjection, Tables};
#[cfg(feature = "kafka")]
pub use crate::kafka::{KafkaFeed, KafkaRelay};
#[cfg(feature = "postgres")]
pub use crate::postgres::PostgresStore;
#[cfg(feature = "redis")]
pub use crate::redis::RedisStore;
#[cfg(feature = "scylla")]
pub use crate::scylla::CqlStore;
pub use aggregate::{Aggregate, CommandError, Current, Done, Snapshot};
pub use aggregates::{Aggregates, AggregatesBuilder};
pub use append::{AppendError, Appended, CommandId, NewEvents};
pub use batch::{Batch, BatchBuilder, Recorded};
pub use event::{Event, EventError, Kind, Upcast, read_event};
pub use follower::{Follower, Status};
pub use memory::Memory;
pub use metadata::Metadata;
pub use open::open;
pub use position::{Position, Token};
pub use progress::Parked;
pub use reactor::{CommandIds, Reaction, Reactor};
pub use reexports::*;
pub use scenario::{Outcome, Scenario};
pub use store::{
    BoxFuture, Capability, DynFeed, DynRegisters, DynStore, EventStore, Feed, Register, Registers,
};
pub use stream_id::StreamId;
pub use view::{Projection, View};
