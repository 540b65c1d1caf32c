//! Lets a global flag come before a subcommand, where the other flags of the command may not.
//!
//! A command that works without a subcommand has `args_conflicts_with_subcommands`, so that none of its flags is
//! ignored. clap then refuses the global ones as well, although they reach the subcommand.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command, error::ErrorKind, parser::ValueSource};

/// Parses `arguments`, of which the first is the program.
pub(crate) fn parse(command: &Command, arguments: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let matches = without_conflicts(command.clone()).try_get_matches_from(arguments)?;
    refuse_ignored_flags(command, &matches)?;
    Ok(matches)
}

fn without_conflicts(command: Command) -> Command {
    command
        .args_conflicts_with_subcommands(false)
        .mut_subcommands(without_conflicts)
}

fn refuse_ignored_flags(command: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    let Some((name, inner_matches)) = matches.subcommand() else {
        return Ok(());
    };

    let mut own_flags = command.get_arguments().filter(|flag| !flag.is_global_set());
    if command.is_args_conflicts_with_subcommands_set()
        && let Some(flag) = own_flags.find(|flag| is_given(flag, matches))
    {
        let reason = format!("--{} cannot come before the subcommand {name}", name_of(flag));
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, reason));
    }

    let Some(inner) = command.find_subcommand(name) else {
        return Ok(());
    };
    refuse_conflicts(inner, inner_matches)?;
    refuse_ignored_flags(inner, inner_matches)
}

/// clap checks the flags of a subcommand before it adds the global ones that came earlier.
fn refuse_conflicts(command: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    for flag in command.get_arguments().filter(|flag| is_given(flag, matches)) {
        let mut conflicts = command.get_arg_conflicts_with(flag).into_iter();
        if let Some(other) = conflicts.find(|other| is_given(other, matches)) {
            let reason = format!("--{} cannot be used with --{}", name_of(flag), name_of(other));
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, reason));
        }
    }
    Ok(())
}

fn is_given(flag: &Arg, matches: &ArgMatches) -> bool {
    matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
}

fn name_of(flag: &Arg) -> &str {
    flag.get_long().unwrap_or(flag.get_id().as_str())
}

#[test]
fn only_a_global_flag_can_come_before_a_subcommand() {
    let flag = |name: &'static str| Arg::new(name).long(name);
    let shop = Command::new("shop")
        .args_conflicts_with_subcommands(true)
        .args([flag("backend").global(true), flag("orders").default_value("5")])
        .subcommand(Command::new("list").args([flag("backend"), flag("data").conflicts_with("backend")]));
    let command = Command::new("all").subcommand(shop);

    for (line, is_accepted) in [
        ("all shop --backend a list", true),
        ("all shop list --backend a", true),
        ("all shop list --data b", true),
        ("all shop --backend a list --data b", false),
        ("all shop --orders 5", true),
        ("all shop --orders 5 list", false),
    ] {
        let arguments = line.split(' ').map(OsString::from).collect();
        assert_eq!(parse(&command, arguments).is_ok(), is_accepted, "{line}");
    }
}
