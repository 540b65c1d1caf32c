//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

use std::process::ExitCode;

use testkit::Trials;

mod kafka;
mod open;
mod redis;

fn main() -> ExitCode {
    #[cfg(feature = "kafka")]
    if let Some(code) = kafka::members::part() {
        return code;
    }

    let mut trials = Trials::default();
    trials.add("redis", redis::trials());
    trials.add("open", open::trials());
    trials.add("kafka", kafka::trials());
    trials.main()
}
