//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

use std::process::ExitCode;

use testkit::Trials;

mod boards;
mod links;
mod notification;
#[cfg(all(feature = "kafka", feature = "redis"))]
mod open;

fn main() -> ExitCode {
    let mut trials = Trials::default();
    trials.add("boards", boards::trials());
    trials.add("links", links::trials());
    trials.add("notification", notification::trials());
    #[cfg(all(feature = "kafka", feature = "redis"))]
    trials.add("open", open::trials());
    trials.main()
}
