//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

pub use crate::journal::fuzz::{entries, journal, snapshot};
