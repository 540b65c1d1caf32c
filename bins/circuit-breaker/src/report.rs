//! The facts about the circuit in the report, and its timeline.
//!
//! The *script* is 100 simulated seconds in which the called service goes through *phases* of health and
//! outage. Its times are in microseconds. An `Event` is a change of the circuit's state.

use std::time::Duration;

use bench::{
    __private::format::{grouped, percent},
    Highlight, Label, Latency, Measurement, Report, Sample, Script, ScriptPhase, StageReport,
};
use circuit_breaker::{Cause, CircuitBreaker, Event, State};
use hdrhistogram::Histogram;

use crate::{
    check::{CallOutcome, CallStats, INTERVALS, Interval, add_histogram},
    script::{Health, PHASES, Phase, SCRIPT_MICROS, phase_at},
    timeline::Timeline,
};

/// The calls of the run, by whether the dependency would have served them well.
struct Rejections {
    /// Calls that failed or were late, or would have been.
    bad: u64,
    bad_rejected: u64,
    /// Calls that were served in time, or would have been.
    good: u64,
    good_rejected: u64,
}

impl Rejections {
    fn of(intervals: &[Interval]) -> Self {
        let count = |outcome: CallOutcome| {
            intervals
                .iter()
                .map(|interval| interval.counts[outcome as usize])
                .sum::<u64>()
        };
        let bad_rejected = count(CallOutcome::RejectedBad);
        let good_rejected = count(CallOutcome::RejectedGood);

        Self {
            bad: bad_rejected + count(CallOutcome::Late) + count(CallOutcome::Failed),
            bad_rejected,
            good: good_rejected + count(CallOutcome::Succeeded),
            good_rejected,
        }
    }
}

/// The numbers by which settings of the circuit are compared. The times are those of the failing phase.
pub(crate) fn measures(call_stats: &CallStats) -> Vec<Measurement> {
    let Rejections {
        bad,
        bad_rejected,
        good,
        good_rejected,
    } = Rejections::of(&call_stats.intervals());
    let mut measures = vec![
        Measurement::share("bad_calls_prevented", "bad calls prevented", bad_rejected, bad),
        Measurement::share("good_calls_rejected", "good calls rejected", good_rejected, good),
    ];

    let events = call_stats.events();
    for (outage, next) in outages().filter(|(outage, _)| outage.health == Health::Failing) {
        // A circuit that never opened has nothing to recover from.
        let Some(time) = time_to_open(&events, outage) else {
            continue;
        };
        measures.push(Measurement::time("time_to_open", "time to open", time));

        if let Some(time) = time_to_recover(&events, outage.to, next.to) {
            measures.push(Measurement::time("time_to_recover", "time to recover", time));
        }
    }

    measures
}

/// The results that lead the report.
pub(crate) fn highlights(report: &Report) -> Vec<Highlight> {
    let share = |id| percent(report.measure(id).unwrap_or_default());
    vec![
        Highlight::new(
            "bad calls prevented",
            share("bad_calls_prevented"),
            "of those that would have failed or been slow",
        ),
        Highlight::new(
            "good calls rejected",
            share("good_calls_rejected"),
            "of those that would have succeeded",
        ),
    ]
}

/// Adds the facts, the waiting times and the timeline of the script to the report.
pub(crate) fn add_results(call_stats: &CallStats, breaker: &CircuitBreaker<Timeline>, report: &mut Report) {
    let intervals = call_stats.intervals();

    add_rejections(&Rejections::of(&intervals), report);
    add_reaction_times(&call_stats.events(), report);

    let stats = breaker.stats();
    report.add_fact(Label::new("opened", "opened"), format!("{} times", stats.opened));
    if stats.would_have_opened > 0 {
        report.add_fact(
            Label::new("would_have_opened", "would have opened"),
            format!("{} times", stats.would_have_opened),
        );
    }
    report.add_fact(
        Label::new("late_results", "late results without effect").shown_as("results too late to count"),
        grouped(stats.late),
    );

    report.add_fact(
        Label::new("dependency_by_second", "each second, dependency"),
        symbol_per_second(|at| health_symbol(phase_at(at).health)),
    );
    report.add_fact(
        Label::new("circuit_by_second", "each second, circuit"),
        symbol_per_second(|at| rejection_symbol(&intervals, at)),
    );
    report.add_fact(
        Label::new("legend", "signs").shown_as("legend"),
        ". well  ~ slow  x failing  / flapping  - recovering;  . closed  o some rejected  O most",
    );

    add_waiting_times(call_stats, &intervals, report);
    report.timeline = timeline(&intervals);
    report.script = Some(Script {
        latency: "waiting time of callers".to_owned(),
        phases: PHASES.iter().map(script_phase).collect(),
    });
}

fn add_rejections(calls: &Rejections, report: &mut Report) {
    let describe = |count: u64, total: u64, outcome: &str| {
        let percent = 100.0 * count as f64 / total.max(1) as f64;
        format!(
            "{} ({percent:.2} % of those that would have {outcome})",
            grouped(count)
        )
    };

    report.add_fact(
        Label::new("bad_calls_prevented", "calls saved").shown_as("bad calls prevented"),
        describe(calls.bad_rejected, calls.bad, "failed or been late"),
    );
    report.add_fact(
        Label::new("good_calls_rejected", "rejected in vain").shown_as("good calls rejected"),
        describe(calls.good_rejected, calls.good, "been answered"),
    );
}

fn add_reaction_times(events: &[Event], report: &mut Report) {
    // Only these two outages get a time to open. All of them get a time to recover.
    for (outage, _) in outages().filter(|(outage, _)| matches!(outage.health, Health::Slow | Health::Failing))
    {
        let label = match outage.health {
            Health::Slow => Label::new("time_to_open_slow", "time to open, slow"),
            _ => Label::new("time_to_open_failing", "time to open, failing"),
        };
        report.add_fact(label, format_time(time_to_open(events, outage)));
    }

    for (outage, next) in outages() {
        let label = match outage.health {
            Health::Slow => Label::new("time_to_recover_slow", "time to recover, slow"),
            Health::Failing => Label::new("time_to_recover_failing", "time to recover, failing"),
            _ => Label::new("time_to_recover_recovering", "time to recover, recovering"),
        };
        report.add_fact(label, format_time(time_to_recover(events, outage.to, next.to)));
    }
}

/// Adds how long callers waited, how long they would have without a circuit, and the time of the circuit
/// itself.
fn add_waiting_times(call_stats: &CallStats, intervals: &[Interval], report: &mut Report) {
    let mut with_circuit = None;
    for interval in intervals {
        add_histogram(&mut with_circuit, interval.waits.as_ref());
    }

    for (name, waits) in [
        ("callers", with_circuit),
        ("no circuit", call_stats.waits_without_circuit()),
    ] {
        if let Some(micros) = waits
            && let Some(nanos) = to_nanos(&micros)
            && let Some(latency) = Latency::of(&nanos)
        {
            report.stages.push(StageReport {
                name: name.to_owned(),
                latency,
            });
        }
    }

    report.stages.extend(call_stats.circuit_time.report("circuit"));
}

fn script_phase(phase: &Phase) -> ScriptPhase {
    ScriptPhase {
        name: phase.health.name().to_owned(),
        from_s: phase.from as f64 / 1e6,
        to_s: phase.to as f64 / 1e6,
    }
}

/// The outages of the script, each paired with the healthy phase after it. A phase counts as an outage if a
/// healthy one follows it.
fn outages() -> impl Iterator<Item = (Phase, Phase)> {
    let pairs = PHASES.into_iter().zip(PHASES.into_iter().skip(1));
    pairs.filter(|(_, next)| next.health == Health::Healthy)
}

fn time_to_open(events: &[Event], outage: Phase) -> Option<Duration> {
    time_to_first(events, outage.from, outage.to, |event| event.to == State::Open)
}

/// The time from `from` until the first matching event before `to`.
fn time_to_first(events: &[Event], from: u64, to: u64, matches: impl Fn(&Event) -> bool) -> Option<Duration> {
    let first_at = events
        .iter()
        .filter(|event| matches(event))
        .map(|event| event.at.as_micros())
        .filter(|at| (from..to).contains(at))
        .min()?;
    Some(Duration::from_micros(first_at - from))
}

/// The time from `from`, the end of an outage, until the circuit admitted all calls again after its last
/// opening before `to`. `None` if it had not recovered by `to`.
fn time_to_recover(events: &[Event], from: u64, to: u64) -> Option<Duration> {
    let admits_all = |event: &Event| admits_all_calls_after(event, events);
    let last_before = events.iter().rfind(|event| event.at.as_micros() < from);
    let last_opening = events
        .iter()
        .rfind(|event| event.to == State::Open && (from..to).contains(&event.at.as_micros()));

    // The circuit admitted all calls already, and did not open again.
    if last_opening.is_none() && last_before.is_none_or(admits_all) {
        return Some(Duration::ZERO);
    }

    let opened_at = last_opening.map_or(from, |event| event.at.as_micros());
    let until_opening = Duration::from_micros(opened_at - from);
    let after_opening = time_to_first(events, opened_at, to, admits_all)?;
    Some(until_opening + after_opening)
}

/// Whether the circuit admitted all calls after `event`, which is one of `events`.
fn admits_all_calls_after(event: &Event, events: &[Event]) -> bool {
    match event.cause {
        Cause::RampedUp | Cause::ByHand => true,
        // The circuit has closed. It admits all calls, unless the next event shows that a ramp-up followed.
        Cause::ProbesPassed => {
            let next = events.iter().find(|next| next.number == event.number + 1);
            next.is_none_or(|next| next.cause != Cause::RampedUp)
        }
        _ => false,
    }
}

fn format_time(time: Option<Duration>) -> String {
    time.map_or_else(
        || "never".to_owned(),
        |time| format!("{:.3} s", time.as_secs_f64()),
    )
}

/// One letter for each second of the script.
fn symbol_per_second(symbol_at: impl Fn(u64) -> char) -> String {
    (0..SCRIPT_MICROS / 1_000_000)
        .map(|second| symbol_at(second * 1_000_000))
        .collect()
}

const fn health_symbol(health: Health) -> char {
    match health {
        Health::Healthy => '.',
        Health::Slow => '~',
        Health::Failing => 'x',
        Health::Flapping => '/',
        Health::Recovering => '-',
    }
}

/// A mark for the second that begins at `at`: blank without calls, `.` if none was rejected, `o` if fewer
/// than half were, and otherwise `O`.
fn rejection_symbol(intervals: &[Interval], at: u64) -> char {
    let index_of = |micros: u64| (micros * INTERVALS as u64 / SCRIPT_MICROS) as usize;
    let second = &intervals[index_of(at)..index_of(at + 1_000_000)];
    let rejected: u64 = second.iter().map(Interval::rejected).sum();
    let calls: u64 = second.iter().map(Interval::calls).sum();

    if calls == 0 {
        ' '
    } else if rejected == 0 {
        '.'
    } else if 2 * rejected < calls {
        'o'
    } else {
        'O'
    }
}

/// The samples for the plots, up to the last interval that has calls.
fn timeline(intervals: &[Interval]) -> Vec<Sample> {
    let Some(last) = intervals.iter().rposition(|interval| interval.calls() > 0) else {
        return Vec::new();
    };
    (0..=last).map(|index| sample(index, &intervals[index])).collect()
}

fn sample(index: usize, interval: &Interval) -> Sample {
    let interval_seconds = SCRIPT_MICROS as f64 / 1e6 / INTERVALS as f64;
    let wait_nanos = |quantile| match &interval.waits {
        Some(micros) => micros.value_at_quantile(quantile) * 1_000,
        None => 0,
    };

    Sample {
        at_s: (index + 1) as f64 * interval_seconds,
        ops_per_s: interval.calls() as f64 / interval_seconds,
        counts: interval.counts.to_vec(),
        p50_ns: wait_nanos(0.5),
        p99_ns: wait_nanos(0.99),
        max_ns: wait_nanos(1.0),
    }
}

/// Converts microseconds to nanoseconds.
fn to_nanos(micros: &Histogram<u64>) -> Option<Histogram<u64>> {
    const MINUTE: u64 = 60_000_000_000;

    // Three significant digits. Longer waits are recorded as a minute.
    let mut nanos = Histogram::new_with_bounds(1, MINUTE, 3).ok()?;
    for step in micros.iter_recorded() {
        let value = step.value_iterated_to() * 1_000;
        nanos.saturating_record_n(value, step.count_since_last_iteration());
    }

    Some(nanos)
}
