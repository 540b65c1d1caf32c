//! Records what callers saw, and checks whether the circuit kept its guarantees.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bench::{BoxError, Invariant, RunFacts, Stage, format::grouped};
use circuit_breaker::{CircuitBreaker, Event, State};
use hdrhistogram::Histogram;
use parking_lot::Mutex;

use crate::{
    rules::RuleArgs,
    script::{Health, LENGTH, PHASES, Response},
    timeline::Timeline,
};

/// The outcome of a call. For a rejected call, it includes what the dependency would have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallOutcome {
    Answered,
    Late,
    Failed,
    Saved,
    InVain,
}

/// A caller that waits for this many microseconds or more has waited too long.
const LATE: u64 = 200_000;

impl CallOutcome {
    pub(crate) const fn new(fate: Response, went_through: bool) -> Self {
        match (went_through, fate.fails, fate.takes > LATE) {
            (true, true, _) => Self::Failed,
            (true, false, true) => Self::Late,
            (true, false, false) => Self::Answered,
            (false, false, false) => Self::InVain,
            (false, ..) => Self::Saved,
        }
    }
}

/// Number of parts of the timeline.
pub(crate) const PARTS: usize = 200;

/// The clock is read for one call in this many, because a reading costs as much as a call.
const EVERY: u64 = 16;

/// The events in one part of the timeline.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interval {
    /// Indexed by [`CallOutcome`].
    pub(crate) counts: [u64; 5],
    /// How long callers waited, in microseconds.
    pub(crate) waits: Option<Histogram<u64>>,
}

#[derive(Debug)]
struct Shard {
    parts: Vec<Interval>,
    /// How long callers would have waited without a circuit.
    without: Option<Histogram<u64>>,
    /// Calls whose outcome was reported to the circuit.
    reported: u64,
}

#[derive(Debug)]
pub(crate) struct CallStats {
    shards: Box<[Mutex<Shard>]>,
    /// The time that the circuit itself takes.
    pub(crate) circuit: Stage,
    pub(crate) probes: Probes,
    /// The epochs in which calls went through.
    epochs: Mutex<BTreeSet<u64>>,
    events: Mutex<Vec<Event>>,
    pub(crate) rules: RuleArgs,
}

/// Concurrent probes, by epoch: a new epoch begins when a lease is over.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<(BTreeMap<u64, u32>, u32)>);

impl Probes {
    /// Called after the probe was admitted.
    pub(crate) fn enter(&self, epoch: u64) {
        let (in_flight, most) = &mut *self.0.lock();
        let count = in_flight.entry(epoch).or_default();
        *count += 1;
        *most = (*most).max(*count);
    }

    /// Called before the outcome of the probe is reported.
    pub(crate) fn leave(&self, epoch: u64) {
        if let Some(count) = self.0.lock().0.get_mut(&epoch) {
            *count -= 1;
        }
    }

    fn most(&self) -> u32 {
        self.0.lock().1
    }
}

fn waits() -> Option<Histogram<u64>> {
    const MINUTE: u64 = 60_000_000;
    Histogram::new_with_bounds(1, MINUTE, 2).ok()
}

impl CallStats {
    /// # Errors
    ///
    /// If there is not enough memory.
    pub(crate) fn new(callers: usize, rules: &RuleArgs) -> Result<Self, BoxError> {
        let shard = || {
            Mutex::new(Shard {
                parts: vec![Interval::default(); PARTS],
                without: waits(),
                reported: 0,
            })
        };

        Ok(Self {
            circuit: Stage::new(EVERY)?,
            shards: (0..callers.clamp(1, 4)).map(|_| shard()).collect(),
            probes: Probes::default(),
            epochs: Mutex::default(),
            events: Mutex::default(),
            rules: rules.clone(),
        })
    }

    /// Notes that the outcomes of `ends` calls were reported to the circuit.
    pub(crate) fn note_reported(&self, caller: usize, ends: usize) {
        if ends > 0 {
            self.shards[caller % self.shards.len()].lock().reported += ends as u64;
        }
    }

    /// Records a call at `now`.
    pub(crate) fn count(&self, caller: usize, now: u64, seen: CallOutcome, fate: Response) {
        let mut shard = self.shards[caller % self.shards.len()].lock();
        if let Some(without) = &mut shard.without {
            without.saturating_record(fate.takes);
        }

        let place = usize::try_from(now * PARTS as u64 / LENGTH).unwrap_or(PARTS);
        let part = &mut shard.parts[place.min(PARTS - 1)];
        part.counts[seen as usize] += 1;

        // The time for a rejection is negligible.
        let waited = if matches!(seen, CallOutcome::Saved | CallOutcome::InVain) {
            1
        } else {
            fate.takes
        };

        if part.waits.is_none() {
            part.waits = waits();
        }

        if let Some(waits) = &mut part.waits {
            waits.saturating_record(waited);
        }
    }

    /// Notes the first call of a caller that went through in this epoch.
    pub(crate) fn went_through(&self, epoch: u64, breaker: &CircuitBreaker<Timeline>) {
        self.epochs.lock().insert(epoch);
        self.collect(breaker);
    }

    fn collect(&self, breaker: &CircuitBreaker<Timeline>) {
        let mut events = self.events.lock();
        let last = events.last().map_or(0, |event| event.number);
        events.extend(breaker.events(last));
    }

    /// All changes of the circuit.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    /// The events of each part.
    pub(crate) fn parts(&self) -> Vec<Interval> {
        let mut sum = vec![Interval::default(); PARTS];
        for shard in &self.shards {
            for (sum, part) in sum.iter_mut().zip(&shard.lock().parts) {
                sum.counts
                    .iter_mut()
                    .zip(part.counts)
                    .for_each(|(sum, count)| *sum += count);
                add_histogram(&mut sum.waits, part.waits.as_ref());
            }
        }

        sum
    }

    /// How long callers would have waited without a circuit, in microseconds.
    pub(crate) fn without(&self) -> Option<Histogram<u64>> {
        let mut sum = None;
        self.shards
            .iter()
            .for_each(|shard| add_histogram(&mut sum, shard.lock().without.as_ref()));
        sum
    }

    pub(crate) fn check(&self, breaker: &CircuitBreaker<Timeline>, run: &RunFacts) -> Vec<Invariant> {
        self.collect(breaker);
        let events = self.events();

        let mut invariants = Vec::new();
        let mut must = |name: &str, held: bool, detail: String| {
            invariants.push(Invariant::new(name, held, detail));
        };

        let epochs = self.epochs.lock().clone();
        let is_open = |event: &&Event| event.to == State::Open && epochs.contains(&event.epoch);
        let wrong = events.iter().filter(is_open).count();
        let opened = events.iter().filter(|event| event.to == State::Open).count();

        must(
            "no call went through while the circuit was open",
            wrong == 0,
            format!("{wrong} of {opened} times that it was open"),
        );

        let most = self.probes.most();
        let may = self.rules.probes;

        must(
            "no more probes ran at a time than allowed",
            most <= may,
            format!("at most {most}, of {may} allowed"),
        );

        if run.interrupted {
            return invariants;
        }

        let stats = breaker.stats();
        let parts = self.parts();
        let counted = |seen: CallOutcome| parts.iter().map(|part| part.counts[seen as usize]).sum::<u64>();
        let rejected = counted(CallOutcome::Saved) + counted(CallOutcome::InVain);
        let ended = stats.successes + stats.failures + stats.late;
        let reported: u64 = self.shards.iter().map(|shard| shard.lock().reported).sum();
        let is_counting = breaker.mode() != circuit_breaker::Mode::Disabled;

        must(
            "the circuit counted every call once",
            (stats.rejected, ended) == (rejected, if is_counting { reported } else { 0 }),
            format!(
                "it counted {} ended and {} rejected; callers saw {} and {}",
                grouped(ended),
                grouped(stats.rejected),
                grouped(reported),
                grouped(rejected)
            ),
        );

        let shortest = PHASES
            .iter()
            .map(|phase| phase.to - phase.from)
            .min()
            .unwrap_or(0);

        // Without the calls of the warm-up, which are all in the first part.
        let later: u64 = parts[1..]
            .iter()
            .map(|part| part.counts.iter().sum::<u64>())
            .sum();
        let calls = later * shortest / LENGTH;

        if self
            .rules
            .must_react_within(Duration::from_micros(shortest), calls)
        {
            let outages = PHASES
                .iter()
                .filter(|phase| matches!(phase.health, Health::Slow | Health::Failing));

            let opened: Vec<bool> = outages
                .map(|phase| {
                    let mut times = events
                        .iter()
                        .filter(|event| event.to == State::Open)
                        .map(|event| event.at);
                    times.any(|at| (phase.from..phase.to).contains(&at.as_micros()))
                })
                .collect();

            let count = opened.iter().filter(|opened| **opened).count();
            must(
                "the circuit opened in each outage",
                count == opened.len(),
                format!("{count} of {}", opened.len()),
            );

            let state = breaker.state();
            must(
                "the circuit was closed after the last recovery",
                state == State::Closed,
                format!("it is {state}"),
            );
        }

        invariants
    }
}

/// Adds `more` to `sum`, which may still be empty.
pub(crate) fn add_histogram(sum: &mut Option<Histogram<u64>>, more: Option<&Histogram<u64>>) {
    match (sum, more) {
        // Both have the same bounds, so this cannot fail.
        (Some(sum), Some(more)) => _ = sum.add(more),
        (sum @ None, Some(more)) => *sum = Some(more.clone()),
        (_, None) => {}
    }
}
