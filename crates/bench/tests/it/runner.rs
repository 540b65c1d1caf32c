//! Runs report what happened.

use std::{
    env,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use bench::{
    Amount, Arrivals, BoxError, Class, Config, ExitStatus, Invariant, Late, Machine, Outcome, Pacing, Plan,
    Progress, Report, Rng, RunFacts, Shape, Threshold, Workload, run,
};
use clock::{Clock, ManualClock, PreciseClock, Time};
use parking_lot::Mutex;

const CLASSES: &[Class] = &[
    Class::success("even"),
    Class::rejected("odd"),
    Class::error("failed"),
];

/// Draws a number, and reports whether it is even. Every `fail_every`th operation fails, and the first
/// operation from `stall` on takes a second.
struct Draw {
    fail_every: u64,
    stall: Option<u64>,
    stalled: AtomicBool,
    settled: AtomicU64,
    broken: AtomicBool,
    /// The id of the worker that settled the latest operation.
    last_worker: Arc<AtomicU64>,
    /// When each operation was due and when it was settled, if a test with one worker asks for that.
    times: Option<Arc<Mutex<Times>>>,
}

#[derive(Default)]
struct Times {
    due: Vec<Time>,
    settled: Vec<Time>,
}

impl Draw {
    fn new() -> Self {
        Self {
            fail_every: u64::MAX,
            stall: None,
            stalled: AtomicBool::new(false),
            settled: AtomicU64::new(0),
            broken: AtomicBool::new(false),
            last_worker: Arc::default(),
            times: None,
        }
    }
}

impl Workload for Draw {
    type Worker = usize;
    type Input = (u64, u64);
    type Output = ();

    fn classes(&self) -> &'static [Class] {
        CLASSES
    }

    async fn worker(&self, id: usize) -> Result<usize, BoxError> {
        if id == 99 {
            Err("worker 99 cannot connect".into())
        } else {
            Ok(id)
        }
    }

    fn input(&self, index: u64, rng: &mut Rng) -> (u64, u64) {
        (index, rng.below(1_000))
    }

    fn due(&self, _worker: &mut usize, due: Time) {
        if let Some(times) = &self.times {
            times.lock().due.push(due);
        }
    }

    async fn op(&self, _worker: &mut usize, (index, _): &(u64, u64)) {
        let due = self.stall.is_some_and(|stall| *index >= stall);
        if due && !self.stalled.swap(true, Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    fn settle(&self, worker: &mut usize, (index, number): (u64, u64), (): ()) -> Outcome {
        if let Some(times) = &self.times {
            times.lock().settled.push(PreciseClock::new().now());
        }
        self.last_worker.store(*worker as u64, Ordering::Relaxed);
        self.settled.fetch_add(1, Ordering::Relaxed);
        if index % self.fail_every == self.fail_every - 1 {
            return Outcome::Error(2, format!("operation {index} failed").into());
        }
        Outcome::Class((number % 2) as u8)
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let settled = self.settled.load(Ordering::Relaxed);
        let held = settled == run.operations && !self.broken.load(Ordering::Relaxed);

        vec![Invariant {
            name: "settled once".to_owned(),
            held,
            detail: format!("{settled} settled"),
        }]
    }
}

fn config() -> Config {
    Config {
        pacing: Pacing::Closed,
        amount: Amount::Requests(100_000),
        warmup: None,
        concurrency: 2,
        seed: 1,
        sample_every: 1,
        digest: true,
        progress: Progress::Quiet,
        clock: PreciseClock::new(),
    }
}

fn open(rate: f64, late: Late) -> Pacing {
    Pacing::Open {
        plan: Plan {
            rate,
            arrivals: Arrivals::Constant,
            shape: Shape::Flat,
        },
        late,
    }
}

fn report(workload: Draw, config: &Config) -> Report {
    let run = run(workload, config).unwrap();
    Report::new("test", "0", CLASSES, config, &run, Machine::this())
}

fn counts(report: &Report) -> Vec<u64> {
    report.classes.iter().map(|class| class.count).collect()
}

#[test]
fn every_operation_is_counted_once_in_every_view() {
    let workload = Draw {
        fail_every: 10,
        ..Draw::new()
    };

    let config = Config {
        warmup: Some(Amount::Requests(1_000)),
        concurrency: 5,
        ..config()
    };

    let report = report(workload, &config);
    assert_eq!(report.summary.operations, 100_000);
    assert_eq!(counts(&report).iter().sum::<u64>(), 100_000);
    assert_eq!(counts(&report)[2], 10_000);

    assert_eq!(
        report
            .timeline
            .iter()
            .flat_map(|sample| &sample.counts)
            .sum::<u64>(),
        100_000
    );

    assert_eq!(report.series.operations.iter().sum::<u64>(), 100_000);
    assert_eq!(report.service.as_ref().unwrap().count, 100_000);
    assert!((report.summary.error_rate - 0.1).abs() < 1e-9);
    assert_eq!(report.classes[2].messages.len(), 3);
    assert!(report.invariants[0].held, "{:?}", report.invariants);
}

#[test]
fn the_seed_alone_decides_the_inputs() {
    let of = |seed, concurrency| {
        report(
            Draw::new(),
            &Config {
                seed,
                concurrency,
                ..config()
            },
        )
    };

    let one = of(1, 1);
    let eight = of(1, 8);
    let other = of(2, 8);
    assert_eq!(one.summary.input_digest, eight.summary.input_digest);
    assert_eq!(counts(&one), counts(&eight));
    assert_ne!(one.summary.input_digest, other.summary.input_digest);

    let warm = report(
        Draw::new(),
        &Config {
            warmup: Some(Amount::Requests(500)),
            ..config()
        },
    );
    assert_eq!(warm.summary.input_digest, one.summary.input_digest);
}

#[test]
fn some_are_timed_when_some_are_asked_for() {
    let report = report(
        Draw::new(),
        &Config {
            sample_every: 64,
            ..config()
        },
    );

    assert_eq!(report.summary.operations, 100_000);
    assert_eq!(report.service.unwrap().count, 100_000_u64.div_ceil(64));
}

#[test]
fn a_sample_sees_each_step_of_a_workload_that_repeats() {
    // The last operation of each ten fails, so a tenth of the 100 that are timed should be failures.
    for pacing in [Pacing::Closed, open(1e6, Late::Queue)] {
        let workload = Draw {
            fail_every: 10,
            ..Draw::new()
        };
        let config = Config {
            pacing,
            amount: Amount::Requests(1_000),
            sample_every: 10,
            ..config()
        };

        let failures = report(workload, &config).classes.remove(2);
        let timed = failures.service.map_or(0, |service| service.count);
        assert!((8..=12).contains(&timed), "{timed}");
    }

    let stage = bench::Stage::new(10);
    let mut timed_by_step = [0; 10];
    for call in 0..1_000 {
        timed_by_step[call % 10] += u32::from(stage.begin().is_some());
    }
    assert!(
        timed_by_step.iter().all(|timed| (8..=12).contains(timed)),
        "{timed_by_step:?}"
    );
}

/// A run of ten seconds at 1,000/s with a stall of one second. The operations that were due during the stall
/// wait between one second and zero, so the slowest 1 % of all operations wait at least 0.9 s.
///
/// A busy machine adds its own stalls, so the fixed bounds allow for the time that a thread waited for a CPU. The
/// report also has to agree with the waits that the workload saw, however busy the machine is.
#[test]
fn a_stall_shows_in_every_operation_that_it_held_up() {
    let times = Arc::<Mutex<Times>>::default();
    let workload = Draw {
        stall: Some(5_000),
        times: Some(Arc::clone(&times)),
        ..Draw::new()
    };

    let config = Config {
        pacing: open(1_000.0, Late::Queue),
        amount: Amount::Requests(10_000),
        concurrency: 1,
        digest: false,
        ..config()
    };

    let runner = thread::spawn(move || report(workload, &config));
    let cpu_wait = cpu_wait_during(&runner);
    let mut report = runner.join().unwrap();

    // The stall does not shift the schedule.
    let Times { due, settled } = &*times.lock();
    let length = due[9_999].since(due[0]);
    assert!(
        length.abs_diff(Duration::from_millis(9_999)) < Duration::from_micros(1),
        "{length:?}"
    );

    let mut waits: Vec<_> = settled
        .iter()
        .zip(due)
        .map(|(end, due)| end.since(*due))
        .collect();
    waits.sort_unstable();
    // The histogram has three significant digits.
    let observed_p99 = waits[9_900].mul_f64(1.002);
    let max_p99 = observed_p99.min(Duration::from_millis(945) + cpu_wait).as_nanos() as u64;
    let p99 = report.response.as_ref().unwrap().at(0.99).unwrap();
    assert!(
        (855_000_000..=max_p99).contains(&p99),
        "response p99 {p99} ns, at most {max_p99}"
    );

    let service = report.service.as_ref().unwrap().at(0.99).unwrap();
    assert!(service < 5_000_000, "service p99 {service} ns");
    assert_eq!(
        (report.summary.operations, report.summary.planned),
        (10_000, Some(10_000))
    );
    assert_eq!(report.judge(&[Threshold::rate_held(0.99)]), ExitStatus::Rate);

    let on_time = waits.partition_point(|wait| *wait <= Duration::from_millis(10)) as f64 / 10_000.0;
    assert_eq!(report.judge(&[Threshold::rate_held(on_time)]), ExitStatus::Ok);
    let was_busy = cpu_wait > Duration::from_secs(1);
    assert!(on_time >= 0.5 || was_busy, "{on_time} on time on an idle machine");
}

/// Sleeps and yields as the pacer does until `runner` ends. Returns how long it waited for a CPU in total.
fn cpu_wait_during(runner: &thread::JoinHandle<Report>) -> Duration {
    const TICK: Duration = Duration::from_millis(1);

    let clock = PreciseClock::new();
    let mut waited = Duration::ZERO;
    while !runner.is_finished() {
        let start = clock.now();
        thread::sleep(TICK);
        thread::yield_now();
        waited += clock.now().since(start).saturating_sub(2 * TICK);
    }
    waited
}

/// A closed loop times each operation separately, so a stall is a single slow operation.
#[test]
fn a_stall_in_a_closed_loop_is_one_slow_operation() {
    let workload = Draw {
        stall: Some(50_000),
        ..Draw::new()
    };

    let report = report(
        workload,
        &Config {
            concurrency: 1,
            digest: false,
            ..config()
        },
    );

    let service = report.service.as_ref().unwrap();
    assert!(service.max_ns >= 990_000_000, "{}", service.max_ns);

    assert!(
        service.at(0.9999).unwrap() < 500_000_000,
        "{}",
        service.at(0.9999).unwrap()
    );

    assert!(service.at(0.5).unwrap() < 100_000, "{}", service.at(0.5).unwrap());
}

#[test]
fn a_plan_that_cannot_be_kept_ends_in_time_and_says_so() {
    let amount = Amount::Duration(Duration::from_millis(300));
    let config = Config {
        pacing: open(900e6, Late::Queue),
        amount,
        digest: false,
        ..config()
    };

    let summary = report(Draw::new(), &config).summary;
    assert!(summary.elapsed_s < 10.0, "{} s", summary.elapsed_s);
    assert!(summary.planned.unwrap() >= 260_000_000, "{:?}", summary.planned);
    assert!(summary.operations < summary.planned.unwrap());
}

#[test]
fn late_operations_are_dropped_and_counted_when_asked() {
    let workload = Draw {
        stall: Some(500),
        ..Draw::new()
    };

    let config = Config {
        pacing: open(1_000.0, Late::Drop),
        amount: Amount::Requests(2_000),
        concurrency: 1,
        digest: false,
        ..config()
    };

    let summary = report(workload, &config).summary;
    assert_eq!(summary.operations + summary.dropped, 2_000);
    assert!(summary.dropped >= 900, "{} dropped", summary.dropped);
}

#[test]
fn an_open_loop_by_time_ends_in_time_and_accounts_for_its_plan() {
    for arrivals in [Arrivals::Constant, Arrivals::Poisson] {
        let plan = Plan {
            rate: 2_000.0,
            arrivals,
            shape: Shape::Flat,
        };

        let config = Config {
            pacing: Pacing::Open {
                plan,
                late: Late::Queue,
            },
            amount: Amount::Duration(Duration::from_millis(500)),
            concurrency: 4,
            ..config()
        };

        let summary = report(Draw::new(), &config).summary;
        // Operations that were due at the very end may not have started.
        let planned = summary.planned.unwrap();
        assert!((850..1_150).contains(&planned), "{planned}");

        assert!(
            (1..=planned).contains(&summary.operations),
            "{} of {planned}",
            summary.operations
        );

        assert!((0.4..5.0).contains(&summary.elapsed_s), "{}", summary.elapsed_s);
    }
}

#[test]
fn virtual_time_moves_the_workloads_clock_and_nothing_else() {
    let of = |concurrency| {
        let clock = ManualClock::new();
        let plan = Plan {
            rate: 1_000.0,
            arrivals: Arrivals::Poisson,
            shape: Shape::Flat,
        };

        let pacing = Pacing::Virtual {
            plan,
            clock: clock.clone(),
        };
        let amount = Amount::Duration(Duration::from_secs(60));

        let report = report(
            Draw::new(),
            &Config {
                pacing,
                amount,
                concurrency,
                ..config()
            },
        );

        (counts(&report), report.summary.input_digest, clock.now())
    };

    let (counts, _, end) = of(1);
    assert!((59_000..61_000).contains(&counts.iter().sum::<u64>()));
    assert!(end.as_nanos() > 59_900_000_000);
    assert_eq!(of(8), of(1));
}

#[test]
fn virtual_time_keeps_all_workers_after_a_warmup() {
    let plan = Plan {
        rate: 1_000.0,
        arrivals: Arrivals::Constant,
        shape: Shape::Flat,
    };
    let config = Config {
        pacing: Pacing::Virtual {
            plan,
            clock: ManualClock::new(),
        },
        warmup: Some(Amount::Requests(10)),
        amount: Amount::Requests(4),
        concurrency: 4,
        ..config()
    };

    let workload = Draw::new();
    let last_worker = Arc::clone(&workload.last_worker);
    run(workload, &config).unwrap();

    // The workers take turns, so the fourth operation is that of the fourth worker.
    assert_eq!(last_worker.load(Ordering::Relaxed), 3);
}

#[test]
fn a_broken_invariant_outweighs_every_threshold() {
    let workload = Draw {
        broken: AtomicBool::new(true),
        ..Draw::new()
    };
    let mut report = report(workload, &config());
    let thresholds = ["max<1ns".parse().unwrap()];
    assert_eq!(report.judge(&thresholds), ExitStatus::Invariant);
    report.invariants.clear();
    assert_eq!(report.judge(&thresholds), ExitStatus::Threshold);
    assert_eq!(report.judge(&["throughput>1".parse().unwrap()]), ExitStatus::Ok);
}

#[test]
fn a_worker_that_cannot_be_prepared_ends_the_run() {
    let error = run(
        Draw::new(),
        &Config {
            concurrency: 100,
            ..config()
        },
    )
    .unwrap_err();

    assert_eq!(error.to_string(), "worker 99 cannot connect");
}

#[test]
fn memory_does_not_grow_with_operations() {
    const ALONE: &str = "BENCH_TEST_RUNS_ALONE";

    // The peak is that of the whole process, so the test needs one without other tests.
    if env::var_os(ALONE).is_none() {
        let output = Command::new(env::current_exe().unwrap())
            .args(["--exact", "runner::memory_does_not_grow_with_operations"])
            .env(ALONE, "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(" 1 passed"), "{output:?}");
        return;
    }

    let peak = |requests| {
        let amount = Amount::Requests(requests);
        report(
            Draw::new(),
            &Config {
                amount,
                digest: false,
                ..config()
            },
        )
        .summary
        .peak_rss_bytes
        .unwrap()
    };

    let few = peak(20_000);
    let many = peak(2_000_000);
    assert!(many < few + (4 << 20), "{few} then {many} bytes");
}
