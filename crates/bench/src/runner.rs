//! Runs a workload: prepares its workers, runs the warm-up and the measured phase, and checks the invariants.
//!
//! Each worker is a task that claims indexes of operations from the [`Phase`], runs them, and adds their
//! records to the phase's recorder. The submodules pace the workers: in a closed loop, in an open loop, or in
//! virtual time. Meanwhile, a thread samples the recorder and shows the progress.
//!
//! In a *closed loop*, a worker starts an operation when its last one has ended. In an *open loop*, a plan
//! gives each operation a due time, and a thread called the *pacer* releases it then. In *virtual time*,
//! operations run one by one on a simulated clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::JoinSet};

use self::{
    progress::{ProgressDisplay, RunLength},
    worker::{DynWorker, DynWorkload},
};
use crate::{
    Amount, BoxError, Check, Class, Completion, Config, Durability, Measurement, Pacing, Progress, RunFacts,
    Sample, Series, Unit, Workload, interrupt,
    recorder::{Record, Recorder, Records, Totals},
    sampler::Sampler,
};

mod open;
mod progress;
mod virtual_time;
mod worker;

pub(crate) use progress::MAY_ADVISE_DURATION;

/// The workers of a run. Each task of a phase returns those that it has used, for the next phase.
type Workers = Vec<Box<dyn DynWorker>>;

/// The raw results of a run, from which a [`Report`](crate::Report) is created.
#[derive(Debug)]
pub struct Run {
    pub(crate) totals: Totals,
    pub(crate) records: Records,
    pub(crate) timeline: Vec<Sample>,
    pub(crate) series: Series,
    /// The length of the measured phase.
    pub(crate) elapsed: Duration,
    /// The number of operations that the plan required or, in a closed loop, that were requested.
    pub(crate) planned: Option<u64>,
    pub(crate) interrupted: bool,
    pub(crate) digest: Option<u64>,
    pub(crate) cpu_seconds: f64,
    /// The classes as people see them.
    pub(crate) class_texts: Vec<&'static str>,
    pub(crate) checks: Vec<Check>,
    pub(crate) unit: Unit,
    pub(crate) measures: Vec<Measurement>,
    /// The time from the end of the measured phase until the backlog was drained.
    pub(crate) drain: Duration,
    pub(crate) completion: Option<Completion>,
    pub(crate) units_per_operation: f64,
    pub(crate) injected_faults: Option<String>,
    pub(crate) durability: Option<Durability>,
}

impl Run {
    /// The operations per second in the measured phase.
    #[must_use]
    pub fn ops_per_s(&self) -> f64 {
        self.totals.operations as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The times behind the latency of the headline. `None` if the workload has only reported percentiles.
    pub(crate) fn headline_histogram(&self) -> Option<Histogram<u64>> {
        match &self.completion {
            Some(completion) if completion.latency.is_some() => completion.histogram.clone(),
            _ => Some(self.records.response().unwrap_or_else(|| self.records.service())),
        }
    }
}

/// Runs `workload` on a new Tokio runtime until it completes or Ctrl-C is pressed.
///
/// After Ctrl-C, operations in progress have two seconds to finish; a second Ctrl-C ends the process. A run
/// that begins after Ctrl-C ends at once. SIGTERM acts like Ctrl-C.
///
/// # Errors
///
/// Returns an error if the runtime cannot be started, if a worker cannot be prepared, or if a worker panics.
pub fn run<W: Workload>(workload: W, config: &Config) -> Result<Run, BoxError> {
    run_dyn(Arc::new(workload), config)
}

fn run_dyn(workload: Arc<dyn DynWorkload>, config: &Config) -> Result<Run, BoxError> {
    let threads = crate::cpus().min(config.concurrency.max(1));
    // Installs the handler of Ctrl-C.
    interrupt::listen();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()?;
    let result = runtime.block_on(run_in_runtime(workload, config));
    config.progress.end_step();

    // A task of a driver that hangs must not delay the report.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

async fn run_in_runtime(workload: Arc<dyn DynWorkload>, config: &Config) -> Result<Run, BoxError> {
    config
        .progress
        .only_in_terminal()
        .announce("starting the workers");
    let mut workers = Vec::with_capacity(config.concurrency);
    for id in 0..config.concurrency {
        if interrupt::is_interrupted() {
            break;
        }
        workers.push(Arc::clone(&workload).worker(id).await?);
    }

    let start = config.clock.now();
    // `start` and `operations` include the warm-up, because the invariants cover the whole run.
    let mut operations = 0;
    let mut interrupted = false;

    if let Some(amount) = config.warmup {
        config.progress.announce("warming up");
        let warmup = Phase::new(&*workload, config, amount, FIRST_WARMUP_INDEX);
        let (warmup_run, warm_workers) = warmup.run(&*workload, workers, config, Progress::Quiet).await?;
        interrupted = warmup_run.interrupted;
        operations += warmup_run.totals.operations;
        workers = warm_workers;
    }

    interrupted |= interrupt::is_interrupted();

    // After Ctrl-C, the measured phase still runs, but empty, so that there is a report.
    let amount = if interrupted {
        Amount::Requests(0)
    } else {
        config.amount
    };

    config.progress.end_step();
    workload.begin_measurement();
    let phase = Phase::new(&*workload, config, amount, 0);
    // The workers stay alive until the invariants are checked.
    let (mut run, _workers) = phase.run(&*workload, workers, config, config.progress).await?;
    run.completion = workload.completed();
    run.interrupted |= interrupted;
    operations += run.totals.operations;

    let elapsed = config.clock.now().since(start).saturating_sub(run.drain);
    config.progress.announce("checking the results");
    run.checks = workload.verify(&RunFacts {
        operations,
        elapsed,
        interrupted: run.interrupted,
    });
    run.measures = workload.measures();
    run.injected_faults = workload.injected_faults();
    run.durability = workload.durability();

    Ok(run)
}

/// How long operations in progress, and then their backlog, may take after Ctrl-C.
const GRACE: Duration = Duration::from_secs(2);

/// Waits for the backlog of `workload`. Returns `false` if Ctrl-C has cut the wait short.
async fn drain(workload: &dyn DynWorkload) -> bool {
    let give_up = async {
        interrupt::wait().await;
        tokio::time::sleep(GRACE).await;
    };

    tokio::select! {
        () = workload.drain() => true,
        () = give_up => false,
    }
}

/// Operations of the warm-up are numbered from here, so that the measured operations are the same with and
/// without it.
const FIRST_WARMUP_INDEX: u64 = 1 << 62;

/// The state that the workers of one phase share. A phase is the warm-up or the measurement.
struct Phase {
    classes: &'static [Class],
    unit: Unit,
    /// The classes as people see them.
    class_texts: Vec<&'static str>,
    clock: PreciseClock,
    recorder: Recorder,
    seed: u64,
    /// Only one in this many operations is timed.
    sample_every: u64,
    /// The index of the next operation that no worker has claimed.
    next_index: AtomicU64,
    /// One past the index of the last operation; `u64::MAX` if `duration` ends the phase.
    end_index: u64,
    duration: Option<Duration>,
    /// Set on Ctrl-C.
    stop_flag: AtomicBool,
    /// Wakes the workers that wait for a due time when `stop_flag` is set.
    stop_signal: Notify,
    /// The sum of the hashes of all inputs, if it is requested. It shows whether two runs had the same
    /// operations.
    digest: Option<Mutex<u64>>,
    /// The number of operations that became due in an open loop.
    due_count: AtomicU64,
}

impl Phase {
    /// A phase whose operations have the indices from `first_index` on.
    fn new(workload: &dyn DynWorkload, config: &Config, amount: Amount, first_index: u64) -> Arc<Self> {
        let (count, duration) = match amount {
            Amount::Requests(count) => (count, None),
            Amount::Duration(duration) => (u64::MAX - first_index, Some(duration)),
        };

        let classes = workload.classes();
        // The recorder is split into shards, so that workers rarely wait for each other's lock.
        let shards = config.concurrency.clamp(1, 2 * crate::cpus());

        Arc::new(Self {
            classes,
            unit: workload.unit(),
            class_texts: progress::class_texts(classes, &workload.class_labels()),
            clock: config.clock.clone(),
            recorder: Recorder::new(shards, classes.len()),
            seed: config.seed,
            sample_every: config.sample_every.max(1),
            next_index: AtomicU64::new(first_index),
            end_index: first_index.saturating_add(count),
            duration,
            stop_flag: AtomicBool::new(false),
            stop_signal: Notify::new(),
            digest: config.digest.then(|| Mutex::new(0)),
            due_count: AtomicU64::new(0),
        })
    }

    /// Runs the phase and drains its backlog. Returns its results and the workers that finished. The caller
    /// fills in what the workload reports at the end of the run.
    async fn run(
        self: Arc<Self>,
        workload: &dyn DynWorkload,
        workers: Workers,
        config: &Config,
        progress: Progress,
    ) -> Result<(Run, Workers), BoxError> {
        let first_index = self.next_index.load(Ordering::Relaxed);
        let cpu_before = crate::process::cpu_seconds();
        let start = self.clock.now();
        let sampler_thread = SamplerThread::start(Arc::clone(&self), progress);
        let mut tasks = JoinSet::new();

        let mut pacer = None;
        match &config.pacing {
            Pacing::Closed => {
                for (id, worker) in workers.into_iter().enumerate() {
                    let closed_loop = worker.run_closed(Arc::clone(&self), id, start);
                    tasks.spawn(async move { vec![closed_loop.await] });
                }
            }
            Pacing::Open { plan, late } => {
                pacer = Some(open::spawn(&self, workers, start, *plan, *late, &mut tasks));
            }
            Pacing::Virtual { plan, clock } => {
                virtual_time::spawn(&self, workers, *plan, clock.clone(), &mut tasks);
            }
        }

        let (workers, interrupted) = self.join(tasks).await?;
        let calls_end = self.clock.now();
        let cpu_seconds = crate::process::cpu_seconds() - cpu_before;

        // The backlog shrinks while the sampler merges its histograms, so the drain does not wait for that.
        sampler_thread.stop();
        let is_drained = drain(workload).await;
        let drain = self.clock.now().since(calls_end);
        let sampler = sampler_thread.join();

        // The pacer counts the due operations, and may still run when the last worker has finished.
        let plan_length = pacer.map(|pacer| {
            pacer
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });

        // A closed loop that is limited by time has no planned number of operations.
        let planned = match self.duration {
            None => Some(self.end_index - first_index),
            Some(_) => plan_length.map(|_| self.due_count.load(Ordering::Relaxed)),
        };

        // An open loop lasts at least as long as its plan. Otherwise, two calls at one per second would take one
        // second, and the throughput would be twice the offered rate.
        let calls_time = calls_end.since(start);
        let elapsed = calls_time.max(plan_length.filter(|_| !interrupted).unwrap_or_default());
        let drain = drain.saturating_sub(elapsed - calls_time);

        let run = Run {
            totals: sampler.totals,
            records: sampler.records,
            timeline: sampler.timeline,
            series: sampler.series,
            elapsed,
            planned,
            interrupted: interrupted || !is_drained,
            digest: self.digest.as_ref().map(|digest| *digest.lock()),
            cpu_seconds,
            class_texts: self.class_texts.clone(),
            checks: Vec::new(),
            unit: self.unit,
            measures: Vec::new(),
            drain,
            completion: None,
            units_per_operation: workload.units_per_operation(),
            injected_faults: None,
            durability: None,
        };

        Ok((run, workers))
    }

    /// Waits for the workers; after Ctrl-C, only until none has finished for two seconds. Returns those that
    /// finished, and whether Ctrl-C was pressed.
    async fn join(&self, mut tasks: JoinSet<Workers>) -> Result<(Workers, bool), BoxError> {
        let mut workers = Vec::with_capacity(tasks.len());
        let mut interrupted = false;
        loop {
            tokio::select! {
                joined = tasks.join_next() => match joined {
                    None => return Ok((workers, interrupted)),
                    Some(returned) => workers.extend(returned?),
                },
                () = interrupt::wait(), if !interrupted => {
                    interrupted = true;
                    self.stop();
                }
                () = tokio::time::sleep(GRACE), if interrupted => {
                    tasks.shutdown().await;
                    return Ok((workers, true));
                }
            }
        }
    }

    fn stop(&self) {
        self.stop_flag.store(true, Ordering::Relaxed);
        self.stop_signal.notify_waiters();
    }

    #[inline]
    fn is_stopped(&self) -> bool {
        self.stop_flag.load(Ordering::Relaxed)
    }

    /// Claims the indices of up to `count` operations. The range is empty once all are claimed.
    #[inline]
    fn claim(&self, count: u64) -> std::ops::Range<u64> {
        let start = self
            .next_index
            .fetch_add(count, Ordering::Relaxed)
            .min(self.end_index);
        start..start.saturating_add(count).min(self.end_index)
    }
}

/// The thread that samples the recorder and shows progress.
struct SamplerThread {
    thread: thread::JoinHandle<Sampler>,
    finish_sender: mpsc::SyncSender<()>,
}

impl SamplerThread {
    fn start(phase: Arc<Phase>, progress: Progress) -> Self {
        const STEP: Duration = Duration::from_millis(10);

        let (finish_sender, finish_receiver) = mpsc::sync_channel(1);
        // This runs before the workers start, so no index is claimed yet.
        let operations = phase.end_index - phase.next_index.load(Ordering::Relaxed);
        let length = RunLength {
            operations,
            duration: phase.duration,
        };

        let thread = thread::spawn(move || {
            let mut sampler = Sampler::new(phase.clock.clone(), phase.classes.len());
            let mut display = ProgressDisplay::new(progress, length, phase.unit, phase.classes);

            // Each timeout is one step. The loop ends with the message from `stop`, or when a failed run
            // drops the sender.
            let is_stopped = loop {
                match finish_receiver.recv_timeout(STEP) {
                    Err(mpsc::RecvTimeoutError::Timeout) => sampler.step(&phase.recorder),
                    message => break message.is_ok(),
                }
                display.refresh(&mut sampler, &phase.class_texts);
            };

            sampler.finish(&phase.recorder);
            display.finish();
            // This thread announces the drain, because the runner is timing it.
            if is_stopped {
                progress.announce("all requests are sent, waiting for the backlog to drain");
            }
            sampler
        });

        Self {
            thread,
            finish_sender,
        }
    }

    fn stop(&self) {
        // Sending fails only if the thread has panicked, which `join` reports.
        let _ = self.finish_sender.send(());
    }

    fn join(self) -> Sampler {
        self.thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Collects the records of a worker, to take the lock of the recorder less often.
struct Buffer {
    records: Vec<Record>,
    /// When the records were last passed to the recorder.
    flushed_at: Time,
}

impl Buffer {
    /// The maximum number of records in a buffer, and of operations that a worker claims at once.
    const CAPACITY: usize = 64;

    fn new(now: Time) -> Self {
        Self {
            records: Vec::with_capacity(Self::CAPACITY),
            flushed_at: now,
        }
    }

    #[inline]
    fn push(&mut self, phase: &Phase, worker_id: usize, record: Record, now: Time) {
        /// Records must reach the sampler within one of its steps.
        const MAX_DELAY: Duration = Duration::from_millis(5);

        self.records.push(record);
        if self.records.len() == Self::CAPACITY || now.since(self.flushed_at) > MAX_DELAY {
            self.flush(phase, worker_id, now);
        }
    }

    #[inline]
    fn flush(&mut self, phase: &Phase, worker_id: usize, now: Time) {
        phase.recorder.add(worker_id, &self.records);
        self.records.clear();
        self.flushed_at = now;
    }
}
