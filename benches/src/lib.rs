//! Compares the patterns with other implementations.
//!
//! All subjects of a comparison are measured in one run on one machine. They alternate in short time slots, so that
//! other load on the machine affects all of them equally. Only ratios are published.

mod case;
mod exit;
mod inputs;
mod poll;
mod report;
pub mod server;
mod slot;
mod versions;

pub use case::{Case, Role, Subject};
pub use exit::{Broken, main};
pub use inputs::Inputs;
pub use poll::finish;
pub use report::{CaseReport, Report, SubjectReport, Verdict};
pub use slot::{Effort, Outcome};
