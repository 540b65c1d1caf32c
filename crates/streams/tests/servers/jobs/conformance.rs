//! The conformance suite of jobs: what every storage but Kafka must do. This file lists the cases, and has their helpers.
//!
//! A worker that has finished jobs quickly claims further ones ahead. So a case that needs a job to stay unclaimed keeps
//! the first jobs of its worker running.

use streams::{
    Backoff, Delivery, HandlerError, HandlerResult, Options,
    jobs::{JobId, Jobs, State, Status},
};
use testkit::{Backend as Storage, Test, Trials, block_on_cores, tests};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{DEADLINE, HOUR, MILLI, Running, Site, Task, in_directory, until};

mod changes;
mod keys;
mod model;
mod pushes;
mod schedules;
mod status;
mod turns;
mod workers;

pub(super) fn trials() -> Trials {
    let everywhere = tests![|test, url| block_on_cores(async { test(Site::open(url).await?).await })?;
        model::random_histories_keep_the_order_of_each_key,
        pushes::a_job_runs_when_it_is_due_and_no_sooner,
        pushes::a_job_that_is_not_due_holds_up_nothing_and_raises_no_alert,
        pushes::a_batch_shares_its_options_and_has_its_ids_in_order,
        pushes::headers_reach_every_attempt,
        pushes::a_burst_runs_whole,
        pushes::large_jobs_arrive_intact,
        pushes::texts_can_have_any_character,
        turns::priorities_are_strict,
        turns::an_urgent_job_overtakes_a_backlog_but_not_its_key,
        turns::a_job_behind_the_backlog_of_another_tenant_starts_with_the_next_slots,
        turns::tenants_take_turns_and_jobs_without_one_get_every_second_start,
        turns::retries_do_not_hold_up_new_jobs,
        status::the_status_follows_a_job_until_it_is_done,
        status::a_dead_job_keeps_its_error_and_its_payload,
        status::a_postponed_job_uses_no_attempt,
        status::a_job_that_a_quota_denies_waits_briefly_at_first_and_never_long,
        status::an_id_belongs_to_one_kind,
        status::unfinished_jobs_are_listed_in_their_order_and_counted,
        status::ended_jobs_are_listed_with_the_latest_first,
        changes::a_job_that_is_cancelled_before_its_start_never_runs,
        changes::a_cancelled_job_holds_its_key_until_it_has_stopped,
        changes::a_cancelled_job_is_not_retried,
        changes::retry_gives_a_job_all_its_attempts_behind_its_key,
        changes::retry_and_discard_leave_other_jobs_alone,
        changes::a_pause_holds_for_all_workers_of_one_kind,
        keys::a_unique_job_is_replaced_and_cancelled_while_it_is_pending,
        keys::a_unique_job_waits_for_one_that_runs_and_replaces_one_that_is_blocked,
        keys::a_unique_job_that_only_waits_for_a_slot_is_not_replaced_but_can_be_cancelled,
        keys::a_unique_job_that_waits_for_a_retry_is_neither_replaced_nor_cancelled,
        keys::a_unique_job_is_either_cancelled_or_run_once,
        keys::ordered_jobs_run_in_the_order_in_which_they_are_due,
        keys::a_retry_holds_up_its_key_and_a_dead_job_does_not,
        workers::any_free_worker_takes_the_next_job,
        workers::a_stopping_worker_gives_back_what_it_has_not_started,
        workers::an_interrupted_attempt_is_no_failure,
        workers::a_timeout_is_a_failure_that_the_handler_can_see,
        workers::a_job_that_keeps_crashing_is_dead_and_costs_the_next_one_nothing,
        workers::last_chances_run_one_at_a_time,
        workers::idle_workers_start_jobs_in_time,
        schedules::a_schedule_fires_once_for_all_workers,
        schedules::a_schedule_rests_without_its_workers_and_then_makes_up_one_run,
        schedules::at_most_one_run_waits,
        schedules::a_changed_job_is_a_new_schedule,
        schedules::a_changed_time_makes_nothing_up,
    ]
    .on(Storage::Memory, Test::setup())
    .on(Storage::Disk, in_directory())
    .on(Storage::Redis, Test::setup())
    .on(Storage::Valkey, Test::setup())
    .on(Storage::RedisCluster, Test::setup())
    .on_postgres("", Test::setup);

    let on_disk = tests![|test, url| block_on_cores(async { test(Site::open(url).await?).await })?;
        workers::a_closed_directory_ends_the_worker_with_an_error,
    ]
    .on(Storage::Disk, in_directory());

    everywhere.and(on_disk).deadline(HOUR / 6).into()
}

/// Collects the attempts of [`Task`] in any number of workers. Each goes on until the test ends it.
struct Calls {
    sender: mpsc::Sender<Call>,
    receiver: mpsc::Receiver<Call>,
}

/// An attempt that is running. It succeeds if this is dropped.
#[derive(Debug)]
struct Call {
    number: u64,
    delivery: Delivery,
    result: oneshot::Sender<HandlerResult>,
}

impl Calls {
    fn new() -> Self {
        let (sender, receiver) = mpsc::channel(1_000);
        Self { sender, receiver }
    }

    fn start_worker(&self, jobs: &Jobs, options: Options) -> Running {
        let sender = self.sender.clone();
        Running::start(jobs.worker().on_with(options, move |Task(number), delivery| {
            let (result, ended) = oneshot::channel();
            let _ = sender.try_send(Call {
                number,
                delivery,
                result,
            });
            async { ended.await.unwrap_or(Ok(())) }
        }))
    }

    async fn next(&mut self) -> Call {
        let call = timeout(DEADLINE, self.receiver.recv()).await;
        call.expect("timed out waiting for a job to start").unwrap()
    }

    /// Returns the next attempt, which must be one of this job.
    async fn expect(&mut self, number: u64) -> Call {
        let call = self.next().await;
        assert_eq!(call.number, number, "another job has started");
        call
    }

    /// Lets the next attempts succeed, and returns their jobs.
    async fn numbers(&mut self, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            numbers.push(self.next().await.number);
        }
        numbers
    }

    /// Shows that a worker has looked for jobs and has found no other, by running one that has the last priority.
    async fn expect_no_other(&mut self, site: &Site) {
        let id = site.jobs.push(&Task(u64::MAX)).priority(9).await.unwrap();
        self.expect(u64::MAX).await.succeed();
        until_state(site, id, State::Done).await;
        assert!(self.receiver.is_empty(), "{:?}", self.receiver.try_recv());
    }
}

impl Call {
    fn succeed(self) {
        let _ = self.result.send(Ok(()));
    }

    fn fail(self, reason: &str) {
        self.end_with(HandlerError::transient(reason));
    }

    fn reject(self, reason: &str) {
        self.end_with(HandlerError::permanent(reason));
    }

    fn end_with(self, error: HandlerError) {
        let _ = self.result.send(Err(error));
    }

    /// Whether the worker has dropped the handler, and has told it so.
    fn is_stopped(&self) -> bool {
        self.result.is_closed() && self.delivery.is_cancelled()
    }
}

/// One job at a time, and as few as possible claimed ahead.
fn one_slot() -> Options {
    Options::new().parallel(1).prefetch(1)
}

fn quick_retries(attempts: u32) -> Options {
    Options::new().retry(Backoff::times(attempts).max_delay(MILLI))
}

/// A retry comes only when the test asks for it.
fn slow_retries(attempts: u32) -> Options {
    Options::new().retry(Backoff::times(attempts).first(HOUR).max_delay(HOUR))
}

fn tasks(numbers: impl IntoIterator<Item = u64>) -> Vec<Task> {
    numbers.into_iter().map(Task).collect()
}

async fn status_of(site: &Site, id: JobId) -> Status {
    site.jobs.job::<Task>(id).status().await.unwrap().unwrap()
}

async fn until_state(site: &Site, id: JobId, state: State) -> Status {
    let what = format!("the job {id} is {state}");
    until(&what, async || status_of(site, id).await.state == state).await;
    status_of(site, id).await
}
