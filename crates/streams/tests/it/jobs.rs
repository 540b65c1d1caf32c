//! Jobs in memory, on a paused clock: their defaults, their schedules, and what they refuse.

use std::{
    collections::HashMap,
    future::pending,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use streams::{
    Backend, Backoff, Delivery, ErrorKind, HandlerResult, Options, Record, Stream,
    jobs::{Job, Jobs, Schedule, Worker},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const WEEK: Duration = Duration::from_hours(7 * 24);

/// A job that takes this many seconds.
#[derive(Serialize, Deserialize)]
struct Work(u32);

impl Job for Work {
    const KIND: &str = "work";
}

/// The time at which a handler has ended, and its delivery.
type Done = mpsc::Receiver<(Instant, Delivery)>;

async fn open() -> (Backend, Jobs) {
    let backend = Backend::open("memory:").await.unwrap();
    let jobs = Jobs::open(&backend, "shop").await.unwrap();
    (backend, jobs)
}

fn worker(jobs: &Jobs, options: Options) -> (Worker, Done) {
    let (sender, done) = mpsc::channel(1_000);
    let worker = jobs.worker().on_with(options, move |Work(seconds), delivery| {
        let sender = sender.clone();
        async move {
            sleep(seconds * SECOND).await;
            Ok(sender.send((Instant::now(), delivery)).await?)
        }
    });
    (worker, done)
}

/// The seconds after `start` at which the jobs so far have ended.
fn ends(done: &mut Done, start: Instant) -> Vec<u64> {
    std::iter::from_fn(|| done.try_recv().ok())
        .map(|(end, _)| (end - start).as_secs())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_week_passes_in_time() {
    let real_start = clock::Clock::now(&clock::WallClock);
    let (_, jobs) = open().await;
    let (worker, mut done) = worker(&jobs, Options::new());

    let start = Instant::now();
    jobs.push(&Work(1)).after(WEEK - SECOND).await.unwrap();
    let worker = worker.repeat(Schedule::every(HOUR), Work(0));
    worker.run_until(sleep(WEEK + SECOND / 1_000)).await.unwrap();

    let mut runs: Vec<_> = std::iter::from_fn(|| done.try_recv().ok()).collect();
    let delayed = runs.iter().position(|(_, run)| run.payload() == "1").unwrap();
    assert_eq!((runs.remove(delayed).0 - start).as_secs(), WEEK.as_secs());

    // The first run is at the next full hour, which may be at any moment.
    assert!((168..=169).contains(&runs.len()), "{}", runs.len());
    for [(_, run), (_, next)] in runs.array_windows() {
        assert_eq!(run.due().unwrap() + HOUR, next.due().unwrap());
    }
    assert!(clock::Clock::now(&clock::WallClock).since(real_start) < SECOND);
}

#[tokio::test(start_paused = true)]
async fn sixteen_jobs_run_at_once_for_up_to_five_minutes_unless_the_options_say_otherwise() {
    for (options, parallel, limit) in [
        (Options::new(), 16, 300),
        (Options::new().retry(Backoff::times(5)), 16, 300),
        // These are the defaults of a consumer.
        (Options::new().parallel(1), 1, 300),
        (Options::new().ack_timeout(30 * SECOND), 16, 30),
    ] {
        let (_, jobs) = open().await;
        let (worker, mut done) = worker(&jobs, options);
        let start = Instant::now();
        tokio::spawn(worker.run_until(pending::<()>()));

        for _ in 0..17 {
            jobs.push(&Work(limit - 1)).await.unwrap();
        }
        sleep(limit * SECOND).await;
        assert_eq!(ends(&mut done, start).len(), parallel);

        jobs.push(&Work(limit + 1)).await.unwrap();
        sleep(2 * HOUR).await;
        assert_eq!(ends(&mut done, start).len(), 17 - parallel);
    }
}

#[tokio::test(start_paused = true)]
async fn workers_share_the_jobs_and_take_over_at_once() {
    let (_, jobs) = open().await;
    let (first, mut first_done) = worker(&jobs, Options::new().parallel(7));
    let (second, mut second_done) = worker(&jobs, Options::new().parallel(7));
    let first = tokio::spawn(first.run_until(sleep(MINUTE)));
    sleep(SECOND).await;
    tokio::spawn(second.run_until(pending::<()>()));
    sleep(SECOND).await;

    let push_twelve = async || {
        for _ in 0..12 {
            jobs.push(&Work(2)).await.unwrap();
        }
        let start = Instant::now();
        sleep(5 * SECOND).await;
        start
    };
    let start = push_twelve().await;
    assert_eq!(
        [ends(&mut first_done, start), ends(&mut second_done, start)].concat(),
        [2; 12]
    );

    first.await.unwrap().unwrap();
    let start = push_twelve().await;
    assert_eq!(ends(&mut second_done, start).len(), 12);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_outlasts_the_drain_is_no_error_and_runs_again() {
    let (_, jobs) = open().await;
    jobs.push(&Work(3)).await.unwrap();
    jobs.push(&Work(100)).await.unwrap();

    let start = Instant::now();
    let (first, mut done) = worker(&jobs, Options::new());
    first.run_until(sleep(SECOND)).await.unwrap();
    assert_eq!((ends(&mut done, start), start.elapsed().as_secs()), (vec![3], 6));

    let (second, mut done) = worker(&jobs, Options::new());
    second.run_until(sleep(HOUR)).await.unwrap();
    assert_eq!(ends(&mut done, start), [106]);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_kind_waits_and_a_job_that_cannot_be_parsed_is_dead() {
    #[derive(Serialize, Deserialize)]
    struct Newer;
    impl Job for Newer {
        const KIND: &str = "newer";
    }

    let (backend, jobs) = open().await;
    jobs.push(&Newer).await.unwrap();
    let stream = streams::open(&backend, "shop.work").await.unwrap();
    stream.append_one(Record::new("no json")).await.unwrap();

    worker(&jobs, Options::new())
        .0
        .run_until(sleep(MINUTE))
        .await
        .unwrap();
    let (newer, work) = (
        jobs.counts::<Newer>().await.unwrap(),
        jobs.counts::<Work>().await.unwrap(),
    );
    assert_eq!([newer.waiting, newer.dead, work.waiting, work.dead], [1, 0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_closed_stream_ends_the_worker_with_an_error() {
    let (backend, jobs) = open().await;
    let running = tokio::spawn(worker(&jobs, Options::new()).0.run_until(pending::<()>()));
    sleep(SECOND).await;

    streams::open(&backend, "shop.work")
        .await
        .unwrap()
        .close()
        .await
        .unwrap();
    assert_eq!(running.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn copies_of_a_scheduled_job_can_be_skipped() {
    let (_, jobs) = open().await;
    for seconds in 1..=5 {
        jobs.push(&Work(60))
            .ordered_by("page-7")
            .after(seconds * SECOND)
            .await
            .unwrap();
    }

    let (worker, mut done) = worker(&jobs, Options::new().skip_copies());
    let start = Instant::now();
    worker.run_until(sleep(HOUR)).await.unwrap();
    assert_eq!(ends(&mut done, start), [61, 121]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_job_is_recognized_whatever_the_order_of_its_map() {
    #[derive(Serialize, Deserialize)]
    struct Report(HashMap<u32, u32>);
    impl Job for Report {
        const KIND: &str = "report";
    }

    let (_, jobs) = open().await;
    for size in [50, 50, 50, 51] {
        let report = Report((0..size).zip(0..).collect());
        let worker = jobs.worker().repeat(Schedule::every(1_000 * WEEK), report);
        worker.run_until(sleep(SECOND)).await.unwrap();
    }
    assert_eq!(jobs.counts::<Report>().await.unwrap().scheduled, 2);
}

#[tokio::test(start_paused = true)]
async fn only_a_job_that_is_a_minute_overdue_fails_the_health_check() {
    #[cfg(feature = "metrics-0_25")]
    let recorder = testkit::Recorder::start();
    let check_gauge = |seconds: f64| {
        #[cfg(feature = "metrics-0_25")]
        {
            let snapshot = recorder.take();
            let gauge = snapshot.find("patterns.streams.overdue_seconds", &["shop.work"]);
            assert_eq!(gauge.unwrap().number(), seconds);
        }
        let _ = seconds;
    };

    let (_, jobs) = open().await;
    jobs.health().await.unwrap();
    jobs.push(&Work(0)).after(WEEK).await.unwrap();
    jobs.push(&Work(0)).after(2 * WEEK).await.unwrap();
    sleep(WEEK - SECOND).await;
    jobs.health().await.unwrap();
    check_gauge(0.0);

    sleep(MINUTE).await;
    jobs.health().await.unwrap();
    check_gauge(59.0);

    sleep(SECOND).await;
    let error = jobs.health().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("shop.work has been due for 60 s"),
        "{error}"
    );

    worker(&jobs, Options::new())
        .0
        .run_until(sleep(HOUR))
        .await
        .unwrap();
    check_gauge(0.0);
    jobs.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn jobs_that_keep_failing_fail_the_health_check_but_a_long_job_or_a_shutdown_does_not() {
    let (_, jobs) = open().await;
    jobs.push(&Work(0)).await.unwrap();

    let failing = jobs.worker().on(async |_: Work, _| Err("down".into()));
    let check = async {
        sleep(MINUTE).await;
        assert_eq!(jobs.health().await.unwrap_err().kind(), ErrorKind::Unavailable);
    };
    failing.run_until(check).await.unwrap();
    jobs.health().await.unwrap();

    // The stop comes during the long job, which then uses up the drain.
    let (_, jobs) = open().await;
    jobs.push(&Work(240)).await.unwrap();
    let running = tokio::spawn(worker(&jobs, Options::new()).0.run_until(sleep(2 * MINUTE)));
    while !running.is_finished() {
        jobs.health().await.unwrap();
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn mistakes_are_refused_and_queue_nothing() {
    #[derive(Serialize, Deserialize)]
    struct Named<const N: usize>(f64);
    impl<const N: usize> Job for Named<N> {
        const KIND: &str = ["dead", "work.dead", "", "work", "undead"][N];
    }
    async fn ignore<const N: usize>(_: Named<N>, _: Delivery) -> HandlerResult {
        Ok(())
    }

    let (_, jobs) = open().await;
    let run = async |worker: Worker| worker.run_until(sleep(HOUR)).await;
    let longest = "k".repeat(1_024);

    for (number, refused) in (1..).zip([
        jobs.push(&Named::<0>(0.0)).await,
        jobs.push(&Named::<1>(0.0)).await,
        jobs.push(&Named::<2>(0.0)).await,
        jobs.push(&Named::<3>(f64::NAN)).await,
        jobs.push(&Work(0)).unique("ann").ordered_by("ann").await,
        jobs.push(&Work(0)).unique("").await,
        jobs.push(&Work(0)).ordered_by("").await,
        jobs.push(&Work(0)).unique(format!("{longest}k")).await,
        jobs.cancel::<Work>("").await.map(drop),
        jobs.counts::<Named<0>>().await.map(drop),
        run(jobs.worker().on(ignore::<0>)).await,
        run(worker(&jobs, Options::new()).0.on(ignore::<3>)).await,
        run(jobs.worker().repeat(Schedule::every(Duration::ZERO), Work(0))).await,
        run(jobs
            .worker()
            .repeat(Schedule::every(MINUTE), Named::<3>(f64::NAN)))
        .await,
    ]) {
        assert_eq!(
            refused.map_err(|error| error.kind()),
            Err(ErrorKind::Invalid),
            "call {number}"
        );
    }
    assert_eq!(jobs.counts::<Work>().await.unwrap(), Default::default());

    jobs.push(&Named::<4>(0.0))
        .unique(longest)
        .at(SystemTime::UNIX_EPOCH - HOUR)
        .await
        .unwrap();
    run(jobs.worker().repeat(Schedule::every(Duration::MAX), Work(0)))
        .await
        .unwrap();
    run(jobs.worker()).await.unwrap();
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn a_cron_schedule_runs_at_its_local_time() {
    let (_, jobs) = open().await;
    let (worker, mut done) = worker(&jobs, Options::new());
    let schedule = Schedule::cron("15 30 7 * * MON-FRI", "Asia/Kolkata").unwrap();
    worker
        .repeat(schedule, Work(0))
        .run_until(sleep(2 * WEEK))
        .await
        .unwrap();

    assert!(done.len() >= 9);
    while let Ok((_, run)) = done.try_recv() {
        let seconds = run
            .due()
            .unwrap()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        // The first day of 1970 was a Thursday.
        assert!(
            seconds % 86_400 == 2 * 3_600 + 15 && (seconds / 86_400 + 3) % 7 < 5,
            "{seconds}"
        );
    }
}

#[cfg(feature = "cron")]
#[test]
fn a_doubtful_cron_schedule_is_refused_with_its_cause() {
    for (expression, zone, cause) in [
        ("30 2 * *", "UTC", "five fields"),
        ("0 30 2 * * * 2030", "UTC", "five fields"),
        ("30 2 * * 1-5", "UTC", "as names"),
        ("30 2 * * MON,0", "UTC", "as names"),
        ("61 2 * * *", "UTC", "not a valid cron expression"),
        ("*/0 2 * * *", "UTC", "not a valid cron expression"),
        ("é é é é é", "UTC", "not a valid cron expression"),
        ("30 2 30 2 *", "UTC", "never comes"),
        ("30 2 * * *", "Europe/Berlim", "not a time zone"),
    ] {
        let error = Schedule::cron(expression, zone).unwrap_err();
        assert!(
            error.kind() == ErrorKind::Invalid && error.to_string().contains(cause),
            "{error}"
        );
    }

    for expression in ["30 2 * * FRI#2", "*/5 * * * * *", " 0 0 29 2 * "] {
        Schedule::cron(expression, "UTC").unwrap();
    }
}

/// A job need not be `Sync`.
#[test]
fn futures_can_be_sent_to_other_threads() {
    #[derive(Serialize, Deserialize)]
    struct Unshared(std::cell::Cell<u8>);
    impl Job for Unshared {
        const KIND: &str = "unshared";
    }
    fn check<T: Send + 'static>(_: impl FnOnce(Jobs) -> T) {}

    check(|jobs| async move {
        jobs.push(&Unshared(7.into())).unique("ann").after(WEEK).await?;
        jobs.cancel::<Unshared>("ann").await?;
        jobs.counts::<Unshared>().await?;
        jobs.health().await?;
        let worker = jobs.worker().on(async |_: Unshared, _| Ok(()));
        worker
            .repeat(Schedule::every(HOUR), Unshared(7.into()))
            .run_until(streams::shutdown_signal())
            .await
    });
}
