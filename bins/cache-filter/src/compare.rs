//! Compares all kinds of filters on the same keys, in a table.

use std::{hint::black_box, time::Duration};

use bench::{ExitStatus, Rng, Usage, format::grouped};
use clock::{Clock, PreciseClock};
use filters::{AnyFilter, ErrorKind, Filter, Kind, Plan, rate::Observed};

use crate::{
    Args,
    filter_name::FilterName,
    report::{percent, theoretical_rate},
    row::{ABSENT_KEY_COUNT, FIRST_ABSENT_KEY},
};

/// The least number of absent keys: enough to measure a rate of 0.1 % with an error of about a tenth.
const MIN_ABSENT_KEYS: u64 = 1_000_000;
const MAX_ABSENT_KEYS: u64 = 10_000_000;
/// The maximum number of keys that are queried one by one.
const MAX_TIMED: usize = 4_000_000;
/// The number of keys that are queried at once.
const BATCH: usize = 1_024;

/// A row of the table.
struct Row {
    kind: Kind,
    /// The memory of the filter in bytes.
    size: usize,
    /// The false positives among the absent keys.
    observed: Observed,
    /// The false-positive rate that theory predicts.
    theory: f64,
    /// The number of present keys that the filter reported as absent, which must be 0.
    denied: u64,
    build: Duration,
    /// Nanoseconds per query: of a present key, of an absent key, and of an absent key in a batch.
    hit_ns: f64,
    miss_ns: f64,
    batched_ns: f64,
}

/// Builds each kind of filter from the same keys, and queries it for these and for absent keys.
pub(crate) fn show(args: &Args) -> anyhow::Result<ExitStatus> {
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

    print_header(args, plan, absent_count)?;

    let mut status = ExitStatus::Ok;
    for &kind in Kind::all() {
        match measure(kind, plan, &present, &absent) {
            Ok(row) => {
                if row.denied > 0 {
                    status = ExitStatus::Invariant;
                }
                bench::print(&row.format(items))?;
            }
            // The kind does not support this rate or this number of keys.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Unsupported) => {
                bench::print(&format!("{kind:<10}  {error}\n"))?;
            }
            Err(error) => return Err(error.into()),
        }
    }

    let verdict = match status {
        ExitStatus::Ok => "held: no kind denied a key",
        _ => "BROKEN: keys were denied; the figures are not valid",
    };

    bench::print(&format!("\n{verdict}\n"))?;
    Ok(status)
}

fn print_header(args: &Args, plan: Plan, absent_count: u64) -> anyhow::Result<()> {
    bench::print(&format!(
        "{} keys, {} absent keys; planned {:.2} bits a key, {} positions; hash {}\n\n{:<10}{:>10}{:>10}{:>12}{:>26}{:>12}{:>11}{:>9}{:>9}{:>9}{:>11}\n",
        grouped(args.rows.items),
        grouped(absent_count),
        plan.bits(),
        plan.positions(),
        args.filter.hash,
        "kind",
        "bits/key",
        "MiB",
        "rate",
        "95 % interval",
        "theory",
        "false neg",
        "build s",
        "hit ns",
        "miss ns",
        "batched ns"
    ))?;

    Ok(())
}

/// Builds one kind of filter from `present`, and measures its errors and its speed.
fn measure(kind: Kind, plan: Plan, present: &[u64], absent: &[u64]) -> filters::Result<Row> {
    let clock = PreciseClock::new();
    let began = clock.now();
    let filter = AnyFilter::build(kind, plan, present)?;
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

    Ok(Row {
        kind,
        size: filter.size_bytes(),
        observed: Observed {
            positives,
            trials: absent.len() as u64,
        },
        // `theoretical_rate` has no formula for kinds that are built from all keys at once. They report their
        // own rate.
        theory: theory.unwrap_or_else(|| filter.expected_rate()),
        denied,
        build,
        hit_ns,
        miss_ns,
        batched_ns,
    })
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
    fn format(&self, items: u64) -> String {
        let (low, high) = self.observed.interval();
        format!(
            "{:<10}{:>10.2}{:>10.2}{:>12}{:>26}{:>12}{:>11}{:>9.2}{:>9.1}{:>9.1}{:>11.1}\n",
            self.kind,
            // Bits per key, and then MiB.
            self.size as f64 * 8.0 / items as f64,
            self.size as f64 / f64::from(1 << 20),
            percent(self.observed.rate()),
            format!("{} to {}", percent(low), percent(high)),
            percent(self.theory),
            grouped(self.denied),
            self.build.as_secs_f64(),
            self.hit_ns,
            self.miss_ns,
            self.batched_ns
        )
    }
}
