//! The program `jobs`. Its code is in the library, so that `patterns` can run it as a subcommand.

use std::process::ExitCode;

fn main() -> ExitCode {
    bench::main(jobs_bin::drive)
}
