//! Workers that live, but are cut off from their server, or whose handler blocks.

use std::{
    future::pending,
    net::SocketAddr,
    sync::{
        Arc, Barrier,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use streams::{
    Backend, Backoff, Delivery, Options,
    jobs::{JobId, Jobs, State},
};
use testkit::{Direction, Failed, FaultProxy, block_on};
use tokio::{
    sync::{oneshot, watch},
    task::{block_in_place, spawn_blocking},
    time::timeout,
};

use crate::jobs::{DEADLINE, HOUR, MILLI, Running, Runs, SECOND, Site, Task, now, until, until_time};

const LEASE: Duration = Duration::from_secs(3);
/// A job by whose JSON the proxy recognizes the reply that has it.
const MARKED: Task = Task(7_654_321_987_654_321);
const MARK: &str = "7654321987654321";

/// Notes the number of a job when its handler is dropped.
struct Stopped(u64, Arc<Mutex<Vec<u64>>>);

impl Drop for Stopped {
    fn drop(&mut self) {
        self.1.lock().push(self.0);
    }
}

/// The worker has only the last tenth of its lease for this.
pub(super) async fn a_worker_that_is_cut_off_stops_its_jobs_with_keys_in_time(
    site: &Site,
    server: SocketAddr,
) -> Result<(), Failed> {
    let (proxy, far) = site.behind_proxy(server).await?;
    site.jobs.push(&Task(1)).ordered_by("ann").await?;
    site.jobs.push(&Task(2)).unique("bob").await?;
    site.jobs.push(&Task(3)).await?;

    let (starts, mut started) = watch::channel(0);
    let stopped = Arc::<Mutex<Vec<u64>>>::default();
    let noted = Arc::clone(&stopped);
    let hang = move |Task(number), _| {
        let guard = Stopped(number, Arc::clone(&noted));
        starts.send_modify(|count| *count += 1);
        async move {
            let _guard = guard;
            pending().await
        }
    };
    let options = Options::new().lease(2 * LEASE).drain(MILLI);
    let cut_off = Running::start(far.worker().on_with(options, hang));
    started.wait_for(|count| *count == 3).await?;
    proxy.black_hole();

    // Each job of the successor tells whether its first handler had stopped by then.
    let (takeovers, mut taken_over) = watch::channel(Vec::new());
    let take_over = move |Task(number), _| {
        takeovers.send_modify(|all| all.push((number, stopped.lock().contains(&number))));
        async { Ok(()) }
    };
    let successor = Running::start(site.jobs.worker().on(take_over));
    let mut takeovers = taken_over.wait_for(|all| all.len() == 3).await?.clone();
    takeovers.sort_unstable();
    assert_eq!(takeovers, [(1, true), (2, true), (3, false)]);

    // What the first worker reports on its return changes nothing.
    site.until_counts_are([0, 0, 0]).await;
    proxy.heal();
    cut_off.stop().await?;
    assert_eq!(site.counts().await, [0, 0, 0]);
    successor.stop().await
}

pub(super) async fn a_plain_job_outlasts_an_outage(site: &Site, server: SocketAddr) -> Result<(), Failed> {
    check_outage(
        site,
        server,
        site.jobs.push(&Task(0)).await?,
        LEASE,
        LEASE * 3 / 2,
    )
    .await
}

pub(super) async fn a_unique_job_outlasts_an_outage_within_its_lease(
    site: &Site,
    server: SocketAddr,
) -> Result<(), Failed> {
    // At least one renewal fails.
    let id = site.jobs.push(&Task(0)).unique("ann").await?;
    check_outage(site, server, id, 60 * SECOND, 3 * SECOND).await
}

pub(super) async fn a_handler_that_blocks_the_only_thread_keeps_its_lease(
    site: &Site,
    _: SocketAddr,
) -> Result<(), Failed> {
    let id = site.jobs.push(&Task(0)).unique("ann").await?;

    let barrier = Arc::new(Barrier::new(2));
    let (blocker, url, name) = (Arc::clone(&barrier), site.url.clone(), site.name.clone());
    let block = move |_: Task, delivery: Delivery| {
        let barrier = Arc::clone(&blocker);
        async move {
            barrier.wait();
            barrier.wait();
            Ok(delivery.set_output(&delivery.is_cancelled())?)
        }
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let work = async move {
        let jobs = Jobs::open(&Backend::open(&url).await?.unchecked(), &name).await?;
        jobs.worker()
            .on_with(Options::new().lease(LEASE), block)
            .run_until(stopped)
            .await
    };
    let worker = spawn_blocking(|| block_on(work));
    block_in_place(|| barrier.wait());

    let mut taken_over = Runs::new();
    let rival = Running::start(taken_over.worker(&site.jobs));
    until_time(now() + 2 * LEASE).await;
    block_in_place(|| barrier.wait());
    site.until_counts_are([0, 0, 0]).await;

    let status = site.jobs.job::<Task>(id).status().await?.unwrap();
    assert_eq!(
        (status.state, status.attempts, status.output),
        (State::Done, 1, Some(false.into()))
    );
    assert_eq!(taken_over.drain().len(), 0);
    drop(stop);
    worker.await??;
    rival.stop().await
}

pub(super) async fn a_handler_that_blocks_past_its_time_limit_loses_its_job(
    site: &Site,
    _: SocketAddr,
) -> Result<(), Failed> {
    let pushed_at = now();
    let id = site.jobs.push(&Task(0)).await?;

    let release = Arc::new(Barrier::new(2));
    let released = Arc::clone(&release);
    let (cancellations, mut cancelled_at) = watch::channel(None);
    let block = move |_: Task, delivery: Delivery| {
        while !delivery.is_cancelled() {
            thread::park_timeout(10 * MILLI);
        }
        cancellations.send_replace(Some(now()));
        released.wait();
        async { Err("too late".into()) }
    };
    let options = Options::new().lease(LEASE).ack_timeout(SECOND);
    let blocked = Running::start(site.jobs.worker().on_with(options, block));

    let cancelled_at = timeout(DEADLINE, cancelled_at.wait_for(Option::is_some))
        .await??
        .unwrap();
    assert!(cancelled_at >= pushed_at + SECOND);

    // The first handler still blocks.
    let mut runs = Runs::new();
    let successor = Running::start(runs.worker(&site.other_process().await?));
    assert_eq!(runs.next().await.delivery.attempt(), 2);
    site.until_counts_are([0, 0, 0]).await;

    // What it reports in the end changes nothing.
    block_in_place(|| release.wait());
    blocked.stop().await?;
    let status = site.jobs.job::<Task>(id).status().await?.unwrap();
    assert_eq!(
        (status.state, status.attempts, status.error),
        (State::Done, 2, None)
    );
    successor.stop().await
}

pub(super) async fn a_blocking_handler_that_gives_up_is_not_done(
    site: &Site,
    _: SocketAddr,
) -> Result<(), Failed> {
    let (gives_up, finishes) = (site.jobs.push(&Task(0)).await?, site.jobs.push(&Task(1)).await?);

    let block = move |Task(number), delivery: Delivery| {
        let finished_at = now() + 2 * SECOND;
        while if number == 0 {
            !delivery.is_cancelled()
        } else {
            now() < finished_at
        } {
            thread::park_timeout(10 * MILLI);
        }
        async { Ok(()) }
    };
    let options = Options::new()
        .parallel(1)
        .ack_timeout(SECOND)
        .retry(Backoff::ONCE);
    let worker = Running::start(site.jobs.worker().on_with(options, block));

    // Work that is late, but complete, still counts.
    let state = async |id| site.jobs.job::<Task>(id).status().await.unwrap().unwrap().state;
    until("the second job is done", async || {
        state(finishes).await == State::Done
    })
    .await;
    assert_eq!(state(gives_up).await, State::Dead);
    worker.stop().await
}

pub(super) async fn a_poll_that_arrives_after_the_lease_does_not_free_the_workers_own_job(
    site: &Site,
    server: SocketAddr,
) -> Result<(), Failed> {
    check_late_request(site, server, false).await
}

pub(super) async fn a_report_that_arrives_after_the_lease_does_not_free_the_workers_other_job(
    site: &Site,
    server: SocketAddr,
) -> Result<(), Failed> {
    check_late_request(site, server, true).await
}

pub(super) async fn the_jobs_of_a_lost_reply_come_back_unused(
    site: &Site,
    server: SocketAddr,
) -> Result<(), Failed> {
    let (proxy, far) = site.behind_proxy(server).await?;
    let (release, released) = watch::channel(false);
    let (starts, mut started) = watch::channel(Vec::new());
    let wait = move |_: Task, delivery: Delivery| {
        starts.send_modify(|attempts| attempts.push(delivery.attempt()));
        let mut released = released.clone();
        async move { Ok(released.wait_for(|is_released| *is_released).await.map(drop)?) }
    };
    // No lease ends during the test.
    let options = Options::new().lease(HOUR).retry(Backoff::ONCE);
    let worker = Running::start(far.worker().on_with(options, wait));

    // The job of an earlier reply has to stay where it is.
    let mut ids = vec![site.jobs.push(&Task(0)).await?];
    started.wait_for(|attempts| attempts.len() == 1).await?;

    ids.extend(lose_reply(site, &proxy).await?);
    assert_eq!(*started.borrow(), [1]);
    proxy.heal();
    timeout(DEADLINE, started.wait_for(|attempts| attempts.len() >= ids.len())).await??;

    for id in &ids {
        let status = site.jobs.job::<Task>(*id).status().await?.unwrap();
        assert_eq!(
            (status.state, status.attempts, status.error),
            (State::Running, 1, None)
        );
    }
    release.send(true)?;
    site.until_counts_are([0, 0, 0]).await;
    assert_eq!(*started.borrow(), [1; 4]);
    worker.stop().await
}

pub(super) async fn a_lost_reply_does_not_hold_up_a_shutdown_in_an_outage(
    site: &Site,
    server: SocketAddr,
) -> Result<(), Failed> {
    let (proxy, far) = site.behind_proxy(server).await?;
    let worker = Running::start(Runs::new().worker_with(&far, Options::new().drain(HOUR)));

    lose_reply(site, &proxy).await?;
    proxy.refuse();
    proxy.cut();
    until_time(now() + SECOND).await;
    timeout(DEADLINE, worker.stop()).await?
}

pub(super) async fn a_delayed_job_does_not_wait_for_the_next_poll(
    site: &Site,
    _: SocketAddr,
) -> Result<(), Failed> {
    let mut runs = Runs::new();
    let options = Options::new().idle_poll_interval(HOUR);
    let worker = Running::start(runs.worker_with(&site.other_process().await?, options));

    // Once it has reported this job, the worker has no reason of its own for another request.
    site.jobs.push(&Task(0)).await?;
    runs.next().await;
    site.until_counts_are([0, 0, 0]).await;

    // The delay is longer than every default interval.
    let due = now() + 3 * SECOND;
    site.jobs.push(&Task(1)).after(3 * SECOND).await?;
    let run = runs.next().await;
    assert!(run.number == 1 && run.started_at >= due, "{run:?}");
    worker.stop().await
}

/// Pushes three jobs, and waits until the worker behind the proxy has claimed them, and the reply is lost.
async fn lose_reply(site: &Site, proxy: &FaultProxy) -> Result<Vec<JobId>, Failed> {
    proxy.drop_from(Direction::ToClient, MARK);
    let ids = site.jobs.push_all(&[MARKED; 3]).await?;

    until("the reply is lost", async || {
        let status = site.jobs.job::<Task>(ids[0]).status().await.unwrap().unwrap();
        status.state == State::Running && proxy.traffic().dropped > 0
    })
    .await;
    Ok(ids)
}

/// Checks that the job runs once, although its worker, which is the only one, has no server for a while.
async fn check_outage(
    site: &Site,
    server: SocketAddr,
    id: JobId,
    lease: Duration,
    outage: Duration,
) -> Result<(), Failed> {
    let (proxy, far) = site.behind_proxy(server).await?;
    let starts = Arc::new(AtomicUsize::new(0));
    let (release, released) = watch::channel(());
    let (deliveries, mut delivered) = watch::channel(None);

    let counted = Arc::clone(&starts);
    let wait = move |_: Task, delivery: Delivery| {
        counted.fetch_add(1, Ordering::Relaxed);
        deliveries.send_replace(Some(delivery));
        let mut released = released.clone();
        async move { Ok(released.changed().await?) }
    };
    let worker = Running::start(far.worker().on_with(Options::new().lease(lease), wait));
    let delivery = delivered.wait_for(Option::is_some).await?.clone().unwrap();

    proxy.refuse();
    proxy.cut();
    delivery.set_output("survived")?;
    until_time(now() + outage).await;
    proxy.heal();

    let status = async || site.jobs.job::<Task>(id).status().await.unwrap().unwrap();
    until("the worker is back", async || {
        status().await.output.is_some() || delivery.is_cancelled()
    })
    .await;
    release.send(())?;
    site.until_counts_are([0, 0, 0]).await;

    assert!(!delivery.is_cancelled());
    assert_eq!((starts.load(Ordering::Relaxed), status().await.attempts), (1, 1));
    worker.stop().await
}

/// Checks that a job runs once, although the network holds up a request of its worker until the lease has ended. That is a
/// poll, or the report of another job, which renews no lease.
async fn check_late_request(site: &Site, server: SocketAddr, is_report: bool) -> Result<(), Failed> {
    let (proxy, far) = site.behind_proxy(server).await?;
    let id = site.jobs.push_all(&[Task(0), Task(1)]).await?[0];

    let (deliveries, mut delivered) = watch::channel(None);
    let (release, released) = watch::channel(false);
    let hang = move |Task(number), delivery: Delivery| {
        if number == 0 {
            deliveries.send_replace(Some(delivery));
        }
        let mut released = released.clone();
        async move {
            Ok(released
                .wait_for(|is_released| *is_released && number == 1)
                .await
                .map(drop)?)
        }
    };
    let options = Options::new()
        .lease(8 * SECOND)
        .idle_poll_interval(SECOND)
        .drain(MILLI);
    let worker = Running::start(far.worker().on_with(options, hang));
    let delivery = delivered.wait_for(Option::is_some).await?.clone().unwrap();

    // An output follows the requests of the worker's start. The next one comes before a renewal, which is due only after 2 s.
    let status = async || site.jobs.job::<Task>(id).status().await.unwrap().unwrap();
    delivery.set_output("started")?;
    until("the output is stored", async || status().await.output.is_some()).await;

    proxy.delay(Direction::ToServer, HOUR);
    release.send(is_report)?;
    until_time(now() + 9 * SECOND).await;
    proxy.heal();

    delivery.set_output("survived")?;
    until("the worker is back", async || {
        status().await.output == Some("survived".into()) || delivery.is_cancelled()
    })
    .await;
    assert!(!delivery.is_cancelled());
    assert_eq!(status().await.attempts, 1);
    worker.stop().await
}
