//! Drives consumers at a constant rate while publishers burst, and checks each departure.

mod args;
mod bare;
#[cfg(any(feature = "kafka", feature = "postgres", feature = "redis"))]
mod ceiling;
mod cpu_waits;
mod departure_stats;
mod drive;
mod facts;
#[cfg(feature = "kafka")]
mod kafka;
mod payload;
#[cfg(feature = "postgres")]
mod postgres;
mod publishers;
#[cfg(feature = "redis")]
mod redis;
mod timeline;
mod warm_up;

pub use args::Args;
pub use drive::drive;
