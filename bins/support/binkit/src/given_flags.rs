//! Remembers which flags the user has typed.

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Id, parser::ValueSource};

/// The flags on the command line. Their values cannot tell that they were given, since a user may type the
/// default.
///
/// Flatten this type into the arguments before the fields in question: parsing a field removes its flag
/// from clap's matches. It adds no flag of its own.
#[derive(Clone, Debug)]
pub struct GivenFlags(Vec<Id>);

impl GivenFlags {
    /// Whether the flag of the field with this name was given.
    #[must_use]
    pub fn contains(&self, field: &str) -> bool {
        self.0.iter().any(|id| id == field)
    }

    /// Refuses those of `flags`, named without their dashes, that were given. `choice` is what they do not go
    /// with, such as `--backend memory`.
    ///
    /// # Errors
    ///
    /// Returns one line for the user, which ends with `advice`.
    pub fn refuse(&self, flags: &[&str], choice: &str, advice: &str) -> Result<(), String> {
        match flags.iter().find(|flag| self.contains(&flag.replace('-', "_"))) {
            Some(flag) => Err(format!("--{flag} does not go with {choice}: {advice}")),
            None => Ok(()),
        }
    }

    /// Names those of the `ignored` flags that were given, in one line on standard error. `mode` is the flag
    /// that ignores them.
    pub fn note_ignored<'a>(&self, mode: &str, ignored: impl Iterator<Item = &'a Arg>) {
        let names: Vec<&str> = ignored
            .filter(|flag| self.contains(flag.get_id().as_str()))
            .filter_map(Arg::get_long)
            .collect();

        if !names.is_empty() {
            bench::print_error(&format!("note: no effect with {mode}: --{}", names.join(", --")));
        }
    }
}

impl FromArgMatches for GivenFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_given = |id: &&Id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine);
        Ok(Self(matches.ids().filter(is_given).cloned().collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

impl Args for GivenFlags {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
