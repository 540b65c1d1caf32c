//! The *desk* of a worker for one kind: the jobs that it holds, and what it has to report.
//!
//! The [claimer](super::claimer) puts claimed jobs on it and sends its reports. The [runner](super::runner) starts those
//! jobs and leaves their outcomes. On a server the two run on different threads, so that a handler that blocks cannot hold
//! up the leases.

use std::{
    collections::VecDeque,
    hash::{BuildHasher as _, RandomState},
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::{
    __private::{
        excerpt,
        health::{PERIOD, Progress, Refusal},
        lease::usable_until,
    },
    ErrorKind, Result,
};
use bytes::Bytes;
use futures_util::FutureExt as _;
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::Instant,
};

use super::Settings;
use crate::{
    jobs::{
        attempt::{Attempt, News},
        import::Gate,
        queue::Queue,
        store::{BATCH, Claim, Exchange, Outcome, Reply, Report, Store},
        time::{MAX_TIME, YEAR, to_micros},
    },
    telemetry::JobTelemetry,
};

/// A worker claims as many jobs ahead as it finishes in this time. It also holds reports back for up to this long.
const AHEAD: Duration = Duration::from_millis(50);
/// A job that has not started after this time is given back, so that another worker can take it.
const MAX_UNSTARTED: Duration = Duration::from_millis(100);
/// A report that holds up no other job waits this long for an exchange that has another reason.
const LINGER: Duration = Duration::from_millis(10);
/// Leases are renewed at least this often, because that is also how a worker learns of cancellations.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_millis(2_500);
const OUTPUT_INTERVAL: Duration = Duration::from_millis(250);
const MAX_LOST_REPLIES: usize = 16;

pub(in crate::jobs) struct Desk {
    pub(super) queue: Arc<Queue>,
    pub(super) store: Arc<dyn Store>,
    pub(super) settings: Settings,
    pub(super) gate: watch::Receiver<Gate>,
    /// A random number, by which the store rings this worker.
    pub(super) worker: u64,
    /// Wakes the claimer.
    pub(super) news: Arc<News>,
    /// Wakes the runner.
    pub(super) claimed: Notify,
    pub(super) telemetry: JobTelemetry,
    /// The results of the handlers, and of the latest exchange.
    pub(super) progress: Progress,
    pub(super) exchanges: Refusal,
    runtime: Handle,
    state: Mutex<State>,
}

/// A claimed job.
pub(super) struct Held {
    pub(super) claim: Claim,
    pub(super) token: u64,
    /// When the request was sent that got its lease, and when the reply came.
    leased_at: Instant,
    received_at: Instant,
}

struct Running {
    attempt: Arc<Attempt>,
    leased_at: Instant,
    /// The end of its `ack_timeout`. The runner enforces that too, unless a handler blocks it.
    deadline: Instant,
    /// Set at the deadline. Its lease is then left to end, so that another worker gets the job.
    is_overdue: bool,
    has_key: bool,
    is_last_chance: bool,
}

struct State {
    unstarted: VecDeque<Held>,
    /// By id and token, because a job whose lease was lost can come back while its old handler still blocks.
    running: HashMap<(u64, u64), Running>,
    /// They stay until the store has confirmed them.
    reports: Vec<Report>,
    /// When the first of them was added.
    reported_at: Instant,
    /// Whether other jobs may be waiting for the reports, because they free a key, or the last reply has filled all slots.
    is_in_demand: bool,
    /// No running job has an older lease. `None` without running jobs.
    oldest_lease: Option<Instant>,
    holds_last_chance: bool,
    pace: Pace,
    /// Since when a slot has been free without getting a job.
    unused_since: Option<Instant>,
    /// Whether jobs were given back although slots were free, because a handler blocks the runner.
    is_blocked: bool,
    is_stopping: bool,
}

/// How fast the worker finishes jobs while it has any. Older jobs count less.
struct Pace {
    finished: u32,
    busy: Duration,
    /// Up to when `busy` is counted.
    counted_at: Instant,
}

impl Desk {
    pub(super) fn new(
        queue: Arc<Queue>,
        store: Arc<dyn Store>,
        settings: Settings,
        gate: watch::Receiver<Gate>,
    ) -> Self {
        let now = Instant::now();
        let state = State {
            unstarted: VecDeque::new(),
            running: HashMap::new(),
            reports: Vec::new(),
            reported_at: now,
            is_in_demand: true,
            oldest_lease: None,
            holds_last_chance: false,
            pace: Pace::new(now),
            unused_since: Some(now),
            is_blocked: false,
            is_stopping: false,
        };

        Self {
            telemetry: JobTelemetry::new(queue.storage, &queue.name),
            queue,
            store,
            settings,
            gate,
            worker: random_number(),
            news: Arc::default(),
            claimed: Notify::new(),
            progress: Progress::default(),
            exchanges: Refusal::default(),
            runtime: Handle::current(),
            state: Mutex::new(state),
        }
    }

    // The calls of the runner.

    /// Returns the next job and its deadline, if there is one and a slot is free.
    pub(super) fn start_next(&self) -> Option<(Held, Arc<Attempt>, Instant)> {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        if mem::take(&mut state.is_blocked) {
            self.news.arrived.notify_one();
        }

        // After a suspension, this thread can wake up before the claimer has given the jobs back.
        let has_slot = state.running.len() < self.settings.parallel;
        let held = state
            .unstarted
            .pop_front_if(|held| has_slot && now < usable_until(held.leased_at, self.settings.lease))?;

        if state.running.is_empty() {
            state.pace.counted_at = now;
        }
        if state.oldest_lease.is_none_or(|oldest| held.leased_at < oldest) {
            state.oldest_lease = Some(held.leased_at);
        }

        if self.first_renewal_at(&held) < held.received_at + MAX_UNSTARTED {
            self.news.arrived.notify_one();
        }

        let attempt = Attempt::new(Some(Arc::clone(&self.news)));
        let deadline = now + self.settings.ack_timeout.min(YEAR);
        let running = Running {
            attempt: Arc::clone(&attempt),
            leased_at: held.leased_at,
            deadline,
            is_overdue: false,
            has_key: held.claim.record.key().is_some(),
            is_last_chance: held.claim.is_last_chance,
        };
        state.running.insert((held.claim.id, held.token), running);
        Some((held, attempt, deadline))
    }

    pub(super) fn finish(&self, report: Report) {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        if let Some(running) = state.running.remove(&(report.id, report.token)) {
            state.holds_last_chance &= !running.is_last_chance;
            state.is_in_demand |= running.has_key;
        }
        if state.running.is_empty() {
            state.oldest_lease = None;
        }
        state.pace.count(now, self.settings.parallel);
        state.unused_since.get_or_insert(now);

        if state.reports.is_empty() {
            state.reported_at = now;
        }
        // Waking the claimer for each job would cost more than many handlers do.
        state.reports.push(report);
        if state.reports.len() == 1 || state.is_running_low() {
            self.news.arrived.notify_one();
        }
    }

    // The calls of the claimer.

    /// Returns the next request. Its reports begin with those that the desk keeps, whose number it also returns.
    pub(super) fn request(&self) -> (Exchange, usize) {
        let horizon = self.gate.borrow().horizon();
        let (state, now) = (&*self.state.lock(), Instant::now());
        let mut reports = state.reports.clone();

        // A poll renews early, which saves a request of its own for that.
        let interval = self.renewal_interval() / if reports.is_empty() { 5 } else { 1 };
        let is_renewal_due = state.oldest_lease.is_some_and(|oldest| oldest + interval <= now);
        if self.news.has_output.swap(false, Ordering::AcqRel) || is_renewal_due {
            for (&(id, token), job) in state.running.iter().filter(|(_, job)| !job.is_overdue) {
                let output = job.attempt.take_new_output();
                if is_renewal_due || !output.is_empty() {
                    reports.push(report(id, token, Outcome::Running, output));
                }
            }
        }

        let (free, ahead) = self.wanted(state);
        let request = Exchange {
            free,
            ahead,
            takes_last_chance: !state.holds_last_chance,
            horizon: horizon.unwrap_or(0),
            held: state.held_tokens(),
            ..self.exchange(reports)
        };
        (request, state.reports.len())
    }

    /// Takes the claims and the renewals of a reply. `confirmed` is the number that came with its request.
    pub(super) fn accept(&self, request: &Exchange, confirmed: usize, sent_at: Instant, reply: &mut Reply) {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        state.reports.drain(..confirmed);
        let is_full = reply.claims.len() >= request.free || self.store.is_in_memory();
        state.is_in_demand = is_full || state.is_in_demand && !state.reports.is_empty();

        let renewals = &request.reports[confirmed..];
        if !renewals.is_empty() {
            let renewed: HashSet<_> = reply.renewed.iter().collect();
            for Report { id, token, .. } in renewals {
                if let Some(job) = state.running.get_mut(&(*id, *token)) {
                    job.leased_at = sent_at;
                    if !renewed.contains(id) {
                        job.attempt.stop();
                    }
                }
            }
            state.find_oldest_lease();
        }

        if !reply.claims.is_empty() {
            state.unused_since = (reply.claims.len() < request.free).then_some(now);
            self.claimed.notify_one();
        }
        for claim in reply.claims.drain(..) {
            state.holds_last_chance |= claim.is_last_chance;
            state.unstarted.push_back(Held {
                claim,
                token: request.token,
                leased_at: sent_at,
                received_at: now,
            });
        }
        if state.is_stopping {
            state.give_back();
        }
    }

    /// Has the outputs of a failed request sent again.
    pub(super) fn note_failure(&self, request: &Exchange) {
        let state = self.state.lock();
        for report in request.reports.iter().filter(|report| !report.output.is_empty()) {
            if let Some(job) = state.running.get(&(report.id, report.token)) {
                job.attempt.mark_output_new();
            }
        }
    }

    /// Gives back whatever a request may have claimed, whose reply has not arrived.
    pub(super) fn note_lost_reply(&self, request: &Exchange) {
        let reports = &mut self.state.lock().reports;
        // In a long outage, the leases of later ones end by themselves.
        if request.free + request.ahead > 0
            && reports.iter().filter(|report| report.id == 0).count() < MAX_LOST_REPLIES
        {
            reports.push(report(0, request.token, Outcome::NotStarted, Bytes::new()));
        }
    }

    /// Returns when the desk needs its next exchange, and whether a job that is claimed now would start at once.
    pub(super) fn next_exchange(&self, last_sent_at: Instant) -> (Option<Instant>, bool) {
        let state = &*self.state.lock();
        let reports_at = match state.reports.first() {
            None => None,
            Some(first) if first.outcome == Outcome::NotStarted => Some(last_sent_at),
            Some(_) if !state.is_in_demand => Some(state.reported_at + LINGER),
            Some(_) if state.is_running_low() => Some(last_sent_at),
            Some(_) => Some(last_sent_at + AHEAD),
        };
        let has_output = self.news.has_output.load(Ordering::Acquire);
        let output_at = has_output.then(|| last_sent_at + OUTPUT_INTERVAL);

        // By then, the next job has started or is given back. The runner says so only if its renewal cannot wait that long.
        let unstarted_at = state
            .unstarted
            .front()
            .map(|held| self.first_renewal_at(held).max(held.received_at + MAX_UNSTARTED));
        let times = [reports_at, output_at, self.renewal_at(state), unstarted_at];
        (times.into_iter().flatten().min(), self.wanted(state).0 > 0)
    }

    /// Gives back the jobs that have waited too long, and stops those that have timed out, or have a key and a lease that
    /// is about to end. Jobs without a key outlast their lease, because another run beside them breaks no promise. Returns when
    /// to call this again.
    pub(super) fn enforce_deadlines(&self) -> Option<Instant> {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        let lease_end = |leased_at| usable_until(leased_at, self.settings.lease);
        let give_back_at = |held: &Held| lease_end(held.leased_at).min(held.received_at + MAX_UNSTARTED);

        if state
            .unstarted
            .front()
            .is_some_and(|held| give_back_at(held) <= now)
        {
            state.is_blocked = state.running.len() < self.settings.parallel;
            state.pace = Pace::new(now);
            state.give_back();

            // A runner that is not blocked says so at once.
            self.claimed.notify_one();
            self.news.arrived.notify_one();
        }

        let mut deadlines = Vec::from_iter(state.unstarted.front().map(give_back_at));
        for job in state.running.values_mut().filter(|job| !job.is_overdue) {
            let cut_off_at = (job.has_key && !job.attempt.is_stopped()).then(|| lease_end(job.leased_at));
            let stop_at = cut_off_at.map_or(job.deadline, |time| time.min(job.deadline));
            if stop_at <= now {
                job.attempt.stop();
            }

            job.is_overdue = job.deadline <= now;
            deadlines.extend([stop_at, job.deadline].into_iter().find(|time| *time > now));
        }
        state.find_oldest_lease();
        deadlines.into_iter().min()
    }

    /// Claims nothing more, and gives back what has not started.
    pub(super) fn begin_stop(&self) {
        let state = &mut *self.state.lock();
        state.is_stopping = true;
        state.give_back();
    }

    /// Stops all handlers, and returns whether there were any.
    pub(super) fn interrupt(&self) -> bool {
        let state = self.state.lock();
        state.running.values().for_each(|job| job.attempt.stop());
        !state.running.is_empty()
    }

    /// Whether the worker is stopping, and has nothing left to do or to report.
    pub(super) fn has_stopped(&self) -> bool {
        let state = self.state.lock();
        // A lost reply has rarely claimed anything, and is no reason to wait for the end of an outage.
        state.is_stopping && state.running.is_empty() && state.reports.iter().all(|report| report.id == 0)
    }

    // The calls of the health check.

    /// For how long the worker has had a free slot, and has got no job.
    pub(in crate::jobs) fn unused_for(&self) -> Duration {
        let state = &*self.state.lock();
        let since = state.unused_since.filter(|_| self.wanted(state).0 > 0);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// `has_jobs` says whether any job of the kind is waiting or running. A worker that is shutting down is no fault.
    pub(in crate::jobs) fn check(&self, has_jobs: bool) -> Result<()> {
        let state = self.state.lock();
        if state.is_stopping {
            return Ok(());
        }
        let is_stuck = state.running.values().any(|job| job.deadline.elapsed() >= PERIOD);
        drop(state);

        let (name, uptime) = (excerpt(&self.queue.name), self.queue.origin.elapsed());
        if *self.gate.borrow() == Gate::OldWorkers {
            let text = format!(
                "a worker of {name} waits, because workers of release 0.2 still handle that kind: stop them"
            );
            return Err(self.queue.error(ErrorKind::Unavailable, "health", text));
        }

        if is_stuck {
            let text = format!(
                "a handler of {name} has outlasted its time limit, and blocks its thread: use `spawn_blocking`"
            );
            return Err(self.queue.error(ErrorKind::Unavailable, "health", text));
        }

        self.exchanges.check(uptime)?;
        if !has_jobs {
            self.progress.settled();
        }
        self.progress.check(
            uptime,
            None,
            self.queue.storage,
            format_args!("a worker of {name}"),
        )
    }

    /// Returns how many jobs would start at once, and how many more to claim ahead.
    fn wanted(&self, state: &State) -> (usize, usize) {
        if state.is_stopping || state.is_blocked || self.gate.borrow().horizon().is_none() {
            return (0, 0);
        }

        let (slots, held) = (
            self.settings.parallel,
            state.running.len() + state.unstarted.len(),
        );
        let ahead = state.pace.jobs_in(AHEAD).min(self.settings.max_ahead);
        let free = slots.saturating_sub(held).min(BATCH);
        (
            free,
            ahead.saturating_sub(held.saturating_sub(slots)).min(BATCH - free),
        )
    }

    fn renewal_interval(&self) -> Duration {
        (self.settings.lease / 4).min(MAX_RENEWAL_INTERVAL)
    }

    fn first_renewal_at(&self, held: &Held) -> Instant {
        held.leased_at + self.renewal_interval()
    }

    fn renewal_at(&self, state: &State) -> Option<Instant> {
        Some(state.oldest_lease? + self.renewal_interval())
    }

    /// A request that claims nothing.
    fn exchange(&self, reports: Vec<Report>) -> Exchange {
        Exchange {
            worker: self.worker,
            token: random_number(),
            lease: to_micros(self.settings.lease),
            max_crashes: self.settings.retry.max_crashes,
            keep: to_micros(self.settings.keep),
            reports,
            ..Exchange::default()
        }
    }
}

/// This runs once the claimer and all handlers are gone. After a graceful shutdown, nothing is left by then.
impl Drop for Desk {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        state.give_back();

        let mut reports = mem::take(&mut state.reports);
        let running = state.running.keys();
        reports.extend(running.map(|&(id, token)| report(id, token, Outcome::Crashed, Bytes::new())));
        if reports.is_empty() {
            return;
        }

        // If this fails, the leases end by themselves. They do not in memory, where the call needs no runtime.
        let (store, request) = (Arc::clone(&self.store), self.exchange(reports));
        let send = async move { _ = store.exchange(&request).await };
        if self.store.is_in_memory() {
            send.now_or_never();
        } else {
            self.runtime.spawn(send);
        }
    }
}

impl State {
    /// Whether half of the jobs are finished. The next ones should be on their way then.
    fn is_running_low(&self) -> bool {
        self.unstarted.len() <= self.reports.len()
    }

    /// The tokens of the jobs on the desk, except those of overdue jobs, whose leases are meant to end.
    fn held_tokens(&self) -> Vec<u64> {
        let running = self.running.keys().map(|(_, token)| *token);
        let mut tokens: Vec<_> = running
            .chain(self.unstarted.iter().map(|held| held.token))
            .collect();
        tokens.sort_unstable();
        tokens.dedup();

        for ((_, overdue), _) in self.running.iter().filter(|(_, job)| job.is_overdue) {
            tokens.retain(|token| token != overdue);
        }
        tokens
    }

    fn find_oldest_lease(&mut self) {
        let renewed = self.running.values().filter(|job| !job.is_overdue);
        self.oldest_lease = renewed.map(|job| job.leased_at).min();
    }

    fn give_back(&mut self) {
        for Held { claim, token, .. } in self.unstarted.drain(..) {
            self.holds_last_chance &= !claim.is_last_chance;
            self.reports
                .push(report(claim.id, token, Outcome::NotStarted, Bytes::new()));
        }
    }
}

impl Pace {
    const fn new(now: Instant) -> Self {
        Self {
            finished: 0,
            busy: Duration::ZERO,
            counted_at: now,
        }
    }

    fn count(&mut self, now: Instant, slots: usize) {
        self.busy += now - mem::replace(&mut self.counted_at, now);
        self.finished += 1;

        // Jobs that start together end together, so the pace has to cover several rounds of the slots.
        if self.finished as usize >= slots.saturating_mul(8).clamp(256, 1 << 20) {
            (self.finished, self.busy) = (self.finished / 2, self.busy / 2);
        }
    }

    /// This is never more than a few times the jobs that it has seen, so that one quick job does not cause a large claim.
    fn jobs_in(&self, time: Duration) -> usize {
        let jobs = u128::from(self.finished) * time.as_nanos() / self.busy.as_nanos().max(1);
        jobs.min(u128::from(self.finished) * 8) as usize
    }
}

/// A number that is exact in Lua, and not 0.
fn random_number() -> u64 {
    // Each `RandomState` has different keys.
    RandomState::new().hash_one(0) & MAX_TIME | 1
}

pub(super) const fn report(id: u64, token: u64, outcome: Outcome, output: Bytes) -> Report {
    Report {
        id,
        token,
        outcome,
        delay: 0,
        error: String::new(),
        output,
    }
}
