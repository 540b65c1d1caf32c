//! The flag `--backend` of all binaries: besides its listed values, it accepts the URL of a server, or a
//! directory. Like the flags for URLs, it also reads its value from `@FILE` or `env:NAME`.

use std::ffi::OsString;

use backends::Config;
use clap::Command;

use crate::{disk, parse_backend, secret::is_keyword_string};

/// The flags whose values may have a password.
const URL_FLAGS: [&str; 3] = ["--backend", "--url", "--db-url"];

/// Extends the help of `--backend` to mention URLs and directories, in each command that has both `--backend`
/// and `--url`.
pub(crate) fn extend_help(command: Command) -> Command {
    let command = command.mut_subcommands(extend_help);
    if !has_flag(&command, "backend") || !has_flag(&command, "url") {
        return command;
    }

    let alternatives = if has_flag(&command, "folder") {
        "the URL of a server, @FILE or env:NAME with one, or a directory"
    } else {
        "the URL of a server, or @FILE or env:NAME with one,"
    };

    command.mut_args(|arg| match arg.get_help() {
        Some(help) if arg.get_long() == Some("backend") => {
            let help = format!("{help} ({alternatives} works, too)");
            arg.help(help)
        }
        _ => arg,
    })
}

/// Like [`extend_help`], for the summary of `-h`, which has no room for a sentence.
pub(crate) fn extend_summary(command: Command) -> Command {
    let takes_url = has_flag(&command, "url");
    command
        .mut_subcommands(extend_summary)
        .mut_args(|arg| match arg.get_long() {
            Some("backend") if takes_url && arg.get_action().takes_values() => arg.value_name("NAME|URL"),
            _ => arg,
        })
}

/// Replaces `--backend redis://host` by `--backend redis --url redis://host`, and `--backend ./data` by
/// `--folder ./data`, after reading a value from its file or variable.
///
/// # Errors
///
/// One line for the user if the URL is malformed, or cannot be read.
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

        let (flag, value) = match text.split_once('=') {
            Some((flag, value)) if URL_FLAGS.contains(&flag) => (flag, Some(value.into())),
            None if URL_FLAGS.contains(&text) => (text, arguments.next()),
            _ => (text, None),
        };

        match value {
            Some(value) => expanded.extend(expand_flag(command, flag, value)?),
            None => expanded.push(argument),
        }
    }

    let has = |flag: &str| expanded.iter().any(|argument| argument == flag);
    if has(disk::SWITCH) && (has("--backend") || has("--url")) {
        return Err("error: --backend disk cannot be used with --url or another --backend".to_owned());
    }
    Ok(expanded)
}

/// The arguments that stand for one of [`URL_FLAGS`] with its value.
fn expand_flag(command: &Command, flag: &str, value: OsString) -> Result<Vec<OsString>, String> {
    let Some(text) = value.to_str() else {
        return Ok(vec![flag.into(), value]);
    };
    let text = parse_backend(text).map_err(|error| format!("error: {flag} {text}: {error}"))?;

    let was_read = value != text.as_str();
    let replacement = match flag {
        // On the command line, such a text with a slash is a directory.
        "--backend" if was_read && is_keyword_string(&text) => {
            has_flag(command, "url").then(|| url_flags(command, "postgres", &text))
        }
        "--backend" => replacement_flags(command, &text)?,
        _ => None,
    };
    let flags = replacement.unwrap_or_else(|| vec![flag, &text]);
    Ok(flags.into_iter().map(OsString::from).collect())
}

/// The arguments that replace `--backend VALUE` if `value` is a URL, a directory, `disk` or `memory:`. `None`
/// if it is something else, or if `command` has no flag for it.
fn replacement_flags<'a>(command: &Command, value: &'a str) -> Result<Option<Vec<&'a str>>, String> {
    if value.contains("://") && has_flag(command, "url") {
        let config = Config::parse(value).map_err(|error| format!("error: --backend: {error}"))?;
        return Ok(Some(url_flags(command, config.scheme().as_str(), value)));
    }

    let is_path = value.starts_with('.') || value.contains('/');
    if is_path && has_flag(command, "folder") {
        return Ok(Some(vec!["--folder", value]));
    }

    if value.eq_ignore_ascii_case("disk") && has_flag(command, disk::SWITCH.trim_start_matches('-')) {
        return Ok(Some(vec![disk::SWITCH]));
    }

    if value == "memory:" {
        return Ok(Some(vec!["--backend", "memory"]));
    }
    Ok(None)
}

fn url_flags<'a>(command: &Command, kind: &'a str, url: &'a str) -> Vec<&'a str> {
    if has_flag(command, "backend") {
        vec!["--backend", kind, "--url", url]
    } else {
        vec!["--url", url]
    }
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
            .subcommand(list)
            .subcommand(Command::new("send").arg(flag("url")));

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
            ("saga send --backend redis://h", "saga send --url redis://h"),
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

    #[test]
    fn a_keyword_string_in_a_file_names_postgres() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let line = format!("saga list --backend @{}", file.path().display());

        std::fs::write(&file, "host=h user=ann password=a/b\n").unwrap();
        assert_eq!(
            expand_line(&line).unwrap(),
            "saga list --backend postgres --url host=h user=ann password=a/b"
        );

        std::fs::write(&file, "secret==").unwrap();
        assert!(!expand_line(&line).unwrap_err().contains("secret"));
        assert_eq!(
            expand_line("saga list --backend user=a/b").unwrap(),
            "saga list --folder user=a/b"
        );
    }

    #[test]
    fn a_url_is_read_from_a_file_or_a_variable() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "redis://:pw@h\n").unwrap();
        let path = file.path().display();

        for (line, expected) in [
            (
                format!("saga --backend @{path}"),
                "saga --backend redis --url redis://:pw@h",
            ),
            (
                format!("saga list --url=@{path}"),
                "saga list --url redis://:pw@h",
            ),
        ] {
            assert_eq!(expand_line(&line).as_deref(), Ok(expected), "{line}");
        }

        assert_eq!(
            expand_line("saga --backend env:NO_SUCH_VARIABLE").unwrap_err(),
            "error: --backend env:NO_SUCH_VARIABLE: the variable is not set"
        );
    }
}
