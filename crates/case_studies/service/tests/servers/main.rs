//! Tests that need a browser or a storage.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::Trials;

mod logins;
mod pages;

fn main() -> ExitCode {
    let mut trials = Trials::default();
    trials.add("logins", logins::trials());
    trials.add("pages", pages::trials());
    trials.main()
}
