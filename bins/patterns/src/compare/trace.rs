//! `--trace`: compares the choices of a pattern on the user's own requests.
//!
//! A replay measures no speed, so it needs neither rounds nor a process for each row. The pattern's command
//! replays all choices in one pass, and standard input can be read only once. So this only translates the
//! flags, and runs that command in this process. For `--csv` and `--markdown`, it runs in a child process, whose
//! JSON report we convert.

use std::{ffi::OsString, fs, io, path::Path, process::Stdio};

use anyhow::ensure;
use bench::{__private::format::grouped, ExitStatus, Usage};
use binkit::table::{Column, Role};
use serde_json::Value;

use super::{args::Args, columns::percent, export};
use crate::{child::Runner, programs};

/// The patterns that replay traces, each with its flag for what `--only` chooses.
const REPLAYING: [(&str, &str); 3] = [
    ("rate-limiter", "--algorithm"),
    ("cache", "--policy"),
    ("cache-filter", "--filter"),
];

/// The members of the patterns' results that become columns, in this order.
const COLUMNS: &str = "quota algorithm denied_requests denied_share denied_clients delayed_requests \
    oversized_requests worst_burst policy entries filter filter_bytes filtered hits hit_rate database_calls \
    false_positive_keys false_negatives";

pub(super) fn replay(args: &Args, trace: &Path) -> anyhow::Result<ExitStatus> {
    if args.csv.is_some() || args.markdown.is_some() {
        return replay_and_export(args, trace);
    }

    let arguments = arguments(args, args.json.as_deref()).map_err(Usage)?;
    let matches = match bench::matches(crate::command(), arguments) {
        Ok(matches) => matches,
        // The reason has been printed.
        Err(status) => return Ok(status),
    };

    let (name, matches) = matches.subcommand().unwrap_or(("", &matches));
    programs::run(name, matches)
}

fn replay_and_export(args: &Args, trace: &Path) -> anyhow::Result<ExitStatus> {
    let runner = Runner::new()?;
    let json_path = runner.directory().join("replay.json");
    let arguments = arguments(args, Some(&json_path)).map_err(Usage)?;

    args.check_files().map_err(Usage)?;
    for (flag, path) in args.files() {
        let is_trace = trace.is_file() && bench::is_same_file(trace, path);
        ensure!(!is_trace, Usage(format!("{flag} would overwrite the trace")));
    }
    args.check_writable()?;

    let mut command = runner.command(&arguments[1..]);
    // The child writes the page itself, but does not know about the other files.
    if args
        .files()
        .any(|(flag, path)| flag != "--report" && bench::is_stdout(path))
    {
        command.stdout(io::stderr());
    }
    let mut child = command.stdin(Stdio::inherit()).spawn()?;
    let ended = runner.wait(&mut child, || {})?;
    if runner.is_interrupted() {
        return Ok(ExitStatus::Interrupted);
    }

    // A child that has exited without a report has printed the reason.
    ensure!(ended.code().is_some(), "the replay ended with {ended}");
    if let Ok(json) = fs::read_to_string(json_path) {
        save(args, &json)?;
    }

    let mut statuses = [ExitStatus::Ok, ExitStatus::Usage, ExitStatus::Invariant].into_iter();
    let status = statuses.find(|status| ended.code() == Some(status.code().into()));
    Ok(status.unwrap_or(ExitStatus::Failed))
}

/// Writes the files of `--json`, `--csv` and `--markdown` from the report of a replay.
fn save(args: &Args, json: &str) -> anyhow::Result<()> {
    let report: Value = serde_json::from_str(json)?;
    let results = report["results"].as_array().map_or(&[][..], Vec::as_slice);
    let first = &report["results"][0];

    let mut records = vec![Vec::new(); results.len()];
    let mut columns = Vec::new();
    for name in COLUMNS.split(' ').filter(|name| first.get(name).is_some()) {
        for (record, result) in records.iter_mut().zip(results) {
            record.push((name.to_owned(), plain_cell(&result[name])));
        }
        let is_figure = first[name].is_number();
        columns.push(Column {
            heading: name.replace('_', " "),
            cells: results
                .iter()
                .map(|result| readable_cell(&result[name]))
                .collect(),
            role: if is_figure { Role::Figure } else { Role::Name },
        });
    }

    for (path, content) in [
        (&args.json, json),
        (&args.csv, &export::csv_table(&records)),
        (&args.markdown, &export::markdown_table(&columns)),
    ] {
        if let Some(path) = path {
            bench::write_file(path, content).map_err(anyhow::Error::from_boxed)?;
        }
    }
    Ok(())
}

fn plain_cell(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// In the results of a replay, all floating-point numbers are shares.
fn readable_cell(value: &Value) -> String {
    match (value.as_u64(), value.as_f64()) {
        (Some(count), _) => grouped(count),
        (None, Some(share)) => percent(share),
        (None, None) => plain_cell(value),
    }
}

/// The command line of the replay, beginning with `patterns`.
fn arguments(args: &Args, json: Option<&Path>) -> Result<Vec<OsString>, String> {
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

    for (flag, path) in [("--json", json), ("--report", args.report.as_deref())] {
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
