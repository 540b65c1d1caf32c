// How a saga travels: `Engine::execute` writes the first record to the `SagaLog`, asks the pure functions of
// `rule.rs` for the next steps, calls them, and appends each result before it asks again. If the process
// ends, another engine claims the saga and continues from the records. The examples in the README need these
// features.
#![cfg_attr(any(not(doctest), all(feature = "disk", feature = "redis")), doc = include_str!("../README.md"))]

mod action;
mod backoff;
mod barrier;
mod call;
mod codec;
#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "disk")]
mod disk;
mod ended;
mod engine;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod group;
mod history;
mod id;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
mod open;
mod operator;
mod plan;
#[cfg(feature = "postgres")]
mod postgres;
mod record;
#[cfg(feature = "redis")]
mod redis;
mod reexports;
mod replay;
mod rule;
mod saga;
#[cfg(feature = "scylla")]
mod scylla;
mod step;
mod store;
mod telemetry;

#[cfg(feature = "redis")]
pub use crate::redis::RedisLog;
#[cfg(feature = "scylla")]
pub use crate::scylla::CqlLog;
pub use action::{Action, Fail, StepResult};
pub use backoff::Backoff;
pub use barrier::{Admission, Barrier, Mark, admit};
pub use call::{Call, Key};
#[cfg(feature = "disk")]
pub use disk::DiskLog;
pub use ended::{Cause, Ended};
pub use engine::{Engine, EngineBuilder, Recovered, Value};
pub use group::{Branch, branch, nothing, parallel, sub};
pub use history::{Entry, History, StepState, What};
pub use id::SagaId;
#[cfg(feature = "kafka")]
pub use kafka::KafkaLog;
pub use memory::Memory;
pub use open::open;
pub use operator::Operator;
#[cfg(feature = "postgres")]
pub use postgres::PostgresLog;
pub use reexports::*;
pub use saga::Saga;
pub use step::{Forward, Step, forward, no_undo, step};
pub use store::{Append, BoxFuture, Capability, DynSagaLog, Head, Lease, Phase, SagaLog, Stored, Which};

/// For participants that store their rows with the `rusqlite` crate, version 0.39. Feature `rusqlite-0_39`.
#[cfg(feature = "rusqlite-0_39")]
pub mod rusqlite_0_39 {
    pub use crate::disk::barrier::DiskBarrier;
}

/// For participants that store their rows in PostgreSQL. Feature `tokio-postgres-0_7`.
#[cfg(feature = "tokio-postgres-0_7")]
pub mod tokio_postgres_0_7 {
    pub use crate::postgres::barrier::PostgresBarrier;
}
