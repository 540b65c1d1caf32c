//! `patterns`: one command that has every binary of the workspace as a subcommand.
//!
//! [`programs`] lists these binaries. Each of the other subcommands exists only here, and has a module with
//! two functions: `command` declares its flags, and `run` executes it.

use std::{env, process::ExitCode};

use bench::ExitStatus;
use clap::{ArgMatches, Command};

mod child;
mod compare;
mod demo;
mod generate;
mod health;
mod migration;
mod programs;
mod streams;

const COMPARE: &str = "compare";
const DEMO: &str = "demo";
const GENERATE: &str = "generate";
const HEALTH: &str = "health";
const MIGRATION: &str = "migration";
const STREAMS: &str = "streams";

const EXAMPLES: &str = "\
Examples:
  patterns demo                          a 30-second demo that needs no server
  patterns compare rate-limiter          compare the rate limiting algorithms
  patterns rate-limiter --requests 1M    load test the rate limiter and print a report
  patterns cache --help                  show all flags of a command, with examples

";

fn main() -> ExitCode {
    let mut arguments: Vec<_> = env::args_os().collect();

    // Accept other spellings of a subcommand, such as `rate_limiter`.
    if let Some(subcommand) = arguments.get_mut(1)
        && let Some(name) = subcommand.to_str().and_then(programs::canonical_name)
    {
        *subcommand = name.into();
    }

    let status = match bench::matches(command(), arguments) {
        Ok(matches) => run(&matches),
        Err(status) => status,
    };
    status.into()
}

fn command() -> Command {
    Command::new("patterns")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Run distributed-system patterns under load and check their guarantees")
        .after_help(format!("{EXAMPLES}{}", ExitStatus::HELP))
        .subcommand(demo::command(DEMO))
        .subcommand(compare::command(COMPARE))
        .subcommands(programs::subcommands())
        .subcommand(streams::command(STREAMS))
        .subcommand(health::command(HEALTH))
        .subcommand(migration::command(MIGRATION))
        .subcommand(generate::command(GENERATE))
}

fn run(matches: &ArgMatches) -> ExitStatus {
    let Some((name, matches)) = matches.subcommand() else {
        // Printing fails if the reader has closed the pipe, which is a clean end.
        let _ = command().print_help();
        return ExitStatus::Ok;
    };

    let result = match name {
        COMPARE => compare::run(matches),
        DEMO => demo::run(matches),
        GENERATE => generate::run(command(), matches),
        HEALTH => health::run(matches),
        MIGRATION => migration::run(matches),
        STREAMS => streams::run(matches),
        _ => programs::run(name, matches),
    };

    bench::ended(&format!("patterns {name}"), result)
}
