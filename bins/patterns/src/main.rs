//! One command that has every binary of the workspace as a subcommand.

use std::{env, path::PathBuf, process::ExitCode};

use bench::ExitStatus;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

mod demo;
mod generate;
mod health;
mod migration;
mod programs;
mod streams;

const GENERATE: &str = "generate";
const DEMO: &str = "demo";
const HEALTH: &str = "health";
const MIGRATION: &str = "migration";
const STREAMS: &str = "streams";

const HELP: &str = "\
Examples:
  patterns demo                          four patterns at work, in half a minute; no server needed
  patterns rate-limiter --requests 1M    a run of the rate limiter, with its report
  patterns cache --help                  all flags of a command, with examples

";

fn main() -> ExitCode {
    let mut arguments = env::args_os();
    let program = arguments.next();
    let name = arguments.next().map(programs::as_named);
    let arguments = program.into_iter().chain(name).chain(arguments);
    let status = bench::matches(command(), arguments).map(|matches| run(&matches));
    status.unwrap_or_else(|status| status).into()
}

fn command() -> Command {
    let folder = Arg::new("folder")
        .required(true)
        .value_name("FOLDER")
        .value_parser(value_parser!(PathBuf));

    Command::new("patterns")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Distributed-system patterns under load: each command runs one, and checks its guarantees")
        .after_help(format!("{HELP}{}", ExitStatus::HELP))
        .subcommand(
            Command::new(DEMO)
                .about("Four patterns at work, in half a minute: start here")
                .after_help(format!("{}{}", demo::HELP, ExitStatus::HELP))
                .arg(
                    Arg::new("short")
                        .long("short")
                        .action(ArgAction::SetTrue)
                        .help("Do a tenth of the work"),
                ),
        )
        .subcommands(programs::subcommands())
        .subcommand(streams::command(STREAMS))
        .subcommand(health::command(HEALTH))
        .subcommand(migration::command(MIGRATION).after_help(format!(
            "{}{}",
            migration::HELP,
            ExitStatus::HELP
        )))
        .subcommand(
            Command::new(GENERATE)
                .about("Write completions for shells and manual pages into a folder")
                .arg(folder)
                .hide(true),
        )
}

fn run(matches: &ArgMatches) -> ExitStatus {
    match matches.subcommand() {
        // A closed pipe is a clean end.
        None => command().print_help().map_or(ExitStatus::Ok, |()| ExitStatus::Ok),
        Some((GENERATE, matches)) => {
            let folder = matches.get_one::<PathBuf>("folder").cloned().unwrap_or_default();
            bench::ended("patterns generate", generate::generate(command(), &folder))
        }
        Some((STREAMS, matches)) => bench::ended("patterns streams", streams::run(matches)),
        Some((HEALTH, matches)) => bench::ended("patterns health", health::check(matches)),
        Some((MIGRATION, matches)) => bench::ended("patterns migration", migration::print(matches)),
        Some((DEMO, matches)) => bench::ended("patterns demo", demo::drive(matches.get_flag("short"))),
        Some((name, matches)) => programs::run(name, matches),
    }
}
