//! The description of the run in a sentence, and its key figures.
//!
//! In a closed loop, a worker starts an operation when its last one has ended, and only the *service time*,
//! from start to end, is measured. In an open loop, operations are due at an *offered* rate, and the *response
//! time* counts from when one was due.

use super::text::{MISSING, duration, escape, latency_ns, percent, plural, quantity, share, shortened};
use crate::{
    ClassKind, Report,
    format::{bytes, grouped, separated},
    highlight::Row,
};

/// Describes what was run, how much, and how fast, as HTML.
pub(super) fn summary_sentence(report: &Report) -> String {
    let summary = &report.summary;
    let name = escape(&report.benchmark);

    if summary.operations == 0 {
        return format!("{name} ran, but no operation completed.");
    }

    let workers = plural(summary.concurrency as u64, "worker");
    let pacing = if is_virtual(report) {
        "one after the other, on a simulated clock".to_owned()
    } else if let Some(offered) = report.completed.offered_per_s {
        let offered = quantity(offered);
        format!("offered at {offered} a second in an open loop to {workers}")
    } else {
        format!("with {workers} in a closed loop")
    };

    let work = &report.completed;
    let unit = escape(&work.unit);
    // The unit is a plural, such as `requests`.
    let unit_of_count = if work.count == 1 {
        unit.strip_suffix('s').unwrap_or(&unit)
    } else {
        &unit
    };

    format!(
        "{name} completed <strong>{} {unit_of_count}</strong> in <strong>{}</strong>, {pacing}: <strong>{} {unit} a second</strong>.",
        grouped(work.count),
        duration(work.elapsed_s),
        quantity(work.per_s),
    )
}

/// Whether the run had a simulated clock.
fn is_virtual(report: &Report) -> bool {
    report
        .config
        .get("loop")
        .is_some_and(|kind| kind.starts_with("virtual"))
}

/// One key figure, with a line of detail below its value.
struct Figure {
    name: String,
    value: String,
    /// As HTML.
    detail: String,
    /// Whether it is highlighted as a problem.
    is_problem: bool,
}

/// The key figures in two lists. The first has the pattern's results, the throughput, p99 and the invariants,
/// which also lead the report in a terminal.
pub(super) fn section(report: &Report) -> String {
    let mut main: Vec<_> = report.results().map(result).collect();
    main.push(throughput(report));
    let (p99, other_latencies): (Vec<_>, Vec<_>) = latencies(report)
        .into_iter()
        .partition(|figure| figure.name.starts_with("p99 "));
    main.extend(p99);
    main.extend(invariants(report));

    let mut figures = other_latencies;
    figures.push(errors(report));
    figures.extend(dropped(report));
    figures.extend(durability(report));
    figures.extend(schedule(report));
    figures.push(client(report));

    format!(
        "<section aria-label=\"Key figures\">\n{}{}</section>\n",
        list("figures chief", &main),
        list("figures", &figures)
    )
}

fn list(class: &str, figures: &[Figure]) -> String {
    let figures: String = figures
        .iter()
        .map(|figure| {
            format!(
                "<div{}><dt>{}</dt><dd><strong>{}</strong><span>{}</span></dd></div>\n",
                if figure.is_problem { " class=\"bad\"" } else { "" },
                figure.name,
                figure.value,
                figure.detail
            )
        })
        .collect();

    format!("<dl class=\"{class}\">\n{figures}</dl>\n")
}

fn result(row: &Row) -> Figure {
    Figure {
        name: shortened(&super::capitalized(&row.name), 40),
        value: shortened(&row.value, 40),
        detail: shortened(&row.note, 200),
        is_problem: false,
    }
}

fn throughput(report: &Report) -> Figure {
    /// A shorter wait for the backlog is not worth a mention.
    const MIN_DRAIN_S: f64 = 0.001;

    let work = &report.completed;
    let unit = escape(&work.unit);
    let mut detail = match work.offered_per_s {
        Some(offered) => format!("{unit}; offered {}/s", quantity(offered)),
        None => format!("{} {unit} in {}", grouped(work.count), duration(work.elapsed_s)),
    };
    if work.drain_s >= MIN_DRAIN_S {
        detail += &format!("; the backlog took {}", duration(work.drain_s));
    }

    Figure {
        name: "Throughput".to_owned(),
        value: format!("{}/s", quantity(work.per_s)),
        detail,
        is_problem: false,
    }
}

fn latencies(report: &Report) -> Vec<Figure> {
    let percentiles = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("Slowest", 1.0)];
    percentiles
        .into_iter()
        .filter_map(|(name, quantile)| latency_figure(report, name, quantile))
        .collect()
}

fn latency_figure(report: &Report, name: &str, quantile: f64) -> Option<Figure> {
    if let Some(to_effect) = &report.completed.latency {
        let of_call = report.latency().and_then(|latency| latency.at(quantile));
        return Some(Figure {
            name: format!("{name} time to the effect"),
            value: latency_ns(to_effect.at(quantile)?),
            detail: of_call.map_or_else(String::new, |ns| format!("the call alone {}", latency_ns(ns))),
            is_problem: false,
        });
    }

    let is_open_loop = report.response.is_some();
    let kind = if is_open_loop { "response" } else { "service" };
    let of_batch = if report.work.batch > 1 { " of a batch" } else { "" };

    // A closed loop says once, under p50, what it measures. An open loop adds the service time to each
    // figure.
    let detail = if !is_open_loop && quantile == 0.5 {
        "closed loop: service time only".to_owned()
    } else if is_open_loop
        && let Some(service_ns) = report.service.as_ref().and_then(|service| service.at(quantile))
    {
        format!("service {}", latency_ns(service_ns))
    } else {
        String::new()
    };

    Some(Figure {
        name: format!("{name} {kind} time{of_batch}"),
        value: latency_ns(report.latency()?.at(quantile)?),
        detail,
        is_problem: false,
    })
}

fn errors(report: &Report) -> Figure {
    let error_classes = report
        .classes
        .iter()
        .filter(|class| class.kind == ClassKind::Error);
    let errors = error_classes
        .map(|class| class.count)
        .fold(0, u64::saturating_add);

    // Work can also fail after the call that has accepted it.
    let work = &report.completed;
    let mut detail = if work.failure_rate > report.summary.error_rate {
        format!("{} {} failed", grouped(work.failed), escape(&work.unit))
    } else {
        plural(errors, "error")
    };
    if let Some(faults) = &report.injected_faults {
        detail += &format!("; injected: {}", shortened(faults, 200));
    }

    Figure {
        name: "Error rate".to_owned(),
        value: percent(work.failure_rate),
        detail,
        is_problem: errors > 0 || work.failed > 0,
    }
}

/// The work that the pattern has given up, as its contract allows; `None` if there is none.
fn dropped(report: &Report) -> Option<Figure> {
    let work = &report.completed;
    let attempted = work
        .count
        .saturating_add(work.failed)
        .saturating_add(work.dropped);

    (work.dropped > 0).then(|| Figure {
        name: "Dropped".to_owned(),
        value: percent(share(work.dropped, attempted)),
        detail: format!("{} {}", grouped(work.dropped), escape(&work.unit)),
        is_problem: true,
    })
}

fn durability(report: &Report) -> Option<Figure> {
    let durability = report.durability.as_ref()?;
    Some(Figure {
        name: "Durability".to_owned(),
        value: durability.survives.in_two_words().to_owned(),
        detail: shortened(&durability.sentence(), 200),
        is_problem: false,
    })
}

/// The share of operations that started on time; `None` unless the run was an open loop.
fn schedule(report: &Report) -> Option<Figure> {
    let summary = &report.summary;
    let share = summary.on_schedule?;
    let started_or_dropped = summary.operations.saturating_add(summary.dropped);
    let never_started = summary.planned.unwrap_or(0).saturating_sub(started_or_dropped);

    let mut detail = vec!["within 10 ms of due".to_owned()];
    if summary.dropped > 0 {
        detail.push(format!("{} dropped", grouped(summary.dropped)));
    }

    if never_started > 0 {
        detail.push(format!("{} never started", grouped(never_started)));
    }

    Some(Figure {
        name: "Started on schedule".to_owned(),
        value: percent(share),
        detail: detail.join(", "),
        is_problem: share < 0.99,
    })
}

fn invariants(report: &Report) -> Option<Figure> {
    let total = report.invariants.len();
    let held = report
        .invariants
        .iter()
        .filter(|invariant| invariant.held)
        .count();

    if total == 0 {
        return None;
    }

    let detail = match report.main_invariant() {
        Some((name, detail)) if held == total => format!(
            "held; {}: {}",
            shortened(name, 200),
            shortened(&separated(detail), 200)
        ),
        _ => format!("held, {} broken", total - held),
    };

    Some(Figure {
        name: "Checks".to_owned(),
        value: format!("{held} of {total}"),
        detail,
        is_problem: held < total,
    })
}

/// The memory and the CPU time of the load test's own process.
fn client(report: &Report) -> Figure {
    let summary = &report.summary;
    let cpus = report.machine.cpus.max(1) as u64;
    let cpu_share = summary.cpu_s / (summary.elapsed_s * cpus as f64);

    // The CPU time of a short run is too coarse for a share.
    let detail = if summary.elapsed_s > 0.5 && cpu_share.is_finite() {
        format!(
            "client used {} of {}",
            percent(cpu_share.min(1.0)),
            plural(cpus, "CPU")
        )
    } else {
        format!("client used {} of CPU time", duration(summary.cpu_s))
    };

    Figure {
        name: "Peak memory".to_owned(),
        value: summary.peak_rss_bytes.map_or_else(|| MISSING.to_owned(), bytes),
        detail,
        is_problem: false,
    }
}
