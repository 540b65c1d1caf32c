//! The forms of flags that `bench::matches` accepts.

use std::{ffi::OsString, time::Duration};

use backends::{HandlerError, RetryClass};
use bench::{Arrivals, KeyDistribution, RunArgs, Shape, Threshold};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

fn load_test() -> Command {
    RunArgs::augment_args(Command::new("load"))
}

fn parse(command: Command, line: &str) -> ArgMatches {
    bench::matches(command, line.split(' ').map(OsString::from)).unwrap()
}

fn text<'a>(matches: &'a ArgMatches, id: &str) -> &'a str {
    matches.get_one::<String>(id).unwrap()
}

#[test]
fn short_flags_take_their_value_in_each_form() {
    for line in [
        "load -n 5k -c 3",
        "load -n5k -c3",
        "load -n=5k -c=3",
        "load -numOfRequest=5k -concurrency 3",
    ] {
        let run = RunArgs::from_arg_matches(&parse(load_test(), line)).unwrap();
        assert_eq!((run.requests, run.concurrency), (5_000, Some(3)), "{line}");
    }

    let matches = parse(load_test(), "load -z 2s");
    assert_eq!(matches.get_one("duration"), Some(&Duration::from_secs(2)));
}

#[test]
fn the_value_of_a_flag_may_look_like_a_short_flag() {
    let own = Arg::new("own").long("own").allow_hyphen_values(true);
    assert_eq!(text(&parse(load_test().arg(own), "load --own -n"), "own"), "-n");
}

#[test]
fn an_invalid_value_is_refused_and_only_its_start_is_quoted() {
    let huge = "x".repeat(4 << 20);
    for error in [
        HandlerError::from(huge.parse::<Arrivals>().unwrap_err()),
        huge.parse::<Shape>().unwrap_err().into(),
        huge.parse::<KeyDistribution>().unwrap_err().into(),
        huge.parse::<Threshold>().unwrap_err().into(),
    ] {
        assert_eq!(error.class(), RetryClass::Permanent);
        assert!(error.to_string().len() < 500, "{:.500}", error.to_string());
    }
}
