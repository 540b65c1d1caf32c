//! What a package has beside the command: completions for shells, and manual pages.

use std::{fs, path::Path};

use anyhow::Context;
use bench::ExitStatus;
use clap::Command;
use clap_complete::Shell;

/// Writes `completions/` and `man/` into `folder`.
pub(crate) fn generate(mut command: Command, folder: &Path) -> anyhow::Result<ExitStatus> {
    let completions = folder.join("completions");
    let man = folder.join("man");
    for folder in [&completions, &man] {
        fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
    }

    // Before the completions, which add a `help` to each command that has others.
    let pages = command
        .clone()
        .mut_subcommands(|command| command.disable_help_subcommand(true));
    clap_mangen::generate_to(pages, &man).with_context(|| man.display().to_string())?;

    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut command, "patterns", &completions)
            .with_context(|| completions.display().to_string())?;
    }
    Ok(ExitStatus::Ok)
}
