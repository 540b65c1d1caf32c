//! `patterns generate`: writes the shell completions and manual pages that `scripts/package` puts into an
//! archive.

use std::{fs, path::PathBuf};

use anyhow::Context;
use bench::ExitStatus;
use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::Shell;

pub(crate) fn command(name: &'static str) -> Command {
    let directory = Arg::new("directory")
        .required(true)
        .value_name("DIRECTORY")
        .value_parser(value_parser!(PathBuf));

    Command::new(name)
        .about("Write shell completions and man pages to a directory")
        .arg(directory)
        .hide(true)
}

/// Writes the subdirectories `completions/` and `man/` for `patterns`, the command with all its subcommands.
pub(crate) fn run(mut patterns: Command, matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let root: &PathBuf = matches.get_one("directory").context("no directory")?;
    let completions = root.join("completions");
    let man = root.join("man");
    for directory in [&completions, &man] {
        fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    }

    // The pages come first: generating completions adds `help` subcommands, which need no pages.
    let without_help = patterns
        .clone()
        .mut_subcommands(|command| command.disable_help_subcommand(true));
    clap_mangen::generate_to(without_help, &man).with_context(|| man.display().to_string())?;

    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut patterns, "patterns", &completions)
            .with_context(|| completions.display().to_string())?;
    }

    Ok(ExitStatus::Ok)
}
