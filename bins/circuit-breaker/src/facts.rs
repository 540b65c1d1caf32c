//! The facts about the circuit in the report, and its timeline.

use std::time::Duration;

use bench::{Latency, Report, Sample, Script, ScriptPhase, StageReport, format::grouped};
use circuit_breaker::{Cause, CircuitBreaker, Event, State};
use hdrhistogram::Histogram;

use crate::{
    call_stats::{CallOutcome, CallStats, Interval, PARTS},
    script::{Health, LENGTH, PHASES, phase_at},
    timeline::Timeline,
};

/// Adds facts from the account and the circuit.
pub(crate) fn add(account: &CallStats, breaker: &CircuitBreaker<Timeline>, report: &mut Report) {
    let parts = account.parts();
    let events = account.events();

    let sum = |seen: &[CallOutcome]| -> u64 {
        parts
            .iter()
            .map(|part| seen.iter().map(|seen| part.counts[*seen as usize]).sum::<u64>())
            .sum()
    };

    let saved = sum(&[CallOutcome::Saved]);
    let in_vain = sum(&[CallOutcome::InVain]);
    let bad = saved + sum(&[CallOutcome::Late, CallOutcome::Failed]);
    let good = in_vain + sum(&[CallOutcome::Answered]);

    let of = |count: u64, all: u64, what: &str| {
        let share = 100.0 * count as f64 / all.max(1) as f64;
        format!("{} ({share:.2} % of those {what})", grouped(count))
    };

    report.add_fact(
        "calls saved",
        of(saved, bad, "that would have failed or been late"),
    );
    report.add_fact(
        "rejected in vain",
        of(in_vain, good, "that would have been answered"),
    );

    for phase in PHASES
        .iter()
        .filter(|phase| matches!(phase.health, Health::Slow | Health::Failing))
    {
        let opened = first(&events, phase.from, phase.to, |event| event.to == State::Open);
        report.add_fact(&format!("time to open, {}", phase.health.name()), shown(opened));
    }

    for pair in PHASES.windows(2).filter(|pair| pair[1].health == Health::Healthy) {
        report.add_fact(
            &format!("time to recover, {}", pair[0].health.name()),
            shown(recovery(&events, pair[0].to, pair[1].to)),
        );
    }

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

    let mut waits: Option<Histogram<u64>> = None;
    for part in parts.iter().filter_map(|part| part.waits.as_ref()) {
        match &mut waits {
            Some(waits) => _ = waits.add(part),
            None => waits = Some(part.clone()),
        }
    }

    for (name, waits) in [("callers", waits), ("no circuit", account.without())] {
        let latency = waits.as_ref().and_then(nanos).as_ref().and_then(Latency::of);
        report.stages.extend(latency.map(|latency| StageReport {
            name: name.to_owned(),
            latency,
        }));
    }

    report.stages.extend(account.circuit.report("circuit"));
    report.timeline = timeline(&parts);
    let second = |micros: u64| micros as f64 / 1e6;

    let phase = |phase: &crate::script::Phase| ScriptPhase {
        name: phase.health.name().to_owned(),
        from_s: second(phase.from),
        to_s: second(phase.to),
    };

    let latency = "waiting time of callers".to_owned();
    report.script = Some(Script {
        latency,
        phases: PHASES.iter().map(phase).collect(),
    });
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
