//! Repeated jobs, across outages and deployments.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::{Duration, SystemTime},
};

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use streams::{
    Delivery, ErrorKind, Options,
    jobs::{Job, Jobs, Schedule, State, Worker},
};
use tokio::time::Instant;

use super::{DAY, HOUR, MINUTE, SECOND, WEEK, Work, deliveries, open, worker};
use crate::link::pass;

/// The type of its content stands for a release.
#[derive(Serialize, Deserialize)]
struct Bill<T>(T);

impl<T: Serialize + DeserializeOwned + Send + 'static> Job for Bill<T> {
    const KIND: &str = "bill";
}

#[derive(Serialize, Deserialize)]
struct Old {
    day: u8,
}

#[derive(Serialize, Deserialize)]
struct New {
    day: u8,
    #[serde(default)]
    as_pdf: bool,
}

#[tokio::test(start_paused = true)]
async fn a_week_passes_in_time() {
    let real_start = clock::Clock::now(&clock::WallClock);
    let (_, jobs) = open().await;
    let (worker, mut done) = worker(&jobs, Options::new());

    let start = Instant::now();
    jobs.push(&Work(1)).after(WEEK - SECOND).await.unwrap();
    let worker = worker.repeat(Schedule::every(HOUR), Work(0));
    worker.run_until(pass(WEEK + SECOND / 1_000)).await.unwrap();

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
async fn runs_do_not_pile_up_while_their_job_fails() {
    let (_, jobs) = open().await;
    let repaired_at = Instant::now() + 6 * HOUR;
    let handler = move |_: Work, _| async move {
        if Instant::now() < repaired_at {
            Err("down".into())
        } else {
            Ok(())
        }
    };

    let worker = jobs.worker().on(handler).repeat(Schedule::every(MINUTE), Work(0));
    worker.run_until(pass(6 * HOUR + 10 * MINUTE)).await.unwrap();

    // The first retry after the repair can take five minutes.
    let runs = jobs.list::<Work>(State::Done, 1_000).await.unwrap().len();
    assert!((6..=13).contains(&runs), "{runs}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_job_skips_times_and_a_quick_one_does_not() {
    for (seconds, possible) in [(120, 180), (50, 360)] {
        let (_, jobs) = open().await;
        let (worker, done) = worker(&jobs, Options::new());
        let worker = worker.repeat(Schedule::every(MINUTE), Work(seconds));
        worker.run_until(pass(6 * HOUR)).await.unwrap();

        assert!((possible - 1..=possible).contains(&done.len()), "{}", done.len());
        assert!(jobs.counts::<Work>().await.unwrap().waiting <= 2);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_deployment_only_the_new_schedules_run() {
    type Release = fn(Worker) -> Worker;
    const DAILY: Schedule = Schedule::every(DAY);
    const WITH_FIELD: Bill<New> = Bill(New {
        day: 1,
        as_pdf: false,
    });
    let unchanged: Release = |worker| worker.repeat(DAILY, Bill(Old { day: 1 }));

    // The runs in the 25 hours after a release that comes at once, and after one that comes three days later.
    let releases: [(&str, Release, [usize; 2]); 6] = [
        ("unchanged", unchanged, [1, 2]),
        ("removed", |worker| worker, [0, 0]),
        ("new field", |worker| worker.repeat(DAILY, WITH_FIELD), [1, 1]),
        (
            "new value",
            |worker| worker.repeat(DAILY, Bill(Old { day: 2 })),
            [1, 1],
        ),
        (
            "rarer",
            |worker| worker.repeat(Schedule::every(9_000 * WEEK), Bill(Old { day: 1 })),
            [0, 0],
        ),
        (
            "second job",
            |worker| {
                worker
                    .repeat(DAILY, Bill(Old { day: 1 }))
                    .repeat(DAILY, Bill(Old { day: 2 }))
            },
            [2, 3],
        ),
    ];

    for (name, release, expected) in releases {
        for (gap, expected) in [Duration::ZERO, 3 * DAY].into_iter().zip(expected) {
            let (_, jobs) = open().await;
            let worker = || {
                jobs.worker()
                    .on_with(Options::new().keep(WEEK), async |_: Bill<New>, _| Ok(()))
            };
            let first_run = async {
                while done_bills(&jobs).await == 0 {
                    pass(10 * MINUTE).await;
                }
            };
            unchanged(worker()).run_until(first_run).await.unwrap();

            pass(gap).await;
            release(worker()).run_until(pass(DAY + HOUR)).await.unwrap();
            assert_eq!(done_bills(&jobs).await - 1, expected, "{name}, after {gap:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_schedule_runs_while_its_own_worker_lives_wherever_the_handler_is() {
    let (_, jobs) = open().await;
    let scheduler = jobs.worker().repeat(Schedule::every(HOUR), Work(0));
    let scheduler = tokio::spawn(scheduler.run_until(pass(10 * HOUR)));

    let (handler, mut done) = worker(&jobs, Options::new());
    handler.run_until(pass(DAY)).await.unwrap();
    scheduler.await.unwrap().unwrap();

    let times: BTreeSet<_> = deliveries(&mut done).iter().map(Delivery::due).collect();
    assert_eq!(times.len(), 10);
    assert_eq!(jobs.list::<Work>(State::Done, 100).await.unwrap().len(), 10);
}

#[tokio::test(start_paused = true)]
async fn processes_agree_on_a_repeated_map_and_refuse_a_hash_set() {
    /// The runs that three workers have in one period, if each has the job that `content` makes.
    async fn runs<T>(content: fn(usize) -> T) -> streams::Result<usize>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
    {
        let (_, jobs) = open().await;
        let run = |index| {
            let worker = jobs.worker().on(async |_: Bill<T>, _| Ok(()));
            worker
                .repeat(Schedule::every(DAY), Bill(content(index)))
                .run_until(pass(DAY))
        };
        try_join_all((0..3).map(run)).await?;
        Ok(done_bills(&jobs).await)
    }

    assert_eq!(
        runs(|_| (0..50).zip(0..).collect::<HashMap<u32, u32>>())
            .await
            .unwrap(),
        1
    );
    assert_eq!(runs(|_| BTreeSet::from_iter(0..6)).await.unwrap(), 1);
    assert_eq!(runs(|_| HashSet::from([7])).await.unwrap(), 1);
    // Lists in other orders are other jobs.
    assert_eq!(
        runs(|index| [index, (index + 1) % 3, (index + 2) % 3])
            .await
            .unwrap(),
        3
    );

    let error = runs(|_| (0..6).collect::<HashSet<u32>>()).await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Invalid && error.to_string().contains("BTreeSet"),
        "{error}"
    );
}

#[test]
fn the_next_time_is_the_first_multiple_of_the_period_after_the_given_one() {
    let (hourly, start) = (Schedule::every(HOUR), SystemTime::UNIX_EPOCH + 20_000 * DAY);
    assert_eq!(hourly.next_after(start - Duration::from_nanos(1)), Some(start));
    assert_eq!(hourly.next_after(start), Some(start + HOUR));
    assert_eq!(hourly.next_after(start + 59 * MINUTE), Some(start + HOUR));

    assert_eq!(hourly.next_after(start + 300 * 365 * DAY), None);
    assert_eq!(Schedule::every(Duration::MAX).next_after(start), None);
    assert_eq!(Schedule::every(Duration::ZERO).next_after(start), None);
}

async fn done_bills(jobs: &Jobs) -> usize {
    jobs.list::<Bill<()>>(State::Done, 100).await.unwrap().len()
}
