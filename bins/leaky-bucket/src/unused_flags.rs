//! Finds the flags on the command line that have no effect with `--compare`.

use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};

/// A comparison fills the stream beforehand, and empties it with one consumer as fast as it can.
const UNUSED: [&str; 5] = ["burst", "rate", "consumers", "flood", "concurrency"];

/// The flags that were given although `--compare` does not use them. Their values cannot tell, since a user
/// may type the default. This type adds no flag of its own.
#[derive(Clone, Debug)]
pub(crate) struct UnusedFlags(Vec<String>);

impl UnusedFlags {
    /// Names the flags in one line on standard error, if there are any.
    pub(crate) fn print_note(&self) {
        if !self.0.is_empty() {
            bench::print_error(&format!("note: no effect with --compare: {}", self.0.join(", ")));
        }
    }
}

impl FromArgMatches for UnusedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = UNUSED
            .into_iter()
            .filter(|name| matches.value_source(name) == Some(ValueSource::CommandLine))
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
