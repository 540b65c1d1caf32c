//! `--trace`: how many of a user's own requests reach the database, without a filter and with each kind.

use std::time::Duration;

use bench::{
    __private::format::{bytes, grouped, percentage, seconds},
    ExitStatus, Rng, Usage,
};
use cachekit::ReplayCache;
use clap::CommandFactory;
use filters::{AnyFilter, ErrorKind, Filter, KeyHasher, Kind};
use serde::Serialize;
use tracekit::{KeyKind, Needs, Report, Table, Times, Trace, TraceArgs, percent};

use crate::{Args, filter_name::FilterName};

/// The fields of the flags that a replay reads.
const USED_FLAGS: [&str; 15] = [
    "filter",
    "bits",
    "total_bits",
    "positions",
    "fpr",
    "memory",
    "hash",
    "hash_seed",
    "capacity",
    "policy",
    "ttl",
    "negative_ttl",
    "items",
    "present_share",
    "seed",
];

/// The result with one filter, or with none.
#[derive(Default, Serialize)]
struct Row {
    filter: &'static str,
    filter_bytes: u64,
    /// Requests that the filter answered.
    filtered: u64,
    hits: u64,
    database_calls: u64,
    /// Absent keys that the filter lets pass.
    false_positive_keys: u64,
    /// Existing keys that the filter denies, which must be none.
    false_negatives: u64,
}

/// What is the same for all filters.
struct Setup {
    /// For each key of the trace, its hash, and whether it has a row.
    hashes: Vec<u64>,
    exists: Vec<bool>,
    /// The hashes of all rows of the database.
    rows: Vec<u64>,
    capacity: u64,
    ttl: Option<Duration>,
    negative_ttl: Duration,
}

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let uses_server = args.uses_redis() || !args.db.kind.is_memory() || args.location.url().is_some();
    args.trace.check(&args.run, uses_server).map_err(Usage)?;
    TraceArgs::note_ignored(&args.given, &Args::command(), &USED_FLAGS);

    let times = if args.given.contains("ttl") || args.given.contains("negative_ttl") {
        Times::Required("leave --ttl and --negative-ttl out")
    } else {
        Times::IfPresent
    };
    let keys = KeyKind::Objects;
    let mut trace = Trace::read(&args.trace, &args.run, Needs { keys, times })?;

    let setup = Setup::new(args, &trace);
    let plan = args.plan(setup.rows.len() as u64).map_err(Usage)?;
    let mut notes = setup.notes(args, &trace);

    let mut results = vec![setup.replay(args, &mut trace, None)?];
    for kind in kinds(args) {
        match AnyFilter::build(kind, plan, &setup.rows) {
            Ok(filter) => results.push(setup.replay(args, &mut trace, Some((kind, filter)))?),
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Unsupported) => {
                notes.push(format!("{kind} is left out: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }

    let has_held = results.iter().all(|row| row.false_negatives == 0);
    if !has_held {
        notes.push("BROKEN: a filter denied existing rows; the figures are not valid".to_owned());
    }

    let report = Report {
        benchmark: crate::NAME,
        notes,
        tables: vec![table(&trace, &results)],
        short_tables: None,
        plot: None,
        results,
    };
    report.write(&trace, &args.run.output)?;
    Ok(if has_held {
        ExitStatus::Ok
    } else {
        ExitStatus::Invariant
    })
}

fn kinds(args: &Args) -> Vec<Kind> {
    match args.filter.filter {
        _ if !args.given.contains("filter") => Kind::all().to_vec(),
        FilterName::Local(kind) => vec![kind],
        FilterName::None | FilterName::Hosted => Vec::new(),
    }
}

/// For each key, whether it exists by the status of its requests; `None` if `--present-share` decides.
fn found_keys<'a>(args: &Args, trace: &'a Trace) -> Option<&'a [bool]> {
    trace
        .found_keys()
        .filter(|_| !args.given.contains("present_share"))
}

impl Setup {
    fn new(args: &Args, trace: &Trace) -> Self {
        let hasher = args.hasher();
        let keys = (0..).take(trace.key_count());
        let hashes: Vec<u64> = keys
            .clone()
            .map(|key| hasher.hash(trace.key(key).as_bytes()))
            .collect();

        let is_drawn = |key: u32| Rng::new(args.run.seed, key.into()).unit() < args.rows.present_share;
        let exists = found_keys(args, trace).map_or_else(|| keys.map(is_drawn).collect(), <[bool]>::to_vec);

        let existing = hashes.iter().zip(&exists).filter(|(_, exists)| **exists);
        let mut rows: Vec<u64> = existing.map(|(hash, _)| *hash).collect();
        // The rows that nobody has asked for fill the filter too.
        let min_rows = if args.given.contains("items") {
            args.rows.items
        } else {
            1
        };
        rows.extend((rows.len() as u64..min_rows).map(|row| hasher.hash(format!("\0{row}").as_bytes())));

        let entries = &args.entries;
        Self {
            hashes,
            exists,
            capacity: entries.capacity(rows.len() as u64),
            rows,
            ttl: args.given.contains("ttl").then_some(entries.ttl),
            // Without times, such an entry would never expire.
            negative_ttl: if trace.has_times() {
                entries.negative_ttl
            } else {
                Duration::ZERO
            },
        }
    }

    /// What the replay assumes.
    fn notes(&self, args: &Args, trace: &Trace) -> Vec<String> {
        let absent = grouped(self.exists.iter().filter(|exists| !**exists).count() as u64);
        let reason = match found_keys(args, trace) {
            Some(_) => "all their requests had the status 404 or 410".to_owned(),
            None => format!(
                "assumed, by drawing {} of the keys to exist (--present-share)",
                percentage(args.rows.present_share)
            ),
        };

        let rows = self.ttl.map_or_else(
            || "never expire".to_owned(),
            |ttl| format!("expire after {}", seconds(ttl)),
        );
        let absence = match self.negative_ttl {
            Duration::ZERO => "is not cached".to_owned(),
            ttl => format!("is cached for {}", seconds(ttl)),
        };

        vec![
            format!("{absent} keys are absent: {reason}"),
            format!(
                "rows in each filter: {} (--items)",
                grouped(self.rows.len() as u64)
            ),
            format!(
                "entries in the cache: {} (--capacity); it starts empty; rows {rows}; an absence {absence}",
                grouped(self.capacity)
            ),
        ]
    }

    fn replay(
        &self,
        args: &Args,
        trace: &mut Trace,
        filter: Option<(Kind, AnyFilter)>,
    ) -> anyhow::Result<Row> {
        let mut row = Row {
            filter: "none",
            ..Row::default()
        };
        let mut passes = vec![true; self.hashes.len()];
        if let Some((kind, filter)) = filter {
            row.filter = kind.as_str();
            row.filter_bytes = filter.size_bytes() as u64;
            filter.contains_hashes(&self.hashes, &mut passes);
        }

        for (passes, exists) in passes.iter().zip(&self.exists) {
            row.false_positive_keys += u64::from(*passes && !exists);
            row.false_negatives += u64::from(!passes && *exists);
        }

        let cache = ReplayCache::new(args.entries.policy.unwrap_or_default(), self.capacity)?;
        trace.replay(row.filter, |request| {
            let key = request.key as usize;
            let ttl = if self.exists[key] {
                self.ttl
            } else {
                Some(self.negative_ttl)
            };

            if !passes[key] {
                row.filtered += 1;
            } else if cache.read(request, ttl) {
                row.hits += 1;
            } else {
                row.database_calls += 1;
            }
        })?;

        Ok(row)
    }
}

/// The first of `results` has no filter.
fn table(trace: &Trace, results: &[Row]) -> Table {
    let headings = [
        "filter",
        "memory",
        "filtered",
        "cache hits",
        "database calls",
        "calls saved",
        "absent keys passed",
    ];
    let mut table = Table::new("Where the requests end", &headings);
    let unfiltered_calls = results[0].database_calls;

    for row in results {
        table.rows.push(vec![
            row.filter.to_owned(),
            bytes(row.filter_bytes),
            percent(row.filtered, trace.requests()),
            percent(row.hits, trace.requests()),
            grouped(row.database_calls),
            percent(
                unfiltered_calls.saturating_sub(row.database_calls),
                unfiltered_calls,
            ),
            grouped(row.false_positive_keys),
        ]);
    }
    table
}
