//! Compares all kinds of filters on the same keys, in a table.

use std::hint::black_box;

use bench::{
    __private::{format::grouped, html},
    BoxError, ExitStatus, Output, Rng, Usage,
};
use binkit::table::{FixedColumn, fixed_line};
use clap::CommandFactory;
use clock::{Clock, PreciseClock};
use filters::{AnyFilter, ErrorKind, Filter, Kind, Plan, rate::Observed};
use serde::Serialize;
use serde_json::json;

use crate::{
    Args,
    filter_name::FilterName,
    report::{percent, theoretical_rate},
    row::{ABSENT_KEY_COUNT, FIRST_ABSENT_KEY},
};

mod queries;

/// The fields of the flags that need a cache or a database.
const IGNORED_FLAGS: [&str; 3] = ["rebuild_every", "folder", "writes"];

/// The least number of absent keys: enough to measure a rate of 0.1 % with an error of about a tenth.
const MIN_ABSENT_KEYS: u64 = 1_000_000;
const MAX_ABSENT_KEYS: u64 = 10_000_000;
/// The maximum number of keys that are queried one by one.
const MAX_TIMED: usize = 4_000_000;
/// The number of keys that are queried at once.
const BATCH: usize = 1_024;

const COLUMNS: [FixedColumn; 11] = [
    ("kind", 10, true),
    ("bits/key", 10, true),
    ("MiB", 10, true),
    ("rate", 12, true),
    ("95 % interval", 26, false),
    ("theory", 12, true),
    ("false neg", 11, false),
    ("build s", 9, false),
    ("hit ns", 9, true),
    ("miss ns", 9, true),
    ("batched ns", 12, false),
];

/// A row of the table, and an element of `results` in the JSON.
#[derive(Serialize)]
struct Row {
    filter: &'static str,
    filter_bytes: u64,
    bits_per_key: f64,
    /// As observed among the absent keys, with its 95 % interval, and as theory predicts it.
    false_positive_rate: f64,
    interval: (f64, f64),
    theory: f64,
    /// The number of present keys that the filter reported as absent, which must be 0.
    false_negatives: u64,
    build_s: f64,
    /// Nanoseconds per query: of a present key, of an absent key, and of an absent key in a batch.
    hit_ns: f64,
    miss_ns: f64,
    batched_ns: f64,
}

/// Builds each kind of filter from the same keys, and queries it for these and for absent keys.
pub(crate) fn show(args: &Args) -> anyhow::Result<ExitStatus> {
    let command = Args::command();
    let ignored = command
        .get_arguments()
        .filter(|flag| IGNORED_FLAGS.contains(&flag.get_id().as_str()));
    args.given.note_ignored("--compare-filters", ignored);

    let items = args.rows.items;
    let hasher = args.hasher();
    let plan = args.plan(items).map_err(Usage)?;
    let present: Vec<u64> = (0..items).map(|key| hasher.hash_key(key)).collect();
    let absent_count = items.clamp(MIN_ABSENT_KEYS, MAX_ABSENT_KEYS);
    // Absent keys are drawn from a range far above the present ones, so every positive for them is false.
    let absent_key = |index| FIRST_ABSENT_KEY + Rng::new(args.run.seed, index).below(ABSENT_KEY_COUNT);
    let absent: Vec<u64> = (0..absent_count)
        .map(|index| hasher.hash_key(absent_key(index)))
        .collect();

    // `--lose-keys` leaves the first keys out of each filter.
    let lost = (items as f64 * args.faults.lose_keys.unwrap_or_default()).ceil() as usize;
    let output = &args.run.output;
    let setup = describe_setup(args, plan, absent_count);
    let screen = output.screen();
    let headings = fixed_line(&COLUMNS, &COLUMNS.map(|(name, ..)| name), args.text.details);
    output.print(&format!("{}\n{headings}", screen.wrap(&setup, 0)))?;

    let mut status = ExitStatus::Ok;
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    for &kind in Kind::all() {
        let (row, filter) = match measure(kind, plan, &present, lost, &absent) {
            Ok(measured) => measured,
            // The kind does not support this rate or this number of keys.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Unsupported) => {
                notes.push(format!("{kind:<10}  {error}"));
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        output.print(&fixed_line(&COLUMNS, &row.cells(), args.text.details))?;
        rows.push(row);

        let (judged, verdict) = queries::judge(args, kind, filter)?;
        status = status.max(judged);
        notes.extend(verdict);
        if judged == ExitStatus::Interrupted {
            break;
        }
    }

    if rows.iter().all(|row| row.false_negatives == 0) {
        notes.push("held: no kind denied a key".to_owned());
    } else {
        status = ExitStatus::Invariant;
        notes.push("BROKEN: keys were denied; the figures are not valid".to_owned());
    }

    output.print(&format!("\n{}", screen.wrap(&notes.join("\n"), 0)))?;
    write_files(output, &setup, &rows, &notes).map_err(anyhow::Error::from_boxed)?;
    Ok(status)
}

fn describe_setup(args: &Args, plan: Plan, absent_count: u64) -> String {
    format!(
        "{} keys, {} absent keys; planned {:.2} bits a key, {} positions; hash {}",
        grouped(args.rows.items),
        grouped(absent_count),
        plan.bits(),
        plan.positions(),
        args.filter.hash,
    )
}

/// Writes the table to the files of `--json` and `--report`.
fn write_files(output: &Output, setup: &str, rows: &[Row], notes: &[String]) -> Result<(), BoxError> {
    const TITLE: &str = "Filters on the same keys";

    if let Some(path) = &output.json {
        let document = json!({
            "kind": "filters",
            "schema": 1,
            "benchmark": crate::NAME,
            "version": env!("CARGO_PKG_VERSION"),
            "setup": setup,
            "notes": notes,
            "results": rows,
        });
        bench::write_file(path, &format!("{document:#}"))?;
    }

    if let Some(path) = &output.report {
        let cells: Vec<Vec<String>> = rows.iter().map(Row::cells).collect();
        let table = html::table(TITLE, &COLUMNS.map(|(name, ..)| name), &cells);
        let notes: String = notes
            .iter()
            .map(|note| format!("<p>{}</p>\n", html::escape(note)))
            .collect();
        let body = format!(
            "<section>\n<p>{}</p>\n{table}{notes}</section>\n",
            html::escape(setup)
        );
        bench::write_file(path, &html::page(TITLE, &body))?;
    }
    Ok(())
}

/// Builds one kind of filter from `present` without its first `lost` keys, and measures its errors and its speed.
fn measure(
    kind: Kind,
    plan: Plan,
    present: &[u64],
    lost: usize,
    absent: &[u64],
) -> filters::Result<(Row, AnyFilter)> {
    let clock = PreciseClock::new();
    let began = clock.now();
    let filter = AnyFilter::build(kind, plan, present.get(lost..).unwrap_or_default())?;
    let build = clock.now().since(began);

    let hit_ns = time_single_queries(&clock, &filter, present);
    let miss_ns = time_single_queries(&clock, &filter, absent);
    let (positives, batched_ns) = time_batched_queries(&clock, &filter, absent);
    // This run is not for its time. It counts false negatives: present keys that the filter does not find.
    let (present_found, _) = time_batched_queries(&clock, &filter, present);
    let denied = present.len() as u64 - present_found;

    let bytes = filter.size_bytes() as u64;
    let keys = present.len() as u64;
    let theory = theoretical_rate(FilterName::Local(kind), bytes, keys, plan.positions());

    let observed = Observed {
        positives,
        trials: absent.len() as u64,
    };

    let row = Row {
        filter: kind.as_str(),
        filter_bytes: bytes,
        bits_per_key: bytes as f64 * 8.0 / keys as f64,
        false_positive_rate: observed.rate(),
        interval: observed.interval(),
        // `theoretical_rate` has no formula for kinds that are built from all keys at once. They report their
        // own rate.
        theory: theory.unwrap_or_else(|| filter.expected_rate()),
        false_negatives: denied,
        build_s: build.as_secs_f64(),
        hit_ns,
        miss_ns,
        batched_ns,
    };
    Ok((row, filter))
}

/// Queries the hashes one by one, and returns the nanoseconds per query.
fn time_single_queries(clock: &PreciseClock, filter: &AnyFilter, hashes: &[u64]) -> f64 {
    let hashes = &hashes[..hashes.len().min(MAX_TIMED)];
    median_ns_per_hash(clock, hashes, |chunk| {
        for hash in chunk {
            black_box(filter.contains_hash(*hash));
        }
    })
}

/// Queries the hashes in batches. Returns the number of positive answers, and the nanoseconds per hash.
fn time_batched_queries(clock: &PreciseClock, filter: &AnyFilter, hashes: &[u64]) -> (u64, f64) {
    let mut answers = Vec::with_capacity(BATCH);
    let mut positives = 0;
    let ns_per_hash = median_ns_per_hash(clock, hashes, |chunk| {
        for batch in chunk.chunks(BATCH) {
            // This replaces the content of `answers`.
            filter.contains_hashes(batch, &mut answers);
            positives += answers.iter().filter(|is_found| **is_found).count() as u64;
        }
    });

    (positives, ns_per_hash)
}

/// Calls `run` on up to 64 chunks of `hashes`, and returns the median of their nanoseconds per hash. Other
/// processes slow down some of the chunks, which would distort a mean.
fn median_ns_per_hash(clock: &PreciseClock, hashes: &[u64], mut run: impl FnMut(&[u64])) -> f64 {
    const CHUNKS: usize = 64;

    let chunk_len = hashes.len().div_ceil(CHUNKS).max(1);
    let mut times = Vec::with_capacity(CHUNKS);
    for chunk in hashes.chunks(chunk_len) {
        let began = clock.now();
        run(chunk);
        times.push(clock.now().since(began).as_nanos() as f64 / chunk.len() as f64);
    }

    times.sort_by(f64::total_cmp);
    times.get(times.len() / 2).copied().unwrap_or_default()
}

impl Row {
    /// In the order of [`COLUMNS`].
    fn cells(&self) -> Vec<String> {
        let (low, high) = self.interval;
        vec![
            self.filter.to_owned(),
            format!("{:.2}", self.bits_per_key),
            format!("{:.2}", self.filter_bytes as f64 / f64::from(1 << 20)),
            percent(self.false_positive_rate),
            format!("{} to {}", percent(low), percent(high)),
            percent(self.theory),
            grouped(self.false_negatives),
            format!("{:.2}", self.build_s),
            format!("{:.1}", self.hit_ns),
            format!("{:.1}", self.miss_ns),
            format!("{:.1}", self.batched_ns),
        ]
    }
}
