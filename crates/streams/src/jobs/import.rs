//! Imports the jobs of a kind from its stream, where 0.2 stores them, and where `stream_append1` still adds some.
//!
//! Release 0.2 keeps a job that is due as a record of the stream `NAME.KIND`, which the group `workers` handles. One that is
//! not due is a *timer* beside that stream, and one that was given up is a letter in `NAME.KIND.dead`.
//!
//! Every worker *probes* the stream now and then. If there are records, it joins the group, pushes them as jobs, and only
//! then acknowledges them. So a crash can repeat a batch, but loses none. The [`Gate`] tells the rest of the worker what it
//! may do meanwhile.
//!
//! # The order of a key
//!
//! An old producer stores an ordered job as a timer while another timer is overdue, and as a record once that one is gone. A
//! record does not say when it was appended. So before a worker imports timers, it stores a *cutoff*: a time up to which all
//! records are imported. It takes the timers up to the cutoff, and leaves those that are due soon after it. Records that are
//! found later get the cutoff as their turn, which puts them between the two.

use std::{sync::Arc, time::Duration};

use backends::{__private::Pauses, BoxFuture, ErrorKind, Result};
use tokio::{
    select,
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    GROUP,
    outage::OutageTracker,
    queue::Queue,
    store::{Action, BATCH, Bells, NewJob, Offer, Origin, Store},
    time::{MAX_TIME, from_system_time, to_micros},
};
use crate::{
    DeadLetter, DeadLetters, Record, SharedStream, Stream,
    backend::{Attempts, Entry, FetchRequest, Member},
    dead::for_group,
    delivery::DUE,
    telemetry,
};

/// The odd length of its lease tells an importer from a worker of 0.2.
pub(crate) const IMPORT_LEASE: Duration = Duration::from_millis(9_973);
/// The first byte of the id of a unique job's timer, and of a schedule's.
#[cfg(any(feature = "disk", feature = "redis"))]
pub(crate) const UNIQUE: u8 = b'u';
#[cfg(any(feature = "disk", feature = "redis"))]
const SCHEDULE: u8 = b's';

/// The time between probes while old workers live, and for a while after an import.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const BUSY_PERIOD: Duration = Duration::from_mins(1);
/// The shortest time between two probes, and that after an import or while another worker imports.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const IMPORT_PAUSE: Duration = Duration::from_millis(50);
const BACKOFF: Pauses = Pauses::new(IMPORT_PAUSE, Duration::from_secs(1));
/// An importer renews its lease and looks for old workers this often.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A backend can count more records than there are. If none comes for this long, all are imported.
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// How long a worker that stops waits for the end of its import.
const MAX_STOP_TIME: Duration = Duration::from_secs(2);
/// The time between batches of timers that are not due yet.
const TIMER_PAUSE: Duration = Duration::from_millis(10);
/// The cutoff is stored as the next time of a schedule with this key, which no real one has.
const CUTOFF_KEY: &str = "import";
/// A starting worker does not wait for another one to import this few records, since old producers may keep adding more.
const FEW_RECORDS: u64 = 100;

/// The stream and the timers of a kind.
pub(crate) trait Legacy: Send + Sync {
    /// Returns `None` if there is no such stream.
    fn probe(&self) -> BoxFuture<'_, Result<Option<Probe>>>;

    fn stream(&self) -> BoxFuture<'_, Result<SharedStream>>;

    /// The time between probes while they find nothing.
    fn idle_interval(&self) -> Duration;

    /// Turns the first timers into jobs, each exactly once. It leaves those that are due after `cutoff`, unless they are more
    /// than 100 ms away. If more may be left, returns a time, which is after `cutoff` once all up to there are imported.
    fn import_timers(&self, _cutoff: u64) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(async { Ok(None) })
    }

    /// Reads the timers of schedules, perhaps without their payloads.
    fn schedule_timers(&self) -> BoxFuture<'_, Result<Vec<Timer>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Counts the timers of jobs that are due at `now`, and the others.
    fn count_timers(&self, _now: u64) -> BoxFuture<'_, Result<(u64, u64)>> {
        Box::pin(async { Ok((0, 0)) })
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Probe {
    /// The time of the server that has the jobs, read before everything else.
    pub(crate) now: u64,
    /// The members of the group.
    pub(crate) old_workers: usize,
    pub(crate) importers: usize,
    /// The records that the group has not handled.
    pub(crate) records: u64,
    pub(crate) has_timers: bool,
}

pub(crate) struct Timer {
    #[cfg_attr(
        not(any(feature = "disk", feature = "redis")),
        expect(dead_code, reason = "SQL reads it")
    )]
    pub(crate) id: Vec<u8>,
    pub(crate) due: u64,
    pub(crate) record: Record,
}

/// Whether a worker may claim jobs and run its schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    /// The kind's older jobs are not imported yet.
    Importing,
    /// Workers of 0.2 handle the kind. They know nothing of our keys and schedules.
    OldWorkers,
    /// All that the stream got before this time is imported.
    Open { horizon: u64 },
}

/// The task of a worker that probes the stream of one kind.
pub(super) struct Importer {
    queue: Arc<Queue>,
    store: Arc<dyn Store>,
    bells: Arc<Bells>,
    gate: watch::Sender<Gate>,
    /// A worker that only repeats jobs imports none, because old workers may be about to come back for them.
    has_handler: bool,
    /// Whether the schedules and the dead letters were taken over since an old worker was last seen.
    has_taken_over: bool,
    member: Option<Box<dyn Member>>,
    imported_at: Option<Instant>,
}

impl Gate {
    pub(super) const ALWAYS_OPEN: Self = Self::Open { horizon: MAX_TIME };

    pub(super) const fn horizon(self) -> Option<u64> {
        match self {
            Self::Open { horizon } => Some(horizon),
            Self::Importing | Self::OldWorkers => None,
        }
    }
}

impl Timer {
    /// Returns its job, unless it belongs to a schedule.
    #[cfg(any(feature = "disk", feature = "redis"))]
    pub(crate) fn to_job(&self) -> Option<NewJob> {
        let origin = match self.id.first() {
            Some(&SCHEDULE) => return None,
            Some(&UNIQUE) => Origin::UniqueTimer,
            _ => Origin::Timer,
        };

        let mut job = NewJob::new(origin, self.record.clone());
        job.time = self.due;
        Some(job)
    }

    /// Returns what it says about its schedule, if it has one.
    pub(crate) fn to_offer(&self) -> Option<Offer> {
        is_run(&self.record).then(|| Offer {
            action: Action::Resume,
            time: 0,
            next: self.due,
            job: NewJob::new(Origin::Timer, self.record.clone()),
        })
    }
}

impl Importer {
    pub(super) const fn new(
        queue: Arc<Queue>,
        store: Arc<dyn Store>,
        bells: Arc<Bells>,
        gate: watch::Sender<Gate>,
        has_handler: bool,
    ) -> Self {
        Self {
            queue,
            store,
            bells,
            gate,
            has_handler,
            has_taken_over: false,
            member: None,
            imported_at: None,
        }
    }

    /// Runs until the sender of `stop` is dropped. Fails only if the backend is closed.
    pub(super) async fn run(mut self, stop: watch::Receiver<()>) -> Result<()> {
        let mut deadline = stop.clone();
        let too_late = async move {
            let _ = deadline.changed().await;
            sleep(MAX_STOP_TIME).await;
        };

        select! {
            result = self.repeat_turns(stop) => result,
            () = too_late => Ok(()),
        }
    }

    /// Stops only between batches, so that a shutdown repeats none.
    async fn repeat_turns(&mut self, mut stop: watch::Receiver<()>) -> Result<()> {
        let store = Arc::clone(&self.store);
        let Some(legacy) = store.legacy() else {
            return Ok(());
        };
        let mut outage = OutageTracker::new(&self.queue, "import", BACKOFF);

        loop {
            let result = self.turn(legacy, &stop).await;
            if let Some(mut member) = self.member.take() {
                // If this fails, its lease ends by itself.
                let _ = member.leave().await;
            }

            let (min_pause, max_pause) = match result {
                Ok(pauses) => {
                    outage.succeeded();
                    pauses
                }
                Err(error) if error.kind() == ErrorKind::Closed => return Err(error),
                Err(error) => (outage.failed(&error), Duration::ZERO),
            };

            let wait = async {
                sleep(min_pause).await;
                let _ = timeout(max_pause.saturating_sub(min_pause), self.bells.import.notified()).await;
            };
            select! {
                biased;
                _ = stop.changed() => return Ok(()),
                () = wait => {}
            }
        }
    }

    /// Imports what there is, and sets the gate. Returns the shortest and the longest time until the next turn.
    async fn turn(
        &mut self,
        legacy: &dyn Legacy,
        stop: &watch::Receiver<()>,
    ) -> Result<(Duration, Duration)> {
        let Some(first) = legacy.probe().await? else {
            self.set_gate(Gate::ALWAYS_OPEN);
            return Ok((MIN_PAUSE, legacy.idle_interval()));
        };
        if first.old_workers == 0 && !self.has_taken_over {
            self.set_gate(Gate::Importing);
            self.take_over(legacy).await?;
        }

        // Each fetch reads all partitions, so the records of a probe are imported once that many have come from each. Without
        // this bound, old producers could keep a turn from ending.
        let stream = match first.records > 0 || first.has_timers {
            true => Some(legacy.stream().await?),
            false => None,
        };
        let partitions = stream.as_ref().map_or(0, |stream| stream.capability().partitions);
        let budget_for = |probe: Probe| probe.records.saturating_mul(partitions.into());

        let cutoff = if first.has_timers {
            to_cutoff(first.now)
        } else {
            first.now
        };
        let (mut probe, mut budget) = (first, budget_for(first));
        let (mut next_timer, mut heard_at) = (first.has_timers.then_some(0), Instant::now());
        while probe.old_workers == 0
            && self.has_handler
            && let Some(stream) = &stream
        {
            if stop.has_changed().is_err() {
                return Ok((MIN_PAUSE, MIN_PAUSE));
            }

            let has_records = probe.records > 0 && budget > 0 && heard_at.elapsed() < MAX_SILENCE;
            if has_records {
                let Some(count) = self.import_records(stream, probe, stop).await? else {
                    if probe.records <= FEW_RECORDS && self.gate.borrow().horizon().is_none() {
                        self.set_gate(Gate::Open { horizon: 0 });
                    }
                    return Ok((IMPORT_PAUSE, IMPORT_PAUSE));
                };
                budget = budget.saturating_sub(count);
                heard_at = if count > 0 { Instant::now() } else { heard_at };
            } else if next_timer.is_some_and(|due| due <= cutoff) {
                raise_cutoff(&*self.store, cutoff).await?;
                next_timer = legacy.import_timers(cutoff).await?;
            } else {
                break;
            }

            probe = legacy.probe().await?.unwrap_or_default();
            // What is left of the earlier records is among those of this probe.
            budget = budget.min(budget_for(probe));
            if !has_records {
                // A process of 0.2 may have moved an earlier timer to the stream meanwhile.
                (budget, heard_at) = (budget_for(probe), Instant::now());
            }
        }

        if probe.old_workers > 0 {
            self.has_taken_over = false;
            self.set_gate(Gate::OldWorkers);
            return Ok((BUSY_INTERVAL, BUSY_INTERVAL));
        }
        self.set_gate(Gate::Open { horizon: cutoff });

        // Timers that are not due need not hold up the worker, so the next turns import them.
        Ok(match self.imported_at.map(|time| time.elapsed()) {
            _ if next_timer.is_some() && self.has_handler => (MIN_PAUSE, TIMER_PAUSE),
            Some(idle) if idle < IMPORT_PAUSE => (IMPORT_PAUSE, BUSY_INTERVAL),
            Some(idle) if idle < BUSY_PERIOD => (MIN_PAUSE, BUSY_INTERVAL),
            _ => (MIN_PAUSE, legacy.idle_interval()),
        })
    }

    /// Takes over what only old workers add to: the times of their schedules, and their dead letters.
    async fn take_over(&mut self, legacy: &dyn Legacy) -> Result<()> {
        let timers = legacy.schedule_timers().await?;
        for batch in timers.chunks(BATCH) {
            self.store
                .offer(batch.iter().filter_map(Timer::to_offer).collect())
                .await?;
        }

        if self.has_handler
            && let Some(letters) = self.queue.letters().await?
            && letters.waiting(crate::dead::GROUP).await? > 0
        {
            let (stream, store) = (legacy.stream().await?, &self.store);
            let push = |letters: &[DeadLetter]| store.push(letters.iter().map(letter_to_job).collect());
            DeadLetters::new(&letters, &stream).hand_over(GROUP, push).await?;
        }

        self.has_taken_over = true;
        Ok(())
    }

    /// Imports records until none comes or a heartbeat is due. Returns their number, or `None` if another worker imports.
    async fn import_records(
        &mut self,
        stream: &SharedStream,
        probe: Probe,
        stop: &watch::Receiver<()>,
    ) -> Result<Option<u64>> {
        let member = match &mut self.member {
            Some(member) => member,
            None if probe.importers > 0 => return Ok(None),
            None => self.member.insert(stream.join(GROUP, IMPORT_LEASE).await?),
        };
        if member.heartbeat(&[]).await?.partitions.len() < stream.capability().partitions as usize {
            return Ok(None);
        }

        let (started_at, mut count) = (Instant::now(), 0);
        let mut request = FetchRequest {
            max_entries: BATCH,
            flush: true,
            ..FetchRequest::default()
        };
        loop {
            let fetched = member.fetch(&request).await?;
            request.acks = fetched.unstored_acks;
            if fetched.entries.is_empty() && request.acks.is_empty() {
                break;
            }

            // A small batch has emptied the stream. The last request only stores the acknowledgements.
            let is_small = fetched.entries.len() < FEW_RECORDS as usize;
            if is_small || started_at.elapsed() >= HEARTBEAT_INTERVAL || stop.has_changed().is_err() {
                request.max_entries = 0;
            }
            if started_at.elapsed() >= IMPORT_LEASE / 2 {
                return Ok(None);
            }

            count += fetched.entries.len() as u64;
            request.acks.extend(fetched.entries.iter().map(|entry| entry.id));
            let jobs = fetched.entries.into_iter();
            let jobs = jobs.filter_map(|entry| entry_to_job(entry, &**member, stream.name()));
            let jobs = jobs.collect();
            push_records(&*self.store, jobs).await?;
            self.imported_at = Some(Instant::now());
        }

        if count == 0 {
            let _ = timeout(IMPORT_PAUSE, member.wait()).await;
        }
        Ok(Some(count))
    }

    fn set_gate(&self, gate: Gate) {
        match (self.gate.send_replace(gate), gate) {
            (Gate::OldWorkers, Gate::OldWorkers) => {}
            (_, Gate::OldWorkers) => telemetry::waits_for_old_workers(&self.queue.name),
            (Gate::OldWorkers, _) => telemetry::old_workers_left(&self.queue.name),
            _ => {}
        }
    }
}

/// Counts the records that the workers' group has not handled. `Stream::waiting` would overwrite the gauges of the kind.
#[cfg(any(feature = "disk", feature = "postgres", feature = "redis"))]
pub(crate) async fn count_records(stream: &impl Stream) -> Result<u64> {
    match stream.groups().await?.iter().find(|group| group.name == GROUP) {
        Some(group) => Ok(group.waiting),
        // For a group that does not exist, this counts all records.
        None => stream.waiting("").await,
    }
}

/// Pushes the jobs of records. The run of a schedule is offered instead, because its time may have had a run here.
async fn push_records(store: &dyn Store, jobs: Vec<NewJob>) -> Result<()> {
    let has_keys = jobs.iter().any(|job| job.record.key().is_some());
    let cutoff = if has_keys {
        raise_cutoff(store, 0).await?
    } else {
        0
    };

    let (mut offers, mut others) = (Vec::new(), Vec::new());
    for mut job in jobs {
        // A process of 0.2 may have moved this timer to the stream just before we took later ones.
        let due = job.record.time_header(DUE).map(from_system_time);
        if job.origin == Origin::Record {
            job.time = due.map_or(cutoff, |due| to_cutoff(due).min(cutoff));
        }

        match due.filter(|_| is_run(&job.record)) {
            Some(time) => offers.push(Offer {
                action: Action::Import,
                time,
                next: 0,
                job,
            }),
            None => others.push(job),
        }
    }

    if !offers.is_empty() {
        store.offer(offers).await?;
    }
    if !others.is_empty() {
        store.push(others).await?;
    }
    Ok(())
}

/// Raises the stored cutoff to `time`, and returns it.
async fn raise_cutoff(store: &dyn Store, time: u64) -> Result<u64> {
    let offer = Offer {
        action: Action::Resume,
        time: 0,
        next: time,
        job: NewJob::new(Origin::Timer, Record::new("").with_key(CUTOFF_KEY)),
    };

    // Otherwise a clock that was once far ahead would hold records back.
    let (now, times) = store.offer(vec![offer]).await?;
    Ok(times.first().map_or(0, |times| times.next.min(now)))
}

/// Returns the last moment before the millisecond of `time`, because a moved timer knows only that millisecond.
const fn to_cutoff(time: u64) -> u64 {
    (time - time % 1_000).saturating_sub(1)
}

/// Returns `None` for an entry that is no job, such as the command of an operator.
fn entry_to_job(entry: Entry, member: &dyn Member, stream: &str) -> Option<NewJob> {
    let record = for_group(entry.record, stream, GROUP).ok()?;
    let stored = (entry.deliveries > 0)
        .then(|| member.attempts(entry.id))
        .flatten();
    let attempts = stored.unwrap_or_else(|| Attempts::from_deliveries(entry.deliveries));

    let mut job = NewJob::new(Origin::Record, record);
    (job.attempts, job.failures) = (attempts.count(), attempts.failures());
    job.delay = to_micros(attempts.due().since(member.now()));
    if attempts.is_rejected() {
        job.origin = Origin::Letter;
        job.time = member.now().as_nanos() / 1_000;
        job.error = "an earlier worker rejected it".into();
    }
    Some(job)
}

fn letter_to_job(letter: &DeadLetter) -> NewJob {
    // With its maximum age, a job that was given up for it would die again at its retry.
    let record = letter.record.clone().without_headers(crate::expiry::EXPIRES_AT);

    let mut job = NewJob::new(Origin::Letter, record);
    job.time = letter.time.map_or(0, from_system_time);
    (job.attempts, job.failures) = (letter.origin.attempts, letter.origin.attempts);
    job.error.clone_from(&letter.origin.reason);
    job
}

/// Whether a record has the key of a schedule's runs.
fn is_run(record: &Record) -> bool {
    let hash = record.key().and_then(|key| key.strip_prefix(b"schedule-"));
    hash.is_some_and(|hash| hash.len() == 32 && hash.iter().all(u8::is_ascii_hexdigit))
}
