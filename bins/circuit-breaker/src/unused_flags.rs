//! Finds the flags on the command line that have no effect with `--fleet`.

use bench::RunArgs;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};

use crate::{NAME, rules::RuleArgs};

/// The flags that were given although `--fleet` does not use them. Their values cannot tell, since a user
/// may type the default. This type adds no flag of its own.
#[derive(Clone, Debug)]
pub(crate) struct UnusedFlags(Vec<String>);

impl UnusedFlags {
    /// Names the flags in one line on standard error, if there are any.
    pub(crate) fn print_note(&self) {
        if !self.0.is_empty() {
            bench::print_error(&format!("note: no effect with --fleet: {}", self.0.join(", ")));
        }
    }
}

impl FromArgMatches for UnusedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let command = RunArgs::augment_args(RuleArgs::augment_args(Command::new(NAME)));
        let flags = command
            .get_arguments()
            .filter(|arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine))
            .filter_map(Arg::get_long)
            // A fleet shows no progress, which is what `--quiet` asks for.
            .filter(|name| *name != "quiet")
            .map(|name| format!("--{name}"))
            .collect();
        Ok(Self(flags))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

impl Args for UnusedFlags {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
