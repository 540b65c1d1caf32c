//! The results that lead the report.

use bench::{
    ExtendedReport, Highlight,
    format::{grouped, percent},
};

pub(crate) fn highlights(report: &ExtendedReport) -> Vec<Highlight> {
    let decisions = report.completed().count;
    let allowed = (report.measure("admitted").unwrap_or_default() * decisions as f64).round() as u64;
    let quota = report.config.get("quota").map_or("", String::as_str);

    let outcome = |name, count: u64, remark: &str| {
        let share = percent(count as f64 / decisions.max(1) as f64);
        Highlight::new(name, share, format!("{} {remark}", grouped(count)))
    };
    vec![
        outcome("allowed", allowed, &format!("within {quota} per key")),
        outcome("denied", decisions - allowed, "requests were turned away"),
    ]
}
