//! The view `patterns.jobs`.

use std::{future::pending, time::SystemTime};

use serde_json::{Value, json};
use streams::{
    Delivery, HandlerError, HandlerResult, Options,
    jobs::{JobId, State},
};
use testkit::{Failed, PostgresServer};

use super::{TRUST, connect, sorted};
use crate::jobs::{HOUR, MILLI, Other, Running, Runs, Site, Task, until};

pub(super) async fn the_view_shows_each_job_and_can_be_joined(url: &str) -> Result<(), Failed> {
    async fn handle(Task(number): Task, delivery: Delivery) -> HandlerResult {
        delivery.set_output(&json!({ "pages": number }))?;
        match number {
            0 => Ok(()),
            1 => Err(HandlerError::permanent("no such page")),
            2 => Err(HandlerError::transient("busy")),
            _ => pending().await,
        }
    }

    let site = Site::open(url).await?;
    let jobs = &site.jobs;
    let expected = [
        (jobs.push(&Task(0)).priority(1).await?, State::Done),
        (jobs.push(&Task(1)).fair_by("äcme").await?, State::Dead),
        (jobs.push(&Task(2)).await?, State::Waiting),
        (jobs.push(&Task(3)).ordered_by("ann").await?, State::Running),
        (jobs.push(&Task(4)).ordered_by("ann").await?, State::Waiting),
        (
            jobs.push(&Task(5)).unique("bob").after(HOUR).await?,
            State::Cancelled,
        ),
        (
            jobs.push(&Task(6)).unique("bob").after(HOUR).await?,
            State::Scheduled,
        ),
        (jobs.push(&Task(7)).after(HOUR).await?, State::Scheduled),
    ];

    let retry = streams::Backoff::forever().first(HOUR).max_delay(HOUR);
    let options = Options::new().retry(retry).lease(HOUR).drain(MILLI);
    let worker = Running::start(jobs.worker().on_with(options, handle));
    let status = async |id| jobs.job::<Task>(id).status().await.unwrap().unwrap();
    for (id, state) in &expected[..4] {
        until("the job has run", async || {
            let status = status(*id).await;
            status.state == *state && status.output.is_some()
        })
        .await;
    }

    let ids: Vec<i64> = expected.iter().map(|(id, _)| (*id).into()).collect();
    let sql = "SELECT j.*, j.payload::text AS payload_text, j.output::text AS output_text
        FROM unnest($1::bigint[]) WITH ORDINALITY orders (job, number) JOIN patterns.jobs j ON j.id = orders.job
        ORDER BY number";
    let rows = connect(url)
        .await?
        .connection()
        .await?
        .query(sql, &[&ids])
        .await?;
    assert_eq!(rows.len(), expected.len());

    for (row, (id, state)) in rows.iter().zip(expected) {
        let status = status(id).await;
        let text = |column: &str| row.get::<_, Option<String>>(column);
        let json = |column| text(column).map(|text| text.parse::<Value>().unwrap());
        let time = |column: &str| row.get::<_, Option<SystemTime>>(column);

        assert_eq!(JobId::from(row.get::<_, i64>("id")), id);
        assert_eq!(text("kind"), Some(format!("{}.task", site.name)));
        assert_eq!((text("state"), status.state), (Some(state.to_string()), state));
        assert_eq!(row.get::<_, i16>("priority"), i16::from(status.priority));
        assert_eq!(row.get::<_, i32>("attempts").cast_unsigned(), status.attempts);
        assert_eq!(
            ["key", "tenant", "error"].map(text),
            [status.key, status.tenant, status.error]
        );
        assert_eq!(
            ["payload_text", "output_text"].map(json),
            [status.payload, status.output]
        );
        assert_eq!(
            ["pushed_at", "due_at", "started_at", "ended_at"].map(time),
            [
                Some(status.pushed_at),
                Some(status.due_at),
                status.started_at,
                status.ended_at
            ]
        );
    }
    worker.stop().await
}

pub(super) async fn no_query_of_the_view_locks_a_job(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let kind = format!("{}.task", site.name);
    site.jobs.push(&Task(1)).await?;
    site.jobs.push(&Task(2)).ordered_by("ann").await?;
    let later = site.jobs.push(&Task(3)).after(HOUR).await?;

    let mut connection = connect(url).await?.connection().await?;
    for change in [
        "UPDATE patterns.jobs SET priority = 1",
        "DELETE FROM patterns.jobs",
    ] {
        let refused = connection
            .execute(&format!("{change} WHERE kind = $1"), &[&kind])
            .await;
        let error = refused.unwrap_err();
        assert!(
            error.as_db_error().unwrap().message().contains("view"),
            "{error:?}"
        );
    }

    let tx = connection.transaction().await?;
    for lock in ["FOR UPDATE", "FOR SHARE", "FOR UPDATE OF j SKIP LOCKED"] {
        let sql = format!("SELECT id FROM patterns.jobs j WHERE kind = $1 {lock}");
        assert_eq!(tx.query(&sql, &[&kind]).await?.len(), 3, "{lock}");
    }

    let mut runs = Runs::new();
    let worker = Running::start(runs.worker(&site.jobs));
    assert_eq!(sorted(runs.numbers(2).await), [1, 2]);
    assert!(site.jobs.job::<Task>(later).cancel().await?);
    site.until_counts_are([0, 0, 0]).await;
    tx.commit().await?;
    worker.stop().await
}

pub(super) async fn a_job_that_is_no_json_does_not_fail_the_view(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    let site = Site::open(&server.url()).await?;

    // `jsonb` and `text` cannot hold a null character. An imported job can have any bytes.
    site.jobs.push(&Other::<0>("\0".into())).ordered_by("\0").await?;
    for bytes in ["{", r"\xff", ""] {
        let id = site.jobs.push(&Task(0)).await?;
        server.sql(&format!(
            "UPDATE patterns.job_rows1 SET payload = '{bytes}' WHERE id = {id}"
        ))?;
    }
    site.jobs.push(&Task(7)).ordered_by("ann").await?;

    let rows = server.sql("SELECT payload, key, state FROM patterns.jobs ORDER BY id")?;
    assert_eq!(rows.trim(), "||waiting\n".repeat(4) + "7|ann|waiting");
    Ok(())
}
