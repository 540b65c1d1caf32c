//! The results that lead the report.

use bench::{
    __private::format::{grouped, percent},
    Highlight, Report,
};

use crate::{Args, burst::WITH_LATENCY};

pub(crate) fn highlights(args: &Args, report: &Report) -> Vec<Highlight> {
    let decisions = report.completed.count;
    let allowed = (report.measure("admitted").unwrap_or_default() * decisions as f64).round() as u64;
    let quota = report.config.get("quota").map_or("", String::as_str);

    let outcome = |name, count: u64, remark: &str| {
        let share = percent(count as f64 / decisions.max(1) as f64);
        Highlight::new(name, share, format!("{} {remark}", grouped(count)))
    };
    let mut highlights = vec![
        outcome("allowed", allowed, &format!("within {quota} per key")),
        outcome("denied", decisions - allowed, "requests were turned away"),
    ];

    let output = &args.run.output;
    let shows_burst = args.text.details || output.report.is_some() || output.json.is_some();
    if shows_burst && !args.location.is_memory() {
        let burst = report.measure("worst_burst").unwrap_or_default();
        let remark = match bunched_burst(report) {
            Some(bunched) => format!(
                "in one period; latency bunched the replies to {}",
                grouped(bunched)
            ),
            None => "grants of the busiest key in one period".to_owned(),
        };
        highlights.push(Highlight::new("worst burst", grouped(burst as u64), remark));
    }
    highlights
}

/// The most grants whose replies arrived within one period, if latency has made that more than the worst burst.
pub(crate) fn bunched_burst(report: &Report) -> Option<u64> {
    let with_latency = report.measure(WITH_LATENCY)?;
    (with_latency > report.measure("worst_burst")?).then_some(with_latency as u64)
}
