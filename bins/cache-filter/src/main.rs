//! Drives a membership filter in front of the cache at 10-million-request scale, and checks that it denies no
//! existing row.

use std::process::ExitCode;

fn main() -> ExitCode {
    bench::main(cache_filter_bin::drive)
}
