//! Recognizes `-n`, `-c` and `-z`, which are short flags as in oha, in arguments that clap has not parsed.

use clap::Command;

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

/// Like [`parse_short_flag`], but only if `command` has that short flag.
pub(crate) fn parse<'a>(command: &Command, flag: &'a str) -> Option<(&'a str, Option<&'a str>)> {
    let (long, value) = parse_short_flag(flag)?;
    let arg = command.get_arguments().find(|arg| arg.get_long() == Some(long))?;
    (arg.get_short() == flag.chars().next()).then_some((long, value))
}
