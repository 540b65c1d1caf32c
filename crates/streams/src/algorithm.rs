//! The rules: pure functions of state, time and input.

pub(crate) mod assignor;
pub(crate) mod attempts;
pub(crate) mod cutoff;
pub(crate) mod delivery_queue;
pub(crate) mod meter;
pub(crate) mod pace;
pub(crate) mod progress;
pub(crate) mod reclaim;
pub(crate) mod replay;
pub(crate) mod retention;
