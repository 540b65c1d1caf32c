//! The binaries of the workspace as subcommands: the same flags, the same exit codes.

use std::ffi::OsString;

use bench::{ExitStatus, Usage};
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches};

/// One of them.
pub(crate) struct Program {
    command: fn() -> Command,
    drive: fn(&ArgMatches) -> anyhow::Result<ExitStatus>,
}

macro_rules! programs {
    ($($library:ident,)*) => {
        const PROGRAMS: &[Program] = &[$(Program {
            command: $library::Args::command,
            drive: |matches| {
                let args = $library::Args::from_arg_matches(matches).map_err(|error| Usage(error.to_string()))?;
                $library::drive(&args)
            },
        }),*];
    };
}

// In the order in which they are listed. Each is a dependency, too.
programs! {
    rate_limiter_bin,
    leaky_bucket_bin,
    circuit_breaker_bin,
    cache_bin,
    cache_filter_bin,
    pubsub_bin,
    hinted_handoff_bin,
    saga_bin,
    cqrs_bin,
    url_shortener_bin,
    notification_bin,
    realtime_dashboard_bin,
    stock_exchange_bin,
    bench_bin,
}

/// What each is called with.
pub(crate) fn subcommands() -> impl Iterator<Item = Command> {
    PROGRAMS.iter().map(|program| as_subcommand((program.command)()))
}

/// The name of a command for what a user has typed in its place: `rate_limiter`, as its crate is called, is
/// `rate-limiter`.
pub(crate) fn as_named(typed: OsString) -> OsString {
    let name = typed.to_string_lossy().to_lowercase().replace('_', "-");
    let is_known = PROGRAMS
        .iter()
        .any(|program| (program.command)().get_name() == name);
    if is_known { name.into() } else { typed }
}

/// Runs the one that is called `name`.
pub(crate) fn run(name: &str, matches: &ArgMatches) -> ExitStatus {
    match PROGRAMS
        .iter()
        .find(|program| (program.command)().get_name() == name)
    {
        Some(program) => bench::ended(&format!("patterns {name}"), (program.drive)(matches)),
        None => ExitStatus::Usage,
    }
}

/// With examples that can be pasted.
fn as_subcommand(command: Command) -> Command {
    let name = command.get_name().to_owned();
    with_prefix(command, &name)
}

fn with_prefix(command: Command, name: &str) -> Command {
    let text = command
        .get_after_help()
        .map(|text| prefixed(&text.to_string(), name));
    let command = command.mut_subcommands(|command| with_prefix(command, name));

    match text {
        Some(text) => command.after_help(text),
        None => command,
    }
}

/// Puts `patterns` before the examples of the binary `name`, and below each what is said of it: so most fit
/// on a line.
fn prefixed(help: &str, name: &str) -> String {
    let mut lines = Vec::new();
    let mut in_examples = false;
    for line in help.lines() {
        in_examples = line.starts_with("Examples") && line.ends_with(':') || in_examples && !line.is_empty();
        let call = line
            .strip_prefix("  ")
            .filter(|call| in_examples && call.starts_with(name));

        let (call, about) = match call {
            Some(call) => call
                .split_once("   ")
                .map_or((Some(call), ""), |(call, about)| (Some(call), about)),
            None => (None, line),
        };

        lines.extend(call.map(|call| format!("  patterns {}", call.trim_end())));

        match about.trim_start() {
            "" if call.is_some() => {}
            about if in_examples && !line.starts_with("Examples") => lines.push(format!("      {about}")),
            _ => lines.push(line.to_owned()),
        }
    }

    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_found_by_the_name_of_its_crate() {
        for (typed, name) in [
            ("rate_limiter", "rate-limiter"),
            ("Cache", "cache"),
            ("--Help", "--Help"),
            ("rate_limit", "rate_limit"),
        ] {
            assert_eq!(as_named(typed.into()), name);
        }
    }

    #[test]
    fn examples_are_those_of_the_one_command() {
        let help = "\
Examples:
  cache                 in memory
  cache --long
                        beside it
  cache --bare

Times:
  cache  x";

        let expected = "\
Examples:
  patterns cache
      in memory
  patterns cache --long
      beside it
  patterns cache --bare

Times:
  cache  x";

        assert_eq!(prefixed(help, "cache"), expected);
    }
}
