//! Tests that need a browser.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::Trials;

mod pages;

fn main() -> ExitCode {
    let mut trials = Trials::default();
    trials.add("pages", pages::trials());
    trials.main()
}
