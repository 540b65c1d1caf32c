//! The load driver for caches: its flags, and timed stores and databases.

mod args;
mod baseline;
mod bits;
pub mod database;
mod measured;
mod replay;
mod source;
mod store;

pub use self::{
    args::{Capacity, EntryArgs, NEEDS_REAL_TIME, SizeArgs, parse_positive, workers},
    baseline::baseline,
    bits::Bits,
    database::DatabaseArgs,
    measured::{MeasuredPhase, ReadMemoryStats, measures},
    replay::ReplayCache,
    source::{TimedSource, settled},
    store::TimedStore,
};

/// Returns `n` such that one call in `n` is timed. In memory, reading the clock costs as much as a call.
#[must_use]
pub const fn timed_every(is_in_memory: bool) -> u64 {
    if is_in_memory { 16 } else { 1 }
}
