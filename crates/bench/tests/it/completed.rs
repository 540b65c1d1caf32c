//! The headline, the thresholds and the verdict count the work that took effect.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use bench::{
    __private::compare::in_common_unit, BoxError, Class, Completion, ExitStatus, Invariant, Outcome, Report,
    Rng, RunArgs, RunFacts, Stage, Unit, Workload,
};
use clap::Parser;

use crate::samples::{extended, full};

const BATCH: u64 = 10;
const DRAIN_TIME: Duration = Duration::from_millis(50);

/// Each call queues a batch of letters, which are sent only when the backlog is drained.
#[derive(Default)]
struct Outbox {
    /// This many of a hundred calls fail.
    failing_percent: u64,
    has_injected_faults: bool,
    /// Whether it counts the sent letters itself.
    counts_effects: bool,
    /// The letters that the drain loses.
    lost: u64,
    queued: AtomicU64,
    sent: AtomicU64,
}

impl Workload for Outbox {
    type Worker = ();
    type Input = u64;
    type Output = ();

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("queued"), Class::error("refused")] }
    }

    fn unit(&self) -> Unit {
        Unit::new("letters").in_batches_of(BATCH as usize)
    }

    fn injected_faults(&self) -> Option<String> {
        self.has_injected_faults.then(|| "--refuse".to_owned())
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, index: u64, _rng: &mut Rng) -> u64 {
        index
    }

    async fn op(&self, (): &mut (), _index: &u64) {}

    fn settle(&self, (): &mut (), index: u64, (): ()) -> Outcome {
        if index % 100 < self.failing_percent {
            return Outcome::Error(1, "out of memory".into());
        }
        self.queued.fetch_add(BATCH, Relaxed);
        Outcome::Class(0)
    }

    fn begin_measurement(&self) {
        self.sent.store(0, Relaxed);
    }

    async fn drain(&self) {
        if self.counts_effects {
            tokio::time::sleep(DRAIN_TIME).await;
            self.sent
                .fetch_add(self.queued.swap(0, Relaxed) - self.lost, Relaxed);
        }
    }

    fn completed(&self) -> Option<Completion> {
        let waits = Stage::new(1);
        waits.record(Duration::from_secs(60));

        let completion = Completion::new("sent letters", self.sent.load(Relaxed))
            .with_failed(self.lost)
            .with_latency_of(&waits);
        self.counts_effects.then_some(completion)
    }

    fn verify(&self, _run: &RunFacts) -> Vec<Invariant> {
        Vec::new()
    }
}

#[derive(Parser)]
struct Args {
    #[command(flatten)]
    run: RunArgs,
}

/// Makes 200 calls.
fn measure(outbox: Outbox, flags: &str) -> (Report, ExitStatus) {
    let line = format!("outbox --quiet --requests 200 {flags}");
    let args = Args::parse_from(line.split_whitespace()).run;
    let measured = args.measure("outbox", "1.0.0", &args.config(None), outbox, |_| ());
    let (report, _, status) = measured.unwrap();
    (report, status)
}

fn failing(percent: u64) -> Outbox {
    Outbox {
        failing_percent: percent,
        ..Outbox::default()
    }
}

fn counting_effects() -> Outbox {
    Outbox {
        counts_effects: true,
        ..Outbox::default()
    }
}

#[test]
fn a_run_whose_calls_all_fail_has_no_throughput_and_keeps_no_bound() {
    let (report, status) = measure(failing(100), "--fail-on p99<1h,throughput>1");

    assert_eq!(status, ExitStatus::Failed);
    assert_eq!((report.completed.per_s, report.completed.failed), (0.0, 2_000));
    assert_eq!(report.work.count, 2_000);
    assert!(report.thresholds.iter().all(|threshold| !threshold.kept));

    let text = report.to_string();
    let headline = "FAILED  outbox: 100.0 % of the calls failed: out of memory";
    assert!(text.starts_with(headline), "{text}");
}

#[test]
fn more_than_one_percent_of_failures_fail_a_run_unless_the_user_expects_them() {
    let injected = Outbox {
        has_injected_faults: true,
        ..failing(50)
    };

    for (outbox, flags, expected) in [
        (failing(1), "", ExitStatus::Ok),
        (failing(2), "", ExitStatus::Failed),
        (failing(2), "--fail-on error_rate<0.05", ExitStatus::Ok),
        (
            failing(9),
            "--fail-on p99<1h,error_rate<0.05",
            ExitStatus::Threshold,
        ),
        (injected, "", ExitStatus::Ok),
    ] {
        let percent = outbox.failing_percent;
        let (report, status) = measure(outbox, flags);
        assert_eq!(status, expected, "{percent} % {flags}");
        assert_eq!(report.completed.count, 20 * (100 - percent));
    }
}

#[test]
fn a_few_calls_that_time_out_fail_a_run_if_they_take_much_of_its_time() {
    let mut report = full();
    (report.summary.error_rate, report.completed.failure_rate) = (0.001, 0.001);
    assert_eq!(report.judge(&[]), ExitStatus::Ok);

    let timeouts = report.classes[2].service.as_mut().unwrap();
    (timeouts.count, timeouts.mean_ns) = (9, 1e9);
    assert_eq!(report.judge(&[]), ExitStatus::Failed);
    assert!(
        report
            .verdict
            .text
            .contains("of the time went to calls that failed")
    );
}

#[test]
fn the_clock_and_the_latency_run_to_the_effect_and_the_warm_up_does_not_count() {
    let (report, status) = measure(counting_effects(), "--warmup 20ms --fail-on p50<30s");
    let completed = &report.completed;

    assert_eq!(
        (completed.unit.as_str(), completed.count),
        ("sent letters", 2_000)
    );
    assert!(
        completed.drain_s >= 0.9 * DRAIN_TIME.as_secs_f64(),
        "{completed:?}"
    );
    assert!((completed.per_s * (report.summary.elapsed_s + completed.drain_s) - 2_000.0).abs() < 0.01);
    assert_eq!(status, ExitStatus::Threshold);

    let json = serde_json::to_value(&report).unwrap();
    let read: Report = serde_json::from_value(json).unwrap();
    assert_eq!(&read.completed, completed);
}

#[test]
fn work_that_fails_after_its_call_fails_the_run() {
    let outbox = Outbox {
        lost: 100,
        ..counting_effects()
    };
    let (report, status) = measure(outbox, "");

    assert_eq!(status, ExitStatus::Failed);
    assert_eq!(report.verdict.text, "5.0 % of the sent letters failed");
}

#[test]
fn the_rate_counts_operations_and_the_headline_converts_it() {
    let (report, _) = measure(Outbox::default(), "--rate 2k");

    assert_eq!(report.completed.offered_per_s, Some(20_000.0));
    assert_eq!(report.summary.offered_per_s, Some(2_000.0));
    assert!(report.completed.per_s < 21_000.0, "{:?}", report.completed);

    let text = report.to_string();
    let offered = "  offered      20.0 k/s     letters; --rate counts operations, 2.00 k/s\n";
    assert!(text.contains(offered), "{text}");
}

#[test]
fn a_report_without_completed_work_counts_its_successful_calls() {
    let mut json = serde_json::to_value(extended()).unwrap();
    json.as_object_mut().unwrap().remove("completed");
    let read: Report = serde_json::from_value(json).unwrap();

    assert_eq!(
        (read.completed.count, read.completed.failed),
        (4_250_000, 250_000)
    );
}

#[test]
fn a_comparison_does_not_count_failures() {
    // The sample has an interval of 100 batches of 500, and 1 in 18 of its batches failed.
    let (reports, unit) = in_common_unit(vec![extended(), extended()]);
    assert_eq!(
        (unit.as_str(), reports[0].series.operations[0]),
        ("decisions", 47_222)
    );
}

#[test]
fn the_page_shows_the_completed_work_and_its_latency() {
    let outbox = Outbox {
        lost: 10,
        ..counting_effects()
    };
    let page = bench::html::render(&measure(outbox, "").0);

    for text in [
        "completed <strong>1,990 sent letters</strong>",
        "<dt>p99 time to the effect</dt><dd><strong>60.0\u{a0}s",
        "10 sent letters failed",
    ] {
        assert!(page.contains(text), "{text}");
    }
}
