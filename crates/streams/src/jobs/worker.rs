//! [`Worker`]: runs a [`Consumer`] and a [`Mover`] for each kind of job, each in its own task.

use std::{collections::BTreeMap, fmt, panic::resume_unwind, pin::pin, sync::Arc, time::Duration};

use backends::{__private::quote, BoxFuture, Error, ErrorKind, HandlerResult, Result};
use serde_json::Value;
use tokio::{select, sync::watch, task::JoinSet};
use xxhash_rust::xxh3::xxh3_128;

use super::{GROUP, Job, Jobs, Schedule};
use crate::{
    Consumer, Delivery, Options, Record, Stream, telemetry,
    timers::{Mover, Repeat, SCHEDULE, TimedStream},
};

const PARALLEL: usize = 16;
const ACK_TIMEOUT: Duration = Duration::from_mins(5);
/// A worker has a consumer for each kind, so each of them asks less of an idle server than one would by default.
const SERVER_LEASE: Duration = Duration::from_secs(10);
const POSTGRES_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Redis announces new jobs.
const REDIS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Parses a job, and calls its handler.
type Handler = Box<dyn Fn(Delivery) -> BoxFuture<'static, HandlerResult> + Send + Sync>;

/// Runs jobs, and queues those that have become due. [`Jobs::worker`] returns it.
///
/// Any number of processes can run workers with the same handlers and schedules. They divide the jobs of each kind among
/// up to 16 of them. On disk, only one works.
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
    repeats: Vec<Repeat>,
}

/// The tasks of a worker. Dropping this aborts them.
struct Running {
    tasks: JoinSet<Result<()>>,
    /// The tasks stop gracefully when this is dropped.
    stop: watch::Sender<()>,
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
    /// hours, and then becomes a dead letter. The handlers of a kind share one task, so move long computations to
    /// `tokio::task::spawn_blocking`.
    pub fn on<J, Fut>(self, handler: impl Fn(J, Delivery) -> Fut + Send + Sync + 'static) -> Self
    where
        J: Job,
        Fut: Future<Output = HandlerResult> + Send + 'static,
    {
        self.on_with(Options::new(), handler)
    }

    /// Like [`on`](Self::on), with your own options. Those that you leave unset keep the defaults for jobs:
    ///
    /// | option | default for jobs |
    /// |---|---|
    /// | [`parallel`](Options::parallel) | 16 |
    /// | [`ack_timeout`](Options::ack_timeout) | 5 minutes |
    /// | [`lease`](Options::lease) | 10 s on Redis and PostgreSQL. In memory, it does not expire |
    /// | [`idle_poll_interval`](Options::idle_poll_interval) | 500 ms on PostgreSQL, and 2 s on Redis |
    pub fn on_with<J, Fut>(
        mut self,
        options: Options,
        handler: impl Fn(J, Delivery) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        J: Job,
        Fut: Future<Output = HandlerResult> + Send + 'static,
    {
        let handler: Handler = Box::new(move |delivery| {
            let handled = delivery.json().map(|job| handler(job, delivery.clone()));
            Box::pin(async move { handled?.await })
        });

        let plan = self.kinds.entry(J::KIND).or_default();
        if plan.handler.replace((options, handler)).is_some() {
            self.refuse(format!(
                "the kind {} has two handlers: give each type its own kind",
                quote(J::KIND)
            ));
        }
        self
    }

    /// Queues `job` at each time of `schedule`, once for all processes. Its handler can be in this worker or in another.
    /// Runs of the same job never overlap, so they queue up behind a slow one.
    ///
    /// Processes recognize a repeated job by its kind and its JSON. So it has to be the same in all of them: leave out the
    /// current time, and use no `HashSet`. [`Delivery::due`] tells the handler which run it has.
    ///
    /// Only the next run is stored. After a time without workers, that run is made up, and the other missed ones are
    /// skipped. If you change or remove a schedule or its job, the stored run may still take place.
    #[expect(clippy::needless_pass_by_value, reason = "the worker keeps the job, as JSON")]
    pub fn repeat<J: Job>(mut self, schedule: Schedule, job: J) -> Self {
        if schedule.has_zero_period() {
            self.refuse(format!(
                "the schedule of the kind {} has a period of zero",
                quote(J::KIND)
            ));
        }

        match Record::from_json(&job).and_then(|record| repeat(schedule, record)) {
            Ok(repeat) => self.kinds.entry(J::KIND).or_default().repeats.push(repeat),
            Err(error) => _ = self.mistake.get_or_insert(error),
        }
        self
    }

    /// Runs until `stop` completes, and then shuts down gracefully. The future can be spawned if `stop` can.
    ///
    /// Running jobs get 5 s to finish ([`Options::drain`]). One that needs longer is cancelled and starts over on the next
    /// worker, which is no error. Once the worker has started, it outlasts failures of its backend, and logs them.
    ///
    /// # Errors
    ///
    /// At the start, [`Invalid`](ErrorKind::Invalid) if a kind is not allowed or has two handlers, a period is zero, or a
    /// repeated job cannot be written as JSON. [`Unsupported`](ErrorKind::Unsupported) for a schedule on Kafka. Also returns
    /// the errors of [`open`](crate::open()) and [`Consumer::join`].
    ///
    /// Later, [`Closed`](ErrorKind::Closed) if the stream of a kind is closed, or its group is removed. The other kinds
    /// then shut down too.
    ///
    /// # Cancel safety
    ///
    /// Dropping the call cancels the running handlers, and their jobs use up an attempt.
    pub async fn run_until(self, stop: impl Future) -> Result<()> {
        let mut stop = pin!(async move { _ = stop.await });
        let Running {
            mut tasks,
            stop: sender,
        } = select! {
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

    /// Boxed, so that the tasks are compiled in this crate, and not again in each caller.
    fn start(self) -> BoxFuture<'static, Result<Running>> {
        Box::pin(async move {
            self.mistake.map_or(Ok(()), Err)?;

            // No job runs until every kind is ready, so an error interrupts none.
            let mut ready = Vec::new();
            for (kind, Plan { handler, repeats }) in self.kinds {
                let timed = self.jobs.stream(kind).await?;
                if !repeats.is_empty() {
                    timed.timers("repeat")?;
                }

                let consumer = match handler {
                    Some((options, handler)) => {
                        let consumer = Arc::new(join(&timed, options).await?);
                        self.jobs.kind(kind).add_consumer(&consumer);
                        Some((consumer, handler))
                    }
                    None => None,
                };
                ready.push((timed, consumer, repeats));
            }

            let (stop, stopped) = watch::channel(());
            let mut tasks = JoinSet::new();

            #[cfg(feature = "postgres")]
            if self.jobs.0.storage == "postgres" && !ready.is_empty() {
                let timers = ready.iter().filter_map(|(timed, ..)| timed.postgres.clone());
                let poll = crate::postgres::PostgresTimers::poll(timers.collect());
                let mut stopped = stopped.clone();
                tasks.spawn(async move {
                    select! { () = poll => Ok(()), _ = stopped.changed() => Ok(()) }
                });
            }

            for (timed, consumer, repeats) in ready {
                if let Some((consumer, handler)) = consumer {
                    tasks.spawn(process(consumer, handler, stopped.clone()));
                }
                if let Some(timers) = timed.timers.clone() {
                    tasks.spawn(Mover::new(timed, timers, repeats).run(stopped.clone()));
                }
            }
            Ok(Running { tasks, stop })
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

/// Joins the workers of a kind, with the defaults for jobs in place of what the user has left unset.
async fn join(timed: &TimedStream, mut options: Options) -> Result<Consumer> {
    let capability = timed.stream.capability();
    let chosen = options.chosen;

    if !chosen.parallel {
        options = options.parallel(PARALLEL);
    }
    if !chosen.ack_timeout {
        options = options.ack_timeout(ACK_TIMEOUT);
    }

    // Kafka has neither leases nor polls.
    if capability.shared && capability.leases {
        if !chosen.lease {
            options = options.lease(SERVER_LEASE);
        }
        options
            .idle_poll_interval
            .get_or_insert(match capability.backend {
                "postgres" => POSTGRES_POLL_INTERVAL,
                _ => REDIS_POLL_INTERVAL,
            });
    } else if !capability.durable && !chosen.lease {
        options = options.lease(Duration::MAX);
        options.sleeps_while_idle = true;
    }

    Consumer::join(&timed.stream, GROUP, options).await
}

async fn process(consumer: Arc<Consumer>, handler: Handler, mut stopped: watch::Receiver<()>) -> Result<()> {
    match consumer.process_until(stopped.changed(), handler).await {
        // That is normal in a deployment: the next worker gets the unfinished jobs.
        Err(error) if error.kind() == ErrorKind::Timeout => {
            telemetry::jobs_interrupted(&consumer.shared.stream);
            Ok(())
        }
        result => result,
    }
}

/// Gives a repeated job the id and the key that all processes derive from its JSON. They are stored, so this cannot change.
fn repeat(schedule: Schedule, record: Record) -> Result<Repeat> {
    let hash = format!("{:032x}", xxh3_128(canonical(&record.json()?).as_bytes()));
    Ok(Repeat {
        id: [&[SCHEDULE], hash.as_bytes()].concat(),
        schedule,
        record: record.with_key(format!("schedule-{hash}")),
    })
}

/// Describes a value with the members of its objects sorted, because each process writes a `HashMap` in another order.
fn canonical(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(canonical).collect::<Vec<_>>().join(",")),
        Value::Object(members) => {
            let describe =
                |(name, value): (&String, _)| format!("{}:{}", Value::from(&**name), canonical(value));
            let mut members: Vec<_> = members.iter().map(describe).collect();
            members.sort_unstable();
            format!("{{{}}}", members.join(","))
        }
        other => other.to_string(),
    }
}
