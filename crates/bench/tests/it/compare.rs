//! Comparisons between reports.

use bench::{
    __private::{
        compare::{Comparison, Measure, Verdict, in_common_unit},
        significance::Criterion,
    },
    Amount, Config, ExitStatus, Machine, Pacing, Progress, Report, Unit,
    calibrate::Noop,
    run,
};
use clock::PreciseClock;

/// A real report with a regular series, which has as many intervals as a run of several seconds.
fn report(ops_per_s: u64) -> Report {
    let config = Config {
        pacing: Pacing::Closed,
        amount: Amount::Requests(1_000),
        warmup: None,
        concurrency: 1,
        seed: 1,
        sample_every: 1,
        digest: false,
        progress: Progress::Quiet,
        clock: PreciseClock::new(),
    };

    let run = run(Noop, &config).unwrap();
    let classes = bench::Workload::classes(&Noop);
    let mut report = Report::new("noop", "1", classes, &config, &run, Machine::this());
    let intervals = 200;
    report.series.seconds = vec![0.01; intervals];
    report.series.cpu_s = vec![0.009; intervals];

    // A ripple of 2 %, so that the test has some variance.
    report.series.operations = (0..intervals as u64)
        .map(|i| ops_per_s / 100 * (100 + i % 3) / 100)
        .collect();

    report.series.mean_ns = report
        .series
        .operations
        .iter()
        .map(|ops| 1e7 / *ops as f64)
        .collect();

    report.summary.elapsed_s = 2.0;
    report.summary.cpu_s = 1.8;
    report
}

fn compare(a: &[Report], b: &[Report]) -> Comparison {
    Comparison::new(a, b, Criterion::default())
}

#[test]
fn a_failed_run_is_a_regression_however_fast_and_is_no_baseline() {
    for status in [ExitStatus::Failed, ExitStatus::Invariant] {
        let good = [report(1_000_000)];
        let mut failed = [report(2_000_000)];
        failed[0].verdict.exit_code = status.code();

        let broken = compare(&good, &failed);
        assert_eq!(broken.status(), ExitStatus::Regression);
        let text = broken.show(&good, &failed).to_string();
        assert!(text.ends_with("B is worse: a run of it has failed\n"), "{text}");

        let repaired = compare(&failed, &good);
        assert_eq!(repaired.status(), ExitStatus::Ok);
        let text = repaired.show(&failed, &good).to_string();
        assert!(text.ends_with("cannot tell: a run of A has failed\n"), "{text}");
    }
}

#[test]
fn a_slower_run_is_a_regression_and_a_faster_one_is_not() {
    let base = [report(1_000_000)];
    let slower = compare(&base, &[report(930_000)]);
    assert_eq!(slower.status(), ExitStatus::Regression);

    assert!(
        slower
            .measures
            .iter()
            .all(|result| result.verdict() == Verdict::Worse),
        "{slower:?}"
    );

    assert!(slower.show(&base, &base).to_string().ends_with("B is worse\n"));
    let faster = compare(&base, &[report(1_070_000)]);
    assert_eq!(faster.status(), ExitStatus::Ok);

    assert!(
        faster
            .measures
            .iter()
            .all(|result| result.verdict() == Verdict::Better),
        "{faster:?}"
    );

    assert_eq!(compare(&base, &[report(1_005_000)]).status(), ExitStatus::Ok);
}

/// A run that has too few intervals for a test.
fn short_report(ops_per_s: u64) -> Report {
    let mut report = report(ops_per_s);
    report.series.seconds.truncate(4);
    report.series.cpu_s.truncate(4);
    report.series.operations.truncate(4);
    report.series.mean_ns.truncate(4);
    report
}

#[test]
fn one_short_run_a_side_shows_a_large_factor_but_not_a_small_one() {
    let fast = [short_report(2_480_000)];
    let slow = [report(11_600)];

    assert_eq!(compare(&fast, &slow).status(), ExitStatus::Regression);
    let text = compare(&slow, &fast).show(&slow, &fast).to_string();
    assert!(
        text.ends_with("B is better\n") && !text.contains("cannot tell"),
        "{text}"
    );

    let half = [short_report(1_240_000)];
    let text = compare(&fast, &half).show(&fast, &half).to_string();
    assert!(text.ends_with("too few samples, run longer\n"), "{text}");
}

#[test]
fn runs_with_different_batches_are_compared_by_their_work() {
    let in_batches =
        |ops_per_s, batch| report(ops_per_s).with_unit(Unit::new("decisions").in_batches_of(batch));

    let (reports, unit) = in_common_unit(vec![in_batches(1_000_000, 1), in_batches(100_000, 20)]);
    let text = compare(&reports[..1], &reports[1..])
        .show(&reports[..1], &reports[1..])
        .to_string();
    assert_eq!(unit, "decisions");
    assert!(text.ends_with("B is better\n"), "{text}");

    // A report of 0.1.0 does not say how large its operations are.
    let (reports, unit) = in_common_unit(vec![report(100_000), in_batches(100_000, 20)]);
    assert_eq!(unit, "operations");
    assert_eq!(reports[0].series, reports[1].series);
}

#[test]
fn with_many_runs_what_differs_between_runs_is_noise() {
    // The pairs differ by 5 % in alternating directions. Each difference would be certain if only the noise
    // within the runs counted.
    let side = |odd: u64| -> Vec<Report> {
        (0..10)
            .map(|i| report(if i % 2 == odd { 1_000_000 } else { 950_000 }))
            .collect()
    };

    let comparison = compare(&side(0), &side(1));
    assert!(
        comparison
            .measures
            .iter()
            .all(|result| result.verdict() == Verdict::Unclear),
        "{comparison:?}"
    );

    // A machine that slows down over the runs slows both sides, so every pair shows the same ratio.
    let drifting =
        |share: u64| -> Vec<Report> { (10..20).map(|i| report(i * 50_000 * share / 100)).collect() };

    assert_eq!(
        compare(&drifting(100), &drifting(94)).status(),
        ExitStatus::Regression
    );
}

#[test]
fn processor_time_decides_where_it_is_used_and_throughput_where_it_is_not() {
    let decides = |reports: &[Report]| {
        compare(reports, reports)
            .measures
            .iter()
            .find(|result| result.decides)
            .map(|result| result.measure)
    };

    assert_eq!(decides(&[report(1_000)]), Some(Measure::ByCpuTime));
    let mut waiting = report(1_000);
    waiting.summary.cpu_s = 0.1;
    assert_eq!(decides(&[waiting]), Some(Measure::Throughput));
}

#[test]
fn what_is_not_the_same_is_said() {
    let a = report(1_000_000);
    let mut b = report(1_000_000);
    b.config.insert("keys".to_owned(), "7".to_owned());
    b.machine.cpus = 64;

    let caveats = compare(&[a], &[b]).caveats.join("\n");
    assert!(
        caveats.contains("keys differs: not set and 7") && caveats.contains("64 x"),
        "{caveats}"
    );
}
