// The README links to files. These targets replace its own, because the first definition of a link wins.
#![doc = include_str!("doc_links.txt")]
// The examples in the README need these features.
#![cfg_attr(any(not(doctest), feature = "json"), doc = include_str!("../README.md"))]
//!
//! ## The path of a command
//!
//! 1. [`Aggregates::execute`] takes the state of the aggregate from its cache, or loads it from the
//!    events.
//! 2. [`Aggregate::handle`] returns the new events, and the [`EventStore`] appends them if the stream's version has
//!    not changed. If another writer got there first, the command is retried on the new state.
//! 3. Each [`View`] and [`Reactor`] is a [`Follower`]: it reads the log of every shard in batches, and
//!    keeps track of its progress.
//! 4. [`View::read_after`] waits until the view has passed the [`Position`] that the command returned.
//!
//! In the source, `progress.rs` tracks the readers, and `redis/lua/append.lua` and `postgres/stamps1.sql`
//! append. For the ideas, see Greg Young's "CQRS Documents", 2010.
//!
//! ## Files in the repository
//!
//! The pages in `docs/` are not part of this documentation, and neither are the examples, Lua scripts and SQL files in
//! `crates/cqrs/`. The README in that directory links to all of them.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "json")]
#[doc(hidden)]
pub mod __private;
mod aggregate;
mod aggregates;
mod append;
#[cfg(any(feature = "scylla", feature = "postgres"))]
mod append_queue;
pub mod backend;
mod batch;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod connection;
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
mod log_ends;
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
mod requests;
mod scenario;
#[cfg(feature = "scylla")]
mod scylla;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod shard_ends;
mod stamp;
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
pub use aggregate::{Aggregate, CommandError, CommandResult, Current, Snapshot};
pub use aggregates::{Aggregates, AggregatesBuilder};
pub use append::{AppendError, Appended, CommandId, NewEvents};
pub use batch::Recorded;
pub use event::{Event, EventError, Kind, Upcast, read_event};
pub use follower::{Follower, Status, idle::Polling};
pub use memory::Memory;
pub use metadata::Metadata;
pub use open::{SharedStore, open, open_with_shards};
pub use position::{Checkpoint, Position};
pub use progress::Parked;
pub use reactor::{CommandIds, EventHandler, Reactor, ReactorBuilder};
pub use reexports::*;
pub use scenario::{Outcome, Scenario};
pub use store::{DynStore, EventStore, Feed};
pub use stream_id::StreamId;
pub use view::{Projection, View};
