//! How long jobs wait for a worker: beside long jobs, deployments and retries.

use std::{future::pending, sync::Arc};

use parking_lot::Mutex;
use streams::{Backoff, Delivery, Options};
use tokio::{sync::oneshot, time::Instant};

use super::{HOUR, MINUTE, SECOND, Work, ends, open, worker};
use crate::link::pass;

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
        pass(limit * SECOND).await;
        assert_eq!(ends(&mut done, start).len(), parallel);

        jobs.push(&Work(limit + 1)).await.unwrap();
        pass(2 * HOUR).await;
        assert_eq!(ends(&mut done, start).len(), 17 - parallel);
    }
}

#[tokio::test(start_paused = true)]
async fn workers_share_the_jobs_and_take_over_at_once() {
    let (_, jobs) = open().await;
    let (first, mut first_done) = worker(&jobs, Options::new().parallel(7));
    let (second, mut second_done) = worker(&jobs, Options::new().parallel(7));
    let first = tokio::spawn(first.run_until(pass(MINUTE)));
    pass(SECOND).await;
    tokio::spawn(second.run_until(pending::<()>()));
    pass(SECOND).await;

    let push_twelve = async || {
        for _ in 0..12 {
            jobs.push(&Work(2)).await.unwrap();
        }
        let start = Instant::now();
        pass(5 * SECOND).await;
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
    first.run_until(pass(SECOND)).await.unwrap();
    assert_eq!((ends(&mut done, start), start.elapsed().as_secs()), (vec![3], 6));

    let (second, mut done) = worker(&jobs, Options::new());
    second.run_until(pass(HOUR)).await.unwrap();
    assert_eq!(ends(&mut done, start), [106]);
}

#[tokio::test(start_paused = true)]
async fn short_jobs_do_not_wait_for_a_long_one_while_its_worker_stops_or_others_join() {
    for (stops, joining) in [(false, 0), (true, 0), (false, 3)] {
        let (_, jobs) = open().await;
        let options = || Options::new().parallel(2).drain(2 * MINUTE);
        let (stop, stopped) = oneshot::channel::<()>();
        let (busy, mut done) = worker(&jobs, options());
        tokio::spawn(busy.run_until(stopped));

        let start = Instant::now();
        jobs.push(&Work(60)).await.unwrap();
        pass(SECOND).await;

        let mut receivers = Vec::new();
        for _ in 0..2 + joining {
            let (other, done) = worker(&jobs, options());
            tokio::spawn(other.run_until(pending::<()>()));
            receivers.push(done);
        }
        let _stop = (!stops).then_some(stop);

        for _ in 0..48 {
            jobs.push(&Work(1)).await.unwrap();
            pass(SECOND / 2).await;
        }
        pass(HOUR).await;

        let mut all = ends(&mut done, start);
        all.extend(receivers.iter_mut().flat_map(|done| ends(done, start)));
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter((0..48).map(|n| 2 + n / 2).chain([60])));
    }
}

/// An endpoint refuses calls for a minute, and then lets each time out. Each minute, a job for another one arrives.
#[tokio::test(start_paused = true)]
async fn a_new_job_waits_for_about_one_timeout_beside_retries_that_hang() {
    const FAILING: u32 = u32::MAX;

    for (failing, timeout, parallel) in [(2_000, 30, 16), (200, 20, 1), (10, 30, 16), (100, 0, 16)] {
        let (_, jobs) = open().await;
        let batch: Vec<_> = (0..failing).map(|_| Work(FAILING)).collect();
        jobs.push_all(&batch).await.unwrap();

        // The other jobs have the second at which they were pushed.
        let (start, seen) = (Instant::now(), Arc::new(Mutex::new((Vec::new(), 0))));
        let shared = Arc::clone(&seen);
        let handler = move |Work(pushed_at), _: Delivery| {
            let (now, (waits, slow_retries)) = (start.elapsed().as_secs() as u32, &mut *shared.lock());
            let hangs = pushed_at == FAILING && now >= 60;
            waits.extend(now.checked_sub(pushed_at));
            *slow_retries += u32::from(hangs);

            async move {
                if hangs {
                    pass(timeout * SECOND).await;
                }
                if pushed_at == FAILING {
                    Err("no answer".into())
                } else {
                    Ok(())
                }
            }
        };

        let traffic = async {
            for minute in 1..=90 {
                pass(MINUTE).await;
                jobs.push(&Work(minute * 60)).await.unwrap();
            }
            pass(2 * MINUTE).await;
        };
        let worker = jobs.worker().on_with(Options::new().parallel(parallel), handler);
        worker.run_until(traffic).await.unwrap();

        let (waits, slow_retries) = &*seen.lock();
        assert!(
            waits.len() == 90 && waits.iter().all(|wait| *wait <= timeout + 1),
            "{failing}: {waits:?}"
        );
        assert!(
            *slow_retries >= failing,
            "{slow_retries} retries of {failing} jobs"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn equal_jobs_of_a_key_all_run() {
    let (_, jobs) = open().await;
    for key in ["customer-7", "schedule-7"].repeat(3) {
        jobs.push(&Work(10)).ordered_by(key).after(SECOND).await.unwrap();
    }

    let (start, (worker, mut done)) = (Instant::now(), worker(&jobs, Options::new()));
    worker.run_until(pass(HOUR)).await.unwrap();
    assert_eq!(ends(&mut done, start), [11, 11, 21, 21, 31, 31]);
}
