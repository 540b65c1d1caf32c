//! The atomic types of the filters. Under `--cfg patterns_loom` they are those of Loom, which tests every
//! interleaving of threads.

#[cfg(not(patterns_loom))]
pub(crate) use std::sync::atomic::{AtomicU64, Ordering};

/// Types that can be created from zeroed memory.
#[cfg(not(patterns_loom))]
pub(crate) use bytemuck::Zeroable as Zero;
#[cfg(patterns_loom)]
pub(crate) use loom::sync::atomic::{AtomicU64, Ordering};

#[cfg(patterns_loom)]
pub(crate) trait Zero: Default {}

#[cfg(patterns_loom)]
impl<T: Default> Zero for T {}
