//! The file to which all processes append what they do, and the checks of it.
//!
//! A line has a time, a writer, a verb, a workload and details. Handlers write before they acknowledge, so the first
//! `done` of each item shows the order. Later ones are duplicates, which the guarantees allow.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use crate::member::{Pattern, WORKLOADS, expected_effects, key};

pub(crate) struct Journal {
    pub(crate) directory: PathBuf,
    pub(crate) file: File,
    writer: String,
}

/// What the journal says so far, as lines of a report.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) operations: Vec<String>,
    pub(crate) violations: Vec<String>,
    /// The workloads that have handled nothing yet.
    pub(crate) idle: Vec<String>,
    /// The workloads of which only the first member has handled items.
    pub(crate) unshared: Vec<String>,
    /// The workloads that have work left, or are unhealthy.
    pub(crate) unfinished: Vec<String>,
    /// The last error of each of those.
    pub(crate) causes: Vec<String>,
}

impl Journal {
    pub(crate) fn open(directory: &Path, writer: &str) -> Self {
        let file = File::options()
            .create(true)
            .append(true)
            .open(directory.join("journal"));
        Self {
            directory: directory.to_owned(),
            file: file.expect("a journal"),
            writer: writer.to_owned(),
        }
    }

    pub(crate) fn write(&self, verb: &str, workload: &str, details: impl Display) {
        let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        // With a single write, the lines of different processes do not mix.
        let line = format!("{time:.2} {} {verb} {workload} {details}\n", self.writer);
        (&self.file).write_all(line.as_bytes()).expect("a write");
    }

    pub(crate) fn operation(&self, details: impl Display) {
        self.write("operation", "-", details);
    }

    pub(crate) fn stall_flag(&self, seat: u64) -> PathBuf {
        self.directory.join(format!("stall-{seat}"))
    }

    pub(crate) fn finish_flag(&self) -> PathBuf {
        self.directory.join("finish")
    }

    pub(crate) fn text(&self) -> String {
        fs::read_to_string(self.directory.join("journal")).expect("a journal")
    }

    pub(crate) fn findings(&self) -> Findings {
        let text = self.text();
        let mut findings = Findings::default();
        let mut histories = BTreeMap::<&str, History<'_>>::new();

        // The last line may be incomplete.
        for line in text[..text.rfind('\n').unwrap_or(0)].lines() {
            let [time, writer, verb, workload, details] = line.splitn(5, ' ').collect::<Vec<_>>()[..] else {
                continue;
            };
            match verb {
                "operation" => findings.operations.push(format!("{time} {details}")),
                "violation" => findings.violations.push(line.to_owned()),
                _ => histories.entry(workload).or_default().add(writer, verb, details),
            }
        }

        for (name, pattern, _) in WORKLOADS {
            histories
                .entry(name)
                .or_default()
                .check(name, pattern, &mut findings);
        }
        findings.violations.truncate(20);
        findings
    }
}

/// What has happened in one workload, without duplicates.
#[derive(Default)]
struct History<'a> {
    accepted: BTreeSet<u64>,
    effects: BTreeMap<u64, Vec<&'a str>>,
    /// The items in the order of their first effect.
    order: Vec<u64>,
    /// Whether another member than the first has handled an item.
    is_shared: bool,
    is_settled: bool,
    last_error: &'a str,
}

impl<'a> History<'a> {
    fn add(&mut self, writer: &str, verb: &str, details: &'a str) {
        match verb {
            "accepted" => self.accepted.extend(details.parse::<u64>()),
            "done" => {
                self.is_shared |= writer != "seat-0";
                let (item, effect) = details.split_once(' ').expect("an effect");
                let item = item.parse().expect("an item");
                let effects = self.effects.entry(item).or_default();
                if effects.is_empty() {
                    self.order.push(item);
                }
                if !effects.contains(&effect) {
                    effects.push(effect);
                }
            }
            "settled" => self.is_settled = true,
            "error" => (self.is_settled, self.last_error) = (false, details),
            _ => {}
        }
    }

    fn check(&self, name: &str, pattern: Pattern, findings: &mut Findings) {
        let mut missing = self.accepted.clone();
        let mut latest = BTreeMap::new();

        for &item in &self.order {
            let (effects, expected) = (&self.effects[&item], expected_effects(pattern, item));
            if effects == expected {
                missing.remove(&item);
            } else if expected.starts_with(effects) {
                missing.insert(item);
            } else {
                findings
                    .violations
                    .push(format!("{name}: {item} had {effects:?} instead of {expected:?}"));
            }

            // If a sender has died while it sent an item, that item may arrive at any time.
            if pattern != Pattern::Saga
                && self.accepted.contains(&item)
                && let Some(previous) = latest.insert(key(item), item)
                && previous > item
            {
                findings
                    .violations
                    .push(format!("{name}: {previous} overtook {item}"));
            }
        }

        if self.order.is_empty() {
            findings.idle.push(format!("{name}: nothing was handled"));
        }
        if !self.is_shared {
            findings
                .unshared
                .push(format!("{name}: only the first member has handled items"));
        }

        let problem = match missing.first() {
            Some(first) => format!(
                "{} of {} items are missing, such as {first}",
                missing.len(),
                self.accepted.len()
            ),
            None if self.is_settled => return,
            None => "it is unhealthy, or still reports waiting work".to_owned(),
        };
        findings.unfinished.push(format!("{name}: {problem}"));
        findings
            .causes
            .push(format!("{name}: the last error was {:?}", self.last_error));
    }
}
