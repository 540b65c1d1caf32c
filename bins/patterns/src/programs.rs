//! The binaries of the workspace as subcommands of `patterns`, with the same flags and exit codes.
//!
//! Each binary is a library with a type `Args`, its flags, and a function `drive`, which runs it.
//!
//! A new pattern needs:
//!
//! - Its load test under `bins/NAME`, for which you copy `bins/cqrs`. The flags flatten `binkit::Location` and
//!   `bench::RunArgs`, and implement `binkit::LoadTest`, which names the supported backends and the default load.
//!   `binkit::drive` checks the flags, connects, measures the server's ceiling and cleans up. In between, you open the
//!   pattern, and pass a `bench::Workload` with its checks to `LoadRun::measure`. Forward features: `kafka` must
//!   enable `binkit/kafka`, and Redis needs `binkit/redis`.
//! - A line in the table below, and the dependency in this package.
//! - The library in the root `Cargo.toml`, and both libraries in `crates/dev/workspace_hack/Cargo.toml`.
//! - Its pure core in `crates/dev/testkit/tests/tidy/rules.txt`.
//! - Its comparison in `compare/catalog.rs`, and a line in `PATTERNS` there: workload, variants, backends and measures.
//! - The unit and the measures of its workload (`Workload::unit`, `Workload::measures`), its `Highlight`s, and its ids
//!   (`bench::Label`) in `docs/report-ids.csv`.
//! - A smoke run, `.ci/smoke.d/NAME.sh`: some commands that take a few seconds in a debug build, with `$out` as a
//!   directory of their own.
//! - Its rows in the README's table of patterns, `docs/patterns.md` and `docs/guarantees.md`, and its figures.

use anyhow::bail;
use bench::{ExitStatus, Usage};
use clap::{ArgMatches, Command, CommandFactory};

/// Second names of binaries: the alias, then the name.
const ALIASES: [(&str, &str); 1] = [("leaderboard", "realtime-dashboard")];

/// A binary of the workspace.
struct Program {
    /// Declares its name and flags.
    command: fn() -> Command,
    /// Checks what the parser cannot, such as flags that contradict each other.
    check: fn(&ArgMatches) -> Result<(), Usage>,
    /// Runs it with the parsed flags.
    drive: fn(&ArgMatches) -> anyhow::Result<ExitStatus>,
}

/// Defines `PROGRAMS` from the names of the libraries. A load test also names the function that checks its flags.
macro_rules! programs {
    ($($library:ident $(: $check:path)?,)*) => {
        const PROGRAMS: &[Program] = &[$(Program {
            command: $library::Args::command,
            check: |_matches| {
                $($check(&bench::flags::<$library::Args>(_matches)?)?;)?
                Ok(())
            },
            drive: |matches| $library::drive(&bench::flags(matches)?),
        }),*];
    };
}

// In the order of `patterns --help`. Each is a dependency in Cargo.toml, too.
programs! {
    rate_limiter_bin: binkit::check,
    leaky_bucket_bin: binkit::check,
    circuit_breaker_bin: binkit::check,
    cache_bin: binkit::check,
    cache_filter_bin: binkit::check,
    pubsub_bin: binkit::check,
    hinted_handoff_bin: binkit::check,
    jobs_bin: binkit::check,
    saga_bin: binkit::check,
    cqrs_bin: binkit::check,
    url_shortener_bin: url_shortener_bin::Args::check,
    notification_bin: notification_bin::Args::check,
    realtime_dashboard_bin: binkit::check,
    stock_exchange_bin: binkit::check,
    bench_bin,
}

/// A subcommand for each binary.
pub(crate) fn subcommands() -> impl Iterator<Item = Command> {
    PROGRAMS.iter().map(|program| as_subcommand((program.command)()))
}

/// The name of the binary that a user means by `typed`, which may be an alias or the name of its crate:
/// `rate_limiter` is `rate-limiter`. `None` if there is no such binary.
pub(crate) fn canonical_name(typed: &str) -> Option<String> {
    let name = typed.to_lowercase().replace('_', "-");
    match ALIASES.iter().find(|(alias, _)| *alias == name) {
        Some((_, name)) => Some((*name).to_owned()),
        None => find(&name).map(|_| name),
    }
}

/// Runs the binary `name`.
pub(crate) fn run(name: &str, matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let Some(program) = find(name) else {
        bail!(Usage("no such command".to_owned()));
    };
    (program.drive)(matches)
}

/// Checks the flags of the load test that `matches` selects, without running it.
pub(crate) fn check(matches: &ArgMatches) -> Result<(), String> {
    let (name, matches) = matches.subcommand().ok_or("no command")?;
    (find(name).ok_or("no such command")?.check)(matches).map_err(|usage| usage.0)
}

fn find(name: &str) -> Option<&'static Program> {
    PROGRAMS
        .iter()
        .find(|program| (program.command)().get_name() == name)
}

/// Gives the command of a binary its aliases, and examples that begin with `patterns`.
fn as_subcommand(mut command: Command) -> Command {
    let binary = command.get_name().to_owned();
    for (alias, name) in ALIASES {
        if name == binary {
            command = command.visible_alias(alias);
        }
    }

    with_prefixed_examples(command, &binary)
}

/// Applies [`prefix_examples`] to the help of `command` and of its subcommands.
fn with_prefixed_examples(command: Command, binary: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| with_prefixed_examples(subcommand, binary));

    match command.get_after_help().map(ToString::to_string) {
        Some(help) => command.after_help(prefix_examples(&help, binary)),
        None => command,
    }
}

/// Puts `patterns` before each example in the help of `binary`, so that it can be pasted. That makes the line
/// longer, so its explanation moves to the next line.
///
/// A section of examples begins with a heading like `Examples:`, and ends at an empty line. In it, three or
/// more spaces separate a command from its explanation.
fn prefix_examples(help: &str, binary: &str) -> String {
    let command_start = format!("  {binary}");
    let mut lines = Vec::new();
    let mut in_examples = false;

    for line in help.lines() {
        if line.is_empty() {
            in_examples = false;
        }

        if !in_examples {
            in_examples = line.starts_with("Examples") && line.ends_with(':');
            lines.push(line.to_owned());
            continue;
        }

        // A line either begins with a command, or only continues an explanation.
        let mut explanation = line.trim();
        if line.starts_with(&command_start) {
            let (command, rest) = explanation.split_once("   ").unwrap_or((explanation, ""));
            lines.push(format!("  patterns {command}"));
            explanation = rest.trim_start();
        }

        if !explanation.is_empty() {
            lines.push(format!("      {explanation}"));
        }
    }

    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_found_by_its_alias_and_by_the_name_of_its_crate() {
        for (typed, name) in [
            ("rate_limiter", Some("rate-limiter")),
            ("Cache", Some("cache")),
            ("leaderboard", Some("realtime-dashboard")),
            ("--Help", None),
            ("rate_limit", None),
        ] {
            assert_eq!(canonical_name(typed).as_deref(), name);
        }
    }

    #[test]
    fn examples_get_the_prefix_patterns_and_other_sections_stay() {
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

        assert_eq!(prefix_examples(help, "cache"), expected);
    }
}
