//! The lines of the report about arrivals in the stream and departures from the shapers: plots, the use of
//! the rate, and spacing.

use std::sync::atomic::Ordering;

use bench::{
    Latency, Report, StageReport,
    format::{grouped, nanos, quantity},
};

use crate::{Args, departure_stats::DepartureStats};

/// The width of a plot in characters.
const COLUMNS: usize = 60;

/// Adds facts from the recorded arrivals and departures.
pub(crate) fn add(args: &Args, stats: &DepartureStats, report: &mut Report) {
    let arrived = stats.arrived.load(Ordering::Acquire);
    let end = stats.end();
    let arrivals = &stats.arrivals;
    let departures = &stats.departures;

    let entries = format!(
        "{}, at most {} in 10 ms",
        grouped(arrived),
        per_second(arrivals.peak())
    );

    report.add_fact("in: entries", entries);
    report.add_fact("in: over time", arrivals.plot(end, COLUMNS));
    report.add_fact("out: over time", departures.plot(end, COLUMNS));

    report.add_fact(
        "out: at the most",
        format!(
            "{} in 10 ms, of {}/s",
            per_second(departures.peak()),
            quantity(args.rate() as f64)
        ),
    );

    report.add_fact("rate used while several publishers waited", percent(stats.used()));

    let used = percent(stats.used_without_cpu_waits());
    report.add_fact(
        "... without the time that its threads waited for a processor",
        used,
    );

    let (of_arrivals, of_departures) = stats.conforming();
    // There is one departure more than there are gaps between them.
    let count = stats.spacing.lock().gaps.len() + 1;

    let conform = format!(
        "{} of the arrivals, {} of the departures",
        percent_of(of_arrivals, arrived),
        percent_of(of_departures, count)
    );

    report.add_fact("a meter of the same rate finds conforming", conform);

    if args.flood() > 0 {
        report.add_fact(
            "fairness to publishers (Jain)",
            format!("{:.4}", stats.fairness(args.burst)),
        );
    }

    add_recovery(stats, report);
    add_spacing(stats, report);
}

/// Adds how soon the rate was back after a consumer was killed, if one was.
fn add_recovery(stats: &DepartureStats, report: &mut Report) {
    let killed = stats.killed.load(Ordering::Acquire);
    if killed > 0 {
        // The rate is back when a tenth of a second has 95 % of the earlier departures: 0.1 * 0.95.
        let wanted = (stats.rate_before(killed) * 0.095).floor() as u32;
        let back = stats.departures.back_after(killed, wanted.max(1));
        let text = back.map_or("not before the end".to_owned(), |seconds| {
            format!("after {seconds:.2} s")
        });

        report.add_fact("rate back when a consumer was killed", text);
        report.add_fact("departed again", grouped(stats.repeated.load(Ordering::Acquire)));
    }
}

/// Adds the distribution of the intervals between departures.
fn add_spacing(stats: &DepartureStats, report: &mut Report) {
    if let Some(latency) = Latency::of(&stats.spacing.lock().gaps) {
        let at = |quantile| {
            latency
                .at(quantile)
                .map_or_else(String::new, |value| nanos(value as f64))
        };

        let spacing = format!(
            "least {}, p50 {}, p99 {}",
            nanos(latency.min_ns as f64),
            at(0.5),
            at(0.99)
        );

        report.add_fact("spacing of departures", spacing);
        report.stages.push(StageReport {
            name: "spacing of departures".to_owned(),
            latency,
        });
    }
}

/// The rate of `count` events in 10 ms.
fn per_second(count: u32) -> String {
    format!("{}/s", quantity(f64::from(count) * 100.0))
}

fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

fn percent_of(part: u64, whole: u64) -> String {
    format!("{:.1}%", 100.0 * part as f64 / whole.max(1) as f64)
}
