//! Measures one subject for a short time slot.

use std::{
    fs::File,
    hint::black_box,
    iter,
    os::unix::fs::FileExt,
    sync::{
        Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use clock::{Clock, PreciseClock, Time};

use crate::{Broken, Inputs, Subject};

/// The number of operations between two readings of the clock. The length of every key sequence is a multiple
/// of it.
pub(crate) const BLOCK: usize = 1 << 11;

/// A slot needs this many blocks during which all threads ran. Otherwise it is repeated.
const ENOUGH_BLOCKS: usize = 8;
/// A slot is extended until it has this many blocks, so that a slow subject gets a figure too.
const MIN_BLOCKS: usize = 12;
const ATTEMPTS: usize = 20;

/// The duration of the measurement.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// The number of slots of each subject.
    pub rounds: usize,
    /// The timed part of a slot.
    pub slot: Duration,
    /// The warm-up before the timed part, which fills the CPU caches with the data of this subject.
    pub warmup: Duration,
}

/// The expected result to every operation of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request is allowed.
    Allow,
    /// The request is denied.
    Deny,
}

/// The measurements of a thread.
#[derive(Default)]
struct Seen {
    /// The blocks during which the thread was not interrupted by another process.
    blocks: Vec<Block>,
    allowed: usize,
    asked: usize,
}

#[derive(Clone, Copy)]
struct Block {
    from: Time,
    to: Time,
}

/// Reads how long the calling thread has waited for a CPU so far. This does not include waiting for locks.
struct Waited(Option<File>);

/// Runs `subject` on all threads concurrently. Returns the nanoseconds of one operation on one thread, as the
/// median over blocks, which short interruptions by other processes do not affect.
pub(crate) fn measure<K: Clone + Sync>(
    subject: &Subject<K>,
    inputs: &Inputs<K>,
    expected: Outcome,
    effort: Effort,
) -> Result<f64, Broken> {
    for _ in 0..ATTEMPTS {
        let seen = attempt(subject, inputs, effort);
        let sum = |count: fn(&Seen) -> usize| seen.iter().map(count).sum::<usize>();
        let (allowed, of) = (sum(|seen| seen.allowed), sum(|seen| seen.asked));
        if allowed != (if expected == Outcome::Allow { of } else { 0 }) {
            return Err(Broken(format!(
                "{} allowed {allowed} of {of} requests where the decision is always {expected:?}",
                subject.name
            )));
        }
        let mut nanos = contended(&seen);
        if nanos.len() >= ENOUGH_BLOCKS {
            nanos.sort_unstable();
            return Ok(nanos[nanos.len() / 2] as f64 / BLOCK as f64);
        }
    }
    // The threads never ran concurrently, so there is no valid result.
    Ok(f64::NAN)
}

fn attempt<K: Clone + Sync>(subject: &Subject<K>, inputs: &Inputs<K>, effort: Effort) -> Vec<Seen> {
    let (start, over) = (Barrier::new(inputs.threads()), AtomicBool::new(false));
    let run = |thread| {
        start.wait();
        work(subject, inputs, thread, effort, &over)
    };
    if inputs.threads() == 1 {
        return vec![run(0)];
    }
    thread::scope(|scope| {
        let run = &run;
        let threads: Vec<_> = (0..inputs.threads())
            .map(|thread| scope.spawn(move || run(thread)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a subject panicked"))
            .collect()
    })
}

/// Returns the nanoseconds of the blocks during which all other threads ran as well: each of them began a
/// block during the block, or at most the duration of one block before or after it.
fn contended(seen: &[Seen]) -> Vec<u64> {
    let mut nanos = Vec::new();
    for (thread, own) in seen.iter().enumerate() {
        for block in &own.blocks {
            let length = block.to.since(block.from);
            let runs = |other: &Seen| {
                let next = other
                    .blocks
                    .partition_point(|other| other.from + length < block.from);
                other
                    .blocks
                    .get(next)
                    .is_some_and(|other| other.from <= block.to + length)
            };
            if seen
                .iter()
                .enumerate()
                .all(|(other, blocks)| other == thread || runs(blocks))
            {
                nanos.push(u64::try_from(length.as_nanos()).unwrap_or(u64::MAX));
            }
        }
    }
    nanos
}

/// Measures the blocks of one thread, until the time of any thread is over.
fn work<K: Clone>(
    subject: &Subject<K>,
    inputs: &Inputs<K>,
    thread: usize,
    effort: Effort,
    over: &AtomicBool,
) -> Seen {
    let (clock, waited) = (PreciseClock::new(), Waited::of_this_thread());
    let begin = clock.now();
    let (warm, end) = (begin + effort.warmup, begin + effort.warmup + effort.slot);
    // The keys are copied for each block. In a service, the key of a request was just received, and is in the
    // CPU cache, unlike the copy that the subject has stored.
    let mut keys: Vec<K> = inputs.block(thread, 0, BLOCK).cloned().collect();
    let (mut seen, mut timed_blocks) = (Seen::default(), 0);
    for block in 0.. {
        for (key, next) in iter::zip(&mut keys, inputs.block(thread, block, BLOCK)) {
            key.clone_from(next);
        }
        let (before, from) = (waited.so_far(), clock.now());
        seen.allowed += subject.count_allowed(black_box(&keys));
        let (to, after) = (clock.now(), waited.so_far());
        seen.asked += BLOCK;
        let interrupted = (after - before) * 20 > to.since(from);
        if from >= warm && !interrupted {
            seen.blocks.push(Block { from, to });
        }
        timed_blocks += usize::from(from >= warm);
        if (to >= end && timed_blocks >= MIN_BLOCKS) || over.load(Ordering::Relaxed) {
            break;
        }
    }
    over.store(true, Ordering::Relaxed);
    seen
}

impl Waited {
    fn of_this_thread() -> Self {
        Self(File::open("/proc/thread-self/schedstat").ok())
    }

    /// Returns zero if the operating system does not provide the time.
    fn so_far(&self) -> Duration {
        let mut text = [0; 64];
        let length = self
            .0
            .as_ref()
            .and_then(|file| file.read_at(&mut text, 0).ok())
            .unwrap_or(0);
        let text = str::from_utf8(&text[..length]).unwrap_or_default();
        Duration::from_nanos(
            text.split(' ')
                .nth(1)
                .and_then(|nanos| nanos.parse().ok())
                .unwrap_or(0),
        )
    }
}
