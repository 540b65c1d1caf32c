//! What uses up the attempts of a job, how it ends, and how long its status stays.

use std::{future::pending, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::json;
use streams::{
    Backoff, Consumer, Delivery, ErrorKind, HandlerError, HandlerResult, Memory, Options, Record,
    jobs::{Job, State},
};
use tokio::{sync::mpsc, time::Instant};

use super::{DAY, HOUR, MINUTE, SECOND, WEEK, Work, deliveries, open, status, worker};
use crate::link::pass;

/// The job of a later release, which [`Work`] cannot parse.
#[derive(Serialize, Deserialize)]
struct NewWork {
    pages: u32,
}

impl Job for NewWork {
    const KIND: &str = Work::KIND;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_cannot_be_parsed_waits_for_a_newer_worker_and_uses_no_attempt() {
    let (_, jobs) = open().await;
    let id = jobs.push(&NewWork { pages: 3 }).await.unwrap();
    let once = || Options::new().retry(Backoff::ONCE);
    worker(&jobs, once())
        .0
        .run_until(pass(10 * MINUTE))
        .await
        .unwrap();

    let waiting = status(&jobs, id).await.unwrap();
    assert_eq!((waiting.state, waiting.attempts), (State::Waiting, 0));
    assert!(waiting.error.is_some());

    let newer = jobs.worker().on_with(once(), async |_: NewWork, _| Ok(()));
    newer.run_until(pass(2 * MINUTE)).await.unwrap();
    let done = status(&jobs, id).await.unwrap();
    assert_eq!((done.state, done.attempts, done.error), (State::Done, 1, None));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_nobody_can_parse_is_dead_after_a_quarter_of_an_hour_but_an_unknown_kind_waits() {
    #[derive(Serialize, Deserialize)]
    struct Unknown;
    impl Job for Unknown {
        const KIND: &str = "unknown";
    }

    let (_, jobs) = open().await;
    jobs.push(&Unknown).await.unwrap();
    let id = jobs.push(&NewWork { pages: 3 }).await.unwrap();
    worker(&jobs, Options::new())
        .0
        .run_until(pass(WEEK))
        .await
        .unwrap();

    let dead = status(&jobs, id).await.unwrap();
    let lifetime = dead.ended_at.unwrap().duration_since(dead.pushed_at).unwrap();
    assert!((13 * MINUTE..18 * MINUTE).contains(&lifetime), "{lifetime:?}");
    assert_eq!(
        (dead.state, dead.payload),
        (State::Dead, Some(json!({ "pages": 3 })))
    );
    assert_eq!(jobs.counts::<Unknown>().await.unwrap().waiting, 1);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_fails_or_panics_is_retried_for_about_seven_hours() {
    async fn fail(Work(number): Work, _: Delivery) -> HandlerResult {
        if number == 0 {
            // Unlike `panic!`, this prints nothing.
            std::panic::resume_unwind(Box::new("out of paper"));
        }
        Err("out of paper".into())
    }

    let (_, jobs) = open().await;
    let ids = jobs.push_all(&[Work(0), Work(1)]).await.unwrap();
    jobs.worker().on(fail).run_until(pass(DAY)).await.unwrap();

    for id in ids {
        let dead = status(&jobs, id).await.unwrap();
        let lifetime = dead.ended_at.unwrap().duration_since(dead.pushed_at).unwrap();
        assert!((6 * HOUR..8 * HOUR).contains(&lifetime), "{lifetime:?}");
        assert_eq!((dead.state, dead.attempts), (State::Dead, 100));
        assert!(dead.error.unwrap().contains("out of paper"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_job_survives_any_number_of_deployments() {
    let (_, jobs) = open().await;
    jobs.push(&Work(240)).await.unwrap();
    for _ in 0..150 {
        worker(&jobs, Options::new())
            .0
            .run_until(pass(MINUTE))
            .await
            .unwrap();
    }

    let (last, mut done) = worker(&jobs, Options::new());
    last.run_until(pass(HOUR)).await.unwrap();
    let attempts: Vec<_> = deliveries(&mut done).iter().map(Delivery::attempt).collect();
    assert_eq!(attempts, [2]);
}

#[tokio::test(start_paused = true)]
async fn five_crashes_make_a_job_dead() {
    let (_, jobs) = open().await;
    let id = jobs.push(&Work(240)).await.unwrap();

    for crashes in 1..=5 {
        let running = tokio::spawn(worker(&jobs, Options::new()).0.run_until(pending::<()>()));
        pass(SECOND).await;
        running.abort();
        pass(SECOND).await;

        let expected = if crashes < 5 { State::Waiting } else { State::Dead };
        assert_eq!(status(&jobs, id).await.unwrap().state, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_job_stops_within_three_seconds_unless_it_is_done_before() {
    let (_, jobs) = open().await;
    let (worker, mut done) = worker(&jobs, Options::new());
    tokio::spawn(worker.run_until(pending::<()>()));
    let ids = jobs.push_all(&[Work(2), Work(100)]).await.unwrap();
    pass(SECOND).await;

    for id in &ids {
        assert!(jobs.job::<Work>(*id).cancel().await.unwrap());
        assert_eq!(status(&jobs, *id).await.unwrap().state, State::Running);
    }
    pass(3 * SECOND).await;
    assert_eq!(status(&jobs, ids[0]).await.unwrap().state, State::Done);
    assert_eq!(status(&jobs, ids[1]).await.unwrap().state, State::Cancelled);

    pass(HOUR).await;
    let done = deliveries(&mut done);
    assert!(done.len() == 1 && !done[0].is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn an_output_that_is_too_large_or_no_json_is_refused_and_leaves_the_previous_one() {
    let (_, jobs) = open().await;
    let id = jobs.push(&Work(0)).await.unwrap();
    // Its quotes bring it to 64 KiB.
    let largest = || "x".repeat((64 << 10) - 2);

    let handler = move |_: Work, delivery: Delivery| async move {
        delivery.set_output(&largest())?;
        for refused in [
            delivery.set_output(&(largest() + "x")),
            delivery.set_output(&f64::NAN),
        ] {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid);
        }
        Ok(())
    };
    jobs.worker().on(handler).run_until(pass(SECOND)).await.unwrap();

    let done = status(&jobs, id).await.unwrap();
    assert!(done.state == State::Done && done.output == Some(json!(largest())));
}

#[tokio::test(start_paused = true)]
async fn a_status_stays_for_a_day_or_as_long_as_the_options_say_and_that_of_a_dead_job_for_ever() {
    for (options, kept) in [
        (Options::new(), DAY),
        (Options::new().keep(WEEK), WEEK),
        (Options::new().keep(Duration::ZERO), MINUTE),
    ] {
        let (_, jobs) = open().await;
        let ids = jobs.push_all(&[Work(0), Work(1), Work(2)]).await.unwrap();
        assert!(jobs.job::<Work>(ids[1]).cancel().await.unwrap());

        let handler = async |Work(number), _| match number {
            2 => Err(HandlerError::permanent("no")),
            _ => Ok(()),
        };
        tokio::spawn(jobs.worker().on_with(options, handler).run_until(pending::<()>()));

        // Workers delete old jobs when they ask for new ones.
        for (time, expected) in [(kept - 2 * SECOND, [true; 3]), (2 * SECOND, [false, false, true])] {
            pass(time).await;
            jobs.push(&Work(0)).await.unwrap();
            pass(SECOND).await;
            for (id, exists) in ids.iter().zip(expected) {
                assert_eq!(status(&jobs, *id).await.is_some(), exists, "kept for {kept:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_handler_of_a_stream_learns_of_its_last_attempt_but_has_no_output() {
    for (backoff, expected) in [
        (Backoff::ONCE, &[true][..]),
        (Backoff::times(3), &[false, false, true]),
        (Backoff::forever(), &[false; 5]),
    ] {
        let orders = Memory::new("orders");
        orders.try_append(Record::new("paid")).unwrap();
        let options = Options::new().retry(backoff).dead_letters(Memory::new("dead"));
        let consumer = Consumer::join(&orders, "billing", options).await.unwrap();

        let (sender, mut done) = mpsc::channel(10);
        let handler = async |delivery: Delivery| {
            let attempt = delivery.attempt();
            sender.try_send((Instant::now(), delivery)).unwrap();
            if attempt < 5 { Err("down".into()) } else { Ok(()) }
        };
        consumer.process_until(pass(MINUTE), handler).await.unwrap();

        let attempts = deliveries(&mut done);
        assert_eq!(
            Vec::from_iter(attempts.iter().map(Delivery::is_last_attempt)),
            expected
        );
        assert!(!attempts[0].is_cancelled());
        assert_eq!(
            attempts[0].set_output(&1).unwrap_err().kind(),
            ErrorKind::Unsupported
        );
    }
}
