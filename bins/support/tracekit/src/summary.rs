//! What was read from a trace, and what was left out.

use bench::__private::format::grouped;
use serde::{Serialize, Serializer};
use table::__private::Line;

use crate::{
    KeyKind,
    text::{counted, printable},
    time::Time,
};

/// The number of unread lines that are named.
const MAX_NAMED: usize = 5;

const MICROS_PER_SECOND: u64 = 1_000_000;

/// The member `trace` of the JSON report.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    pub(crate) file: String,
    pub(crate) read_as: String,
    pub(crate) lines: u64,
    pub(crate) requests: u64,
    pub(crate) keys: u64,
    #[serde(serialize_with = "as_text")]
    pub(crate) first_time: Option<Time>,
    #[serde(serialize_with = "as_text")]
    pub(crate) last_time: Option<Time>,
    /// Requests with an earlier time than the one before them.
    pub(crate) out_of_order: u64,
    /// Requests that are replayed although their time cannot be read.
    pub(crate) without_time: u64,
    /// Requests whose field of `--trace-cost` is empty.
    pub(crate) without_cost: u64,
    pub(crate) without_key: u64,
    /// Requests that a cache does not answer.
    pub(crate) other_methods: u64,
    /// Requests outside of `--trace-day`.
    pub(crate) other_days: u64,
    pub(crate) unread_lines: u64,
    /// The first of them.
    pub(crate) unread: Vec<Unread>,
    /// What the choice of the header and of the key has left out.
    pub(crate) warnings: Vec<String>,
    /// The time of the latest request so far.
    #[serde(skip)]
    previous_micros: u64,
    #[serde(skip)]
    has_seconds: bool,
    #[serde(skip)]
    has_fractions: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Unread {
    pub(crate) line: u64,
    pub(crate) reason: String,
    /// Shortened, and safe to print.
    text: String,
}

impl Unread {
    pub(crate) fn describe(&self) -> String {
        format!("line {}: {}: {}", self.line, self.reason, self.text)
    }
}

impl Summary {
    pub(crate) fn add_unread(&mut self, line: &Line, reason: String) {
        self.unread_lines += 1;
        if self.unread.len() < MAX_NAMED {
            self.unread.push(Unread {
                line: line.number,
                reason,
                text: printable(&line.text),
            });
        }
    }

    pub(crate) fn add_time(&mut self, time: Time) {
        if self.first_time.is_none_or(|first| time.micros < first.micros) {
            self.first_time = Some(time);
        }
        if self.last_time.is_none_or(|last| time.micros > last.micros) {
            self.last_time = Some(time);
        }

        self.out_of_order += u64::from(time.micros < self.previous_micros);
        self.previous_micros = time.micros;
        self.has_seconds |= !time.micros.is_multiple_of(60 * MICROS_PER_SECOND);
        self.has_fractions |= !time.micros.is_multiple_of(MICROS_PER_SECOND);
    }

    /// The step of the times in microseconds, if they have only whole seconds or minutes.
    pub(crate) const fn coarse_step(&self) -> Option<u64> {
        match (self.first_time, self.has_seconds, self.has_fractions) {
            (None, _, _) | (_, _, true) => None,
            (_, true, _) => Some(MICROS_PER_SECOND),
            (_, false, _) => Some(60 * MICROS_PER_SECOND),
        }
    }

    /// `5,000 requests of 212 clients, from ... to ...`
    pub(crate) fn headline(&self, kind: KeyKind) -> String {
        let requests = counted(self.requests, "request");
        let keys = match kind {
            KeyKind::Clients => format!("of {}", counted(self.keys, "client")),
            KeyKind::Objects => format!("for {}", counted(self.keys, "key")),
        };

        match (self.first_time, self.last_time) {
            (Some(first), Some(last)) => format!("{requests} {keys}, from {first} to {last}"),
            _ => format!("{requests} {keys}"),
        }
    }

    /// What a reader of the results has to know about the file.
    pub(crate) fn notes(&self) -> Vec<String> {
        let counts = [
            (self.out_of_order, "out of order, and put in order"),
            (self.without_time, "without a readable time, and left in place"),
            (self.without_cost, "without a cost, and counted as 1"),
            (self.without_key, "without a key, and left out"),
            (self.other_methods, "neither GET nor HEAD, and left out"),
            (self.other_days, "of other days, and left out"),
        ];
        let mut notes: Vec<String> = counts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{} {what}", counted(*count, "request")))
            .collect();

        notes.extend_from_slice(&self.warnings);
        if self.keys == self.requests && self.requests > 1 {
            notes.push("no key occurs twice; --trace-key chooses another field".to_owned());
        }
        if self.first_time.is_some() && self.first_time == self.last_time && self.requests > 1 {
            notes.push("all requests have the same time; --trace-time chooses another field".to_owned());
        }
        if self.unread_lines > 0 {
            let unread = grouped(self.unread_lines);
            let which = if self.unread_lines > MAX_NAMED as u64 {
                "; the first follow"
            } else {
                ""
            };
            notes.push(format!(
                "{unread} of {} could not be read{which}",
                counted(self.lines, "line")
            ));
            notes.extend(self.unread.iter().map(Unread::describe));
        }
        notes
    }
}

fn as_text<S: Serializer>(time: &Option<Time>, serializer: S) -> Result<S::Ok, S::Error> {
    time.map(|time| time.to_string()).serialize(serializer)
}
