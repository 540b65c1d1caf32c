//! `-n`, `-c` and `-z`, as in oha.
//!
//! `RunArgs` does not declare them, because a program that flattens it may use these letters itself.

use clap::{Arg, Command};

const FLAGS: [(char, &str); 3] = [('n', "requests"), ('c', "concurrency"), ('z', "duration")];

/// The long name and the value of a load test's short flag without its dash, such as `c`, `c8` or `c=8`.
/// Returns `None` for any other word, such as `capacity`.
#[must_use]
pub fn parse_short_flag(flag: &str) -> Option<(&'static str, Option<&str>)> {
    let (_, long) = FLAGS.into_iter().find(|(letter, _)| flag.starts_with(*letter))?;
    match &flag[1..] {
        "" => Some((long, None)),
        value if value.starts_with(|c: char| c.is_ascii_digit()) => Some((long, Some(value))),
        rest => Some((long, Some(rest.strip_prefix('=')?))),
    }
}

/// Adds the letters that the program does not use to `command` and its subcommands.
pub(crate) fn add(mut command: Command) -> Command {
    for (letter, long) in FLAGS {
        if !is_taken(&command, letter) {
            command = add_alias(command, letter, long);
        }
    }
    command
}

/// Like [`parse_short_flag`], but only if `command` has that short flag.
pub(crate) fn parse<'a>(command: &Command, flag: &'a str) -> Option<(&'a str, Option<&'a str>)> {
    let (long, value) = parse_short_flag(flag)?;
    let arg = command.get_arguments().find(|arg| arg.get_long() == Some(long))?;
    has_alias(arg, flag.chars().next()?).then_some((long, value))
}

fn add_alias(command: Command, letter: char, long: &str) -> Command {
    // Such a command may take `-n` as a value. After a long flag, that is unambiguous.
    let takes_hyphens = command
        .get_arguments()
        .filter(|arg| arg.is_positional() || arg.get_short().is_some())
        .any(|arg| arg.is_allow_hyphen_values_set() || arg.is_trailing_var_arg_set());

    command
        .mut_subcommands(|command| add_alias(command, letter, long))
        .mut_args(|arg| match arg.get_long() {
            Some(name) if name == long && !takes_hyphens => arg.visible_short_alias(letter),
            _ => arg,
        })
}

/// Subcommands count too, because they share global flags with their parent.
fn is_taken(command: &Command, letter: char) -> bool {
    command.get_short_flag() == Some(letter)
        || command.get_all_short_flag_aliases().any(|alias| alias == letter)
        || command
            .get_arguments()
            .any(|arg| arg.get_short() == Some(letter) || has_alias(arg, letter))
        || command.get_subcommands().any(|command| is_taken(command, letter))
}

fn has_alias(arg: &Arg, letter: char) -> bool {
    arg.get_all_short_aliases().unwrap_or_default().contains(&letter)
}
