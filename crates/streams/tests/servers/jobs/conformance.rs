//! The conformance suite of timers, through the API of jobs.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::future::try_join_all;
use streams::{DeadLetters, HandlerError, Options, Stream, jobs::Schedule};
use testkit::Failed;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, timeout_at},
};

use super::{DEADLINE, HOUR, MILLI, Other, Run, Running, Runs, SECOND, Site, Task, now, until, until_time};

pub(super) async fn a_job_runs_when_it_is_due_and_no_sooner(site: Site) -> Result<(), Failed> {
    let before_first_use = now();
    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.other_process().await?));

    site.jobs.push(&Task(0)).await?;
    let plain = runs.next().await;
    assert_eq!((plain.delivery.due(), plain.delivery.key()), (None, None));

    // The clock in memory is set at its first use, and lags by as long as its thread was interrupted then.
    let start = now();
    let max_lag = match &*site.url {
        "memory:" => start.duration_since(before_first_use)?,
        _ => Duration::ZERO,
    };
    site.jobs.push(&Task(300)).after(300 * MILLI).await?;
    site.jobs.push(&Task(600)).at(start + 600 * MILLI).await?;
    site.jobs.push(&Task(0)).at(SystemTime::UNIX_EPOCH).await?;

    for _ in 0..3 {
        let run = runs.next().await;
        // The header has whole milliseconds.
        let earliest = start + Duration::from_millis(run.number) - max_lag - 2 * MILLI;
        let due = run.delivery.due().unwrap();
        assert!(
            earliest <= due && due <= run.started_at + MILLI,
            "{run:?}, pushed at {start:?}"
        );
    }
    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await
}

pub(super) async fn a_job_that_is_not_due_holds_up_nothing_and_raises_no_alert(
    site: Site,
) -> Result<(), Failed> {
    assert_eq!(site.counts().await, [0, 0, 0]);
    site.jobs.push(&Task(1)).ordered_by("ann").after(HOUR).await?;
    site.jobs
        .push(&Task(2))
        .ordered_by("ann")
        .after(Duration::MAX)
        .await?;
    site.jobs.push(&Task(3)).at(now() + 5_000_000 * HOUR).await?;
    site.jobs.push(&Task(4)).ordered_by("ann").await?;
    assert_eq!(site.counts().await, [3, 1, 0]);

    // Whatever reads the stream, such as a consumer or the gauge of its backlog, sees only the job that is due.
    assert_eq!(site.stream().await?.oldest_records(10).await?.records.len(), 1);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    assert_eq!(runs.next().await.number, 4);
    site.until_counts_are([3, 0, 0]).await;
    site.jobs.health().await?;
    worker.stop().await
}

pub(super) async fn a_unique_job_is_replaced_and_cancelled_until_it_is_queued(
    site: Site,
) -> Result<(), Failed> {
    let (jobs, other) = (&site.jobs, site.other_process().await?);
    jobs.push(&Task(1)).unique("sooner").after(HOUR).await?;
    other.push(&Task(2)).unique("sooner").await?;
    jobs.push(&Task(3)).unique("later").await?;
    other.push(&Task(4)).unique("later").after(HOUR).await?;
    jobs.push(&Task(5)).unique("cancelled").await?;
    jobs.push(&Other::<0>(String::new()))
        .unique("later")
        .after(HOUR)
        .await?;

    assert!(other.cancel::<Task>("cancelled").await?);
    assert!(!jobs.cancel::<Task>("cancelled").await?);
    assert!(jobs.cancel::<Other<0>>("later").await?);
    assert_eq!(site.counts().await, [1, 1, 0]);

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(jobs));
    let run = runs.next().await;
    assert_eq!(
        (run.number, &run.delivery.key().unwrap()[..]),
        (2, &b"sooner"[..])
    );
    assert!(!jobs.cancel::<Task>("sooner").await?);

    site.until_counts_are([1, 0, 0]).await;
    assert!(runs.drain().is_empty());
    worker.stop().await
}

pub(super) async fn jobs_with_the_same_unique_key_never_run_at_once(site: Site) -> Result<(), Failed> {
    let gate = Arc::new(Semaphore::new(0));
    let (started, mut starts) = mpsc::channel(10);
    let handler_gate = Arc::clone(&gate);
    let worker = Running::start(site.jobs.worker().on(move |Task(number), _| {
        let gate = Arc::clone(&handler_gate);
        started.try_send(number).unwrap();
        async move { Ok(gate.acquire().await.map(drop)?) }
    }));

    site.jobs.push(&Task(1)).unique("page-7").await?;
    assert_eq!(starts.recv().await, Some(1));
    site.jobs.push(&Task(2)).unique("page-7").await?;
    let stream = site.stream().await?;
    until("both are queued", async || {
        stream.waiting("workers").await.unwrap() == 2
    })
    .await;

    site.jobs.push(&Task(3)).unique("page-8").await?;
    assert_eq!(starts.recv().await, Some(3));
    assert!(starts.is_empty());

    gate.add_permits(1);
    assert_eq!(starts.recv().await, Some(2));
    worker.stop().await
}

pub(super) async fn ordered_jobs_run_in_the_order_in_which_they_are_due(site: Site) -> Result<(), Failed> {
    let push = |number| site.jobs.push(&Task(number)).ordered_by("ann");
    push(0).await?;

    // Jobs with the same time keep the order of their pushes.
    let time = now() + SECOND;
    push(10).at(time + 2 * SECOND).await?;
    for number in 1..10 {
        push(number).at(time).await?;
    }
    let were_in_time = now() < time + SECOND;

    // No worker has queued those that are due, and the next jobs must not overtake them.
    site.until_counts_are([0, 11, 0]).await;
    push(11).await?;
    push(12).await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let mut numbers = runs.numbers(13).await;
    // If the machine has stalled between the pushes, some were due only after the job 10.
    if !were_in_time {
        numbers.retain(|number| *number != 10);
        numbers.insert(10, 10);
    }
    assert_eq!(numbers, Vec::from_iter(0..13));
    worker.stop().await
}

pub(super) async fn each_timer_is_either_cancelled_or_appended_once(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let mut workers = Vec::new();
    for _ in 0..3 {
        workers.push(Running::start(runs.worker(&site.other_process().await?)));
    }

    // Each cancellation comes at about the time of its job's move.
    let race = async |user: u64| {
        let mut expected = Vec::new();
        for number in (0..20).map(|round| user * 20 + round) {
            let (key, due) = (format!("job-{number}"), now() + 20 * MILLI);
            site.jobs.push(&Task(number)).unique(&key).at(due).await?;
            until_time(due + Duration::from_millis(number % 7 * 15) - 20 * MILLI).await;
            if !site.jobs.cancel::<Task>(&key).await? {
                expected.push(number);
            }
        }
        Ok::<_, streams::Error>(expected)
    };
    workers.push(Running::start(runs.worker(&site.jobs)));
    let expected = try_join_all((0..16).map(race)).await?.concat();

    site.until_counts_are([0, 0, 0]).await;
    try_join_all(workers.into_iter().map(Running::stop)).await?;
    let mut numbers: Vec<_> = runs.drain().iter().map(|run| run.number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, expected);
    Ok(())
}

/// More than one move can take, by number and by size.
pub(super) async fn a_burst_is_moved_whole(site: Site) -> Result<(), Failed> {
    let large = Other::<0>("x".repeat(600_000));
    for _ in 0..9 {
        site.jobs.push(&large).ordered_by("large").after(MILLI).await?;
    }
    let pushes = (0..2_500).map(|number| site.jobs.push(&Task(number)).after(MILLI).into_future());
    try_join_all(pushes).await?;

    let mut runs = Runs::new();
    let worker = runs
        .worker(&site.jobs)
        .on(async |job: Other<0>, _| match job.0.len() {
            600_000 => Ok(()),
            _ => Err(HandlerError::permanent("damaged")),
        });
    let worker = Running::start(worker);
    site.until_counts_are([0, 0, 0]).await;
    until("the large jobs are done", async || {
        site.jobs.counts::<Other<0>>().await.unwrap() == Default::default()
    })
    .await;
    worker.stop().await?;

    let mut numbers: Vec<_> = runs.drain().iter().map(|run| run.number).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..2_500));
    Ok(())
}

pub(super) async fn a_schedule_fires_once_for_all_workers(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let mut workers = Vec::new();
    // The last process has an older schedule, whose times are among those of the others.
    for period in [100, 100, 200] {
        let worker = runs.worker(&site.other_process().await?);
        let schedule = Schedule::every(period * MILLI);
        workers.push(Running::start(
            worker.repeat(schedule.clone(), Task(1)).repeat(schedule, Task(2)),
        ));
    }

    // One job may run many times while the partition of the other changes its owner.
    let deadline = Instant::now() + DEADLINE;
    let mut first_runs = Vec::<Run>::new();
    for number in [1, 2] {
        while first_runs.iter().filter(|run| run.number == number).count() < 15 {
            first_runs.push(timeout_at(deadline, runs.next()).await?);
        }
    }
    try_join_all(workers.into_iter().map(Running::stop)).await?;

    // A record that is delivered again has the same id.
    let mut ids = BTreeMap::new();
    for run in first_runs.into_iter().chain(runs.drain()) {
        let millis = run
            .delivery
            .due()
            .unwrap()
            .duration_since(SystemTime::UNIX_EPOCH)?
            .as_millis();
        assert_eq!(millis % 100, 0);

        let first_id = *ids.entry((run.number, millis)).or_insert(run.delivery.id());
        assert_eq!(first_id, run.delivery.id(), "twice: {run:?}");
    }
    Ok(())
}

pub(super) async fn one_missed_run_is_made_up(site: Site) -> Result<(), Failed> {
    let period = 200 * MILLI;
    let mut runs = Runs::new();

    // This worker only queues the runs. If it stalls past a run, it may stop before it has stored the next one.
    let stream = site.stream().await?;
    until("a stopped worker has left its next run", async || {
        let first = Running::start(site.jobs.worker().repeat(Schedule::every(period), Task(1)));
        until("the schedule has begun", async || site.counts().await[0] == 1).await;
        first.stop().await.unwrap();
        site.counts().await.iter().sum::<u64>() > stream.waiting("workers").await.unwrap()
    })
    .await;

    let stopped_at = now();
    until_time(stopped_at + 5 * period).await;
    let queued = stream.waiting("workers").await? as usize;

    let restarted_at = now();
    let second = Running::start(runs.worker(&site.jobs).repeat(Schedule::every(period), Task(1)));
    let mut missed = Vec::new();
    while missed.last().is_none_or(|due| *due < restarted_at) {
        missed.push(runs.next().await.delivery.due().unwrap());
    }
    missed.pop();

    assert_eq!(missed.len(), queued + 1);
    assert!(missed[queued] <= stopped_at + period);
    second.stop().await
}

pub(super) async fn an_earlier_schedule_replaces_the_stored_run_and_a_later_one_does_not(
    site: Site,
) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let rarely = || Schedule::every(1_000_000 * HOUR);
    let old = Running::start(runs.worker(&site.jobs).repeat(rarely(), Task(1)));
    site.until_counts_are([1, 0, 0]).await;

    let new = Running::start(site.jobs.worker().repeat(Schedule::every(100 * MILLI), Task(1)));
    runs.numbers(2).await;
    new.stop().await?;
    old.stop().await?;

    // The stored run of the removed schedule still takes place, and then the remaining schedule goes on.
    let last = Running::start(runs.worker(&site.jobs).repeat(rarely(), Task(1)));
    until_time(now() + 200 * MILLI).await;
    site.until_counts_are([1, 0, 0]).await;
    last.stop().await
}

/// Two workers each own one half of the partitions.
pub(super) async fn jobs_without_a_key_are_spread(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let partitions = site.stream().await?.capability().partitions;

    for is_delayed in [false, true] {
        let push = |number| match site.jobs.push(&Task(number)) {
            push if is_delayed => push.after(MILLI).into_future(),
            push => push.into_future(),
        };
        try_join_all((0..12).map(push)).await?;

        let mut in_first_half = 0;
        for _ in 0..12 {
            in_first_half += u32::from(runs.next().await.delivery.id().partition < partitions / 2);
        }
        assert!(
            partitions == 1 || (5..=7).contains(&in_first_half),
            "{in_first_half} of 12"
        );
    }
    worker.stop().await
}

pub(super) async fn a_dead_job_is_counted_and_has_its_time(site: Site) -> Result<(), Failed> {
    let start = now() - MILLI;
    let reject = async |_: Task, _| Err(HandlerError::permanent("no such user"));
    let worker = Running::start(site.jobs.worker().on(reject));
    site.jobs.push(&Task(1)).after(MILLI).await?;
    site.until_counts_are([0, 0, 1]).await;
    worker.stop().await?;

    let stream = site.stream().await?;
    let dead = stream.dead_letters().await?;
    let letters = DeadLetters::new(&dead, &stream);
    let time = letters.list(1, |_| true).await?[0].time.unwrap();
    assert!(start <= time && time <= now());

    letters.redrive(|_| true).await?;
    assert_eq!(site.counts().await, [0, 1, 0]);
    Ok(())
}

/// With the default options, and pushes from a third process.
pub(super) async fn idle_workers_start_jobs_in_time(site: Site) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let mut workers = Vec::new();
    for _ in 0..2 {
        let worker = runs.worker_with(&site.other_process().await?, Options::new());
        workers.push(Running::start(worker.on(async |_: Other<0>, _| {
            tokio::time::sleep(2 * SECOND).await;
            Ok(())
        })));
    }
    // Servers take up to two heartbeats to divide the partitions, and no call tells when they have.
    let settling = if site.url.contains("://") {
        8 * SECOND
    } else {
        SECOND
    };
    until_time(now() + settling).await;

    // The jobs are far enough apart for the workers' polls to slow down in between.
    let mut lateness = Vec::new();
    for (number, delay) in (0..).zip([None, Some(1), Some(150), Some(450), Some(900)]) {
        let due = now() + delay.unwrap_or(0) * MILLI;
        let push = site.jobs.push(&Task(number));
        if delay.is_some() { push.at(due) } else { push }.await?;
        lateness.push(
            runs.next()
                .await
                .started_at
                .duration_since(due)
                .unwrap_or_default(),
        );
        until_time(now() + 800 * MILLI).await;
    }
    assert!(lateness.iter().all(|late| *late < SECOND), "{lateness:?}");

    let start = now();
    try_join_all((0..12).map(|_| site.jobs.push(&Other::<0>(String::new())).into_future())).await?;
    until("the slow jobs are done", async || {
        site.jobs.counts::<Other<0>>().await.unwrap().waiting == 0
    })
    .await;
    let elapsed = now().duration_since(start)?;
    assert!(elapsed < 4 * SECOND, "{elapsed:?}");

    try_join_all(workers.into_iter().map(Running::stop))
        .await
        .map(drop)
}
