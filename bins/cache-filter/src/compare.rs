//! Compares all kinds of filters on the same keys, in a table.

use std::{hint::black_box, time::Duration};

use bench::{ExitStatus, Rng, Usage, format::grouped};
use clock::{Clock, PreciseClock};
use filters::{AnyFilter, ErrorKind, Filter, Kind, Plan, rate::Observed};

use crate::{
    Args,
    filter_name::FilterName,
    report::{percent, theory},
    row::{ABSENT, ABSENT_KEYS},
};

/// The least number of absent keys: enough to measure a rate of 0.1 % with an error of about a tenth.
const MIN_ABSENT_KEYS: u64 = 1_000_000;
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
    let present: Vec<u64> = (0..items).map(|key| hasher.of(key)).collect();
    let absent_count = items.clamp(MIN_ABSENT_KEYS, 10_000_000);
    let absent_key = |index| ABSENT + Rng::new(args.run.seed, index).below(ABSENT_KEYS);
    let absent: Vec<u64> = (0..absent_count)
        .map(|index| hasher.of(absent_key(index)))
        .collect();

    bench::print(&format!(
        "{} keys, {} absent keys; planned {:.2} bits a key, {} positions; hash {}\n\n{:<10}{:>10}{:>10}{:>12}{:>26}{:>12}{:>11}{:>9}{:>9}{:>9}{:>11}\n",
        grouped(items),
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

    let mut status = ExitStatus::Ok;
    for &kind in Kind::all() {
        match measure(kind, plan, &present, &absent) {
            Ok(row) => {
                if row.denied > 0 {
                    status = ExitStatus::Invariant;
                }
                bench::print(&row.show(items))?;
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

fn measure(kind: Kind, plan: Plan, present: &[u64], absent: &[u64]) -> filters::Result<Row> {
    let clock = PreciseClock::new();
    let began = clock.now();
    let filter = AnyFilter::build(kind, plan, present)?;
    let build = clock.now().since(began);

    let one_by_one = |hashes: &[u64]| {
        let part = |hashes: &[u64]| {
            for hash in hashes {
                black_box(filter.contains_hash(*hash));
            }
        };
        typical(&clock, &hashes[..hashes.len().min(MAX_TIMED)], part)
    };

    // Queries in batches. Returns the number of positive answers, and the nanoseconds per key.
    let found = |hashes: &[u64]| {
        let mut found = Vec::with_capacity(BATCH);
        let mut count = 0;
        let part = |hashes: &[u64]| {
            for batch in hashes.chunks(BATCH) {
                filter.contains_hashes(batch, &mut found);
                count += found.iter().filter(|found| **found).count() as u64;
            }
        };

        let nanos = typical(&clock, hashes, part);
        (count, nanos)
    };

    let hit_ns = one_by_one(present);
    let miss_ns = one_by_one(absent);
    let (positives, batched_ns) = found(absent);
    let denied = present.len() as u64 - found(present).0;
    let bytes = filter.size_bytes() as u64;
    let keys = present.len() as u64;
    let theory = theory(FilterName::Local(kind), bytes, keys, plan.positions());

    Ok(Row {
        kind,
        size: filter.size_bytes(),
        observed: Observed {
            positives,
            trials: absent.len() as u64,
        },
        theory: theory.unwrap_or_else(|| filter.expected_rate()),
        denied,
        build,
        hit_ns,
        miss_ns,
        batched_ns,
    })
}

/// Calls `part` on up to 64 chunks of `hashes`, and returns the median of their nanoseconds per hash. Other
/// processes slow down some of the chunks, which would distort a mean.
fn typical(clock: &PreciseClock, hashes: &[u64], mut part: impl FnMut(&[u64])) -> f64 {
    const PARTS: usize = 64;

    let timed = hashes.chunks(hashes.len().div_ceil(PARTS).max(1)).map(|hashes| {
        let began = clock.now();
        part(hashes);
        clock.now().since(began).as_nanos() as f64 / hashes.len() as f64
    });

    let mut timed: Vec<f64> = timed.collect();
    timed.sort_by(f64::total_cmp);
    timed.get(timed.len() / 2).copied().unwrap_or_default()
}

impl Row {
    fn show(&self, items: u64) -> String {
        let (low, high) = self.observed.interval();
        format!(
            "{:<10}{:>10.2}{:>10.2}{:>12}{:>26}{:>12}{:>11}{:>9.2}{:>9.1}{:>9.1}{:>11.1}\n",
            self.kind,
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
