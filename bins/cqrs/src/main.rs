//! Drives commands, events and read models at 10-million-command scale, and checks every read model against
//! an oracle.

use std::process::ExitCode;

fn main() -> ExitCode {
    bench::main(cqrs_bin::drive)
}
