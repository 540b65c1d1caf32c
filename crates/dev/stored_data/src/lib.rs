//! The archives with the data that each release has stored. README.md says what they cover.
//!
//! This library has what two test programs share: `tests/stored_data` of this package opens the data with the
//! libraries, and `tests/cli/stored.rs` of `patterns` opens them with the command.

mod release;
pub mod reports;

pub use release::{ARCHIVES, COMMITS, NEXT, Release, archives, copy_directory, pack};
