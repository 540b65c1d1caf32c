//! Repeated jobs with two periods, or with a very short one.

use std::{
    sync::mpsc,
    thread,
    time::{Duration, SystemTime},
};

use streams::{Delivery, Options, jobs::Schedule};

use super::{HOUR, MINUTE, Work, deliveries, open, worker};
use crate::link::pass;

#[tokio::test(start_paused = true)]
async fn a_missed_run_of_either_schedule_of_a_job_is_made_up_once() {
    /// The runs are at the hours 0, 4, 6 and 8 of each half day.
    fn hour(run: &Delivery) -> u64 {
        let due = run.due().unwrap().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        due.as_secs() / HOUR.as_secs() % 12
    }

    // The hour of the last run, the hours without a worker after it, and the run that is made up.
    for (last, gap, expected) in [(4, 3, Some(6)), (6, 3, Some(8)), (0, 11, Some(4)), (0, 3, None)] {
        let (_, jobs) = open().await;
        let with_schedules = || {
            let (worker, done) = worker(&jobs, Options::new());
            let worker = worker.repeat(Schedule::every(4 * HOUR), Work(0));
            (worker.repeat(Schedule::every(6 * HOUR), Work(0)), done)
        };

        let (first, mut done) = with_schedules();
        let last_run = async { while hour(&done.recv().await.unwrap().1) != last {} };
        first.run_until(last_run).await.unwrap();
        pass(gap * HOUR).await;

        let (second, mut done) = with_schedules();
        second.run_until(pass(MINUTE)).await.unwrap();
        let hours: Vec<_> = deliveries(&mut done).iter().map(hour).collect();
        assert_eq!(hours, expected.as_slice(), "{gap} hours after {last}");
    }
}

/// This needs the real clock, by which the next run is always due.
#[test]
fn a_worker_with_a_period_of_a_microsecond_stops() {
    let work = async {
        let (_, jobs) = open().await;
        let (worker, mut done) = worker(&jobs, Options::new());
        let some_runs = async {
            for _ in 0..10 {
                assert!(done.recv().await.is_some());
            }
        };
        let worker = worker.repeat(Schedule::every(Duration::from_micros(1)), Work(0));
        worker.run_until(some_runs).await
    };

    // A task that never yields would also hold up a timeout in its own runtime.
    let (sender, result) = mpsc::sync_channel(1);
    thread::spawn(move || sender.send(testkit::block_on(work)));
    result.recv_timeout(MINUTE).unwrap().unwrap();
}
