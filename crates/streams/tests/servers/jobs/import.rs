//! The import of what release 0.2 has stored.

use std::time::{Duration, SystemTime};

use backends::{__private::postgres::tokio_postgres::types::Type, Backoff};
use streams::{
    ErrorKind, Options, Stream,
    jobs::{Schedule, State},
};
use testkit::{Backend as Storage, Failed, Log, Test, Trials, block_on, tests, with_postgres_user};

use self::old::{GROUP, Old, Timer, moved, queued_run, record, since_1970, take_one};
use super::{HOUR, MILLI, Running, Runs, SECOND, Site, Task, in_directory, now, until};

mod busy;
mod old;

/// The period of a schedule whose next time is in the year 2069.
const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

pub(super) fn trials() -> Trials {
    // One thread, because `Log` captures only its own.
    let everywhere = tests![|test, url| block_on(async {
            let site = Site::open(url).await?;
            test(Old::open(&site).await?, site).await
        })?;
        records_and_timers_keep_their_keys_and_order,
        a_job_keeps_its_attempts_and_the_time_of_its_retry,
        a_dead_letter_becomes_a_dead_job,
        no_new_job_starts_before_the_older_records_of_its_key,
        later_records_are_imported_and_deleted,
        a_queued_time_of_a_schedule_does_not_run_again,
        a_missed_run_is_made_up_once,
        the_timer_of_a_removed_schedule_never_runs,
        several_workers_import_each_job_once,
        busy::a_new_job_waits_for_the_whole_backlog_of_its_key,
    ]
    .on(Storage::Disk, in_directory())
    .on(Storage::Redis, Test::setup())
    .on(Storage::RedisCluster, Test::setup())
    .on_postgres("", Test::setup);

    let on_servers = tests![|test, url| block_on(async {
            let site = Site::open(url).await?;
            test(Old::open(&site).await?, site).await
        })?;
        new_workers_wait_until_the_old_ones_have_left,
        unique_and_cancel_delete_the_timer_while_old_workers_live,
        a_record_does_not_overtake_the_timers_that_were_imported_before_it,
        a_time_that_both_releases_queue_runs_once,
        busy::only_jobs_with_keys_wait_for_the_import,
        busy::no_job_waits_for_the_dead_letters,
    ]
    .on(Storage::Redis, Test::setup())
    .on(Storage::RedisCluster, Test::setup())
    .on_postgres("", Test::setup);

    let behind_proxy = tests![|test, url| block_on(async {
            let site = Site::open(url).await?;
            test(Old::open(&site).await?, site).await
        })?;
        busy::a_producer_that_never_pauses_holds_up_no_key,
    ]
    .on(Storage::Redis, Test::setup())
    .on_postgres("", Test::setup);

    let on_postgres =
        tests![|test, url| block_on(test(url))?; sql_still_adds_jobs].on_postgres("", Test::setup);
    let with_locks = tests![|test, url| block_on(test(&with_postgres_user(url)))?;
        busy::a_key_keeps_its_order_if_the_lease_ends_during_a_push,
    ];
    everywhere
        .and(on_servers)
        .and(behind_proxy)
        .and(on_postgres)
        .and(with_locks.on(Storage::Postgres, Test::setup()))
        .deadline(HOUR / 6)
        .into()
}

async fn records_and_timers_keep_their_keys_and_order(old: Old, site: Site) -> Result<(), Failed> {
    let (past, soon) = (whole_seconds(now() - HOUR), whole_seconds(now() + 2 * SECOND));
    old.append([
        record(1, "ann"),
        record(11, "bob"),
        moved(2, "ann", past),
        record(12, "bob"),
    ])
    .await?;
    let timers = vec![
        Timer::ordered(3, "ann", past + 2 * SECOND),
        Timer::ordered(4, "ann", past + 2 * SECOND),
        Timer::ordered(5, "ann", soon),
        Timer::ordered(14, "bob", past + SECOND),
        Timer::ordered(13, "bob", past + 3 * SECOND),
        Timer::ordered(20, "", soon + HOUR),
        Timer::unique(21, "eve", soon + 2 * HOUR),
    ];
    old.set_timers(timers).await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    let mut all = Vec::new();
    while all.len() < 9 {
        let run = runs.next().await;
        assert!(run.delivery.due() <= Some(run.started_at), "{run:?} was early");
        all.push((run.number, run.delivery.due(), run.delivery.attempt()));
    }

    let after = |seconds| Some(past + seconds * SECOND);
    all.sort_by_key(|(number, ..)| number / 10);
    let ann = [
        (1, None, 1),
        (2, after(0), 1),
        (3, after(2), 1),
        (4, after(2), 1),
        (5, Some(soon), 1),
    ];
    assert_eq!(all[..5], ann);
    assert_eq!(
        all[5..],
        [(11, None, 1), (12, None, 1), (14, after(1), 1), (13, after(3), 1)]
    );

    until("all timers are jobs", async || scheduled(&site).await.len() == 2).await;
    let expected = [
        (20, None, soon + HOUR),
        (21, Some("eve".to_owned()), soon + 2 * HOUR),
    ];
    assert_eq!(scheduled(&site).await, expected);
    assert!(site.jobs.cancel::<Task>("eve").await?);
    site.until_counts_are([1, 0, 0]).await;
    running.stop().await
}

async fn a_job_keeps_its_attempts_and_the_time_of_its_retry(old: Old, site: Site) -> Result<(), Failed> {
    old.append([record(1, "ann"), record(2, "ann")]).await?;
    let retry = Backoff::times(9).first(HOUR).max_delay(HOUR);
    let worker = old.join(Options::new().retry(retry)).await?;
    let failed_at = now();
    assert!(worker.fail(&take_one(&worker).await?, "no answer"));
    worker.close().await?;
    let retry_in = old.stream.waiting_records(GROUP, 1).await?.records[0]
        .retry_in
        .unwrap();

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    site.jobs.push(&Task(3)).ordered_by("ann").await?;
    site.jobs.push(&Task(4)).ordered_by("bob").await?;
    assert_eq!(runs.numbers(1).await, [4]);
    site.until_counts_are([0, 3, 0]).await;

    let waiting = site.jobs.list::<Task>(State::Waiting, 10).await?;
    let job = waiting.iter().find(|job| job.attempts > 0).unwrap();
    assert_eq!((job.attempts, job.payload.clone()), (1, Some(1.into())));
    let expected = failed_at + retry_in - SECOND..now() + retry_in + SECOND;
    assert!(
        expected.contains(&job.due_at),
        "{job:?} is not due in {expected:?}"
    );

    assert!(site.jobs.job::<Task>(job.id).retry().await?);
    for expected in [(1, 2), (2, 1), (3, 1)] {
        let run = runs.next().await;
        assert_eq!((run.number, run.delivery.attempt()), expected);
    }
    running.stop().await
}

async fn a_dead_letter_becomes_a_dead_job(old: Old, site: Site) -> Result<(), Failed> {
    old.reject(record(1, "ann")).await?;
    let died_by = now();

    // The counts include all that is not imported yet, apart from the timers of schedules.
    old.append([record(2, "ann")]).await?;
    let timers = vec![
        Timer::ordered(3, "ann", now() - SECOND),
        Timer::ordered(4, "", now() + HOUR),
        Timer::next_run(8, now() - HOUR),
        Timer::next_run(9, now() + HOUR),
    ];
    old.set_timers(timers).await?;
    assert_eq!(site.counts().await, [1, 2, 1]);

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    assert_eq!(runs.numbers(2).await, [2, 3]);
    let dead = async || site.jobs.list::<Task>(State::Dead, 10).await.unwrap();
    until("the letter is a job", async || !dead().await.is_empty()).await;
    site.until_counts_are([1, 0, 1]).await;

    let job = dead().await.remove(0);
    assert_eq!((job.attempts, job.key.as_deref()), (1, Some("ann")));
    assert_eq!(job.error.as_deref(), Some("no such user"));
    assert!(job.ended_at.is_some_and(|time| time <= died_by), "{job:?}");

    assert!(site.jobs.job::<Task>(job.id).retry().await?);
    assert_eq!(runs.numbers(1).await, [1]);
    site.until_counts_are([1, 0, 0]).await;
    running.stop().await
}

async fn no_new_job_starts_before_the_older_records_of_its_key(old: Old, site: Site) -> Result<(), Failed> {
    // They take several batches.
    old.append((100..1_600).map(|number| record(number, ""))).await?;
    old.append([record(1, "ann")]).await?;
    site.jobs.push(&Task(2)).ordered_by("ann").priority(1).await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    let mut numbers = runs.numbers(1_502).await;
    numbers.retain(|number| *number < 100);
    assert_eq!(numbers, [1, 2]);

    // The same holds for a record that an old producer adds beside an idle worker.
    for number in [3, 5, 7] {
        old.append([record(number, "ann")]).await?;
        site.jobs.push(&Task(number + 1)).ordered_by("ann").await?;
        assert_eq!(runs.numbers(2).await, [number, number + 1]);
    }
    running.stop().await
}

async fn later_records_are_imported_and_deleted(old: Old, site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    site.jobs.push(&Task(0)).await?;
    assert_eq!(runs.numbers(1).await, [0]);

    for numbers in [1..11, 11..21] {
        old.append(numbers.clone().map(|number| record(number, "ann")))
            .await?;
        assert_eq!(runs.numbers(10).await, Vec::from_iter(numbers));
    }

    // PostgreSQL keeps the last record of a partition.
    let kept = async || old.stream.oldest_records(100).await.unwrap().records.len();
    until("the records are deleted", async || kept().await <= 1).await;
    site.until_counts_are([0, 0, 0]).await;
    running.stop().await
}

async fn a_queued_time_of_a_schedule_does_not_run_again(old: Old, site: Site) -> Result<(), Failed> {
    let (period, last) = recent_period();
    old.append([queued_run(9, last)]).await?;
    old.set_timers(vec![Timer::next_run(9, last + period)]).await?;

    assert_eq!(times_of_runs(&site, period).await?, [last]);
    assert_eq!(times_of_runs(&site, period).await?, [SystemTime::UNIX_EPOCH; 0]);
    Ok(())
}

async fn a_missed_run_is_made_up_once(old: Old, site: Site) -> Result<(), Failed> {
    let (period, last) = recent_period();
    let missed = last - 3 * period;
    old.set_timers(vec![Timer::next_run(9, missed)]).await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs).repeat(Schedule::every(period), Task(9)));
    assert_eq!(runs.next().await.delivery.due(), Some(missed));
    site.until_counts_are([0, 0, 0]).await;
    running.stop().await?;

    assert_eq!(runs.drain().len(), 0);
    assert_eq!(times_of_runs(&site, period).await?, [SystemTime::UNIX_EPOCH; 0]);
    Ok(())
}

async fn the_timer_of_a_removed_schedule_never_runs(old: Old, site: Site) -> Result<(), Failed> {
    let timers = vec![
        Timer::next_run(8, now() - HOUR),
        Timer::next_run(7, now() - MILLI),
    ];
    old.set_timers(timers).await?;

    assert_eq!(times_of_runs(&site, CENTURY).await?, [SystemTime::UNIX_EPOCH; 0]);
    Ok(())
}

async fn several_workers_import_each_job_once(old: Old, site: Site) -> Result<(), Failed> {
    let key = |number| format!("key-{}", number % 500);
    old.append((0..1_200).map(|number| record(number, &key(number))))
        .await?;
    let due = now() - SECOND;
    let timers = (1_200..2_400).map(|number| Timer::ordered(number, &key(number), due));
    old.set_timers(timers.collect()).await?;

    let (mut runs, mut workers) = (Runs::new(), Vec::new());
    for _ in 0..3 {
        // On a very busy machine, a lease could end behind the large batches, and its job would run again.
        let options = Options::new().lease(HOUR);
        workers.push(runs.worker_with(&site.other_process().await?, options));
    }
    let workers: Vec<_> = workers.into_iter().map(Running::start).collect();

    let mut numbers = runs.numbers(2_400).await;
    site.until_counts_are([0, 0, 0]).await;
    for worker in workers {
        worker.stop().await?;
    }

    // The sort is stable, so it keeps the order of each key.
    let mut expected = Vec::from_iter(0..2_400);
    expected.sort_by_key(|number| number % 500);
    numbers.sort_by_key(|number| number % 500);
    assert!(numbers == expected, "{numbers:?}");
    assert_eq!(runs.drain().len(), 0);
    Ok(())
}

async fn new_workers_wait_until_the_old_ones_have_left(old: Old, site: Site) -> Result<(), Failed> {
    let log = Log::start();
    let old_worker = old.join(Options::new()).await?;
    old.append([record(1, "ann"), record(2, "ann")]).await?;
    let first = take_one(&old_worker).await?;

    site.jobs.push(&Task(3)).ordered_by("ann").await?;
    site.jobs.push(&Task(10)).await?;
    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));

    until("the check fails", async || site.jobs.health().await.is_err()).await;
    let error = site.jobs.health().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("workers of release 0.2"), "{error}");

    assert!(old_worker.ack(&first));
    old_worker.flush().await?;
    assert_eq!(site.counts().await, [0, 3, 0]);
    assert_eq!(runs.drain().len(), 0);
    assert_eq!(log.levels("has taken over"), [""; 0]);
    old_worker.close().await?;

    let mut numbers = runs.numbers(3).await;
    numbers.sort_by_key(|number| number / 10);
    assert_eq!(numbers, [2, 3, 10]);
    site.jobs.health().await?;
    assert_eq!(
        log.levels("a worker waits, because workers of release 0.2"),
        ["WARN"]
    );
    assert_eq!(log.levels("has taken over"), ["INFO"]);
    running.stop().await
}

async fn unique_and_cancel_delete_the_timer_while_old_workers_live(
    old: Old,
    site: Site,
) -> Result<(), Failed> {
    let old_worker = old.join(Options::new()).await?;
    let due = whole_seconds(now() + HOUR);
    let timers = vec![
        Timer::unique(1, "replaced", due),
        Timer::unique(2, "cancelled", due),
        Timer::unique(3, "kept", due),
        Timer::ordered(4, "ordered", due + SECOND),
    ];
    old.set_timers(timers).await?;

    site.jobs.push(&Task(5)).unique("replaced").at(due + HOUR).await?;
    assert!(site.jobs.cancel::<Task>("cancelled").await?);
    assert!(!site.jobs.cancel::<Task>("cancelled").await?);
    assert!(!site.jobs.cancel::<Task>("ordered").await?);
    assert_eq!(old.count_timers().await?, 2);
    assert_eq!(site.counts().await, [3, 0, 0]);
    old_worker.close().await?;

    let runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    until("all timers are jobs", async || scheduled(&site).await.len() == 3).await;
    let numbers: Vec<_> = scheduled(&site)
        .await
        .iter()
        .map(|(number, ..)| *number)
        .collect();
    assert_eq!(numbers, [3, 4, 5]);
    running.stop().await
}

/// An old producer appends an ordered job as soon as it finds no overdue timer.
async fn a_record_does_not_overtake_the_timers_that_were_imported_before_it(
    old: Old,
    site: Site,
) -> Result<(), Failed> {
    // The other jobs keep the worker from admitting that of the timer at once.
    let due = now() - SECOND;
    let others = (100..3_100).map(|number| Timer::ordered(number, &number.to_string(), due - SECOND));
    old.set_timers(others.chain([Timer::ordered(1, "ann", due)]).collect())
        .await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    until("the timers are gone", async || {
        old.count_timers().await.unwrap() == 0
    })
    .await;
    old.append([record(2, "ann")]).await?;

    let mut numbers = runs.numbers(3_002).await;
    numbers.retain(|number| *number < 100);
    assert_eq!(numbers, [1, 2]);
    running.stop().await
}

/// An old process that only repeats is in no group, so new workers do not wait for it.
async fn a_time_that_both_releases_queue_runs_once(old: Old, site: Site) -> Result<(), Failed> {
    let (period, last) = recent_period();
    old.set_timers(vec![Timer::next_run(9, last)]).await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs).repeat(Schedule::every(period), Task(9)));
    assert_eq!(runs.next().await.delivery.due(), Some(last));

    old.append([queued_run(9, last)]).await?;
    site.until_counts_are([0, 0, 0]).await;
    running.stop().await?;
    assert_eq!(runs.drain().len(), 0);
    Ok(())
}

async fn sql_still_adds_jobs(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    site.jobs.push(&Task(0)).await?;
    assert_eq!(runs.numbers(1).await, [0]);

    let backends::Storage::Postgres(postgres) = &site.backend.storages()[0] else {
        panic!("{url} is not PostgreSQL");
    };
    let name = format!("{}.task", site.name);
    for number in 1..=3 {
        let sql = format!("SELECT patterns.stream_append1($1, 'ann', '{number}')");
        postgres.query("push", &sql, &[(&name, Type::TEXT)]).await?;
    }

    assert_eq!(runs.numbers(3).await, [1, 2, 3]);
    site.until_counts_are([0, 0, 0]).await;
    running.stop().await
}

/// Runs a worker that repeats `Task(9)`, until it has queued the runs that are due. Returns the times of all runs.
async fn times_of_runs(site: &Site, period: Duration) -> Result<Vec<SystemTime>, Failed> {
    // The schedules of a worker start together, and the earliest time is queued first.
    let mut runs = Runs::new();
    let worker = runs.worker(&site.jobs).repeat(Schedule::every(period), Task(9));
    let marker = since_1970(now()).as_micros().try_into()?;
    let running = Running::start(worker.repeat(Schedule::every(200 * MILLI), Task(marker)));

    let mut all = vec![runs.next().await];
    while all.iter().filter(|run| run.number == marker).count() < 2 {
        all.push(runs.next().await);
    }
    site.until_counts_are([0, 0, 0]).await;
    running.stop().await?;

    all.extend(runs.drain());
    all.retain(|run| run.number < 10);
    Ok(all.iter().map(|run| run.delivery.due().unwrap()).collect())
}

/// Returns a period whose latest time was about an hour ago, and that time. The next one is weeks away.
fn recent_period() -> (Duration, SystemTime) {
    let period = Duration::from_secs(since_1970(now() - HOUR).as_secs() / 1_000);
    (period, SystemTime::UNIX_EPOCH + 1_000 * period)
}

/// The number, the key and the due time of each scheduled job.
async fn scheduled(site: &Site) -> Vec<(u64, Option<String>, SystemTime)> {
    let jobs = site.jobs.list::<Task>(State::Scheduled, 100).await.unwrap();
    jobs.into_iter()
        .map(|job| (job.payload.unwrap().as_u64().unwrap(), job.key, job.due_at))
        .collect()
}

fn whole_seconds(time: SystemTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(since_1970(time).as_secs())
}
