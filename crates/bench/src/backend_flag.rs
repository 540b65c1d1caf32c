//! The flag `--backend` of all binaries: besides its listed values, it accepts the URL of a server, or a
//! directory.

use std::ffi::OsString;

use backends::Config;
use clap::Command;

/// Extends the help of `--backend` to mention URLs and directories, in each command that has both `--backend`
/// and `--url`.
pub(crate) fn extend_help(command: Command) -> Command {
    let command = command.mut_subcommands(extend_help);
    if !has_flag(&command, "backend") || !has_flag(&command, "url") {
        return command;
    }

    let alternatives = if has_flag(&command, "folder") {
        "the URL of a server, or a directory"
    } else {
        "the URL of a server"
    };

    command.mut_args(|arg| match arg.get_help() {
        Some(help) if arg.get_long() == Some("backend") => {
            let help = format!("{help} ({alternatives} works, too)");
            arg.help(help)
        }
        _ => arg,
    })
}

/// Replaces `--backend redis://host` by `--backend redis --url redis://host`, and `--backend ./data` by
/// `--folder ./data`.
///
/// # Errors
///
/// One line for the user if the URL is malformed.
pub(crate) fn expand(
    mut command: &Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, String> {
    let mut arguments = arguments.into_iter();
    // The first argument is the program.
    let mut expanded: Vec<_> = arguments.next().into_iter().collect();
    while let Some(argument) = arguments.next() {
        // An argument that is not UTF-8 becomes empty here. It matches nothing below, and is passed on as it
        // is.
        let text = argument.to_str().unwrap_or_default();
        // What follows `--` is not a flag.
        if text == "--" {
            expanded.push(argument);
            expanded.extend(arguments);
            break;
        }

        // After the name of a subcommand, its flags apply.
        command = command.find_subcommand(text).unwrap_or(command);

        let value = if text == "--backend" {
            arguments.next()
        } else {
            text.strip_prefix("--backend=").map(OsString::from)
        };
        let Some(value) = value else {
            expanded.push(argument);
            continue;
        };

        let replacement = replacement_flags(command, value.to_str().unwrap_or_default())?;
        match replacement {
            Some(flags) => expanded.extend(flags.into_iter().map(OsString::from)),
            None => expanded.extend(["--backend".into(), value]),
        }
    }

    Ok(expanded)
}

/// The arguments that replace `--backend VALUE` if `value` is a URL, a directory or `memory:`. `None` if it
/// is something else, or if `command` has no flag for it.
fn replacement_flags<'a>(command: &Command, value: &'a str) -> Result<Option<Vec<&'a str>>, String> {
    if value.contains("://") && has_flag(command, "url") {
        let config = Config::parse(value).map_err(|error| format!("error: --backend: {error}"))?;
        let kind = config.scheme().as_str();
        return Ok(Some(vec!["--backend", kind, "--url", value]));
    }

    let is_path = value.starts_with('.') || value.contains('/');
    if is_path && has_flag(command, "folder") {
        return Ok(Some(vec!["--folder", value]));
    }

    if value == "memory:" {
        return Ok(Some(vec!["--backend", "memory"]));
    }
    Ok(None)
}

fn has_flag(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(flag))
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn expand_line(line: &str) -> Result<String, String> {
        // Only the subcommand `list` has `--folder`, so only it takes a directory.
        let flag = |name: &'static str| Arg::new(name).long(name);
        let list = Command::new("list").args(["backend", "url", "folder"].map(flag));
        let command = Command::new("saga")
            .args(["backend", "url"].map(flag))
            .subcommand(list);

        let expanded = expand(&command, line.split(' ').map(OsString::from))?;
        Ok(expanded
            .iter()
            .map(|argument| argument.to_string_lossy())
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn an_address_becomes_the_flags_that_a_command_has() {
        for (line, expected) in [
            ("saga --backend redis --url x", "saga --backend redis --url x"),
            (
                "saga --backend redis://h --quiet",
                "saga --backend redis --url redis://h --quiet",
            ),
            (
                "saga --backend=valkey-cluster://h",
                "saga --backend redis-cluster --url valkey-cluster://h",
            ),
            ("saga --backend memory:", "saga --backend memory"),
            ("saga --backend ./data", "saga --backend ./data"),
            ("saga list --backend ./data", "saga list --folder ./data"),
            (
                "saga list --backend scylla://h/shop",
                "saga list --backend scylla --url scylla://h/shop",
            ),
            ("saga --backend", "saga --backend"),
            ("saga -- --backend redis://h", "saga -- --backend redis://h"),
        ] {
            assert_eq!(expand_line(line).as_deref(), Ok(expected), "{line}");
        }

        let error = expand_line("saga --backend redsi://u:secret@h").unwrap_err();
        assert!(
            error.starts_with("error: --backend: ") && !error.contains("secret"),
            "{error}"
        );
    }
}
