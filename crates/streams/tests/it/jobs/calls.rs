//! What the calls refuse, and the types that they take and return.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::json;
use streams::{
    Delivery, ErrorKind, HandlerResult, Memory, Options,
    jobs::{Job, JobId, Jobs, Schedule, State, Worker},
};

use super::{HOUR, MINUTE, WEEK, Work, open, status, worker};
use crate::link::pass;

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
    let run = async |worker: Worker| worker.run_until(pass(HOUR)).await;
    let longest = "k".repeat(1_024);

    for (number, refused) in (1..).zip([
        jobs.push(&Named::<0>(0.0)).await.map(drop),
        jobs.push(&Named::<1>(0.0)).await.map(drop),
        jobs.push(&Named::<2>(0.0)).await.map(drop),
        jobs.push(&Named::<3>(f64::NAN)).await.map(drop),
        jobs.push(&Work(0))
            .unique("ann")
            .ordered_by("ann")
            .await
            .map(drop),
        jobs.push(&Work(0)).unique("").await.map(drop),
        jobs.push(&Work(0)).ordered_by("").await.map(drop),
        jobs.push(&Work(0)).unique(format!("{longest}k")).await.map(drop),
        jobs.push(&Work(0)).priority(0).await.map(drop),
        jobs.push(&Work(0)).priority(10).await.map(drop),
        jobs.push(&Work(0)).fair_by("").await.map(drop),
        jobs.push(&Work(0)).fair_by(format!("{longest}k")).await.map(drop),
        jobs.push_all(&[Named::<3>(0.0), Named(f64::NAN)]).await.map(drop),
        jobs.job::<Named<0>>(1.into()).status().await.map(drop),
        jobs.pause::<Named<0>>().await,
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
        .fair_by(&longest)
        .unique(longest)
        .at(SystemTime::UNIX_EPOCH - HOUR)
        .await
        .unwrap();
    run(jobs.worker().repeat(Schedule::every(Duration::MAX), Work(0)))
        .await
        .unwrap();
    run(jobs.worker()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn options_that_only_a_stream_can_have_are_refused_before_any_job_starts() {
    let (_, jobs) = open().await;
    let id = jobs.push(&Work(0)).await.unwrap();

    for (options, name) in [
        (Options::new().dead_letters(Memory::new("dead")), "dead_letters"),
        (Options::new().start_at_end(), "start_at_end"),
        (Options::new().skip_copies(), "skip_copies"),
        (Options::new().max_in_flight_per_key(2), "max_in_flight_per_key"),
        (Options::new().ack_timeout(Duration::ZERO), "ack_timeout"),
    ] {
        let error = worker(&jobs, options).0.run_until(pass(HOUR)).await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Config && error.to_string().contains(name),
            "{error}"
        );
    }
    assert_eq!(status(&jobs, id).await.unwrap().attempts, 0);

    let harmless = Options::new()
        .max_in_flight_per_key(1)
        .linger(HOUR)
        .max_buffered(1);
    let (worker, done) = worker(&jobs, harmless.ack_timeout(Duration::MAX).keep(Duration::MAX));
    worker.run_until(pass(MINUTE)).await.unwrap();
    assert_eq!(done.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_takes_several_requests_has_its_ids_in_order_and_a_list_has_a_limit() {
    let (_, jobs) = open().await;
    let batch: Vec<_> = (0..10_002).map(Work).collect();
    let ids = jobs.push_all(&batch).await.unwrap();

    assert_eq!(ids.len(), batch.len());
    for index in [0, 9_999, 10_000, 10_001] {
        assert_eq!(
            status(&jobs, ids[index]).await.unwrap().payload,
            Some(json!(index))
        );
    }
    assert_eq!(
        jobs.list::<Work>(State::Waiting, usize::MAX).await.unwrap().len(),
        10_000
    );
}

#[tokio::test]
async fn an_id_is_a_number_in_text_and_in_json() {
    let (_, jobs) = open().await;
    let id = jobs.push(&Work(0)).await.unwrap();
    let number = i64::from(id);

    // JavaScript reads such a number exactly.
    assert!((1..1 << 53).contains(&number));
    assert_eq!((id.to_string(), json!(id)), (number.to_string(), json!(number)));
    assert_eq!(id.to_string().parse::<JobId>().unwrap(), id);
    assert_eq!(serde_json::from_value::<JobId>(json!(number)).unwrap(), id);
    assert_eq!(JobId::from(number), id);

    for text in ["", "-1", "1.5", "0/1-7", "18446744073709551616"] {
        let error = text.parse::<JobId>().unwrap_err();
        assert!(
            error.kind() == ErrorKind::Invalid && error.to_string().contains("not the id of a job"),
            "{error}"
        );
    }
}

#[test]
fn a_state_has_the_same_name_in_text_and_in_json() {
    for (state, name) in [
        (State::Scheduled, "scheduled"),
        (State::Waiting, "waiting"),
        (State::Running, "running"),
        (State::Done, "done"),
        (State::Dead, "dead"),
        (State::Cancelled, "cancelled"),
    ] {
        assert_eq!((state.to_string(), json!(state)), (name.to_owned(), json!(name)));
        assert_eq!(serde_json::from_value::<State>(json!(name)).unwrap(), state);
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
        let push = jobs.push_all(&[Unshared(7.into())]);
        let job = jobs.job::<Unshared>(push.await?[0]);
        job.status().await?;
        job.cancel().await?;
        jobs.list::<Unshared>(State::Dead, 1).await?;
        jobs.pause::<Unshared>().await?;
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
