//! The lines of the report about arrivals in the stream and departures from the shapers: plots, the use of
//! the rate, and spacing. The *flood* is the many extra entries of the first publisher.

use std::sync::atomic::Ordering;

use bench::{
    __private::format::{grouped, nanos, quantity},
    Highlight, Label, Latency, Report, StageReport,
};

use crate::{Args, check::DepartureStats};

/// The width of a plot in characters.
const COLUMNS: usize = 60;

/// Adds facts from the recorded arrivals and departures.
pub(crate) fn add(args: &Args, stats: &DepartureStats, report: &mut Report) {
    add_traffic(args, stats, report);
    add_use_of_rate(stats, report);

    if args.flood() > 0 {
        // Jain's index is 1 if all publishers get equal shares.
        let fairness = stats.fairness(args.burst);
        report.add_fact(
            Label::new("fairness", "fairness to publishers (Jain)"),
            format!("{fairness:.4}"),
        );
    }

    add_recovery(stats, report);
    add_spacing(stats, report);
    report.stages.extend(stats.waits.report("until departure"));
}

/// The results that lead the report.
pub(crate) fn highlights(args: &Args, stats: &DepartureStats) -> Vec<Highlight> {
    let limit = format!("smoothed to a limit of {}/s", quantity(args.rate() as f64));
    vec![
        Highlight::new(
            "peak in",
            per_second(stats.arrivals.peak_rate()),
            "the bursts of the publishers, over 10 ms",
        ),
        Highlight::new("peak out", per_second(stats.peak_rate()), limit),
    ]
}

/// Adds the peaks and the plots of the arrivals and the departures.
fn add_traffic(args: &Args, stats: &DepartureStats, report: &mut Report) {
    let arrived = grouped(stats.arrived.load(Ordering::Acquire));
    let arrival_peak = per_second(stats.arrivals.peak_rate());
    report.add_fact(
        Label::new("arrivals", "in: entries"),
        format!("{arrived}, at most {arrival_peak} in 10 ms"),
    );

    let end = stats.last_departure_time();
    report.add_fact(
        Label::new("arrivals_over_time", "in: over time"),
        stats.arrivals.plot(end, COLUMNS),
    );
    report.add_fact(
        Label::new("departures_over_time", "out: over time"),
        stats.departures.plot(end, COLUMNS),
    );

    let departure_peak = per_second(stats.peak_rate());
    let rate = quantity(args.rate() as f64);
    report.add_fact(
        Label::new("peak_departure_rate", "out: at the most").shown_as("out: peak rate"),
        format!("{departure_peak} in 10 ms, of {rate}/s"),
    );
}

/// Adds how much of the rate was used, and how many events kept to it.
fn add_use_of_rate(stats: &DepartureStats, report: &mut Report) {
    report.add_fact(
        Label::new("rate_used", "rate used while several publishers waited"),
        percent(stats.rate_used()),
    );
    report.add_fact(
        Label::new(
            "rate_used_with_cpu",
            "... without the time that its threads waited for a processor",
        )
        .shown_as("... without waits for a CPU"),
        percent(stats.rate_used_without_cpu_waits()),
    );

    let arrived = stats.arrived.load(Ordering::Acquire);
    // There is one departure more than there are gaps between them.
    let departed = stats.spacing.lock().gaps.len() + 1;

    let conforming = format!(
        "{} of the arrivals, {} of the departures",
        percent_of(stats.conforming_arrivals(), arrived),
        percent_of(stats.conforming_departures(), departed)
    );
    report.add_fact(
        Label::new("conforming", "a meter of the same rate finds conforming").shown_as("within the rate"),
        conforming,
    );
}

/// Adds how soon the rate was back after a consumer was killed, if one was.
fn add_recovery(stats: &DepartureStats, report: &mut Report) {
    let kill_time = stats.kill_time.load(Ordering::Acquire);
    // 0 means that no consumer was killed.
    if kill_time == 0 {
        return;
    }

    // The rate is back when 100 ms have 95 % of the departures that they had before.
    let earlier_per_100_ms = stats.rate_before(kill_time) / 10.0;
    let min_count = ((earlier_per_100_ms * 0.95) as u32).max(1);
    let recovery = match stats.departures.seconds_until_recovery(kill_time, min_count) {
        Some(seconds) => format!("after {seconds:.2} s"),
        None => "not before the end".to_owned(),
    };

    report.add_fact(
        Label::new("time_to_recover", "rate back when a consumer was killed")
            .shown_as("rate restored after a consumer was killed"),
        recovery,
    );
    report.add_fact(
        Label::new("duplicates", "departed again").shown_as("departed twice"),
        grouped(stats.duplicates.load(Ordering::Acquire)),
    );
}

/// Adds the distribution of the gaps between departures.
fn add_spacing(stats: &DepartureStats, report: &mut Report) {
    let Some(gaps) = Latency::of(&stats.spacing.lock().gaps) else {
        return;
    };

    let spacing = format!(
        "least {}, p50 {}, p99 {}",
        nanos(gaps.min_ns as f64),
        quantile_text(&gaps, 0.5),
        quantile_text(&gaps, 0.99)
    );

    report.add_fact(Label::new("spacing", "spacing of departures"), spacing);
    report.stages.push(StageReport {
        name: "spacing of departures".to_owned(),
        latency: gaps,
    });
}

fn quantile_text(gaps: &Latency, quantile: f64) -> String {
    match gaps.at(quantile) {
        Some(gap) => nanos(gap as f64),
        None => String::new(),
    }
}

fn per_second(rate: f64) -> String {
    format!("{}/s", quantity(rate))
}

fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

fn percent_of(part: u64, total: u64) -> String {
    format!("{:.1}%", 100.0 * part as f64 / total.max(1) as f64)
}
