//! Reads a trace from its first line to its last, and replays it.

use std::{
    borrow::Cow,
    env,
    fs::File,
    io::{self, Read},
    path::Path,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use bench::{__private::format::grouped, RunArgs, Usage};
use table::__private::{Cells, Format, Line, Log};

use crate::{
    KeyKind, Needs, Request, TraceArgs,
    fields::{Fields, cell, is_missing, joined},
    http::is_read,
    keys::Keys,
    progress::Progress,
    spool::{RUN_LENGTH, Spool},
    summary::Summary,
    text::{counted, printable, quoted},
    time::{Day, Time, refuse_two_readings},
};

const LINES_PER_PROGRESS: u64 = 100_000;

/// The requests of a file, ready to be replayed.
#[derive(Debug)]
pub struct Trace {
    pub(crate) summary: Summary,
    pub(crate) kind: KeyKind,
    keys: Keys,
    /// For each key, whether a request found it. `None` if the file has no HTTP status.
    found: Option<Vec<bool>>,
    /// The field with the addresses that a proxy has forwarded, unless the key has the same.
    forwarded_field: Option<String>,
    spool: Spool,
    progress: Progress,
}

impl Trace {
    /// Reads the file that `args` name.
    ///
    /// # Errors
    ///
    /// Returns an error that begins with the name of the file if it cannot be read, if a field or the format
    /// of its times is in doubt, if most of its lines are unreadable, or if it has no request.
    pub fn read(args: &TraceArgs, run: &RunArgs, needs: Needs) -> anyhow::Result<Self> {
        ensure!(
            needs.keys == KeyKind::Clients || args.trace_cost.is_none(),
            Usage("--trace-cost is for rate-limiter; a cache counts entries".to_owned())
        );

        let path = args.trace.as_deref().context("no trace is given")?;
        let (name, input): (String, Box<dyn Read>) = if path == Path::new("-") {
            ("standard input".to_owned(), Box::new(io::stdin()))
        } else {
            let name = path.display().to_string();
            (name.clone(), Box::new(File::open(path).context(name)?))
        };

        let mut trace = Self::new(needs.keys, RUN_LENGTH, run.quiet);
        let result = trace.fill(input, args, needs);
        trace.progress.clear();
        result.with_context(|| name.clone())?;

        trace.summary.file = name;
        Ok(trace)
    }

    pub(crate) fn new(kind: KeyKind, run_length: usize, is_quiet: bool) -> Self {
        Self {
            summary: Summary::default(),
            kind,
            keys: Keys::default(),
            found: None,
            forwarded_field: None,
            spool: Spool::new(run_length),
            progress: Progress::new(is_quiet),
        }
    }

    pub(crate) fn fill(
        &mut self,
        input: Box<dyn Read>,
        args: &TraceArgs,
        needs: Needs,
    ) -> anyhow::Result<()> {
        let mut log = args.open(input)?;
        let fields = Fields::choose(&log, &first_rows(&log)?, args, needs)?;
        log.set_key(&fields.key);

        self.summary.read_as = match log.format() {
            Format::Keys => log.describe(),
            _ => format!("{}; {}", log.describe(), fields.description),
        };
        // These lines are requests if a row only looks like a header.
        if log.title_lines() > 0 {
            let lines = counted(log.title_lines(), "line");
            self.summary
                .warnings
                .push(format!("{lines} above the header, and left out"));
        }
        self.summary.warnings.extend(fields.warning.clone());
        self.summary.warnings.extend(fields.time_warning.clone());
        self.found = fields.status.map(|_| Vec::new());
        self.forwarded_field.clone_from(&fields.forwarded);

        let mut reader = Reader {
            trace: self,
            fields,
            day: args.trace_day,
            last_time: None,
        };
        while let Some(line) = log.next_line()? {
            match log.cells(&line) {
                Ok(Some(cells)) if log.is_other_header(&cells) => {
                    bail!(
                        "line {} is a header with other columns than the first; give the joined files the same columns",
                        line.number
                    )
                }
                Ok(Some(cells)) => reader.add(&line, &cells)?,
                Ok(None) => {}
                Err(reason) => reader.trace.summary.add_unread(&line, reason),
            }

            if line.number.is_multiple_of(LINES_PER_PROGRESS) {
                reader
                    .trace
                    .progress
                    .show(&format!("reading line {}", grouped(line.number)));
            }
        }

        reader.finish(log.line_count())
    }

    /// Calls `visit` for each request. A terminal shows `label` meanwhile.
    ///
    /// # Errors
    ///
    /// Returns an error if the temporary file cannot be read.
    pub fn replay(&mut self, label: &str, visit: impl FnMut(Request)) -> anyhow::Result<()> {
        self.progress.show(&format!("replaying: {label}"));
        let result = self.spool.replay(visit);
        self.progress.clear();
        result.with_context(spool_failure)
    }

    /// The number of requests, which is at least 1.
    #[must_use]
    pub const fn requests(&self) -> u64 {
        self.summary.requests
    }

    /// The number of distinct keys, which is at least 1.
    #[must_use]
    pub const fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The key with this number.
    #[must_use]
    pub fn key(&self, key: u32) -> &str {
        self.keys.get(key)
    }

    /// The key for a table: shortened, and with escapes for control characters.
    #[must_use]
    pub fn printable_key(&self, key: u32) -> String {
        printable(self.key(key))
    }

    /// For each key, whether some request for it had another status than 404 and 410. `None` if the file has
    /// no status.
    #[must_use]
    pub fn found_keys(&self) -> Option<&[bool]> {
        self.found.as_deref()
    }

    /// The value of `--trace-key` for a field like `X-Forwarded-For`, if it names other clients than the key.
    #[must_use]
    pub fn forwarded_field(&self) -> Option<&str> {
        self.forwarded_field.as_deref()
    }

    /// Whether the requests have times.
    #[must_use]
    pub const fn has_times(&self) -> bool {
        self.summary.first_time.is_some()
    }

    /// A second or a minute, if all times are whole ones.
    #[must_use]
    pub fn coarse_step(&self) -> Option<Duration> {
        self.summary.coarse_step().map(Duration::from_micros)
    }
}

/// The cells of the first lines, of which there is at least one.
fn first_rows(log: &Log) -> anyhow::Result<Vec<Cells<'_>>> {
    let rows: Vec<_> = log
        .sample()
        .iter()
        .filter_map(|line| log.cells(line).ok()?)
        .collect();
    if rows.is_empty() {
        let unread = log
            .sample()
            .iter()
            .find_map(|line| Some((line.number, log.cells(line).err()?)));
        let cause = unread.map(|(number, reason)| format!("; line {number}: {reason}"));
        bail!(
            "read as {}, it has no requests{}",
            log.describe(),
            cause.unwrap_or_default()
        );
    }
    Ok(rows)
}

fn spool_failure() -> String {
    let directory = env::temp_dir();
    format!(
        "the requests cannot be kept in {}; TMPDIR chooses another directory",
        directory.display()
    )
}

/// Adds the requests of lines to a trace.
struct Reader<'a> {
    trace: &'a mut Trace,
    fields: Fields,
    day: Option<Day>,
    /// The latest time that was parsed, and its text. A busy log repeats it for many lines.
    last_time: Option<(String, Time)>,
}

impl Reader<'_> {
    fn add(&mut self, line: &Line, cells: &Cells<'_>) -> anyhow::Result<()> {
        let time = self.time(line, cells)?;
        let lacks_time = time.is_none() && self.fields.time.is_some();
        if lacks_time && !self.fields.is_time_optional {
            return Ok(());
        }
        let Some(key) = self.key_to_replay(cells, time) else {
            return Ok(());
        };
        let Some(cost) = self.cost(line, cells) else {
            return Ok(());
        };

        let trace = &mut *self.trace;
        // A request without a time stays behind the line before it.
        let micros = self.last_time.as_ref().map_or(0, |(_, time)| time.micros);
        trace.summary.without_time += u64::from(lacks_time);
        let key = trace.keys.number(&key)?;
        if let (Some(found), Some(status)) = (&mut trace.found, self.fields.status) {
            found.resize(trace.keys.len(), false);
            found[key as usize] |= !matches!(cell(cells, status), "404" | "410");
        }

        if let Some(time) = time {
            trace.summary.add_time(time);
        }
        trace.summary.requests += 1;
        trace
            .spool
            .push(Request { micros, key, cost })
            .with_context(spool_failure)
    }

    /// The time of a request; `None` if times are not read, or if the line has none. If the line needs one, it is
    /// then counted as unread.
    fn time(&mut self, line: &Line, cells: &Cells<'_>) -> anyhow::Result<Option<Time>> {
        let Some(field) = &self.fields.time else {
            return Ok(None);
        };

        let format = &field.format;
        let text = joined(cells, &field.indexes);
        if let Some((last_text, time)) = &self.last_time
            && *last_text == *text
        {
            return Ok(Some(*time));
        }

        // Unix seconds among milliseconds would all fall on a few days of 1970.
        let Some(time) = Time::read(format, &text).filter(|time| time.has_date() || !field.has_dates) else {
            if self.fields.is_time_optional {
                return Ok(None);
            }

            let in_line = |reason| anyhow!("line {}: {reason}", line.number);
            refuse_two_readings(format, &text).map_err(in_line)?;

            let reason = format!("{} is not a time {}", quoted(&text), format.describe());
            self.trace.summary.add_unread(line, reason);
            return Ok(None);
        };
        self.last_time = Some((text.into_owned(), time));
        Ok(Some(time))
    }

    /// The cost of a request, or `None` if it cannot be read. The line is then counted as unread.
    fn cost(&mut self, line: &Line, cells: &Cells<'_>) -> Option<u32> {
        let Some(field) = self.fields.cost else {
            return Some(1);
        };

        let summary = &mut self.trace.summary;
        let text = cell(cells, field.index);
        if is_missing(text) {
            summary.without_cost += 1;
            return Some(1);
        }
        field
            .read(text)
            .map_err(|reason| summary.add_unread(line, reason))
            .ok()
    }

    /// The key of a request, or `None` if the request is left out, which is counted.
    fn key_to_replay<'c>(&mut self, cells: &'c Cells<'_>, time: Option<Time>) -> Option<Cow<'c, str>> {
        let summary = &mut self.trace.summary;
        if self.day.zip(time).is_some_and(|(day, time)| !day.contains(time)) {
            summary.other_days += 1;
            return None;
        }
        if self
            .fields
            .method
            .is_some_and(|method| !is_read(cell(cells, method)))
        {
            summary.other_methods += 1;
            return None;
        }

        let key = self.fields.key(cells);
        summary.without_key += u64::from(key.is_none());
        key
    }

    /// Refuses a trace whose results would mislead.
    fn finish(self, lines: u64) -> anyhow::Result<()> {
        let summary = &mut self.trace.summary;
        summary.lines = lines;
        summary.keys = self.trace.keys.len() as u64;

        let read = summary.requests + summary.without_key + summary.other_methods + summary.other_days;
        if summary.unread_lines > read {
            bail!(
                "most lines cannot be read as {}; {}",
                summary.read_as,
                summary.unread[0].describe()
            );
        }

        if summary.requests == 0 {
            let last = self
                .last_time
                .map(|(_, time)| format!("; the last is from {time}"));
            bail!(
                "nothing to replay: {}{}",
                summary.notes().join("; "),
                last.unwrap_or_default()
            );
        }
        self.trace.spool.finish().with_context(spool_failure)
    }
}
