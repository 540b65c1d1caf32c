//! Helpers that the binaries share, in addition to the load runner.
//!
//! | | |
//! |---|---|
//! | [`LoadTest`], [`drive`] | the steps of every load test, from its flags to its report |
//! | [`Location`], [`Backend`] | the flag `--backend`, and the advice if a driver is not built in |
//! | [`Setup`] | the storage of a load test, its number of workers and its batch size |
//! | [`Target`] | the connection of a run, the name of its data, its ceiling and its clean-up |
//! | [`count_in`], [`positive`] | parse a count within a range |
//! | [`measure`], [`keys`] | call the load runner, with the errors of a binary |
//! | [`table`] | lays out a table for the width of the terminal |
//! | [`TextArgs`] | prints the report, in its short or its detailed form |
//! | [`folder`] | what the writes to a directory survive |
//! | [`GivenFlags`] | the flags on the command line, and a note on those that a mode ignores |
//! | [`not_built_in`] | the advice if a flag needs a missing Cargo feature |
//! | [`Runtime`], [`spawn`], [`wait`] | run futures from synchronous code |
//! | [`servers`] | URLs, memory and durability of servers, and unique names for the data of a run |
//! | [`shown_as_flags`] | displays values as they are written in flags |
//! | `keyspace` | keyspaces in CQL, from a URL or temporary |
//! | `Leftovers` | removes the keys that a run has left on Redis |
//! | `listing` | the tables and the lines of JSON that operators' commands print |

mod backend;
mod count;
mod driver;
pub mod folder;
mod given_flags;
#[cfg(feature = "cql")]
pub mod keyspace;
#[cfg(feature = "redis")]
mod leftovers;
#[cfg(feature = "listing")]
pub mod listing;
mod load_test;
mod location;
mod name;
mod run;
mod run_target;
mod runtime;
pub mod servers;
mod setup;
pub mod table;
mod text;

pub use backend::{Backend, not_built_in};
pub use count::{count_in, positive};
pub use given_flags::GivenFlags;
#[cfg(feature = "redis")]
pub use leftovers::Leftovers;
pub use load_test::{LoadRun, LoadTest, check, drive};
pub use location::Location;
pub use run::{Measured, keys, measure};
pub use run_target::{KAFKA_TIMEOUT, Keyspace, Target, TargetBuilder};
pub use runtime::{Runtime, spawn, wait, wait_on};
pub use setup::{Compare, Setup, timing_interval};
pub use text::{TextArgs, count_or_no, part_of};
