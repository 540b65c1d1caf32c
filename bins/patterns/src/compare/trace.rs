//! `--trace`: compares the choices of a pattern on the user's own requests.
//!
//! A replay measures no speed, so it needs neither rounds nor a process for each row. The pattern's command
//! replays all choices in one pass, and standard input can be read only once. So this only translates the
//! flags, and runs that command in this process.

use std::ffi::OsString;

use bench::{ExitStatus, Usage};

use super::args::Args;
use crate::programs;

/// The patterns that replay traces, each with its flag for what `--only` chooses.
const REPLAYING: [(&str, &str); 3] = [
    ("rate-limiter", "--algorithm"),
    ("cache", "--policy"),
    ("cache-filter", "--filter"),
];

pub(super) fn replay(args: &Args) -> anyhow::Result<ExitStatus> {
    let arguments = arguments(args).map_err(Usage)?;
    let matches = match bench::matches(crate::command(), arguments) {
        Ok(matches) => matches,
        // The reason has been printed.
        Err(status) => return Ok(status),
    };

    let (name, matches) = matches.subcommand().unwrap_or(("", &matches));
    programs::run(name, matches)
}

/// The command line of the replay, beginning with `patterns`.
fn arguments(args: &Args) -> Result<Vec<OsString>, String> {
    let name = match args.patterns.as_slice() {
        [typed] => programs::canonical_name(typed).unwrap_or_default(),
        _ => String::new(),
    };
    let Some((pattern, choice_flag)) = REPLAYING.into_iter().find(|(pattern, _)| *pattern == name) else {
        let names = REPLAYING.map(|(pattern, _)| pattern).join(", ");
        return Err(format!("--trace works only with one of {names}"));
    };

    if args
        .backend
        .as_deref()
        .is_some_and(|backend| !backend.eq_ignore_ascii_case("memory"))
    {
        return Err("--trace replays in memory, using the file's timestamps; leave out --backend".to_owned());
    }
    args.check_flags()?;

    let mut arguments: Vec<OsString> = vec!["patterns".into(), pattern.into()];
    arguments.extend(args.trace.to_flags());
    if !args.only.is_empty() {
        arguments.extend([choice_flag.into(), args.only.join(",").into()]);
    }
    for quota in &args.quota {
        arguments.extend(["--quota".into(), quota.into()]);
    }

    for (flag, path) in [("--json", &args.json), ("--report", &args.report)] {
        if let Some(path) = path {
            arguments.extend([flag.into(), path.into()]);
        }
    }
    if args.details {
        arguments.push("--details".into());
    }
    if args.quiet {
        arguments.push("--quiet".into());
    }

    arguments.extend(args.flags.iter().map(OsString::from));
    Ok(arguments)
}
