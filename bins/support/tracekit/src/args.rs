//! The flags that name a trace and say how to read it.

use std::{
    ffi::OsString,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use bench::RunArgs;
use binkit::GivenFlags;
use clap::{Args, Command, ValueEnum};
use table::__private::{self as log, Hints, Log, LogError, TimeFormat};

use crate::{fields::is_known_name, time::Day};

/// The file to replay, and how to read it.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Your own traffic")]
pub struct TraceArgs {
    /// Replay the requests in this file instead of generated ones: an access log of nginx or Apache, JSON
    /// lines, CSV, or one key a line; plain or gzip; - is standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) trace: Option<PathBuf>,
    /// Field that has the key: a name, the number of a column, or several like ip,path. A limiter ignores the
    /// port, and uses the first 64 bits of an IPv6 address. A header such as X-Forwarded-For,
    /// CF-Connecting-IP or X-Real-IP gives its first address, also from a JSON list. Lines without
    /// X-Forwarded-For use the connection's address, but lines that lack another header are left out. In an
    /// access log, the address counts as the client even if a host name follows it, so pass host if that name
    /// is the client. If you join the logs of several hosts, add the host's field yourself, because fields
    /// are chosen from the first 1,000 lines [default: the client for a limiter, the URL or key for a cache]
    #[arg(long, value_name = "FIELD", requires = "trace")]
    pub(crate) trace_key: Option<String>,
    /// Field that has the time, or several like date,time. A time without a zone counts as UTC, so the hour
    /// that repeats when summer time ends gets twice its traffic. Numbers that would fall before 1990 count
    /// as seconds since an arbitrary start [default: found by its name]
    #[arg(long, value_name = "FIELD", requires = "trace")]
    pub(crate) trace_time: Option<String>,
    /// How times are written: s, ms, us, ns, days (of a spreadsheet), iso, day-first, month-first, or a
    /// pattern like '%d/%m/%Y %H:%M:%S' [default: found from the first lines]
    #[arg(long, value_name = "FORMAT", requires = "trace")]
    pub(crate) trace_time_format: Option<TimeFormat>,
    /// Field that has the HTTP status, by which cache-filter knows the absent keys: a name, or the number of a
    /// column [default: found by its name]
    #[arg(long, value_name = "FIELD", requires = "trace")]
    pub(crate) trace_status: Option<String>,
    /// Field that has the cost of a request in tokens, such as its pages, for the rate limiter: a name, or the
    /// number of a column. A cost is a whole number like 3, 3.0 or 1,200, and an empty one counts as 1 [default:
    /// each request costs 1]
    #[arg(long, value_name = "FIELD", requires = "trace")]
    pub(crate) trace_cost: Option<String>,
    /// Format of the file. It is in UTF-8, or in UTF-16 with a byte order mark; other lines are counted and
    /// left out, and a file that has mostly such lines is refused. Convert it first, for example with iconv.
    /// Joined CSV files need the same columns. If the file has HTTP methods, a cache sees only the
    /// GET and HEAD requests [default: found from the first lines]
    #[arg(long, value_name = "FORMAT", requires = "trace")]
    pub(crate) trace_format: Option<Format>,
    /// Replay only this day, in the time zone of the file: yesterday, today, or a date like 2026-12-31
    #[arg(long, value_name = "DAY", requires = "trace")]
    pub(crate) trace_day: Option<Day>,
}

/// The values of `--trace-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    AccessLog,
    Json,
    Csv,
    Keys,
}

binkit::shown_as_flags!(Format);

impl TraceArgs {
    /// Whether a trace is to be replayed.
    #[must_use]
    pub const fn is_given(&self) -> bool {
        self.trace.is_some()
    }

    /// These flags as arguments for another command.
    #[must_use]
    pub fn to_flags(&self) -> Vec<OsString> {
        let time_format = self.trace_time_format.as_ref().map(ToString::to_string);
        let format = self.trace_format.map(|format| format.to_string());
        let day = self.trace_day.map(|day| day.to_string());
        let flags = [
            ("--trace=", self.trace.clone().map(OsString::from)),
            ("--trace-key=", self.trace_key.clone().map(OsString::from)),
            ("--trace-time=", self.trace_time.clone().map(OsString::from)),
            ("--trace-time-format=", time_format.map(OsString::from)),
            ("--trace-status=", self.trace_status.clone().map(OsString::from)),
            ("--trace-cost=", self.trace_cost.clone().map(OsString::from)),
            ("--trace-format=", format.map(OsString::from)),
            ("--trace-day=", day.map(OsString::from)),
        ];

        flags
            .into_iter()
            .filter_map(|(flag, value)| Some(OsString::from_iter([flag.into(), value?])))
            .collect()
    }

    /// Refuses the flags that a replay cannot honour. `uses_server` says whether they name a server.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    pub fn check(&self, run: &RunArgs, uses_server: bool) -> Result<(), String> {
        if uses_server {
            return Err(
                "--trace replays in memory, using the file's timestamps; leave the server out".to_owned(),
            );
        }
        if run.output.hgrm.is_some() || !run.fail_on.is_empty() {
            return Err("--trace measures no speed, so --hgrm and --fail-on do not go with it".to_owned());
        }

        let mut reports = [&run.output.json, &run.output.report].into_iter().flatten();
        if let Some(path) = reports.find(|path| self.is_trace_file(path)) {
            return Err(format!("a report would overwrite the trace {}", path.display()));
        }
        run.output.check()
    }

    /// Names on standard error the flags of `command` that were given, but play no part in a replay. `used`
    /// has the fields of the binary that do.
    pub fn note_ignored(given: &GivenFlags, command: &Command, used: &[&str]) {
        const ALWAYS_USED: [&str; 5] = ["backend", "details", "json", "report", "quiet"];

        let ignored = command.get_arguments().filter(|flag| {
            let id = flag.get_id().as_str();
            !id.starts_with("trace") && !ALWAYS_USED.contains(&id) && !used.contains(&id)
        });
        given.note_ignored("--trace", ignored);
    }

    /// Begins to read `input` as these flags describe it.
    pub(crate) fn open(&self, input: Box<dyn Read>) -> anyhow::Result<Log> {
        let hints = Hints {
            format: self.trace_format.map(|format| match format {
                Format::AccessLog => log::Format::AccessLog,
                Format::Json => log::Format::Json,
                Format::Csv => log::Format::Csv,
                Format::Keys => log::Format::Keys,
            }),
            is_label: &|cell| is_known_name(cell, self),
            has_status: self.trace_status.is_some(),
        };

        Log::open(input, hints).map_err(|error| match error {
            LogError::NeedsConversion { reason, command } => {
                anyhow!("{reason}; pipe {command} into --trace -")
            }
            LogError::Other(reason) => anyhow!(reason),
        })
    }

    fn is_trace_file(&self, path: &Path) -> bool {
        let trace = self.trace.as_ref().and_then(|trace| fs::canonicalize(trace).ok());
        trace.is_some_and(|trace| trace.is_file() && fs::canonicalize(path).is_ok_and(|path| path == trace))
    }

    /// Whether a flag asks for the times of the trace.
    pub(crate) const fn refers_to_times(&self) -> bool {
        self.trace_time.is_some() || self.trace_time_format.is_some() || self.trace_day.is_some()
    }
}
