//! The results that lead the report.

use bench::{
    __private::format::{grouped, percent},
    Highlight, Report,
};

use crate::Args;

/// On a server, a grant is timed when its reply arrives, so the worst burst can exceed an exact quota.
pub(crate) const BLURRED: &str = "the client's latency blurs this figure";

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
        highlights.push(Highlight::new("worst burst", grouped(burst as u64), BLURRED));
    }
    highlights
}
