//! The short and the detailed report, as people see them on a screen.

use std::time::Duration;

use bench::{
    BoxError, Ceiling, Class, Completion, Durability, Highlight, Invariant, Label, Outcome, Report, Rng, Run,
    RunArgs, RunFacts, Screen, Stage, Survives, Workload, html,
};
use clap::Parser;

use crate::samples::{closed, extended, full};

const HINT: &str = "More: --details";

/// A workload whose deliveries take the given times. Each pair has a number of deliveries and their time in
/// microseconds. Without any, the calls themselves are the work.
struct Deliveries(&'static [(u64, u64)]);

const TYPICAL: Deliveries = Deliveries(&[(120, 170), (610, 310), (250, 800), (19, 2_400), (1, 18_000)]);

impl Workload for Deliveries {
    type Worker = ();
    type Input = ();
    type Output = ();

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("sent")] }
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, (): &mut (), (): &()) {}

    fn settle(&self, (): &mut (), (): (), (): ()) -> Outcome {
        Outcome::Class(0)
    }

    fn completed(&self) -> Option<Completion> {
        let times = Stage::new(1);
        for (count, micros) in self.0 {
            (0..*count).for_each(|_| times.record(Duration::from_micros(*micros)));
        }
        (!self.0.is_empty()).then(|| Completion::new("deliveries", times.calls()).with_latency_of(&times))
    }

    fn verify(&self, _run: &RunFacts) -> Vec<Invariant> {
        vec![Invariant::new(
            "nothing is lost",
            true,
            "all 1000 messages arrived; 0 twice".to_owned(),
        )]
    }
}

/// The flags of a program that has its own `--details`.
#[derive(Parser)]
struct Flags {
    #[arg(long)]
    details: bool,
    #[command(flatten)]
    run: RunArgs,
}

fn measure(workload: Deliveries, flags: &str) -> (Report, Run) {
    let line = format!("test --quiet --details {flags}");
    let args = Flags::parse_from(line.split_whitespace()).run;
    let (mut report, run, _) = args
        .measure("mail", "1", &args.config(None), workload, |_| ())
        .unwrap();

    report.origin = None;
    report.add_backend("backend", "redis");
    report
        .highlights
        .push(Highlight::new("hit rate", "91.4 %", "86 database calls"));
    (report, run)
}

fn screen(columns: usize, color: bool, unicode: bool) -> Screen {
    let mut screen = Screen::default();
    (screen.columns, screen.color, screen.unicode) = (columns, color, unicode);
    screen
}

fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn width(text: &str) -> usize {
    text.lines().map(|line| line.chars().count()).max().unwrap()
}

/// The lines of the histogram without their bars.
fn buckets(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| line.contains(" - "));
    lines
        .map(|line| unwrapped(&line.replace(['#', '|'], "")))
        .collect()
}

#[test]
fn a_good_run_shows_verdict_speed_result_and_the_histogram_of_its_headline() {
    let (report, run) = measure(TYPICAL, "--requests 10");
    let text = report.short_text(&run, &Screen::default(), HINT);

    assert!(
        text.starts_with("OK  mail on Redis: 1,000 deliveries in "),
        "{text}"
    );
    let headline = "  p99 latency  2.40 ms      p50 310 us, slowest 18.0 ms
  hit rate     91.4 %       86 database calls
  checks       1 passed     all 1,000 messages arrived
";
    assert!(
        text.contains(headline) && text.ends_with("\n  More: --details\n"),
        "{text}"
    );
    assert_eq!(
        buckets(&text),
        [
            "150 us - 200 us 12.0 %",
            "200 us - 300 us 0 %",
            "300 us - 500 us 61.0 % p50",
            "500 us - 700 us 0 %",
            "700 us - 1 ms 25.0 %",
            "1 ms - 1.5 ms 0 %",
            "1.5 ms - 2 ms 0 %",
            "2 ms - 3 ms 1.9 % p99",
            "3 ms - 20 ms 0.10 %",
        ]
    );

    let page = html::render(&report);
    assert!(page.find("<dt>Hit rate").unwrap() < page.find("<dt>Throughput").unwrap());
    assert!(report.to_string().contains("91.4 %"));
}

#[test]
fn only_calls_that_stay_below_the_ceiling_are_compared_with_the_bare_server() {
    for (workload, factor, is_compared) in [
        (Deliveries(&[]), 4.0, true),
        (Deliveries(&[]), 0.5, false),
        (TYPICAL, 4.0, false),
    ] {
        let (mut report, run) = measure(workload, "--requests 1k");
        let ops_per_s = factor * report.summary.ops_per_s;
        report.ceilings = vec![Ceiling::new(Label::new("server", "bare GETs"), ops_per_s)];
        let text = report.short_text(&run, &Screen::default(), HINT);
        assert_eq!(
            text.contains("25.0 % of what the bare server achieves"),
            is_compared,
            "{text}"
        );
        assert_eq!(text.contains("bare server"), is_compared, "{text}");
        assert_eq!(text.contains("GETs)"), is_compared, "{text}");
    }
}

#[test]
fn any_distribution_fits_the_screen_and_its_buckets_add_up() {
    for times in [
        &[(1, 0)][..],
        &[(100, 200_000)],
        &[(50, 0), (25, 900), (25, 3_000_000_000)],
        &[(1, 1), (998, 5_000), (1, 60_000_000)],
    ] {
        let (report, run) = measure(Deliveries(times), "--requests 1");
        let text = report.short_text(&run, &Screen::default(), HINT);
        assert!(text.lines().count() < 24 && width(&text) <= 80, "{text}");

        let share = |bucket: &String| bucket.split(' ').nth(5).unwrap().parse::<f64>().unwrap();
        let total: f64 = buckets(&text).iter().map(share).sum();
        assert!((total - 100.0).abs() < 0.1, "{text}");
    }
}

#[test]
fn color_and_unicode_are_used_only_if_the_screen_has_them() {
    let (mut report, run) = measure(TYPICAL, "--requests 1");
    report.add_fact("over time", "▁▄█");
    report
        .highlights
        .push(Highlight::new("long", 1, "a note that wraps ".repeat(9)));
    let texts = |screen| {
        [
            report.short_text(&run, &screen, HINT),
            report.detailed_text(&screen),
        ]
    };

    for text in texts(screen(80, false, false)) {
        assert!(
            text.is_ascii() && !text.contains('\x1b') && text.contains('#'),
            "{text}"
        );
    }

    let colored = texts(screen(80, true, true));
    for (plain, colored) in texts(screen(80, false, true)).into_iter().zip(colored) {
        assert!(
            plain.contains('█') && colored.starts_with("\x1b[1;32mOK\x1b[0m  mail"),
            "{colored}"
        );

        // Color does not change the layout.
        let parts = colored.split('\x1b').skip(1);
        let without_codes: String = parts.map(|part| part.split_once('m').unwrap().1).collect();
        assert_eq!(without_codes, plain);
    }
}

#[test]
fn failures_and_warnings_are_never_cut_and_the_verdict_is_on_the_last_screen() {
    let (_, run) = measure(TYPICAL, "--requests 1");
    let mut report = extended();
    report
        .highlights
        .push(Highlight::warning("stale keys are possible"));
    let problems = [
        "CROSSED p99<5ms",
        "failed 250,000 decisions (5.6 %)",
        "no answer within 1 s",
        "dropped 400 late calls",
        "warning stale keys are possible",
    ];

    let text = unwrapped(&report.short_text(&run, &Screen::default(), HINT));
    assert!(
        text.starts_with("FAILED rate-limiter (gcra) on Redis: threshold crossed")
            && text.contains("throughput"),
        "{text}"
    );
    assert!(problems.iter().all(|problem| text.contains(problem)), "{text}");
    assert_eq!(text.matches("FAILED").count(), 1, "{text}");

    let detail = "with a long explanation ".repeat(5) + "and its end";
    let broken = (0..15).map(|number| Invariant::new(&format!("rule {number}"), false, detail.clone()));
    report.invariants.extend(broken.map(Into::into));
    report.judge(&["p99<5ms".parse().unwrap()]);

    let wrapped = report.short_text(&run, &Screen::default(), HINT);
    let text = unwrapped(&wrapped);
    assert!(
        (0..15).all(|number| text.contains(&format!("BROKEN rule {number}: {detail}"))),
        "{text}"
    );
    assert!(problems.iter().all(|problem| text.contains(problem)), "{text}");
    assert!(!text.contains("throughput") && width(&wrapped) <= 80, "{wrapped}");

    let last_line = wrapped.lines().last().unwrap();
    assert!(
        last_line.starts_with("FAILED  rate-limiter on Redis: 15 of 16 checks failed"),
        "{wrapped}"
    );
}

#[test]
fn the_details_have_every_figure_of_the_full_report_at_any_width() {
    let mut report = full();
    report.add_fact("timeline", "x".repeat(100));
    report.add_fact("advice", "a long sentence ".repeat(9));
    let full_text = report.to_string();

    for columns in [40, 60, 80, 120] {
        let text = report.detailed_text(&screen(columns, false, true));
        assert!(width(&text) <= columns, "{text}");

        let words: Vec<_> = text.split_whitespace().collect();
        let mut figures = full_text.split_whitespace().filter(|word| word.contains('.'));
        assert!(figures.all(|figure| words.contains(&figure)), "{text}");
        assert!(text.matches('x').count() >= 100, "{text}");
    }

    let text = report.detailed_text(&Screen::default());
    for name in ["  throughput", "  p99 latency"] {
        let line = full_text.lines().find(|line| line.starts_with(name)).unwrap();
        assert!(text.contains(line), "{text}");
    }
}

#[test]
fn the_details_say_what_a_column_times_and_word_extremes_plainly() {
    let (mut report, _) = measure(TYPICAL, "--requests 10");
    let ops_per_s = report.completed.per_s / 63.0;
    report.ceilings.push(Ceiling::new("the disk", ops_per_s));
    report.durability = Some(Durability::new(Survives::Nothing, "in memory"));

    let text = unwrapped(&report.detailed_text(&Screen::default()));
    for expected in [
        "call only end to end min",
        "this run: 63.0x as fast",
        "writes are not persisted (in memory)",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn more_workers_are_advised_only_if_they_would_help() {
    let (_, run) = measure(TYPICAL, "--requests 1");

    // 50 calls per second that take 200 ms each keep 10 workers busy.
    for (workers, started, cpu_s, is_interrupted, is_advised) in [
        (2, 100, 0.1, false, true),
        (2, 500, 0.1, false, false),
        (2, 100, 19.0, false, false),
        (2, 100, 0.1, true, false),
        (64, 100, 0.1, false, false),
    ] {
        let mut report = closed();
        report.service.as_mut().unwrap().mean_ns = 200e6;
        let summary = &mut report.summary;
        (summary.offered_per_s, summary.planned) = (Some(50.0), Some(500));
        (summary.operations, summary.on_schedule) = (started, Some(started as f64 / 500.0));
        (summary.concurrency, summary.cpu_s, summary.interrupted) = (workers, cpu_s, is_interrupted);
        report.judge(&[]);

        for text in [
            report.short_text(&run, &Screen::default(), HINT),
            report.detailed_text(&Screen::default()),
            html::render(&report),
        ] {
            assert_eq!(
                unwrapped(&text).contains("--concurrency 30"),
                is_advised,
                "{text}"
            );
            assert_eq!(text.contains("--concurrency"), is_advised, "{text}");
        }
    }
}

#[test]
fn the_advice_for_a_saturated_server_is_a_bounded_step() {
    let mut report = closed();
    report.service.as_mut().unwrap().mean_ns = 60e6;
    let summary = &mut report.summary;
    (summary.offered_per_s, summary.planned) = (Some(200e3), Some(400_000));
    (summary.operations, summary.on_schedule) = (20_000, Some(0.01));
    (summary.concurrency, summary.cpu_s) = (512, 0.1);
    report.judge(&[]);

    let text = unwrapped(&report.detailed_text(&Screen::default()));
    assert!(
        text.contains("--concurrency 1024. If that does not help, the server"),
        "{text}"
    );
}

#[test]
fn the_first_line_names_the_variant_each_server_and_the_faults() {
    let (plain, run) = measure(TYPICAL, "--requests 1");
    let assert_subject = |expected: &str, add_flags: &dyn Fn(&mut Report)| {
        let mut report = plain.clone();
        add_flags(&mut report);
        let text = report.short_text(&run, &Screen::default(), HINT);
        assert!(text.starts_with(&format!("OK  mail {expected}: ")), "{text}");
    };

    assert_subject("on Redis", &|report| {
        report.add_server("db", "database", "memory");
        report.add_condition("stuck", Some("0%"));
        report.add_condition("evict", None::<u64>);
        report.add_condition_switch("kill", false);
        // The name of a flag means nothing to the report.
        report.add_flag("algorithm", "gcra");
    });
    assert_subject("(no filter, lru) on Redis", &|report| {
        report.add_algorithm("filter", "none");
        report.add_algorithm("policy", "lru");
    });
    assert_subject("in memory, database on ScyllaDB/Cassandra", &|report| {
        report.add_backend("store", "memory");
        report.add_server("db", "database", "scylla");
    });
    assert_subject("on Redis, feed on Kafka, with --stuck --kill", &|report| {
        report.add_condition("stuck", Some("1%"));
        report.add_server("feed", "feed", "kafka");
        report.add_condition_switch("kill", true);
    });
}

#[test]
fn the_throughput_of_a_short_open_loop_does_not_exceed_its_rate() {
    for flags in [
        "--rate 5 --duration 400ms",
        "--rate 5 --requests 2",
        "--rate 5 --requests 1",
    ] {
        let (report, _) = measure(TYPICAL, flags);
        assert!(report.summary.ops_per_s <= 5.001, "{flags}: {:?}", report.summary);
    }
}
