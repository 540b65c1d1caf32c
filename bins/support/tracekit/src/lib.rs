//! Reads a *trace*, a file of a user's own requests, so that a binary can replay it.
//!
//! ```text
//! file ─► Log ─────► fields ─► keys, spool ─► Trace::replay ─► Report
//!         the cells  key,      a number for   once for each
//!         of a line  time      each key; order algorithm or size
//! ```
//!
//! The crate `table` turns the file into cells and reads its dates, as it does for the imports of the services.
//!
//! The file is read once. Memory holds its distinct keys and a buffer of fixed size; the requests themselves
//! go to a temporary file.

mod args;
mod cost;
mod example;
mod fields;
mod http;
mod keys;
mod progress;
mod report;
mod spool;
mod summary;
#[cfg(test)]
mod tests;
mod text;
mod time;
mod trace;

pub use args::TraceArgs;
pub use example::ExampleArgs;
pub use fields::{KeyKind, Needs, Times};
pub use report::{Report, Table, percent};
pub use spool::Request;
pub use trace::Trace;
