//! Thresholds and the figures that they refer to.

use bench::{ExitStatus, Latency, Report, Threshold};
use hdrhistogram::Histogram;

use crate::samples;

fn judged(report: &mut Report, threshold: &str) -> ExitStatus {
    report.judge(&[threshold.parse::<Threshold>().unwrap()])
}

#[test]
fn a_run_without_errors_keeps_an_error_rate_of_nothing() {
    let mut report = samples::closed();
    assert_eq!(judged(&mut report, "error_rate<=0"), ExitStatus::Ok);
    assert_eq!(judged(&mut report, "error_rate<0"), ExitStatus::Threshold);
    report.completed.failure_rate = 1e-9;
    assert_eq!(judged(&mut report, "error_rate<=0"), ExitStatus::Threshold);
}

#[test]
fn what_was_not_measured_keeps_no_threshold() {
    let mut report = samples::closed();
    // A closed loop has no plan, so no rate.
    assert_eq!(judged(&mut report, "rate>=0"), ExitStatus::Rate);
    report.service = None;

    for threshold in ["p99<1h", "p50>=0s", "max<1h", "mean<1h"] {
        assert_eq!(
            judged(&mut report, threshold),
            ExitStatus::Threshold,
            "{threshold}"
        );

        assert_eq!(
            (report.thresholds[0].kept, report.thresholds[0].found),
            (false, None),
            "{threshold}"
        );
    }
}

#[test]
fn each_percentile_is_the_one_that_it_names() {
    // Each of 100,000 operations takes a microsecond longer than the previous one, so every percentile of the
    // table is different.
    let mut histogram = Histogram::<u64>::new(3).unwrap();
    (1..=100_000).for_each(|number| histogram.record(number * 1_000).unwrap());
    let mut report = samples::closed();
    report.service = Latency::of(&histogram);

    let text = report.to_string();
    for (name, millis) in [
        ("p50", 50.0),
        ("p75", 75.0),
        ("p90", 90.0),
        ("p95", 95.0),
        ("p99", 99.0),
        ("p99.9", 99.9),
        ("p99.99", 99.99),
        ("max", 100.0),
    ] {
        let least = millis * 0.998;
        let most = millis * 1.002;

        assert_eq!(
            judged(&mut report, &format!("{name}>={least}ms")),
            ExitStatus::Ok,
            "{name}"
        );

        assert_eq!(
            judged(&mut report, &format!("{name}<={most}ms")),
            ExitStatus::Ok,
            "{name}"
        );

        let row = |line: &str| {
            line.trim()
                .strip_prefix(name)?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        };

        let shown: f64 = text.lines().find_map(row).unwrap();
        assert!((shown - millis).abs() < 0.2, "{name}: {shown} ms");
    }
}
