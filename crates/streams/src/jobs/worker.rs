//! [`Worker`]: runs the handlers and the schedules of some kinds of job.
//!
//! For each kind, it has a [claimer] and a [runner] that share a [desk], a [scheduler], and an
//! [importer](super::import). On [Kafka](kafka), it has a consumer instead.

use std::{collections::BTreeMap, fmt, panic::resume_unwind, pin::pin, sync::Arc, time::Duration};

use backends::{
    __private::{Pauses, quote},
    BoxFuture, Error, ErrorKind, HandlerResult, Result,
};
use bytes::Bytes;
use tokio::{select, sync::watch, task::JoinSet};

use super::{
    GROUP, Job, Jobs, Schedule,
    import::{Gate, Importer},
    queue::{Engine, Queue},
    store::{BATCH, Bells, Store},
    time::YEAR,
};
use crate::{Consumer, Delivery, Options, algorithm::attempts::RetryPolicy};

mod claimer;
mod desk;
mod kafka;
mod runner;
mod scheduler;

use claimer::Claimer;
pub(super) use desk::Desk;
use runner::Runner;
use scheduler::{Repeat, Scheduler};

const PARALLEL: usize = 16;
const ACK_TIMEOUT: Duration = Duration::from_mins(5);
const LEASE: Duration = Duration::from_secs(10);
/// The pauses after failed calls to the store.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(25), Duration::from_millis(500));

type Tasks = JoinSet<Result<()>>;
/// Parses a job, and calls its handler.
type Handler = Box<dyn Fn(Delivery) -> Result<BoxFuture<'static, HandlerResult>> + Send + Sync>;
/// A part of a worker that is ready to run. It gets the signal to stop, which is the drop of its sender.
type Part = Box<dyn FnOnce(watch::Receiver<()>) -> BoxFuture<'static, Result<()>> + Send>;

/// Runs jobs, and queues those of its schedules. [`Jobs::worker`] returns it.
///
/// Any number of processes can run workers with the same handlers and schedules, and whichever has a free slot takes the
/// next job. On disk, only one process can.
///
/// ```
/// # use std::time::Duration;
/// # use streams::{Delivery, HandlerResult, Options, jobs::{Job, Jobs, Schedule}};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Deliver;
/// # impl Job for Deliver { const KIND: &str = "deliver"; }
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Report;
/// # impl Job for Report { const KIND: &str = "report"; }
/// # async fn deliver(_: Deliver, _: Delivery) -> HandlerResult { Ok(()) }
/// # async fn report(_: Report, _: Delivery) -> HandlerResult { Ok(()) }
/// # async fn f(jobs: Jobs) -> streams::Result<()> {
/// jobs.worker()
///     .on_with(Options::new().parallel(4), deliver)
///     .on(report)
///     .repeat(Schedule::every(Duration::from_hours(1)), Report)
///     .run_until(streams::shutdown_signal())
///     .await
/// # }
/// ```
///
/// # Connections
///
/// On PostgreSQL, the workers of a pool take two of its connections for themselves: one listens for new jobs, and one is
/// kept free for their leases. With a pool of fewer than five, they poll instead, as they do behind a pooler. With fewer
/// than four, they can also lose their leases if the handlers' statements take all connections.
#[must_use = "a worker does nothing until you await `run_until`"]
pub struct Worker {
    jobs: Jobs,
    kinds: BTreeMap<&'static str, Plan>,
    /// The first mistake in a call, which `run_until` returns.
    mistake: Option<Error>,
}

/// What a worker does with one kind.
#[derive(Default)]
struct Plan {
    handler: Option<(Options, Handler)>,
    /// By the key of their runs.
    repeats: BTreeMap<Option<Bytes>, Repeat>,
}

/// The [`Options`] that apply to a kind whose jobs are rows.
struct Settings {
    parallel: usize,
    max_ahead: usize,
    ack_timeout: Duration,
    retry: RetryPolicy,
    lease: Duration,
    /// `None` for that of the backend.
    poll_interval: Option<Duration>,
    drain: Duration,
    keep: Duration,
}

impl Worker {
    pub(super) fn new(jobs: Jobs) -> Self {
        Self {
            jobs,
            kinds: BTreeMap::new(),
            mistake: None,
        }
    }

    /// Calls `handler` for each job of the kind `J`. Its result decides what becomes of the job, as with
    /// [`Consumer::process`].
    ///
    /// Up to 16 jobs of the kind run at once, and each has five minutes. A job that fails is retried for about seven
    /// hours, and is then dead. One that cannot be parsed is retried for a quarter of an hour, without using an attempt.
    ///
    /// The handlers of a kind share one thread, or in memory and on Kafka one task. So move long computations to
    /// `tokio::task::spawn_blocking`. A handler that blocks that thread keeps its job until its time is up. If it then sees
    /// [`is_cancelled`](Delivery::is_cancelled) and returns, the attempt has failed. If it outlasts its lease too, that counts
    /// as a crash. In memory and on Kafka, nothing can cancel a handler while it blocks.
    pub fn on<J, Fut>(self, handler: impl Fn(J, Delivery) -> Fut + Send + Sync + 'static) -> Self
    where
        J: Job,
        Fut: Future<Output = HandlerResult> + Send + 'static,
    {
        self.on_with(Options::new(), handler)
    }

    /// Like [`on`](Self::on), with your own options. Those that you leave unset keep the defaults for jobs:
    ///
    /// | option | for jobs |
    /// |---|---|
    /// | [`parallel`](Options::parallel) | 16 |
    /// | [`ack_timeout`](Options::ack_timeout) | 5 minutes |
    /// | [`lease`](Options::lease) | 10 s. In memory, it never ends |
    /// | [`prefetch`](Options::prefetch) | limits the jobs that are claimed ahead: as many as finish in 50 ms, and at most 1,000 |
    /// | [`idle_poll_interval`](Options::idle_poll_interval) | 1 s on PostgreSQL, but 100 ms behind a pooler, and 2 s on Redis. Above 2 s, a delayed job can be that late if the worker that was to watch it gets busy |
    /// | [`retry`](Options::retry), [`drain`](Options::drain), [`keep`](Options::keep) | as described there |
    /// | `linger`, `max_buffered`, `max_buffered_bytes` | have no effect |
    /// | `dead_letters`, `start_at_end`, `skip_copies`, `max_in_flight_per_key` | are refused |
    ///
    /// On Kafka, all options but `keep` work as they do for a [`Consumer`].
    ///
    /// A job that was claimed for a free slot counts as started. After a crash, nobody knows whether one that was claimed
    /// ahead had started. Its next [attempt](Delivery::attempt) has at least the number 2, but it has used up nothing.
    pub fn on_with<J, Fut>(
        mut self,
        options: Options,
        handler: impl Fn(J, Delivery) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        J: Job,
        Fut: Future<Output = HandlerResult> + Send + 'static,
    {
        let handler: Handler = Box::new(move |delivery| Ok(Box::pin(handler(delivery.json()?, delivery))));

        let plan = self.kinds.entry(J::KIND).or_default();
        if plan.handler.replace((options, handler)).is_some() {
            self.refuse(format!(
                "the kind {} has two handlers: give each type its own kind",
                quote(J::KIND)
            ));
        }
        self
    }

    /// Queues `job` at each time of `schedule`, once for all processes, for as long as one of them has this schedule. Its
    /// handler can be in this worker or in another.
    ///
    /// Runs of the same job never overlap, and at most one waits: while it has not started, further times are skipped.
    /// After a time without workers, the first missed run is made up. [`Delivery::due`] tells the handler which run it has.
    ///
    /// Processes recognize a repeated job by its kind and its JSON, so leave the current time out of it. If a release
    /// changes that JSON, it is a new schedule, whose missed run is not made up. Both schedules run at a time at which both
    /// releases are up.
    #[expect(clippy::needless_pass_by_value, reason = "the worker keeps the job, as JSON")]
    pub fn repeat<J: Job>(mut self, schedule: Schedule, job: J) -> Self {
        if schedule.has_zero_period() {
            self.refuse(format!(
                "the schedule of the kind {} has a period of zero",
                quote(J::KIND)
            ));
        }

        match Repeat::new(&job) {
            Ok(repeat) => {
                let repeats = &mut self.kinds.entry(J::KIND).or_default().repeats;
                let repeat = repeats.entry(repeat.record.key().cloned()).or_insert(repeat);
                repeat.schedules.push(schedule);
            }
            Err(error) => _ = self.mistake.get_or_insert(error),
        }
        self
    }

    /// Runs until `stop` completes, and then shuts down gracefully. The future can be spawned if `stop` can.
    ///
    /// Jobs that have not started go back at once, and running ones get 5 s to finish ([`Options::drain`]). One that needs
    /// longer is cancelled and starts over on the next worker, which is no error. Once the worker has started, it outlasts
    /// failures of its backend, and logs them.
    ///
    /// # Errors
    ///
    /// At the start, [`Invalid`](ErrorKind::Invalid) if a kind is not allowed or has two handlers, a period is zero, or a
    /// repeated job cannot be written as JSON or has a `HashSet`. [`Config`](ErrorKind::Config) for an
    /// [option](Self::on_with) that is refused, and [`Unsupported`](ErrorKind::Unsupported) for a schedule on Kafka. On
    /// disk and on Kafka, also the errors of [`open`](crate::open()) and [`Consumer::join`].
    ///
    /// Later, [`Closed`](ErrorKind::Closed) if the directory is closed, or on Kafka the group of a kind is removed. The other
    /// kinds then shut down too.
    ///
    /// # Cancel safety
    ///
    /// Dropping the call cancels the running handlers, which counts as a crash of their jobs.
    pub async fn run_until(self, stop: impl Future) -> Result<()> {
        let mut stop = pin!(async move { _ = stop.await });
        let (mut tasks, sender) = select! {
            biased;
            running = self.start() => running?,
            () = &mut stop => return Ok(()),
        };

        // No task ends by itself, except with an error.
        let mut ended = select! {
            Some(ended) = tasks.join_next() => vec![ended],
            () = stop => Vec::new(),
        };
        drop(sender);
        while let Some(next) = tasks.join_next().await {
            ended.push(next);
        }

        ended.into_iter().try_for_each(|ended| match ended {
            Ok(result) => result,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => Ok(()),
        })
    }

    fn refuse(&mut self, text: String) {
        let error = self.jobs.error(ErrorKind::Invalid, "run", text);
        self.mistake.get_or_insert(error);
    }

    /// Returns the tasks, which stop gracefully when the sender is dropped. Boxed, so that they are compiled in this crate,
    /// and not again in each caller.
    fn start(self) -> BoxFuture<'static, Result<(Tasks, watch::Sender<()>)>> {
        Box::pin(async move {
            self.mistake.map_or(Ok(()), Err)?;

            // No job runs until every kind is ready, so an error interrupts none.
            let mut parts = Vec::new();
            for (kind, plan) in self.kinds {
                parts.extend(plan.prepare(self.jobs.queue(kind).await?).await?);
            }

            let (stop, stopped) = watch::channel(());
            Ok((
                parts.into_iter().map(|part| part(stopped.clone())).collect(),
                stop,
            ))
        })
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = self.kinds.keys();
        f.debug_struct("Worker")
            .field("kinds", &kinds)
            .finish_non_exhaustive()
    }
}

impl Plan {
    async fn prepare(mut self, queue: Arc<Queue>) -> Result<Vec<Part>> {
        if let Engine::Stream(stream) = &queue.engine
            && self.repeats.is_empty()
            && let Some((options, handler)) = self.handler.take()
        {
            let consumer = Arc::new(Consumer::join(stream, GROUP, with_defaults(options)).await?);
            queue.add_consumer(&consumer);
            return Ok(vec![part(|stop| kafka::process(consumer, handler, stop))]);
        }

        let store = Arc::clone(queue.store("repeat")?);
        let bells = Arc::<Bells>::default();
        let mut parts = Vec::new();

        let (gate_sender, gate) = watch::channel(Gate::ALWAYS_OPEN);
        if store.legacy().is_some() {
            gate_sender.send_replace(Gate::Unknown);
            let has_handler = self.handler.is_some();
            let importer = Importer::new(
                Arc::clone(&queue),
                Arc::clone(&store),
                Arc::clone(&bells),
                gate_sender,
                has_handler,
            );
            parts.push(part(|stop| importer.run(stop)));
        }

        if !self.repeats.is_empty() {
            let scheduler = Scheduler {
                queue: Arc::clone(&queue),
                store: Arc::clone(&store),
                repeats: self.repeats.into_values().collect(),
                gate: gate.clone(),
            };
            parts.push(part(async |mut stop| {
                select! {
                    biased;
                    _ = stop.changed() => Ok(()),
                    result = scheduler.run() => result,
                }
            }));
        }

        if let Some((options, handler)) = self.handler {
            let settings = Settings::new(&queue, &*store, &with_defaults(options))?;
            let desk = Arc::new(Desk::new(Arc::clone(&queue), store, settings, gate));
            queue.add_desk(&desk);
            parts.push(handle_jobs(desk, bells, handler)?);
        }
        Ok(parts)
    }
}

impl Settings {
    fn new(queue: &Queue, store: &dyn Store, options: &Options) -> Result<Self> {
        let refused = [
            (
                options.dead_letters.is_some(),
                "`dead_letters`: find dead jobs with `Jobs::list`",
            ),
            (options.starts_at_end, "`start_at_end`: every job is meant to run"),
            (
                options.rules.skips_copies,
                "`skip_copies`: push them as `unique` instead",
            ),
            (
                options.rules.max_in_flight_per_key > 1,
                "`max_in_flight_per_key`: the jobs of a key run one at a time",
            ),
        ];
        if let Some((_, advice)) = refused.iter().find(|(is_set, _)| *is_set) {
            return Err(queue.error(
                ErrorKind::Config,
                "run",
                format!("jobs cannot have the option {advice}"),
            ));
        }
        options.check_limits(queue.storage)?;

        // In memory, no worker can vanish, and a claim is too cheap to be made ahead.
        let is_in_memory = store.is_in_memory();
        let lease = if options.chosen.lease {
            options.lease
        } else {
            LEASE
        };
        Ok(Self {
            parallel: options.parallel,
            max_ahead: if is_in_memory {
                0
            } else {
                options.rules.prefetch.min(BATCH)
            },
            ack_timeout: options.rules.ack_timeout,
            retry: options.rules.retry,
            lease: if is_in_memory { 100 * YEAR } else { lease },
            poll_interval: options.idle_poll_interval.filter(|_| !is_in_memory),
            drain: options.drain,
            keep: options.keep,
        })
    }
}

/// Returns the part that claims and runs the jobs of a desk.
fn handle_jobs(desk: Arc<Desk>, bells: Arc<Bells>, handler: Handler) -> Result<Part> {
    let runner = Runner {
        desk: Arc::clone(&desk),
        handler,
    };
    let claimer = Claimer {
        subscription: desk.store.subscribe(desk.worker, Arc::clone(&bells))?,
        desk,
        bells,
    };

    // A paused clock would not wait for another thread, and in memory there is no lease to keep.
    if claimer.desk.store.is_in_memory() {
        return Ok(part(async move |stop| {
            select! {
                biased;
                result = claimer.run(stop) => result,
                () = runner.run() => Ok(()),
            }
        }));
    }

    let thread = runner.spawn_thread()?;
    Ok(part(|stop| thread.keep_during(claimer.run(stop))))
}

fn part<F>(start: impl FnOnce(watch::Receiver<()>) -> F + Send + 'static) -> Part
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    Box::new(|stop| Box::pin(start(stop)))
}

/// Puts the defaults for jobs in place of what the user has left unset.
fn with_defaults(mut options: Options) -> Options {
    if !options.chosen.parallel {
        options = options.parallel(PARALLEL);
    }
    if !options.chosen.ack_timeout {
        options = options.ack_timeout(ACK_TIMEOUT);
    }
    options
}
