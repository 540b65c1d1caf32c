//! Records what callers saw, and checks whether the circuit kept its guarantees.
//!
//! The *script* is 100 simulated seconds in which the called service goes through phases of health and
//! outage. It is divided into [`INTERVALS`] of equal length. An *epoch* of the circuit lasts from one change
//! of its state to the next; a *probe* is a call that tests whether an outage is over.

use std::{collections::BTreeSet, time::Duration};

use bench::{__private::format::grouped, Check, Label, RunFacts, Stage};
use binkit::part_of;
use circuit_breaker::{CircuitBreaker, Event, Mode, State};
use hdrhistogram::Histogram;
use parking_lot::Mutex;

use crate::{
    args::RuleArgs,
    probes::Probes,
    script::{Health, PHASES, Phase, Response, SCRIPT_MICROS},
    timeline::Timeline,
};

/// The outcome of a call. For a rejected call, it includes what the service would have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallOutcome {
    Succeeded,
    /// It succeeded, but took longer than `LATE_MICROS`.
    Late,
    Failed,
    /// Rejected; the call would have failed or been late.
    RejectedBad,
    /// Rejected; the call would have been served in time.
    RejectedGood,
}

/// A call that takes longer than this many microseconds is late.
const LATE_MICROS: u64 = 200_000;

impl CallOutcome {
    /// `response` is what the service does with the call, or would have done if the circuit had admitted it.
    pub(crate) const fn new(response: Response, was_admitted: bool) -> Self {
        let is_late = response.duration > LATE_MICROS;
        if !was_admitted {
            return if response.fails || is_late {
                Self::RejectedBad
            } else {
                Self::RejectedGood
            };
        }

        if response.fails {
            Self::Failed
        } else if is_late {
            Self::Late
        } else {
            Self::Succeeded
        }
    }
}

/// The number of intervals of the timeline.
pub(crate) const INTERVALS: usize = 200;

/// The clock is read for one call in this many, because a reading costs as much as a call.
const TIMING_SAMPLE_PERIOD: u64 = 16;

/// The calls in one interval of the timeline.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interval {
    /// Indexed by [`CallOutcome`].
    pub(crate) counts: [u64; 5],
    /// How long callers waited, in microseconds.
    pub(crate) waits: Option<Histogram<u64>>,
}

impl Interval {
    pub(crate) fn calls(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub(crate) fn rejected(&self) -> u64 {
        self.counts[CallOutcome::RejectedBad as usize] + self.counts[CallOutcome::RejectedGood as usize]
    }
}

fn add_counts(sums: &mut [u64; 5], counts: [u64; 5]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum += count;
    }
}

/// The records of some of the callers, so that they rarely wait for each other's lock or cache line.
#[derive(Debug)]
#[repr(align(128))]
struct Shard {
    intervals: Vec<Interval>,
    /// How long callers would have waited without a circuit.
    waits_without_circuit: Option<Histogram<u64>>,
    /// Calls whose outcome was reported to the circuit.
    reported: u64,
    /// These are in no interval, but the circuit has counted them.
    rejected_in_warmup: u64,
}

/// What all callers saw during a run.
#[derive(Debug)]
pub(crate) struct CallStats {
    shards: Box<[Mutex<Shard>]>,
    /// The time that the circuit itself takes.
    pub(crate) circuit_time: Stage,
    pub(crate) probes: Probes,

    /// The epochs in which a call went through. None of them may be one in which the circuit was open.
    epochs_with_calls: Mutex<BTreeSet<u64>>,
    /// All changes of the circuit. They are copied during the run, because the circuit keeps only the latest
    /// ones.
    events: Mutex<Vec<Event>>,
    pub(crate) rules: RuleArgs,
}

/// An empty histogram for waiting times in microseconds.
fn new_wait_histogram() -> Option<Histogram<u64>> {
    const MINUTE: u64 = 60_000_000;
    // From 1 microsecond to a minute, with two significant digits.
    Histogram::new_with_bounds(1, MINUTE, 2).ok()
}

impl CallStats {
    pub(crate) fn new(callers: usize, rules: &RuleArgs) -> Self {
        let shard = || {
            Mutex::new(Shard {
                intervals: vec![Interval::default(); INTERVALS],
                waits_without_circuit: new_wait_histogram(),
                reported: 0,
                rejected_in_warmup: 0,
            })
        };

        Self {
            circuit_time: Stage::new(TIMING_SAMPLE_PERIOD),
            // A shard has a histogram for each interval, so callers that cannot run at once share them.
            shards: (0..callers.clamp(1, 2 * bench::cpus()))
                .map(|_| shard())
                .collect(),
            probes: Probes::default(),
            epochs_with_calls: Mutex::default(),
            events: Mutex::default(),
            rules: rules.clone(),
        }
    }

    /// Forgets the calls of the warm-up.
    pub(crate) fn begin_measurement(&self) {
        self.circuit_time.reset();
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.rejected_in_warmup = shard.intervals.iter().map(Interval::rejected).sum();
            shard.intervals.fill(Interval::default());
            shard.waits_without_circuit = new_wait_histogram();
        }
    }

    /// Notes that the outcomes of `calls` calls were reported to the circuit.
    pub(crate) fn add_reported(&self, caller: usize, calls: usize) {
        if calls > 0 {
            self.shards[caller % self.shards.len()].lock().reported += calls as u64;
        }
    }

    /// Records a call at `now`, in microseconds of the script.
    pub(crate) fn record_call(&self, caller: usize, now: u64, outcome: CallOutcome, response: Response) {
        let mut shard = self.shards[caller % self.shards.len()].lock();
        if let Some(waits_without_circuit) = &mut shard.waits_without_circuit {
            waits_without_circuit.saturating_record(response.duration);
        }

        // A call at or after the end of the script counts in the last interval.
        let index = usize::try_from(now * INTERVALS as u64 / SCRIPT_MICROS).unwrap_or(INTERVALS);
        let interval = &mut shard.intervals[index.min(INTERVALS - 1)];
        interval.counts[outcome as usize] += 1;

        // A rejection takes no time to speak of, so it counts as the smallest value of the histogram.
        let waited = if matches!(outcome, CallOutcome::RejectedBad | CallOutcome::RejectedGood) {
            1
        } else {
            response.duration
        };

        if interval.waits.is_none() {
            interval.waits = new_wait_histogram();
        }

        if let Some(waits) = &mut interval.waits {
            waits.saturating_record(waited);
        }
    }

    /// Notes that a call went through in this epoch, and collects the new events of the circuit. Each caller
    /// calls it once for each epoch.
    pub(crate) fn record_epoch(&self, epoch: u64, breaker: &CircuitBreaker<Timeline>) {
        self.epochs_with_calls.lock().insert(epoch);
        self.collect_events(breaker);
    }

    /// Copies the events of the circuit that are not in `events` yet.
    fn collect_events(&self, breaker: &CircuitBreaker<Timeline>) {
        let mut events = self.events.lock();
        let last = events.last().map_or(0, |event| event.number);
        events.extend(breaker.events(last));
    }

    /// All changes of the circuit.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    /// The calls of each interval.
    pub(crate) fn intervals(&self) -> Vec<Interval> {
        let mut sums = vec![Interval::default(); INTERVALS];
        for shard in &self.shards {
            for (sum, interval) in sums.iter_mut().zip(&shard.lock().intervals) {
                add_counts(&mut sum.counts, interval.counts);
                add_histogram(&mut sum.waits, interval.waits.as_ref());
            }
        }

        sums
    }

    /// How long callers would have waited without a circuit, in microseconds.
    pub(crate) fn waits_without_circuit(&self) -> Option<Histogram<u64>> {
        let mut sum = None;
        for shard in &self.shards {
            add_histogram(&mut sum, shard.lock().waits_without_circuit.as_ref());
        }

        sum
    }

    /// Checks the guarantees of the circuit against what the callers saw.
    pub(crate) fn check(&self, breaker: &CircuitBreaker<Timeline>, run: &RunFacts) -> Vec<Check> {
        self.collect_events(breaker);
        let mut invariants = vec![self.check_no_call_while_open(), self.check_probe_limit()];
        // The other checks need the whole script, and the end of every call.
        if run.interrupted {
            return invariants;
        }

        let intervals = self.intervals();
        invariants.push(self.check_counted_once(breaker, &intervals));

        if self.must_react(&intervals) {
            let state = breaker.state();
            invariants.push(self.check_opened_in_outages());
            invariants.push(Check::new(
                Label::new(
                    "closed_after_recovery",
                    "the circuit was closed after the last recovery",
                ),
                state == State::Closed,
                format!("it is {state}"),
            ));
        }

        invariants
    }

    /// The events by which the circuit opened.
    fn openings(&self) -> Vec<Event> {
        self.events()
            .into_iter()
            .filter(|event| event.to == State::Open)
            .collect()
    }

    fn check_no_call_while_open(&self) -> Check {
        let openings = self.openings();
        let epochs_with_calls = self.epochs_with_calls.lock();
        let violations = openings
            .iter()
            .filter(|event| epochs_with_calls.contains(&event.epoch))
            .count();

        let detail = format!(
            "{} open periods let a call through",
            part_of(violations as u64, openings.len() as u64)
        );
        Check::new(
            Label::new(
                "no_call_while_open",
                "no call went through while the circuit was open",
            ),
            violations == 0,
            detail,
        )
    }

    fn check_probe_limit(&self) -> Check {
        let max = self.probes.max_in_flight();
        let allowed = self.rules.probes;

        Check::new(
            Label::new("probes_within_limit", "no more probes ran at a time than allowed"),
            max <= allowed,
            format!("at most {max}, of {allowed} allowed"),
        )
    }

    fn check_counted_once(&self, breaker: &CircuitBreaker<Timeline>, intervals: &[Interval]) -> Check {
        let in_warmup: u64 = self
            .shards
            .iter()
            .map(|shard| shard.lock().rejected_in_warmup)
            .sum();
        let rejected = in_warmup + intervals.iter().map(Interval::rejected).sum::<u64>();
        let reported: u64 = self.shards.iter().map(|shard| shard.lock().reported).sum();

        let stats = breaker.stats();
        // `stats.late` is not `CallOutcome::Late`: it counts results that came after the circuit had changed
        // its state.
        let ended = stats.successes + stats.failures + stats.late;
        // A disabled circuit counts no calls.
        let expected_ended = if breaker.mode() == Mode::Disabled {
            0
        } else {
            reported
        };

        let detail = format!(
            "it counted {} ended and {} rejected; callers saw {} and {}",
            grouped(ended),
            grouped(stats.rejected),
            grouped(reported),
            grouped(rejected)
        );
        Check::new(
            Label::new("counted_once", "the circuit counted every call once"),
            stats.rejected == rejected && ended == expected_ended,
            detail,
        )
    }

    /// Whether even the shortest phase had enough time and calls for the circuit to open and to close.
    fn must_react(&self, intervals: &[Interval]) -> bool {
        let shortest = PHASES
            .iter()
            .map(|phase| phase.to - phase.from)
            .min()
            .unwrap_or(0);

        let calls: u64 = intervals.iter().map(Interval::calls).sum();
        let calls_in_shortest = calls * shortest / SCRIPT_MICROS;
        self.rules
            .must_react_within(Duration::from_micros(shortest), calls_in_shortest)
    }

    fn check_opened_in_outages(&self) -> Check {
        let openings = self.openings();
        let outages = PHASES
            .iter()
            .filter(|phase| matches!(phase.health, Health::Slow | Health::Failing));
        let has_opening = |phase: &&Phase| {
            openings
                .iter()
                .any(|event| (phase.from..phase.to).contains(&event.at.as_micros()))
        };

        let total = outages.clone().count();
        let opened = outages.filter(has_opening).count();
        Check::new(
            Label::new("opened_in_outages", "the circuit opened in each outage"),
            opened == total,
            format!("it opened in {opened} of {total} outages"),
        )
    }
}

/// Adds `other` to `sum`, which may still be empty.
pub(crate) fn add_histogram(sum: &mut Option<Histogram<u64>>, other: Option<&Histogram<u64>>) {
    match (sum, other) {
        // Both have the same bounds, so this cannot fail.
        (Some(sum), Some(other)) => _ = sum.add(other),
        (sum @ None, Some(other)) => *sum = Some(other.clone()),
        (_, None) => {}
    }
}
