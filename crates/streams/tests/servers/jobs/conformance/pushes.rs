//! What a push says reaches the handler: the time, the headers, and jobs of any size and text.

use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use serde_json::json;
use streams::{HandlerError, Options, jobs::State};
use testkit::{Failed, SplitMix64};

use super::{Calls, quick_retries, status_of, tasks, until_state};
use crate::jobs::{HOUR, MILLI, Other, Running, Runs, Site, Task, now, until};

pub(super) async fn a_job_runs_when_it_is_due_and_no_sooner(site: Site) -> Result<(), Failed> {
    let before_first_use = now();
    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.other_process().await?));

    let id = site.jobs.push(&Task(0)).await?;
    let plain = runs.next().await.delivery;
    assert_eq!((plain.due(), plain.key()), (None, None));
    assert_eq!((plain.job_id(), plain.attempt()), (id, 1));

    // The clock in memory is set at its first use, and lags by as long as its thread was interrupted then.
    let start = now();
    let max_lag = match &*site.url {
        "memory:" => start.duration_since(before_first_use)?,
        _ => Duration::ZERO,
    };
    site.jobs.push(&Task(300)).after(300 * MILLI).await?;
    site.jobs
        .push(&Task(400))
        .after(400 * MILLI)
        .fair_by("acme")
        .await?;
    site.jobs
        .push(&Task(500))
        .after(500 * MILLI)
        .ordered_by("ann")
        .await?;
    site.jobs.push(&Task(600)).at(start + 600 * MILLI).await?;
    site.jobs.push(&Task(0)).at(SystemTime::UNIX_EPOCH).await?;

    for _ in 0..5 {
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
    let jobs = &site.jobs;
    assert_eq!(site.counts().await, [0, 0, 0]);
    jobs.push(&Task(1)).ordered_by("ann").after(HOUR).await?;
    jobs.push(&Task(2)).ordered_by("ann").after(Duration::MAX).await?;
    jobs.push(&Task(3))
        .priority(1)
        .at(now() + 5_000_000 * HOUR)
        .await?;
    jobs.push(&Task(4)).ordered_by("ann").await?;
    assert_eq!(site.counts().await, [3, 1, 0]);

    let mut calls = Calls::new();
    let worker = calls.start_worker(jobs, Options::new());
    calls.expect(4).await.succeed();
    calls.expect_no_other(&site).await;

    site.until_counts_are([3, 0, 0]).await;
    jobs.health().await?;
    worker.stop().await
}

pub(super) async fn a_batch_shares_its_options_and_has_its_ids_in_order(site: Site) -> Result<(), Failed> {
    assert!(site.jobs.push_all(&tasks([])).await?.is_empty());

    let later = site.jobs.push_all(&tasks(100..105));
    let later = later.priority(2).fair_by("acme").after(HOUR).await?;
    assert_eq!(later.len(), 5);
    for (number, id) in (100..).zip(later) {
        let status = status_of(&site, id).await;
        assert_eq!(
            (
                status.state,
                status.priority,
                status.tenant.as_deref(),
                status.payload
            ),
            (State::Scheduled, 2, Some("acme"), Some(json!(number)))
        );
    }

    let ordered = site.jobs.push_all(&tasks(0..30));
    let ordered = ordered.ordered_by("ann").header("origin", "import").await?;
    assert_eq!(site.counts().await, [5, 30, 0]);

    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, Options::new());
    for (number, id) in (0..).zip(ordered) {
        let delivery = calls.expect(number).await.delivery;
        assert_eq!(
            (delivery.job_id(), delivery.header("origin")),
            (id, Some(&b"import"[..]))
        );
    }
    site.until_counts_are([5, 0, 0]).await;
    worker.stop().await
}

pub(super) async fn headers_reach_every_attempt(site: Site) -> Result<(), Failed> {
    let headers: [(&str, &[u8]); 3] = [
        ("traceparent", b"00-ab-cd-01"),
        ("größe", b"\0\xff\n"),
        ("empty", b""),
    ];
    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.other_process().await?, quick_retries(2));

    for push in [
        site.jobs.push(&Task(1)),
        site.jobs.push(&Task(1)).unique("ann").after(MILLI),
    ] {
        let push = headers
            .iter()
            .fold(push, |push, (name, value)| push.header(name, value));
        push.await?;

        for _ in 0..2 {
            let call = calls.next().await;
            for (name, value) in headers {
                assert_eq!(call.delivery.header(name), Some(value), "{name}");
            }
            call.fail("busy");
        }
    }

    site.jobs.push(&Task(2)).await?;
    assert_eq!(calls.expect(2).await.delivery.headers().len(), 0);
    worker.stop().await
}

/// More jobs become due at once than one request of a worker handles.
pub(super) async fn a_burst_runs_whole(site: Site) -> Result<(), Failed> {
    let push = |number| site.jobs.push(&Task(number)).after(MILLI);
    try_join_all((0..1_200).map(|number| push(number).into_future())).await?;
    try_join_all((1_200..2_400).map(|number| push(number).ordered_by(number.to_string()).into_future()))
        .await?;

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    let mut numbers = runs.numbers(2_400).await;
    site.until_counts_are([0, 0, 0]).await;
    worker.stop().await?;

    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..2_400));
    assert!(runs.drain().is_empty());
    Ok(())
}

/// Together, they are larger than the reply to one request of a worker may be.
pub(super) async fn large_jobs_arrive_intact(site: Site) -> Result<(), Failed> {
    let text = || "0123456789".repeat(60_000);
    let mut ids = Vec::new();
    for _ in 0..16 {
        ids.push(site.jobs.push(&Other::<0>(text())).await?);
    }

    let status = site.jobs.job::<Other<0>>(ids[0]).status().await?.unwrap();
    assert_eq!((status.state, status.payload), (State::Waiting, None));

    let check = move |job: Other<0>, _| async move {
        match job.0 == text() {
            true => Ok(()),
            false => Err(HandlerError::permanent("damaged")),
        }
    };
    let worker = Running::start(site.jobs.worker().on(check));
    until("the large jobs have ended", async || {
        site.jobs.counts::<Other<0>>().await.unwrap().waiting == 0
    })
    .await;

    assert_eq!(site.jobs.list::<Other<0>>(State::Done, 100).await?.len(), 16);
    worker.stop().await
}

pub(super) async fn texts_can_have_any_character(site: Site) -> Result<(), Failed> {
    let odd = "a\0b 'ü' \"日本\" \\x00 {🦀}:\n";

    // No key may be taken for another, which it would replace.
    let keys = ["a", "a\0", "a\0b", "A", "a ", "\\x61", odd];
    for key in keys {
        site.jobs.push(&Task(0)).unique(key).after(HOUR).await?;
    }
    for key in keys {
        assert!(site.jobs.cancel::<Task>(key).await?, "{key:?}");
    }

    let id = site.jobs.push(&Other::<0>(odd.into())).await?;
    let status = site.jobs.job::<Other<0>>(id).status().await?.unwrap();
    assert_eq!(status.payload, Some(json!(odd)));

    // An index of PostgreSQL has no room for a long key that cannot be compressed.
    let mut random = SplitMix64(1);
    let long_key: String = (0..500).map(|_| random.bits().to_string()).collect();
    let long_error = format!("x{}", "é".repeat(2_000));

    let mut calls = Calls::new();
    let worker = calls.start_worker(&site.jobs, Options::new());
    for (key, error, stored_error) in [(odd, odd, odd), (&long_key, &long_error, &long_error[..999])] {
        let id = site.jobs.push(&Task(1)).ordered_by(key).fair_by(odd).await?;
        let call = calls.next().await;
        assert_eq!(call.delivery.key().unwrap(), key);
        call.delivery.set_output(odd)?;
        call.reject(error);

        let status = until_state(&site, id, State::Dead).await;
        assert_eq!(
            (status.key.as_deref(), status.tenant.as_deref()),
            (Some(key), Some(odd))
        );
        assert_eq!(
            (status.error.as_deref(), status.output),
            (Some(stored_error), Some(json!(odd)))
        );
    }
    worker.stop().await
}
