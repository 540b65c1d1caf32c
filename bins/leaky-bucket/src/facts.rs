//! The facts about arrivals and departures in the report.

use std::sync::atomic::Ordering;

use bench::{
    Latency, Report, StageReport,
    format::{grouped, nanos, quantity},
};

use crate::{Args, departure_stats::DepartureStats};

const COLUMNS: usize = 60;

/// Adds facts from the account.
pub(crate) fn add(args: &Args, account: &DepartureStats, report: &mut Report) {
    let arrived = account.arrived.load(Ordering::Acquire);
    let end = account.end();
    let arrivals = &account.arrivals;
    let departures = &account.departures;
    let per_s = |in_a_step: u32| format!("{}/s", quantity(f64::from(in_a_step) * 100.0));

    let entries = format!(
        "{}, at most {} in 10 ms",
        grouped(arrived),
        per_s(arrivals.peak())
    );

    report.add_fact("in: entries", entries);
    report.add_fact("in: over time", arrivals.plot(end, COLUMNS));
    report.add_fact("out: over time", departures.plot(end, COLUMNS));

    report.add_fact(
        "out: at the most",
        format!(
            "{} in 10 ms, of {}/s",
            per_s(departures.peak()),
            quantity(args.rate() as f64)
        ),
    );

    let percent = |share: f64| format!("{:.2}%", share * 100.0);
    report.add_fact(
        "rate used while several publishers waited",
        percent(account.used()),
    );

    let used = percent(account.used_with_processor());
    report.add_fact(
        "... without the time that its threads waited for a processor",
        used,
    );

    let (of_arrivals, of_departures) = account.conforming();
    let count = account.spacing.lock().gaps.len() + 1;
    let share = |part: u64, of: u64| format!("{:.1}%", 100.0 * part as f64 / of.max(1) as f64);

    let conform = format!(
        "{} of the arrivals, {} of the departures",
        share(of_arrivals, arrived),
        share(of_departures, count)
    );

    report.add_fact("a meter of the same rate finds conforming", conform);

    if args.flood() > 0 {
        report.add_fact(
            "fairness to publishers (Jain)",
            format!("{:.4}", account.fairness(args.burst)),
        );
    }

    let killed = account.killed.load(Ordering::Acquire);
    if killed > 0 {
        // The expected departures in a tenth of a second, minus 5 %.
        let wanted = (account.rate_before(killed) * 0.095).floor() as u32;
        let back = departures.back_after(killed, wanted.max(1));
        let text = back.map_or("not before the end".to_owned(), |seconds| {
            format!("after {seconds:.2} s")
        });

        report.add_fact("rate back when a consumer was killed", text);
        report.add_fact(
            "departed again",
            grouped(account.repeated.load(Ordering::Acquire)),
        );
    }

    if let Some(latency) = Latency::of(&account.spacing.lock().gaps) {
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
