//! Random pushes, results, cancellations and retries, compared with a model.
//!
//! The workers have more slots than there are keys. So after each step, exactly the first job of each key must be running.

use std::collections::VecDeque;

use futures_util::future::try_join_all;
use streams::jobs::{JobId, State};
use testkit::{Failed, SplitMix64};

use super::{Call, Calls, quick_retries, status_of, until_state};
use crate::jobs::{Running, Site, Task};

const SEED: u64 = 7;
const STEPS: usize = 200;
const KEYS: usize = 4;
const MAX_ATTEMPTS: u32 = 3;

struct Model<'a> {
    site: &'a Site,
    calls: Calls,
    random: SplitMix64,
    /// By their numbers.
    jobs: Vec<Expected>,
    lines: [Line; KEYS],
}

struct Expected {
    id: JobId,
    key: usize,
    state: State,
    attempts: u32,
}

/// The jobs of a key that have not ended, and the attempt of the first one.
#[derive(Default)]
struct Line {
    numbers: VecDeque<usize>,
    call: Option<Call>,
}

pub(super) async fn random_histories_keep_the_order_of_each_key(site: Site) -> Result<(), Failed> {
    let mut model = Model {
        site: &site,
        calls: Calls::new(),
        random: SplitMix64(SEED),
        jobs: Vec::new(),
        lines: Default::default(),
    };
    let mut workers = Vec::new();
    for _ in 0..2 {
        let options = quick_retries(MAX_ATTEMPTS).parallel(KEYS);
        workers.push(model.calls.start_worker(&site.other_process().await?, options));
    }

    model.push().await?;
    for _ in 0..STEPS {
        model.expect_starts().await;
        let (key, number) = (model.pick(KEYS), model.pick(model.jobs.len()));
        match model.pick(20) {
            0..6 => model.push().await?,
            6..8 => model.end_attempt(key, State::Done).await,
            8..13 => model.end_attempt(key, State::Waiting).await,
            13 => model.end_attempt(key, State::Dead).await,
            14..17 => model.cancel(number).await?,
            _ => model.retry(number).await?,
        }
    }

    while let Some(key) = model.lines.iter().position(|line| !line.numbers.is_empty()) {
        model.expect_starts().await;
        model.end_attempt(key, State::Done).await;
    }
    model.check_final_states().await;
    try_join_all(workers.into_iter().map(Running::stop)).await?;
    Ok(())
}

impl Model<'_> {
    /// Neither a priority nor a tenant may change the order within a key.
    async fn push(&mut self) -> Result<(), Failed> {
        let (key, number) = (self.pick(KEYS), self.jobs.len());
        let push = self
            .site
            .jobs
            .push(&Task(number as u64))
            .ordered_by(key.to_string());
        let push = push.priority(self.random.of(&[1, 5, 9]));
        let id = match self.random.of(&[None, Some("a"), Some("b")]) {
            Some(tenant) => push.fair_by(tenant).await?,
            None => push.await?,
        };

        self.lines[key].numbers.push_back(number);
        self.jobs.push(Expected {
            id,
            key,
            state: State::Waiting,
            attempts: 0,
        });
        Ok(())
    }

    /// Ends the running attempt of a key, if there is one. `Waiting` stands for a failure that allows a retry.
    async fn end_attempt(&mut self, key: usize, outcome: State) {
        let Some(call) = self.lines[key].call.take() else {
            return;
        };
        let (number, is_last) = (call.number as usize, call.delivery.is_last_attempt());
        match outcome {
            State::Done => call.succeed(),
            State::Dead => call.reject("never"),
            _ => call.fail("busy"),
        }

        match outcome {
            State::Waiting if is_last => self.expect_end(number, State::Dead).await,
            State::Waiting => self.jobs[number].state = State::Waiting,
            state => self.expect_end(number, state).await,
        }
    }

    async fn cancel(&mut self, number: usize) -> Result<(), Failed> {
        let Expected { id, key, state, .. } = self.jobs[number];
        let is_unfinished = matches!(state, State::Waiting | State::Running);
        assert_eq!(
            self.site.jobs.job::<Task>(id).cancel().await?,
            is_unfinished,
            "{number} is {state}"
        );

        // The worker learns of the cancellation sooner if it has an output to store.
        let call = self.lines[key].call.take_if(|_| state == State::Running);
        if let Some(call) = &call {
            call.delivery.set_output("stopping")?;
            self.jobs[number].attempts = call.delivery.attempt();
        }
        if is_unfinished {
            self.expect_end(number, State::Cancelled).await;
        }
        assert!(call.is_none_or(|call| call.is_stopped()));
        Ok(())
    }

    async fn retry(&mut self, number: usize) -> Result<(), Failed> {
        let job = &mut self.jobs[number];
        let applies = matches!(job.state, State::Dead | State::Cancelled);
        assert_eq!(
            self.site.jobs.job::<Task>(job.id).retry().await?,
            applies,
            "{number} is {}",
            job.state
        );

        if applies {
            (job.state, job.attempts) = (State::Waiting, 0);
            self.lines[job.key].numbers.push_back(number);
        }
        Ok(())
    }

    /// Waits until the first job of each key is running, and fails if any other starts.
    async fn expect_starts(&mut self) {
        while self
            .lines
            .iter()
            .any(|line| line.call.is_none() && !line.numbers.is_empty())
        {
            let call = self.calls.next().await;
            let number = call.number as usize;
            let job = &mut self.jobs[number];
            let line = &mut self.lines[job.key];
            assert!(
                line.call.is_none() && line.numbers.front() == Some(&number),
                "{number} has started in the line {:?}",
                line.numbers
            );

            (job.state, job.attempts) = (State::Running, job.attempts + 1);
            assert_eq!(
                (
                    call.delivery.job_id(),
                    call.delivery.attempt(),
                    call.delivery.is_last_attempt()
                ),
                (job.id, job.attempts, job.attempts == MAX_ATTEMPTS)
            );
            line.call = Some(call);
        }
    }

    async fn expect_end(&mut self, number: usize, state: State) {
        let job = &mut self.jobs[number];
        job.state = state;
        self.lines[job.key].numbers.retain(|other| *other != number);
        until_state(self.site, job.id, state).await;
    }

    async fn check_final_states(&mut self) {
        self.calls.expect_no_other(self.site).await;
        for job in &self.jobs {
            let status = status_of(self.site, job.id).await;
            assert_eq!(
                (status.state, status.attempts),
                (job.state, job.attempts),
                "{status:?}"
            );
        }

        let dead = self.jobs.iter().filter(|job| job.state == State::Dead).count();
        assert_eq!(self.site.counts().await, [0, 0, dead as u64]);
    }

    fn pick(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }
}
