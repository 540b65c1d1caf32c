//! What a new worker does while the import is busy: with a producer that never pauses, a backlog, or dead letters.

use std::{collections::BTreeSet, time::Duration};

use backends::__private::transaction::sqlx::{self, Connection as _};
use streams::{Stream, jobs::State};
use testkit::{Direction, Failed};
use tokio::{select, time::interval};

use super::old::{GROUP, Old, record};
use crate::jobs::{HOUR, MILLI, Running, Runs, Site, Task, until};

/// The lease by which a worker recognizes another one that imports.
const IMPORT_LEASE: Duration = Duration::from_millis(9_973);

/// The worker is so far away that it finds new records whenever it looks.
pub(super) async fn a_producer_that_never_pauses_holds_up_no_key(old: Old, site: Site) -> Result<(), Failed> {
    let authority = site
        .url
        .split(['/', '?'])
        .nth(2)
        .ok_or("the URL has no address")?;
    let address = authority
        .rsplit_once('@')
        .map_or(authority, |(_, address)| address);
    let (proxy, far) = site.behind_proxy(address.parse()?).await?;
    proxy.delay(Direction::ToServer, 20 * MILLI);

    old.append((100..110).map(|number| record(number, ""))).await?;
    // Without a priority, it would also wait until the worker has run the imported jobs.
    let id = site.jobs.push(&Task(1)).ordered_by("ann").priority(1).await?;
    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&far));

    let produce = async {
        let mut ticks = interval(10 * MILLI);
        loop {
            ticks.tick().await;
            old.append([record(100, "")]).await?;
        }
    };
    select! {
        failed = produce => return failed,
        () = async { while runs.next().await.number != 1 {} } => {}
    }
    site.until_counts_are([0, 0, 0]).await;
    running.stop().await?;

    // The jobs of a batch share the time of their push. Unlike a duration, their number does not depend on the machine.
    let started_at = site.jobs.job::<Task>(id).status().await?.unwrap().started_at;
    let done = site.jobs.list::<Task>(State::Done, 10_000).await?;
    let earlier = done
        .iter()
        .filter(|job| job.id != id && Some(job.pushed_at) < started_at);
    let batches: BTreeSet<_> = earlier.map(|job| job.pushed_at).collect();
    assert!(
        batches.len() <= 5,
        "the job has waited for {} batches",
        batches.len()
    );
    Ok(())
}

/// A fetch takes only a few of them, because it divides its limit among the partitions.
pub(super) async fn a_new_job_waits_for_the_whole_backlog_of_its_key(
    old: Old,
    site: Site,
) -> Result<(), Failed> {
    old.append((0..200).map(|number| record(number, "ann"))).await?;
    site.jobs.push(&Task(200)).ordered_by("ann").await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    assert_eq!(runs.numbers(201).await, Vec::from_iter(0..=200));
    running.stop().await
}

/// PostgreSQL ignores the acknowledgements of a member that was dropped, so the batch comes twice. It must count only once.
pub(super) async fn a_key_keeps_its_order_if_the_lease_ends_during_a_push(url: &str) -> Result<(), Failed> {
    let site = Site::open(url).await?;
    let old = Old::open(&site).await?;
    old.append((0..100).map(|number| record(number, "ann"))).await?;
    site.jobs.push(&Task(100)).ordered_by("ann").await?;

    // The push of a batch with keys needs this lock.
    let lock = "SELECT pg_advisory_lock('patterns.job_schedules1'::regclass::oid::int, hashtext($1))";
    let mut admin = sqlx::PgConnection::connect(url).await?;
    sqlx::query(lock)
        .bind(old.stream.name())
        .execute(&mut admin)
        .await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    let is_blocked = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))";
    until("the push waits", async || {
        sqlx::query_scalar(is_blocked)
            .fetch_one(&mut admin)
            .await
            .unwrap()
    })
    .await;

    let end_leases = "UPDATE patterns.stream_groups1 SET members = NULL, revision = revision + 1
        WHERE stream = (SELECT stream FROM patterns.streams1 WHERE name = $1)";
    sqlx::query(end_leases)
        .bind(old.stream.name())
        .execute(&mut admin)
        .await?;
    until("a heartbeat has noticed it", async || {
        old.stream.groups().await.unwrap()[0].consumers == 1
    })
    .await;
    admin.close().await?;

    let mut earlier = BTreeSet::new();
    while let number @ ..100 = runs.next().await.number {
        earlier.insert(number);
    }
    assert_eq!(earlier.len(), 100);
    running.stop().await
}

pub(super) async fn only_jobs_with_keys_wait_for_the_import(old: Old, site: Site) -> Result<(), Failed> {
    old.append((100..300).map(|number| record(number, ""))).await?;
    old.append([record(1, "ann")]).await?;
    let mut importer = old.stream.join(GROUP, IMPORT_LEASE).await?;
    importer.heartbeat(&[]).await?;

    site.jobs.push(&Task(2)).ordered_by("ann").priority(1).await?;
    site.jobs.push(&Task(3)).await?;
    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    until("a job has run", async || {
        importer.heartbeat(&[]).await.unwrap();
        !runs.receiver.is_empty()
    })
    .await;
    assert_eq!(runs.numbers(1).await, [3]);
    importer.leave().await?;

    let mut numbers = runs.numbers(202).await;
    numbers.retain(|number| *number < 100);
    assert_eq!(numbers, [1, 2]);
    running.stop().await
}

pub(super) async fn no_job_waits_for_the_dead_letters(old: Old, site: Site) -> Result<(), Failed> {
    old.reject(record(1, "ann")).await?;
    old.append([record(2, "ann")]).await?;
    site.jobs.push(&Task(3)).ordered_by("ann").await?;

    // An operator's command reads them, and keeps the worker out.
    let letters = streams::open(&site.backend, &format!("{}.dead", old.stream.name())).await?;
    let mut reader = letters.join("redrive", HOUR).await?;
    reader.heartbeat(&[]).await?;

    let mut runs = Runs::new();
    let running = Running::start(runs.worker(&site.jobs));
    assert_eq!(runs.numbers(2).await, [2, 3]);
    reader.leave().await?;

    until("the letter is a job", async || {
        site.jobs.list::<Task>(State::Dead, 10).await.unwrap().len() == 1
    })
    .await;
    site.until_counts_are([0, 0, 1]).await;
    running.stop().await
}
