//! The metrics of a kind of job.

use streams::{Backoff, Options};
use testkit::{DebugValue, Recorder, Snapshot};

use super::{HOUR, MINUTE, SECOND, WEEK, Work, open, worker};
use crate::link::pass;

#[tokio::test(start_paused = true)]
async fn the_health_check_and_the_workers_set_the_gauges() {
    let recorder = Recorder::start();
    let (_, jobs) = open().await;
    jobs.push(&Work(0)).after(WEEK).await.unwrap();
    jobs.push_all(&[Work(100), Work(100), Work(1_000)]).await.unwrap();

    pass(40 * SECOND).await;
    jobs.health().await.unwrap();
    assert_eq!(gauges(&recorder.take()), [3.0, 40.0, 40.0, 0.0]);

    // Behind a busy worker, the backlog gets older but is not overdue.
    let (worker, _done) = worker(&jobs, Options::new().parallel(1).retry(Backoff::ONCE));
    let check = async {
        pass(MINUTE).await;
        jobs.health().await.unwrap();
        assert_eq!(gauges(&recorder.take()), [3.0, 100.0, 0.0, 0.0]);

        // The last job times out, and nobody checks the health.
        pass(HOUR).await;
        assert_eq!(gauges(&recorder.take()), [0.0, 0.0, 0.0, 1.0]);
    };
    worker.run_until(check).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_attempt_is_counted_and_timed() {
    let recorder = Recorder::start();
    let (_, jobs) = open().await;
    jobs.push_all(&[Work(2), Work(7), Work(100)]).await.unwrap();

    let (worker, _done) = worker(
        &jobs,
        Options::new().ack_timeout(30 * SECOND).retry(Backoff::times(2)),
    );
    worker.run_until(pass(HOUR)).await.unwrap();

    let snapshot = recorder.take();
    let durations = snapshot
        .find("patterns.streams.job_seconds", &["memory", "shop.work"])
        .unwrap();
    let DebugValue::Histogram(seconds) = &durations.value else {
        panic!("{durations:?}");
    };
    assert_eq!(
        Vec::from_iter(seconds.iter().map(|seconds| seconds.round())),
        [2.0, 7.0, 30.0, 30.0]
    );

    let count = |outcome| snapshot.count("patterns.streams.entries", &["shop.work", outcome]);
    assert_eq!(["delivered", "acked", "failed", "dead"].map(count), [4, 2, 2, 1]);
}

fn gauges(snapshot: &Snapshot) -> [f64; 4] {
    ["waiting", "oldest_waiting_seconds", "overdue_seconds", "dead_now"].map(|name| {
        let gauge = snapshot.find(&format!("patterns.streams.{name}"), &["shop.work"]);
        gauge.unwrap().number().round()
    })
}
