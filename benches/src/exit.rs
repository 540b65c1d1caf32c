use std::{cell::Cell, error, fmt, process::ExitCode};

use bench::{BoxError, ExitStatus};
use clap::Parser;

use crate::Verdict;

/// The exit code of a run that was too disturbed for a verdict.
const UNCLEAR: u8 = 7;

/// A subject did not behave as expected, so the measurement is not valid.
#[derive(Debug)]
pub struct Broken(pub String);

/// The `main` function of a comparison. `measure` runs it with the parsed flags, and returns whether all targets were met.
pub fn main<A: Parser, V: Into<Verdict>>(measure: impl FnOnce(&A) -> Result<V, BoxError>) -> ExitCode {
    let is_unclear = Cell::new(false);
    let code = bench::main(|args| match measure(args).map(Into::into) {
        Ok(Verdict::Met) => Ok(ExitStatus::Ok),
        Ok(Verdict::Missed) => Ok(ExitStatus::Threshold),
        Ok(Verdict::Unclear) => {
            is_unclear.set(true);
            Ok(ExitStatus::Failed)
        }
        Err(error) if error.is::<Broken>() => {
            bench::print_error(&error.to_string());
            Ok(ExitStatus::Invariant)
        }
        Err(error) => Err(error),
    });
    if is_unclear.get() { UNCLEAR.into() } else { code }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl error::Error for Broken {}
