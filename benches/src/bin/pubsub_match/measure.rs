//! Measures the matcher of this workspace.

use std::{
    hint::black_box,
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use pubsub::{__private::Routes, Result, Topic};
use rustix::time::{ClockId, clock_gettime};

use crate::sets::Set;

/// The number of matches between two readings of the clock.
pub(crate) const BLOCK: usize = 1 << 11;

/// The timed operation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Turn {
    /// Matching of topics that were just parsed.
    Match,
    /// Parsing and matching.
    ParseAndMatch,
}

/// The total number of matches of all topics.
pub(crate) fn count(routes: &Routes<Arc<usize>>, set: &Set) -> Result<u64> {
    let mut found = 0;
    for topic in &set.topics {
        routes.for_each(&Topic::parse(topic)?, |_| found += 1);
    }
    Ok(found)
}

/// Matches topics on all threads concurrently, until one of them has run for `slot`. Returns the nanoseconds
/// per match.
pub(crate) fn turn(
    routes: &Routes<Arc<usize>>,
    set: &Set,
    turn: Turn,
    threads: usize,
    slot: Duration,
) -> Result<f64> {
    let (start, is_over) = (Barrier::new(threads), AtomicBool::new(false));
    let work = |thread: usize| {
        start.wait();
        let (mut nanos, mut matches) = (0.0, 0);
        let blocks = set
            .topics
            .chunks_exact(BLOCK)
            .cycle()
            .skip(thread * set.topics.len() / BLOCK / threads);
        for block in blocks {
            // In a service, the topic was just received from a publisher, and is in the CPU cache.
            let topics = block
                .iter()
                .map(|topic| Topic::parse(topic))
                .collect::<Result<Vec<_>>>()?;
            let visit = |value: &Arc<usize>| _ = black_box(value);
            let begun = processor_nanos();
            match turn {
                Turn::Match => topics.iter().for_each(|topic| routes.for_each(topic, visit)),
                Turn::ParseAndMatch => {
                    for topic in block {
                        routes.for_each(&Topic::parse(topic)?, visit);
                    }
                }
            }
            nanos += processor_nanos() - begun;
            matches += BLOCK;
            if nanos >= slot.as_nanos() as f64 || is_over.load(Ordering::Relaxed) {
                break;
            }
        }
        is_over.store(true, Ordering::Relaxed);
        Ok(nanos / matches as f64)
    };
    let each: Vec<Result<f64>> = thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..threads)
            .map(|thread| scope.spawn(move || work(thread)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a match does not panic"))
            .collect()
    });
    let sum: f64 = each.into_iter().sum::<Result<f64>>()?;
    Ok(sum / threads as f64)
}

/// The CPU time of this thread, which does not include interruptions by other processes.
fn processor_nanos() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}
