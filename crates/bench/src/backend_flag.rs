//! The flag `--backend` of all binaries: besides its listed values, it accepts the URL of a server, or a
//! directory.

use std::ffi::OsString;

use backends::Config;
use clap::Command;

/// Extends the help of `--backend` to mention URLs and folders, in each command that has both `--backend` and
/// `--url`.
pub(crate) fn explained(command: Command) -> Command {
    let command = command.mut_subcommands(explained);
    if !has_flag(&command, "backend") || !has_flag(&command, "url") {
        return command;
    }

    let also = if has_flag(&command, "folder") {
        "the URL of a server, or a folder"
    } else {
        "the URL of a server"
    };

    command.mut_args(|arg| match arg.get_help() {
        Some(help) if arg.get_long() == Some("backend") => {
            let help = format!("{help} ({also} works, too)");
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
pub(crate) fn expanded(
    mut command: &Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, String> {
    let mut arguments = arguments.into_iter();
    // The first argument is the program.
    let mut expanded: Vec<_> = arguments.next().into_iter().collect();
    while let Some(argument) = arguments.next() {
        let text = argument.to_str().unwrap_or_default();
        if text == "--" {
            expanded.push(argument);
            expanded.extend(arguments);
            break;
        }

        // After the name of a subcommand, its flags apply.
        command = command.find_subcommand(text).unwrap_or(command);

        let value = match text.strip_prefix("--backend") {
            Some("") => arguments.next(),
            Some(value) => value.strip_prefix('=').map(OsString::from),
            None => None,
        };

        match value {
            Some(value) => {
                let known = value.to_str().map_or(Ok(None), |value| flags(command, value))?;
                expanded.extend(known.unwrap_or_else(|| vec!["--backend".into(), value]));
            }
            None => expanded.push(argument),
        }
    }

    Ok(expanded)
}

/// The arguments that replace `--backend VALUE` if `value` is a URL, a folder or `memory:`. `None` if it is
/// something else, or if `command` has no flag for it.
fn flags(command: &Command, value: &str) -> Result<Option<Vec<OsString>>, String> {
    if value.contains("://") && has_flag(command, "url") {
        let config = Config::parse(value).map_err(|error| format!("error: --backend: {error}"))?;
        let kind = config.scheme().as_str();
        return Ok(Some(
            ["--backend", kind, "--url", value].map(OsString::from).into(),
        ));
    }

    if (value.starts_with('.') || value.contains('/')) && has_flag(command, "folder") {
        return Ok(Some(["--folder", value].map(OsString::from).into()));
    }
    Ok((value == "memory:").then(|| ["--backend", "memory"].map(OsString::from).into()))
}

fn has_flag(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(flag))
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn expand(line: &str) -> Result<String, String> {
        let flag = |name: &'static str| Arg::new(name).long(name);
        let list = Command::new("list").args(["backend", "url", "folder"].map(flag));
        let command = Command::new("saga")
            .args(["backend", "url"].map(flag))
            .subcommand(list);

        let expanded = expanded(&command, line.split(' ').map(OsString::from))?;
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
            assert_eq!(expand(line).as_deref(), Ok(expected), "{line}");
        }

        let error = expand("saga --backend redsi://u:secret@h").unwrap_err();
        assert!(
            error.starts_with("error: --backend: ") && !error.contains("secret"),
            "{error}"
        );
    }
}
