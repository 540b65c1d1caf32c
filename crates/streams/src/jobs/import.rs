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

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use backends::{__private::Pauses, BoxFuture, ErrorKind, Result};
use futures_util::FutureExt as _;
use tokio::{
    join, select,
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
    try_join,
};

use super::{
    GROUP,
    outage::OutageTracker,
    queue::Queue,
    store::{Action, BATCH, Bells, NewJob, Offer, Origin, Store},
    time::{MAX_TIME, from_system_time, to_micros},
};
use crate::{
    Record, SharedStream, Stream,
    backend::{Attempts, Entry, FetchRequest, Member},
    dead::for_group,
    delivery::DUE,
    telemetry,
};

mod letters;
#[cfg(test)]
mod tests;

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
/// A backend can count more records than there are. If none of them comes for this long, all are imported.
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// If no probe has succeeded for this long, the leases of old workers may have ended in an outage.
const MAX_PROBE_GAP: Duration = Duration::from_secs(3);
/// How long a worker that stops waits for the end of its import.
const MAX_STOP_TIME: Duration = Duration::from_secs(2);
/// The time between batches of timers that are not due yet.
const TIMER_PAUSE: Duration = Duration::from_millis(10);
/// The cutoff is stored as the next time of a schedule with this key, which no real one has.
const CUTOFF_KEY: &str = "import";
/// The schedules of a worker do not wait for another one to import this few records, since old producers may keep adding more.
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

#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The time of the server that has the jobs, read before everything else.
    pub(crate) now: u64,
    /// The members of the group.
    pub(crate) old_workers: usize,
    pub(crate) importers: usize,
    /// The records that the group has not handled.
    pub(crate) records: u64,
    pub(crate) spread: Spread,
    pub(crate) has_timers: bool,
}

/// How many records each partition has at most. A partition is read in order, so once that many have come from each, all
/// of these are imported, however many an old producer has added meanwhile.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spread(BTreeMap<u32, u64>);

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
    /// It is not known yet what 0.2 has left, or whether its workers run.
    Unknown,
    /// The kind's older jobs are not all imported yet. Schedules wait for that, and so do new jobs with a key.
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
    /// Whether the schedules were taken over since an old worker was last seen.
    has_taken_over: bool,
    /// Starts the import of the dead letters.
    letters_due: Arc<Notify>,
    member: Option<Box<dyn Member>>,
    imported_at: Option<Instant>,
    lookout: Lookout,
}

/// Tells old workers that have stopped from those that are about to reconnect.
///
/// If one came back after an import, it would run later jobs of a key while the imported ones wait for it to stop.
struct Lookout {
    probed_at: Instant,
    /// Whether that probe has found old workers.
    has_seen: bool,
    /// For how much longer they may come back.
    grace: Duration,
}

/// How an importer's attempt to [catch up](Importer::catch_up) has ended.
enum Progress {
    /// All up to the cutoff is imported. Timers that are due later may be left.
    CaughtUp {
        has_timers: bool,
    },
    /// Another worker imports these records, or may have, because this one has lost its lease.
    Displaced {
        records: u64,
    },
    OldWorkers,
    Stopped,
}

/// The records that a turn waits for. These are only those that it has seen, or else old producers could keep it from ending.
struct Awaited {
    spread: Spread,
    /// For how long the fetches have found none of them.
    silence: Duration,
    checked_at: Instant,
}

impl Gate {
    pub(super) const ALWAYS_OPEN: Self = Self::Open { horizon: MAX_TIME };

    /// Returns `None` if the worker may claim no job.
    pub(super) const fn horizon(self) -> Option<u64> {
        match self {
            Self::Open { horizon } => Some(horizon),
            Self::Importing => Some(0),
            Self::Unknown | Self::OldWorkers => None,
        }
    }

    pub(super) const fn is_open(self) -> bool {
        matches!(self, Self::Open { .. })
    }
}

impl Spread {
    #[cfg(any(feature = "disk", feature = "postgres", feature = "redis"))]
    pub(crate) fn new(counts: impl IntoIterator<Item = (u32, u64)>) -> Self {
        Self(counts.into_iter().filter(|(_, count)| *count > 0).collect())
    }

    fn total(&self) -> u64 {
        self.0.values().copied().fold(0, u64::saturating_add)
    }

    fn remove_one(&mut self, partition: u32) {
        if let Some(count) = self.0.get_mut(&partition) {
            *count = count.saturating_sub(1);
        }
    }

    /// What is left of these records is among those of a later probe.
    fn limit_to(&mut self, later: &Self) {
        for (partition, count) in &mut self.0 {
            *count = later.0.get(partition).map_or(0, |later| *later.min(count));
        }
    }
}

impl Lookout {
    fn new() -> Self {
        Self {
            probed_at: Instant::now(),
            has_seen: false,
            grace: Duration::ZERO,
        }
    }

    /// Notes a probe, and returns whether old workers are there, or may still come back after an outage.
    fn expects_old_workers(&mut self, probe: &Probe) -> bool {
        let gap = self.probed_at.elapsed();
        self.grace = if self.has_seen && gap >= MAX_PROBE_GAP {
            IMPORT_LEASE
        } else {
            // A further outage uses up little of it.
            self.grace.saturating_sub(gap.min(HEARTBEAT_INTERVAL))
        };

        (self.probed_at, self.has_seen) = (Instant::now(), probe.old_workers > 0);
        self.has_seen || !self.grace.is_zero()
    }
}

impl Awaited {
    fn new(probe: &Probe) -> Self {
        Self {
            spread: probe.spread.clone(),
            silence: Duration::ZERO,
            checked_at: Instant::now(),
        }
    }

    /// Notes a round of fetches, before which `left` records were awaited. Gives up on them after [`MAX_SILENCE`].
    fn check_silence(&mut self, left: u64) {
        // A round counts only up to its usual length, because this process may have been paused.
        let round = self.checked_at.elapsed().min(HEARTBEAT_INTERVAL);
        self.checked_at = Instant::now();

        if self.spread.total() < left {
            self.silence = Duration::ZERO;
        } else {
            self.silence += round;
        }
        if self.silence >= MAX_SILENCE {
            self.spread = Spread::default();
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
    pub(super) fn new(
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
            letters_due: Arc::default(),
            member: None,
            imported_at: None,
            lookout: Lookout::new(),
        }
    }

    /// Runs until the sender of `stop` is dropped. Fails only if the backend is closed.
    pub(super) async fn run(mut self, stop: watch::Receiver<()>) -> Result<()> {
        let mut deadline = stop.clone();
        let too_late = async move {
            let _ = deadline.changed().await;
            sleep(MAX_STOP_TIME).await;
        };

        // No job waits for the dead letters, of which there may be millions.
        let letters = letters::import(
            Arc::clone(&self.queue),
            Arc::clone(&self.store),
            Arc::clone(&self.letters_due),
            stop.clone(),
        );
        select! {
            result = async { try_join!(self.repeat_turns(stop), letters.map(Ok)) } => result.map(drop),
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
        let Some(probe) = legacy.probe().await? else {
            self.set_gate(Gate::ALWAYS_OPEN);
            return Ok((MIN_PAUSE, legacy.idle_interval()));
        };
        if self.lookout.expects_old_workers(&probe) {
            return Ok(self.yield_to_old_workers());
        }

        if !self.has_taken_over {
            self.set_gate(Gate::Unknown);
            self.take_over(legacy).await?;
        }
        if probe.records > FEW_RECORDS {
            self.note_backlog();
        }

        let cutoff = match probe.has_timers {
            true => to_cutoff(probe.now),
            false => probe.now,
        };
        Ok(match self.catch_up(legacy, probe, cutoff, stop).await? {
            Progress::CaughtUp { has_timers } => {
                self.set_gate(Gate::Open { horizon: cutoff });
                self.pauses_when_caught_up(legacy, has_timers)
            }
            Progress::Displaced { records } => {
                if records <= FEW_RECORDS && !self.gate.borrow().is_open() {
                    self.set_gate(Gate::Open { horizon: 0 });
                }
                (IMPORT_PAUSE, IMPORT_PAUSE)
            }
            Progress::OldWorkers => self.yield_to_old_workers(),
            Progress::Stopped => (MIN_PAUSE, MIN_PAUSE),
        })
    }

    /// Imports the records that `probe` has found, and then the timers up to `cutoff`.
    async fn catch_up(
        &mut self,
        legacy: &dyn Legacy,
        mut probe: Probe,
        cutoff: u64,
        stop: &watch::Receiver<()>,
    ) -> Result<Progress> {
        if !self.has_handler || (probe.records == 0 && !probe.has_timers) {
            return Ok(Progress::CaughtUp { has_timers: false });
        }

        let stream = legacy.stream().await?;
        let mut awaited = Awaited::new(&probe);
        let mut next_timer = probe.has_timers.then_some(0);
        let is_due = |timer: Option<u64>| timer.is_some_and(|due| due <= cutoff);

        while probe.old_workers == 0 {
            if stop.has_changed().is_err() {
                return Ok(Progress::Stopped);
            }

            let left = awaited.spread.total();
            if left > 0 {
                if !self
                    .import_records(&stream, &probe, &mut awaited.spread, stop)
                    .await?
                {
                    let records = probe.records;
                    return Ok(Progress::Displaced { records });
                }
                awaited.check_silence(left);

                probe = legacy.probe().await?.unwrap_or_default();
                awaited.spread.limit_to(&probe.spread);
            } else if is_due(next_timer) {
                raise_cutoff(&*self.store, cutoff).await?;
                next_timer = legacy.import_timers(cutoff).await?;
                if is_due(next_timer) {
                    self.note_backlog();
                }

                // A process of 0.2 may have moved an earlier timer to the stream meanwhile.
                probe = legacy.probe().await?.unwrap_or_default();
                awaited = Awaited::new(&probe);
            } else {
                let has_timers = next_timer.is_some();
                return Ok(Progress::CaughtUp { has_timers });
            }
        }
        Ok(Progress::OldWorkers)
    }

    /// Timers that are not due need not hold up the worker, so the next turns import them.
    fn pauses_when_caught_up(&self, legacy: &dyn Legacy, has_timers: bool) -> (Duration, Duration) {
        match self.imported_at.map(|time| time.elapsed()) {
            _ if has_timers => (MIN_PAUSE, TIMER_PAUSE),
            Some(idle) if idle < IMPORT_PAUSE => (IMPORT_PAUSE, BUSY_INTERVAL),
            Some(idle) if idle < BUSY_PERIOD => (MIN_PAUSE, BUSY_INTERVAL),
            _ => (MIN_PAUSE, legacy.idle_interval()),
        }
    }

    /// Closes the gate, and returns the pauses until the next turn.
    fn yield_to_old_workers(&mut self) -> (Duration, Duration) {
        self.has_taken_over = false;
        self.set_gate(Gate::OldWorkers);
        (BUSY_INTERVAL, BUSY_INTERVAL)
    }

    /// Takes over what only old workers add to: the times of their schedules, and their dead letters.
    async fn take_over(&mut self, legacy: &dyn Legacy) -> Result<()> {
        let timers = legacy.schedule_timers().await?;
        for batch in timers.chunks(BATCH) {
            self.store
                .offer(batch.iter().filter_map(Timer::to_offer).collect())
                .await?;
        }

        if self.has_handler {
            self.letters_due.notify_one();
        }
        self.has_taken_over = true;
        Ok(())
    }

    /// Imports records until none comes or a heartbeat is due, and removes them from `awaited`. Returns `false` if another
    /// worker imports, or if the lease may have ended. `awaited` is then unreliable, because records can come again.
    async fn import_records(
        &mut self,
        stream: &SharedStream,
        probe: &Probe,
        awaited: &mut Spread,
        stop: &watch::Receiver<()>,
    ) -> Result<bool> {
        let member = match &mut self.member {
            Some(member) => member,
            None if probe.importers > 0 => return Ok(false),
            None => self.member.insert(stream.join(GROUP, IMPORT_LEASE).await?),
        };
        let partitions = stream.capability().partitions as usize;
        if member.heartbeat(&[]).await?.partitions.len() < partitions {
            return Ok(false);
        }

        let (started_at, mut is_empty) = (Instant::now(), true);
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

            if started_at.elapsed() >= IMPORT_LEASE / 2 {
                return Ok(false);
            }

            let is_small = fetched.entries.len() < FEW_RECORDS as usize;
            for entry in &fetched.entries {
                is_empty = false;
                awaited.remove_one(entry.id.partition);
                request.acks.push(entry.id);
            }
            let jobs = fetched.entries.into_iter();
            let jobs = jobs.filter_map(|entry| entry_to_job(entry, &**member, stream.name()));
            let push = push_records(&*self.store, jobs.collect());

            let (pushed, has_kept_lease) = keep_lease(&mut **member, partitions, push).await;
            pushed?;
            self.imported_at = Some(Instant::now());
            if !has_kept_lease {
                // On some backends, the acknowledgements still count, and keep the batch from being imported again.
                request.max_entries = 0;
                return member.fetch(&request).await.map(|_| false);
            }

            // A small batch has emptied the stream. The last request only stores the acknowledgements.
            if is_small || started_at.elapsed() >= HEARTBEAT_INTERVAL || stop.has_changed().is_err() {
                request.max_entries = 0;
            }
        }

        if is_empty {
            let _ = timeout(IMPORT_PAUSE, member.wait()).await;
        }
        Ok(true)
    }

    /// Lets jobs without a key run during the import. They then pass more urgent ones with a key, so this is only for a
    /// backlog of more than a few records or a batch of timers.
    fn note_backlog(&self) {
        if *self.gate.borrow() == Gate::Unknown {
            self.set_gate(Gate::Importing);
        }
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

/// Renews the lease of `member` while `work` runs, so that no other worker imports the same records. Also returns whether it
/// has kept that many partitions throughout, because a loss shows in only one heartbeat.
pub(crate) async fn keep_lease<T>(
    member: &mut dyn Member,
    partitions: usize,
    work: impl Future<Output = T>,
) -> (T, bool) {
    let finished = Notify::new();
    let renew = async {
        while timeout(HEARTBEAT_INTERVAL, finished.notified()).await.is_err() {
            // The next fetch reports a lasting failure.
            if let Ok(assignment) = member.heartbeat(&[]).await
                && assignment.partitions.len() < partitions
            {
                return false;
            }
        }
        true
    };

    join!(work.inspect(|_| finished.notify_one()), renew)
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

/// Whether a record has the key of a schedule's runs.
fn is_run(record: &Record) -> bool {
    let hash = record.key().and_then(|key| key.strip_prefix(b"schedule-"));
    hash.is_some_and(|hash| hash.len() == 32 && hash.iter().all(u8::is_ascii_hexdigit))
}
