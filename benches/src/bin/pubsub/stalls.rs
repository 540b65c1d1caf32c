//! Measures how much a stalled subscriber slows down publishers.

use std::fmt;

use bench::BoxError;
use clock::{Clock, PreciseClock};
use hdrhistogram::Histogram;
use pubsub::{Bus, Memory, Message, Options, Overflow};
use serde::Serialize;

const MESSAGES: usize = 100_000;
const POLICIES: [Overflow; 4] = [
    Overflow::DropOldest,
    Overflow::DropNewest,
    Overflow::Conflate,
    Overflow::Disconnect,
];

/// The 99th percentile of the time of `publish` with two subscribers, in nanoseconds, for each round.
#[derive(Debug, Serialize)]
pub(crate) struct Stalls {
    policy: &'static str,
    /// Both subscribers read. This is measured twice, because the difference between two equal runs shows the noise.
    reads: [Vec<u64>; 2],
    /// The subscriber with this policy never reads.
    stands: Vec<u64>,
}

pub(crate) fn measure(rounds: usize) -> Result<Vec<Stalls>, BoxError> {
    let policy = |overflow: Overflow| {
        let mut stalls = Stalls {
            policy: overflow.as_str(),
            reads: [Vec::new(), Vec::new()],
            stands: Vec::new(),
        };
        for _ in 0..rounds {
            stalls.reads[0].push(p99(overflow, true)?);
            stalls.stands.push(p99(overflow, false)?);
            stalls.reads[1].push(p99(overflow, true)?);
        }
        Ok(stalls)
    };
    POLICIES.into_iter().map(policy).collect()
}

fn p99(overflow: Overflow, reads: bool) -> Result<u64, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let (bus, clock, topic) = (Memory::new(), PreciseClock::new(), "orders.created".parse()?);
    let subscribe = |overflow| {
        let options = Options::new().capacity(1_024).overflow(overflow);
        runtime.block_on(bus.subscribe(&"orders.*".parse()?, options))
    };
    let (mut other, mut subject) = (subscribe(Overflow::DropOldest)?, subscribe(overflow)?);
    let mut latencies = Histogram::<u64>::new(3)?;
    for n in 0..MESSAGES {
        let message = Message::new(&topic, "payload");
        let start = clock.now();
        bus.try_publish(message)?;
        let nanos = clock.now().since(start).as_nanos();
        // By then, the queue of the stalled subscriber is full, and caches are warm.
        if n > MESSAGES / 10 {
            latencies.record(nanos as u64)?;
        }
        if n % 64 == 0 {
            while other.try_next().is_some() {}
            while reads && subject.try_next().is_some() {}
        }
    }
    Ok(latencies.value_at_quantile(0.99))
}

impl Stalls {
    /// Whether the difference is within the noise of equal runs.
    pub(crate) fn met(&self) -> bool {
        median(&self.stands) <= self.reads.iter().flatten().copied().max().unwrap_or(0)
    }
}

impl fmt::Display for Stalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = &self.reads;
        let equal: Vec<_> = first.iter().chain(second).copied().collect();
        let (low, high) = (equal.iter().min().unwrap_or(&0), equal.iter().max().unwrap_or(&0));
        let verdict = if self.met() { "met" } else { "MISSED" };
        let (equal, stands) = (median(&equal), median(&self.stands));
        writeln!(
            f,
            "| {} | {equal} ({low} to {high}) | {stands} | {verdict} |",
            self.policy
        )
    }
}

fn median(nanos: &[u64]) -> u64 {
    let mut nanos = nanos.to_vec();
    nanos.sort_unstable();
    nanos.get(nanos.len() / 2).copied().unwrap_or(0)
}
