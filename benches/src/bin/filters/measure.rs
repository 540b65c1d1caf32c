//! Measures false-positive rates and times.

use std::hint::black_box;

use bench::BoxError;
use filters::rate::Observed;
use peers::Broken;
use rustix::time::{ClockId, clock_gettime};

use crate::subjects::{Subject, Who, hash};

/// The timed operations. Each one is a column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Build,
    Hit,
    Miss,
    KeyedHit,
    KeyedMiss,
    BatchedHit,
    BatchedMiss,
}

impl Op {
    pub(crate) const ALL: [Self; 7] = [
        Self::Build,
        Self::Hit,
        Self::Miss,
        Self::KeyedHit,
        Self::KeyedMiss,
        Self::BatchedHit,
        Self::BatchedMiss,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Build => "build",
            Self::Hit => "hit",
            Self::Miss => "miss",
            Self::KeyedHit => "hit, xxh3",
            Self::KeyedMiss => "miss, xxh3",
            Self::BatchedHit => "batched hit",
            Self::BatchedMiss => "batched miss",
        }
    }

    /// The corresponding operation for implementations without batches.
    pub(crate) const fn at_peer(self) -> Self {
        match self {
            Self::BatchedHit => Self::Hit,
            Self::BatchedMiss => Self::Miss,
            other => other,
        }
    }
}

/// The results of a filter. Times are nanoseconds of CPU time per key, with one value for each round.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) who: Who,
    pub(crate) bits: f64,
    pub(crate) positions: u32,
    pub(crate) rate: Observed,
    pub(crate) theory: Option<f64>,
    pub(crate) nanos: [Vec<f64>; Op::ALL.len()],
}

/// Keys that are in the filter, and absent keys.
pub(crate) struct Inputs {
    hashes: Vec<u64>,
    /// Present and absent keys in random order, and their hashes.
    hits: Vec<u64>,
    misses: Vec<u64>,
    hit_hashes: Vec<u64>,
    miss_hashes: Vec<u64>,
}

/// Keys from this number on are absent.
const STRANGERS: u64 = 1 << 40;

impl Inputs {
    pub(crate) fn new(keys: u64, queries: u64) -> Self {
        let hits: Vec<u64> = (0..queries).map(|query| hash(query ^ 1 << 62) % keys).collect();
        let misses: Vec<u64> = (STRANGERS..STRANGERS + queries).collect();
        let hashes = |keys: &[u64]| keys.iter().map(|key| hash(*key)).collect();
        let (hit_hashes, miss_hashes) = (hashes(&hits), hashes(&misses));
        Self {
            hashes: (0..keys).map(hash).collect(),
            hits,
            misses,
            hit_hashes,
            miss_hashes,
        }
    }
}

/// Measures all of `whos` in each of `rounds` rounds.
pub(crate) fn times(
    inputs: &Inputs,
    whos: &[Who],
    bits: f64,
    rounds: usize,
    trials: u64,
) -> Result<Vec<Row>, BoxError> {
    let mut rows: Vec<Row> = Vec::new();
    let keys = inputs.hashes.len() as u64;
    // Small filters are built several times per measurement.
    let builds = (1_000_000 / keys).max(1);
    let mut found = Vec::with_capacity(4_096);
    for round in 0..=rounds {
        for who in whos {
            let plan = who.plan(keys, bits)?;
            let begun = cpu_nanos();
            for _ in 1..builds {
                black_box(who.build(plan, &inputs.hashes)?);
            }
            let Some(subject) = who.build(plan, &inputs.hashes)? else {
                continue;
            };
            let build = (cpu_nanos() - begun) / (builds * keys) as f64;
            if round == 0 {
                // The first round is a warm-up, and checks the filter.
                check(*who, &*subject, &inputs.hashes, &mut found)?;
                rows.push(Row {
                    who: *who,
                    bits: subject.size_bytes() as f64 * 8.0 / keys as f64,
                    positions: plan.positions(),
                    rate: observe(&*subject, trials, &mut found),
                    theory: subject.theory(),
                    nanos: Default::default(),
                });
                continue;
            }
            let Some(row) = rows.iter_mut().find(|row| row.who == *who) else {
                continue;
            };
            for (op, nanos) in Op::ALL.into_iter().zip(&mut row.nanos) {
                let taken = if op == Op::Build {
                    Some(build)
                } else {
                    ask(op, &*subject, inputs, &mut found)
                };
                nanos.extend(taken);
            }
        }
    }
    Ok(rows)
}

/// Returns the nanoseconds per query.
fn ask(op: Op, subject: &dyn Subject, inputs: &Inputs, found: &mut Vec<bool>) -> Option<f64> {
    let repeats = (1_000_000 / inputs.hits.len()).max(1);
    let mut turn = || {
        Some(match op {
            Op::Build => return None,
            Op::Hit => subject.single(black_box(&inputs.hit_hashes)),
            Op::Miss => subject.single(black_box(&inputs.miss_hashes)),
            Op::KeyedHit => subject.keyed(black_box(&inputs.hits)),
            Op::KeyedMiss => subject.keyed(black_box(&inputs.misses)),
            Op::BatchedHit => subject.batched(black_box(&inputs.hit_hashes), found)?,
            Op::BatchedMiss => subject.batched(black_box(&inputs.miss_hashes), found)?,
        })
    };
    // This call is not timed. It restores the CPU caches after a build.
    black_box(turn()?);
    let begun = cpu_nanos();
    for _ in 0..repeats {
        black_box(turn()?);
    }
    Some((cpu_nanos() - begun) / (repeats * inputs.hits.len()) as f64)
}

/// Returns the time of `BloomFilter::extend` in each round, as a multiple of fastbloom's. Both filters are sized
/// for 1 % of false positives. fastbloom gets hashes of XXH3, because its own hasher is slower.
pub(crate) fn extend_ratios(keys: u64, rounds: usize) -> Result<Vec<f64>, BoxError> {
    let round = |_| {
        let begun = cpu_nanos();
        let mut ours = filters::BloomFilter::new(keys, 0.01)?;
        ours.extend(0..keys);
        black_box(&ours);
        let ours_ended = cpu_nanos();

        let mut peer = fastbloom::BloomFilter::with_false_pos(0.01).expected_items(keys as usize);
        (0..keys).for_each(|key| _ = peer.insert_hash(hash(key)));
        black_box(&peer);
        Ok((ours_ended - begun) / (cpu_nanos() - ours_ended))
    };
    (0..rounds).map(round).collect()
}

/// Measures only the false-positive rates of the classical filter, of this workspace and of fastbloom.
pub(crate) fn rates(inputs: &Inputs, bits: f64, trials: u64) -> Result<Vec<Row>, BoxError> {
    times(
        inputs,
        &[Who::Ours(filters::Kind::Bloom), Who::Fastbloom],
        bits,
        0,
        trials,
    )
}

fn check(who: Who, subject: &dyn Subject, hashes: &[u64], found: &mut Vec<bool>) -> Result<(), Broken> {
    let single = subject.single(hashes);
    let least = subject.batched(hashes, found).unwrap_or(single).min(single);
    if least < hashes.len() {
        return Err(Broken(format!(
            "{} missed {} keys",
            who.name(),
            hashes.len() - least
        )));
    }
    Ok(())
}

fn observe(subject: &dyn Subject, trials: u64, found: &mut Vec<bool>) -> Observed {
    let mut positives = 0;
    let mut batch = Vec::with_capacity(65_536);
    let end = STRANGERS + trials;
    for begin in (STRANGERS..end).step_by(65_536) {
        batch.clear();
        batch.extend((begin..end.min(begin + 65_536)).map(hash));
        positives += subject
            .batched(&batch, found)
            .unwrap_or_else(|| subject.single(&batch)) as u64;
    }
    Observed { positives, trials }
}

/// The CPU time of this thread, which does not include interruptions by other processes.
fn cpu_nanos() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}
