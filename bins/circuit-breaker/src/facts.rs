//! The facts about the circuit in the report, and its timeline.

use std::time::Duration;

use bench::{Latency, Measurement, Report, Sample, Script, ScriptPhase, StageReport, format::grouped};
use circuit_breaker::{Cause, CircuitBreaker, Event, State};
use hdrhistogram::Histogram;

use crate::{
    call_stats::{CallOutcome, CallStats, Interval, PARTS, add_histogram},
    script::{Health, LENGTH, PHASES, Phase, phase_at},
    timeline::Timeline,
};

/// The calls of the run, by whether the dependency would have answered them well.
struct Rejections {
    /// Calls that failed or were late, or would have been.
    bad: u64,
    bad_rejected: u64,
    /// Calls that were answered in time, or would have been.
    good: u64,
    good_rejected: u64,
}

impl Rejections {
    fn of(parts: &[Interval]) -> Self {
        let count = |outcome: CallOutcome| {
            parts
                .iter()
                .map(|part| part.counts[outcome as usize])
                .sum::<u64>()
        };
        let bad_rejected = count(CallOutcome::Saved);
        let good_rejected = count(CallOutcome::InVain);

        Self {
            bad: bad_rejected + count(CallOutcome::Late) + count(CallOutcome::Failed),
            bad_rejected,
            good: good_rejected + count(CallOutcome::Answered),
            good_rejected,
        }
    }
}

/// The numbers by which settings of the circuit are compared. The times are those of the failing phase.
pub(crate) fn measures(account: &CallStats) -> Vec<Measurement> {
    let Rejections {
        bad,
        bad_rejected,
        good,
        good_rejected,
    } = Rejections::of(&account.parts());
    let mut measures = vec![
        Measurement::share("bad_calls_prevented", "bad calls prevented", bad_rejected, bad),
        Measurement::share("good_calls_rejected", "good calls rejected", good_rejected, good),
    ];

    let events = account.events();
    for (outage, next) in outages().filter(|(outage, _)| outage.health == Health::Failing) {
        let opened = time_to_open(&events, outage);
        // A circuit that never opened has nothing to recover from.
        let recovered = opened.and(recovery(&events, outage.to, next.to));

        measures.extend(opened.map(|time| Measurement::time("time_to_open", "time to open", time)));
        measures.extend(recovered.map(|time| Measurement::time("time_to_recover", "time to recover", time)));
    }

    measures
}

/// Adds the facts, the waiting times and the timeline of the script to the report.
pub(crate) fn add(account: &CallStats, breaker: &CircuitBreaker<Timeline>, report: &mut Report) {
    let parts = account.parts();

    add_rejections(&Rejections::of(&parts), report);
    add_reaction_times(&account.events(), report);

    let stats = breaker.stats();
    report.add_fact("opened", format!("{} times", stats.opened));
    if stats.would_have_opened > 0 {
        report.add_fact("would have opened", format!("{} times", stats.would_have_opened));
    }
    report.add_fact("late results without effect", grouped(stats.late));

    report.add_fact(
        "each second, dependency",
        seconds(|at| letter(phase_at(at).health)),
    );
    report.add_fact("each second, circuit", seconds(|at| mark(&parts, at)));
    report.add_fact(
        "signs",
        ". well  ~ slow  x failing  / flapping  - recovering;  . closed  o some rejected  O most",
    );

    add_waiting_times(account, &parts, report);
    report.timeline = timeline(&parts);
    report.script = Some(Script {
        latency: "waiting time of callers".to_owned(),
        phases: PHASES.iter().map(script_phase).collect(),
    });
}

fn add_rejections(calls: &Rejections, report: &mut Report) {
    let describe = |count: u64, all: u64, which: &str| {
        let percent = 100.0 * count as f64 / all.max(1) as f64;
        format!(
            "{} ({percent:.2} % of those that would have {which})",
            grouped(count)
        )
    };

    report.add_fact(
        "calls saved",
        describe(calls.bad_rejected, calls.bad, "failed or been late"),
    );
    report.add_fact(
        "rejected in vain",
        describe(calls.good_rejected, calls.good, "been answered"),
    );
}

fn add_reaction_times(events: &[Event], report: &mut Report) {
    for (outage, _) in outages().filter(|(outage, _)| matches!(outage.health, Health::Slow | Health::Failing))
    {
        let name = format!("time to open, {}", outage.health.name());
        report.add_fact(&name, shown(time_to_open(events, outage)));
    }

    for (outage, next) in outages() {
        let name = format!("time to recover, {}", outage.health.name());
        report.add_fact(&name, shown(recovery(events, outage.to, next.to)));
    }
}

/// Adds how long callers waited, how long they would have without a circuit, and the time of the circuit
/// itself.
fn add_waiting_times(account: &CallStats, parts: &[Interval], report: &mut Report) {
    let mut with_circuit = None;
    for part in parts {
        add_histogram(&mut with_circuit, part.waits.as_ref());
    }

    for (name, waits) in [("callers", with_circuit), ("no circuit", account.without())] {
        if let Some(latency) = waits.as_ref().and_then(nanos).as_ref().and_then(Latency::of) {
            report.stages.push(StageReport {
                name: name.to_owned(),
                latency,
            });
        }
    }

    report.stages.extend(account.circuit.report("circuit"));
}

fn script_phase(phase: &Phase) -> ScriptPhase {
    ScriptPhase {
        name: phase.health.name().to_owned(),
        from_s: phase.from as f64 / 1e6,
        to_s: phase.to as f64 / 1e6,
    }
}

/// Each phase that a healthy one follows, with that healthy one.
fn outages() -> impl Iterator<Item = (Phase, Phase)> {
    let pairs = PHASES.into_iter().zip(PHASES.into_iter().skip(1));
    pairs.filter(|(_, next)| next.health == Health::Healthy)
}

fn time_to_open(events: &[Event], outage: Phase) -> Option<Duration> {
    first(events, outage.from, outage.to, |event| event.to == State::Open)
}

/// The time from `from` until the first matching event before `to`.
fn first(events: &[Event], from: u64, to: u64, is: impl Fn(&Event) -> bool) -> Option<Duration> {
    let at = events
        .iter()
        .filter(|event| is(event))
        .map(|event| event.at.as_micros());
    at.filter(|at| (from..to).contains(at))
        .min()
        .map(|at| Duration::from_micros(at - from))
}

/// The time from `from` until all calls went through again, without another opening.
fn recovery(events: &[Event], from: u64, to: u64) -> Option<Duration> {
    let is_whole = |event: &Event| match event.cause {
        Cause::RampedUp | Cause::ByHand => true,
        // Without a ramp-up, no event follows until the circuit opens again.
        Cause::ProbesPassed => {
            let next = events.iter().find(|next| next.number == event.number + 1);
            next.is_none_or(|next| next.cause != Cause::RampedUp)
        }
        _ => false,
    };

    let before = events.iter().rfind(|event| event.at.as_micros() < from);
    let last_break = events
        .iter()
        .rfind(|event| event.to == State::Open && (from..to).contains(&event.at.as_micros()));

    match (before, last_break) {
        (before, None) if before.is_none_or(is_whole) => Some(Duration::ZERO),
        (_, last) => {
            let after = last.map_or(from, |event| event.at.as_micros());
            let whole = first(events, after, to, is_whole)?;
            Some(whole + Duration::from_micros(after - from))
        }
    }
}

fn shown(time: Option<Duration>) -> String {
    time.map_or_else(
        || "never".to_owned(),
        |time| format!("{:.3} s", time.as_secs_f64()),
    )
}

/// One letter for each second of the script.
fn seconds(letter: impl Fn(u64) -> char) -> String {
    (0..LENGTH / 1_000_000)
        .map(|second| letter(second * 1_000_000))
        .collect()
}

const fn letter(health: Health) -> char {
    match health {
        Health::Healthy => '.',
        Health::Slow => '~',
        Health::Failing => 'x',
        Health::Flapping => '/',
        Health::Recovering => '-',
    }
}

/// A mark for the part of the calls that were rejected in this second.
fn mark(parts: &[Interval], at: u64) -> char {
    let place = |at: u64| (at * PARTS as u64 / LENGTH) as usize;
    let counts = parts[place(at)..place(at + 1_000_000)]
        .iter()
        .map(|part| part.counts);
    let (rejected, all) = counts.fold((0, 0), |(rejected, all), counts| {
        let both = counts[CallOutcome::Saved as usize] + counts[CallOutcome::InVain as usize];
        (rejected + both, all + counts.iter().sum::<u64>())
    });

    match rejected * 100 {
        _ if all == 0 => ' ',
        0 => '.',
        share if share < 50 * all => 'o',
        _ => 'O',
    }
}

/// Ends with the last part that has calls.
fn timeline(parts: &[Interval]) -> Vec<Sample> {
    let length = LENGTH as f64 / 1e6 / PARTS as f64;
    let last = parts
        .iter()
        .rposition(|part| part.counts != [0; 5])
        .map_or(0, |place| place + 1);

    let sample = |(place, part): (usize, &Interval)| {
        let at = |quantile| {
            part.waits
                .as_ref()
                .map_or(0, |waits| waits.value_at_quantile(quantile) * 1_000)
        };

        Sample {
            at_s: (place + 1) as f64 * length,
            ops_per_s: part.counts.iter().sum::<u64>() as f64 / length,
            counts: part.counts.to_vec(),
            p50_ns: at(0.5),
            p99_ns: at(0.99),
            max_ns: at(1.0),
        }
    };

    parts[..last].iter().enumerate().map(sample).collect()
}

/// Converts microseconds to nanoseconds.
fn nanos(micros: &Histogram<u64>) -> Option<Histogram<u64>> {
    const MINUTE: u64 = 60_000_000_000;

    let mut nanos = Histogram::new_with_bounds(1, MINUTE, 3).ok()?;
    for step in micros.iter_recorded() {
        let value = step.value_iterated_to() * 1_000;
        nanos.saturating_record_n(value, step.count_since_last_iteration());
    }

    Some(nanos)
}
