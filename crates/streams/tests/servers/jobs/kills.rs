//! Worker processes are killed and paused, and their server is killed, while jobs of all sorts are pushed and handled.
//!
//! A kill makes jobs run again, which is allowed. Such a run has the id of the first, whereas a job that was stored twice
//! has two ids.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use rustix::process::Signal;
use streams::{
    Backend,
    jobs::{Counts, JobId, Jobs},
};
use testkit::{Backend as Storage, Failed, PostgresServer, RedisServer, Test, Trials, block_on_cores, tests};
use tokio::{task::block_in_place, time::interval};

use super::{HOUR, MILLI, Site, now, postgres::TRUST, until, until_time};

mod leases;
mod worker;

pub(crate) use worker::child;
use worker::{LEASE, NAME, Numbered, Report, Subject, WorkerProcess};

/// Each round kills a worker. Every second one pauses another, and every fourth one kills the server.
const ROUNDS: usize = 20;
const JOBS_PER_ROUND: usize = 5_000;
const PRODUCERS: u64 = 128;

#[derive(Default)]
struct Ledger {
    next_number: AtomicU64,
    /// The jobs whose push has succeeded, in the order of their pushes for each key. The others may or may not run.
    accepted: Mutex<Vec<Accepted>>,
    reports: Mutex<BTreeMap<Subject, Vec<Report>>>,
    /// The number of jobs that have succeeded.
    handled: AtomicUsize,
}

#[derive(Debug)]
struct Accepted {
    number: u64,
    id: JobId,
    /// The key that it is ordered by.
    key: Option<u64>,
}

pub(super) fn trials() -> Trials {
    macro_rules! lease_tests {
        ($start:expr) => {
            tests![|test, program| block_on_cores(async {
                let server = $start(program)?;
                test(&Site::open(&server.url()).await?, server.addr()).await
            })?;
                leases::a_worker_that_is_cut_off_stops_its_jobs_with_keys_in_time,
                leases::a_plain_job_outlasts_an_outage,
                leases::a_unique_job_outlasts_an_outage_within_its_lease,
                leases::a_handler_that_blocks_the_only_thread_keeps_its_lease,
                leases::a_handler_that_blocks_past_its_time_limit_loses_its_job,
                leases::a_blocking_handler_that_gives_up_is_not_done,
                leases::a_poll_that_arrives_after_the_lease_does_not_free_the_workers_own_job,
                leases::a_report_that_arrives_after_the_lease_does_not_free_the_workers_other_job,
                leases::the_jobs_of_a_lost_reply_come_back_unused,
                leases::a_lost_reply_does_not_hold_up_a_shutdown_in_an_outage,
                leases::a_delayed_job_does_not_wait_for_the_next_poll,
            ]
        };
    }

    let leases_on_postgres = lease_tests!(start_postgres);
    let leases_on_redis = lease_tests!(start_redis);
    let kills_on_postgres =
        tests![|test, program| block_on_cores(test(program))?; kills_on_postgres_lose_and_double_no_job];
    let kills_on_redis =
        tests![|test, program| block_on_cores(test(program))?; kills_on_redis_lose_and_double_no_job];

    let own_postgres = || Test::setup().at(PostgresServer::find());
    leases_on_postgres
        .on(Storage::Postgres, own_postgres())
        .and(leases_on_redis.on_own_redis(Test::setup))
        .and(kills_on_postgres.extended().on(Storage::Postgres, own_postgres()))
        .and(kills_on_redis.extended().on_own_redis(Test::setup))
        .deadline(HOUR / 4)
        .into()
}

async fn kills_on_redis_lose_and_double_no_job(program: &str) -> Result<(), Failed> {
    // Otherwise Redis may reply before it writes, while an earlier write is being synced.
    let builder = RedisServer::builder(program).arg("--appendfsync").arg("always");
    let mut server = builder.start()?;
    check_kills(&server.url(), || server.restart()).await
}

async fn kills_on_postgres_lose_and_double_no_job(program: &str) -> Result<(), Failed> {
    let mut server = start_postgres(program)?;
    check_kills(&server.url(), || server.restart()).await
}

fn start_postgres(program: &str) -> io::Result<PostgresServer> {
    PostgresServer::start(program, &[], TRUST)
}

fn start_redis(program: &str) -> io::Result<RedisServer> {
    RedisServer::builder(program).start()
}

async fn check_kills(url: &str, mut kill_and_restart: impl FnMut() -> io::Result<()>) -> Result<(), Failed> {
    let jobs = Jobs::open(&Backend::open(url).await?, NAME).await?;
    let ledger = Arc::new(Ledger::default());
    let start = || {
        let ledger = Arc::clone(&ledger);
        WorkerProcess::start(url, move |report| ledger.note(report))
    };
    let mut workers = vec![start()?, start()?, start()?];

    for round in 0..ROUNDS {
        let halfway = ledger.accepted.lock().len() + JOBS_PER_ROUND / 2;
        let producers = tokio::spawn(push_jobs(jobs.clone(), Arc::clone(&ledger), JOBS_PER_ROUND));

        if round % 4 == 3 {
            until("jobs are pushed", async || {
                ledger.accepted.lock().len() >= halfway
            })
            .await;
            block_in_place(&mut kill_and_restart)?;
        }

        // The workers are in the middle of a round, and the backlog does not grow.
        ledger.until_handled(halfway - JOBS_PER_ROUND / 4).await;
        block_in_place(|| drop(workers.remove(0)));
        workers.push(start()?);

        // This worker comes back with jobs that others have taken over.
        if round % 2 == 0 {
            workers[0].signal(Signal::STOP)?;
            until_time(now() + LEASE * 5 / 4).await;
            workers[0].signal(Signal::CONT)?;
        }
        producers.await?;
    }

    let accepted = ledger.accepted.lock().len();
    ledger.until_handled(accepted).await;

    // Only an empty queue can hold no second copy.
    let is_empty = async || {
        jobs.counts::<Numbered>()
            .await
            .is_ok_and(|it| it == Counts::default())
    };
    until("all jobs are done", is_empty).await;
    let survived = Subject::Tick(now());
    until("the schedule goes on", async || {
        ledger.reports.lock().range(survived..).next().is_some()
    })
    .await;
    block_in_place(|| drop(workers));

    ledger.check();
    Ok(writeln!(io::stdout(), "{}", ledger.summary())?)
}

/// Pushes until `count` more jobs are accepted.
async fn push_jobs(jobs: Jobs, ledger: Arc<Ledger>, count: usize) {
    let goal = ledger.accepted.lock().len() + count;
    let produce = async |producer| {
        let mut pauses = interval(50 * MILLI);
        while ledger.accepted.lock().len() < goal {
            let number = ledger.next_number.fetch_add(1, Ordering::Relaxed);
            match push_job(&jobs, producer, number).await {
                Ok(accepted) => ledger.accepted.lock().push(accepted),
                Err(_) => _ = pauses.tick().await,
            }
        }
    };
    join_all((0..PRODUCERS).map(produce)).await;
}

/// Pushes a plain, a delayed, an ordered or a unique job. The divisors have no common factor, so each sort meets each
/// priority, with and without a tenant and a failure.
async fn push_job(jobs: &Jobs, producer: u64, number: u64) -> streams::Result<Accepted> {
    let sort = number % 5;
    let delay = Duration::from_millis(if sort < 2 { 0 } else { number % 1_999 });
    let not_before = now() + delay;

    let job = Numbered {
        number,
        not_before,
        fails_once: number.is_multiple_of(23),
    };
    let mut push = jobs.push(&job).priority([1, 5, 9][(number % 3) as usize]);
    if number % 7 < 3 {
        push = push.fair_by(format!("tenant-{}", number % 11));
    }

    // A producer has its own key, and makes one push at a time. So those jobs are due in the order of their pushes.
    let id = match sort {
        0 => push,
        1 => push.ordered_by(producer.to_string()),
        2 => push.after(delay),
        3 => push.ordered_by(format!("timed-{}", number % 499)).at(not_before),
        _ => push.unique(format!("unique-{number}")).after(delay),
    }
    .await?;
    let key = (sort == 1).then_some(producer);
    Ok(Accepted { number, id, key })
}

impl Ledger {
    fn note(&self, report: Report) {
        let mut all = self.reports.lock();
        let reports = all.entry(report.subject).or_default();
        if report.succeeds && matches!(report.subject, Subject::Job(_)) && first_success(reports).is_none() {
            self.handled.fetch_add(1, Ordering::Relaxed);
        }
        reports.push(report);
    }

    /// Fails if the workers stall, but not if they are slow.
    async fn until_handled(&self, count: usize) {
        let handled = || self.handled.load(Ordering::Relaxed);
        loop {
            let before = handled();
            if before >= count {
                return;
            }
            let what = format!("more than {before} of {count} jobs are handled");
            until(&what, async || handled() > before).await;
        }
    }

    fn check(&self) {
        let (accepted, all) = (self.accepted.lock(), self.reports.lock());
        assert!(accepted.len() >= ROUNDS * JOBS_PER_ROUND);

        for reports in all.values() {
            assert!(
                reports.iter().all(|report| !report.is_early),
                "early: {reports:?}"
            );
            assert!(
                reports.iter().all(|report| report.id == reports[0].id),
                "stored twice: {reports:?}"
            );
        }

        // A paused worker can repeat a job late, so only first starts have an order.
        let mut predecessors = BTreeMap::new();
        for job in &*accepted {
            let reports = all.get(&Subject::Job(job.number)).map_or(&[][..], Vec::as_slice);
            let succeeded_at = first_success(reports).unwrap_or_else(|| panic!("lost: {job:?}"));
            assert_eq!(reports[0].id, job.id, "{job:?}");

            if let Some((earlier, time)) = job
                .key
                .and_then(|key| predecessors.insert(key, (job, succeeded_at)))
            {
                let is_in_order = reports.iter().all(|report| report.started_at >= time);
                assert!(
                    is_in_order,
                    "{reports:?} started before {earlier:?} succeeded at {time:?}"
                );
            }
        }
    }

    fn summary(&self) -> String {
        let all = self.reports.lock();
        let successes = all.values().flatten().filter(|report| report.succeeds).count();
        format!(
            "{} of {} pushes accepted, {} times of the schedule, {} failed attempts, {} repeated runs",
            self.accepted.lock().len(),
            self.next_number.load(Ordering::Relaxed),
            all.range(Subject::Tick(SystemTime::UNIX_EPOCH)..).count(),
            all.values().flatten().count() - successes,
            successes - all.len(),
        )
    }
}

/// When the first attempt that succeeded has started.
fn first_success(reports: &[Report]) -> Option<SystemTime> {
    let successes = reports.iter().filter(|report| report.succeeds);
    successes.map(|report| report.started_at).min()
}
