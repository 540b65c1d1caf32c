//! Executes commands on a store that takes time to respond. Commands that arrive during an append are decided
//! and appended together in the next one.
//!
//! Each aggregate with queued commands has one task, which works in *rounds*: it decides a batch of
//! commands on the loaded state, appends all their events at once, and responds. After a conflict with
//! another writer, it loads the new events, and decides the batch again.
//!
//! A *job* is a queued command. To *decide* it is to call `Aggregate::handle`, which returns events or a
//! refusal. While the task runs, it owns the state, and the entry in the state cache holds the queue.

use std::{
    collections::VecDeque,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use backends::{__private::Pauses, Error, ErrorKind, Result, Retry};
use tokio::{sync::oneshot, time::sleep};

use super::{Inner, LoadedState, Response, state_cache::key_hash};
use crate::{
    Aggregate, AppendError, Appended, CommandError, CommandId, CommandResult, EventStore, NewEvents,
    StreamId, stamp::random_stamp, telemetry,
};

/// The maximum number of commands in one append.
const MAX_BATCH: usize = 256;
/// The maximum number of commands that wait for one aggregate.
const MAX_WAITING: usize = 16_384;
/// How many retries after conflicts follow without a pause.
const IMMEDIATE_RETRIES: u32 = 2;
/// The pauses after a conflict, and between attempts at an append whose outcome is unknown.
pub(super) const BACKOFF: Pauses = Pauses::new(Duration::from_millis(1), Duration::from_millis(500));
/// How often an append with an unknown outcome is repeated: for about 5 s.
pub(super) const MAX_RETRIES_IN_DOUBT: u32 = 22;

/// A command, and the channel for its response.
pub(super) struct QueuedCommand<A: Aggregate> {
    command: A::Command,
    id: Option<CommandId>,
    metadata: Option<Arc<[u8]>>,
    /// The label under which the outcome is counted.
    backend: &'static str,
    /// The outer `Err` is a panic of the aggregate, which the caller resumes.
    response: oneshot::Sender<thread::Result<Response<A>>>,
}

/// A task that executes the commands of one aggregate until none are left.
struct AggregateTask<A: Aggregate, S: EventStore + 'static> {
    inner: Arc<Inner<A, S>>,
    stream: StreamId,
    loaded: LoadedState<A>,
    /// Whether the task has ended normally, and has put the state back into the cache.
    has_ended: bool,
}

/// A command of a round, with the decision of the aggregate.
struct Decided<A: Aggregate> {
    job: QueuedCommand<A>,
    decision: Result<Vec<A::Event>, A::Error>,
    /// The number of events in the round, up to and including those of this command.
    event_count: usize,
}

/// Commands that were decided one after the other, starting from the loaded state.
struct Round<A: Aggregate> {
    decided: Vec<Decided<A>>,
    /// The events of all these commands.
    events: NewEvents,
    /// The state after the events; `None` if there are none.
    state: Option<A>,
    /// Commands with the same id as one of the round, for the next round.
    deferred: Vec<QueuedCommand<A>>,
}

/// How a round has ended, with the commands that still have no response.
enum RoundOutcome<A: Aggregate> {
    /// The commands go into the next round.
    Continue(Vec<QueuedCommand<A>>),
    /// The state was out of date. The commands go into the next round, which counts as a retry.
    Stale(Vec<QueuedCommand<A>>),
    /// The commands fail with this error.
    Failed(Vec<QueuedCommand<A>>, Error),
}

impl<A: Aggregate, S: EventStore + 'static> Inner<A, S> {
    /// Queues a command, and starts a task for the aggregate if there is none.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        key: &str,
        command: A::Command,
        id: Option<CommandId>,
        metadata: Option<Arc<[u8]>>,
    ) -> Result<oneshot::Receiver<thread::Result<Response<A>>>> {
        let (response, receiver) = oneshot::channel();
        let job = QueuedCommand {
            command,
            id,
            metadata,
            backend: self.backend,
            response,
        };

        let hash = key_hash::<A>(key);
        let mut shard = self.states.lock(hash);

        // `entry.waiting` is `Some` exactly while a task runs for the aggregate.
        let (entry, _) = self.states.entry(&mut shard, hash, key)?;
        match &mut entry.waiting {
            Some(waiting) if waiting.len() >= MAX_WAITING => {
                let text = format!(
                    "the queue is full: {MAX_WAITING} commands are pending for {}",
                    entry.stream
                );
                return Err(Error::new(ErrorKind::Overloaded, self.backend, "execute", text));
            }
            Some(waiting) => waiting.push_back(job),
            None => {
                entry.waiting = Some(Box::new(VecDeque::from([job])));
                let stream = entry.stream.clone();
                let loaded = mem::take(&mut entry.loaded);

                let task = AggregateTask {
                    inner: Arc::clone(self),
                    stream,
                    loaded,
                    has_ended: false,
                };
                // Tokio aligns its tasks, and glibc may never reuse the gap that an aligned block leaves
                // between two cached states. The box keeps that gap small.
                tokio::spawn(Box::pin(task.run()));
            }
        }

        Ok(receiver)
    }
}

impl<A: Aggregate, S: EventStore + 'static> AggregateTask<A, S> {
    async fn run(mut self) {
        while let Some(jobs) = self.take_jobs() {
            self.serve(jobs).await;
        }
    }

    /// Takes the commands that have arrived meanwhile. If there are none, puts the state back into the cache
    /// and ends.
    fn take_jobs(&mut self) -> Option<Vec<QueuedCommand<A>>> {
        let mut shard = self.inner.states.lock(self.stream.hash());
        let entry = shard.find(&self.stream)?;

        let waiting = entry.waiting.as_mut()?;
        if waiting.is_empty() {
            entry.waiting = None;
            entry.loaded = mem::take(&mut self.loaded);
            self.has_ended = true;
            return None;
        }

        let count = waiting.len().min(MAX_BATCH);
        Some(waiting.drain(..count).collect())
    }

    /// Executes commands in rounds until each has its response.
    async fn serve(&mut self, mut jobs: Vec<QueuedCommand<A>>) {
        // At version 0, the state may never have been loaded. A cached state is used as it is: the append or
        // `confirm_round` finds out if it is out of date.
        if self.loaded.last_event.version == 0
            && let Err(error) = self.load().await
        {
            return fail(jobs, &error);
        }

        let mut conflicts = 0;
        let mut backoff = BACKOFF;
        while !jobs.is_empty() {
            let round = self.decide(jobs);
            // Every command was dropped by its caller, or has had its error already.
            if round.decided.is_empty() {
                return;
            }

            let outcome = if round.events.is_empty() {
                self.confirm_round(round).await
            } else {
                self.commit_round(round).await
            };

            match outcome {
                RoundOutcome::Continue(remaining) => jobs = remaining,
                RoundOutcome::Failed(remaining, error) => return fail(remaining, &error),
                RoundOutcome::Stale(remaining) => {
                    jobs = remaining;
                    conflicts += 1;
                    if conflicts > self.inner.retries {
                        return fail(jobs, &self.inner.too_many_conflicts());
                    }

                    // Backing off lets competing writers take turns.
                    if conflicts > IMMEDIATE_RETRIES {
                        sleep(backoff.pause()).await;
                    }
                }
            }
        }
    }

    /// Appends the events of a round, and responds to its commands if that succeeds.
    async fn commit_round(&mut self, mut round: Round<A>) -> RoundOutcome<A> {
        let appended = match self.append(&mut round.events).await {
            Ok(appended) => appended,
            Err(error) => return self.recover(round.into_jobs(), error).await,
        };

        let version_before = self.loaded.last_event.version;
        if let Some(state) = round.state.take() {
            self.loaded
                .advance(state, appended, round.events.last_fingerprint());
        }

        let deferred = self.respond_to_round(round, version_before, appended).await;

        if let Some(snapshots) = &self.inner.snapshots
            && snapshots.is_interval_crossed(version_before, appended.version)
        {
            snapshots.save(&self.stream, &mut self.loaded).await;
        }

        RoundOutcome::Continue(deferred)
    }

    /// Decides what becomes of the commands of a round whose append has failed.
    async fn recover(&mut self, mut jobs: Vec<QueuedCommand<A>>, error: AppendError) -> RoundOutcome<A> {
        match error {
            // The repeated command gets its first result, and the others are decided again.
            AppendError::Repeated { command, first } => {
                let Some(index) = jobs.iter().position(|job| job.id == Some(command)) else {
                    return RoundOutcome::Stale(jobs);
                };
                jobs.remove(index).respond(Ok(CommandResult::repeated(first)));
                RoundOutcome::Continue(jobs)
            }
            AppendError::Conflict { .. } => match self.load().await {
                Ok(_) => RoundOutcome::Stale(jobs),
                Err(error) => RoundOutcome::Failed(jobs, error),
            },
            AppendError::Failed(error) => RoundOutcome::Failed(jobs, error),
        }
    }

    /// Responds to a round without events if its state is current. No append checks that, so a read has to.
    async fn confirm_round(&mut self, round: Round<A>) -> RoundOutcome<A> {
        let was_stale = match self.load().await {
            Ok(was_stale) => was_stale,
            Err(error) => return RoundOutcome::Failed(round.into_jobs(), error),
        };

        if was_stale {
            return RoundOutcome::Stale(round.into_jobs());
        }

        let last = self.loaded.last_event;
        RoundOutcome::Continue(self.respond_to_round(round, last.version, last).await)
    }

    /// Decides the commands one after the other. Each sees the events of those before it.
    fn decide(&self, jobs: Vec<QueuedCommand<A>>) -> Round<A> {
        let mut round = Round {
            decided: Vec::new(),
            events: NewEvents::new(),
            state: None,
            deferred: Vec::new(),
        };

        for job in jobs {
            if job.response.is_closed() {
                // The caller has dropped the future, and the command has not begun.
                continue;
            }

            // A repetition of a command in this round waits for the next one, where the store recognizes its
            // id.
            if job.id.is_some() && round.decided.iter().any(|other| other.job.id == job.id) {
                round.deferred.push(job);
                continue;
            }

            let state = round.state.as_ref().unwrap_or(&self.loaded.state);
            match catch_unwind(AssertUnwindSafe(|| state.handle(&job.command))) {
                // The caller resumes the panic, unless it has dropped the future.
                Err(panic) => _ = job.response.send(Err(panic)),
                Ok(Ok(events)) if !events.is_empty() => self.add_events(&mut round, job, events),
                // A refusal, or nothing to do.
                Ok(decision) => round.push(job, decision),
            }
        }

        round
    }

    /// Adds the events of `job` to the round. If they cannot be applied or encoded, fails that job alone.
    fn add_events(&self, round: &mut Round<A>, job: QueuedCommand<A>, events: Vec<A::Event>) {
        let state = round.state.get_or_insert_with(|| self.loaded.state.clone());
        let applied = catch_unwind(AssertUnwindSafe(|| {
            for event in &events {
                state.apply(event);
            }
        }));

        if let Err(panic) = applied {
            let _ = job.response.send(Err(panic));
        } else {
            let metadata = job.metadata.as_deref().unwrap_or_default();
            match round.events.add_command(&events, job.id, metadata) {
                Ok(()) => return round.push(job, Ok(events)),
                Err(error) => job.respond(Err(error.into())),
            }
        }

        // The state may include some of the rejected events, so it is rebuilt without them.
        round.state = self.state_after(&round.decided);
    }

    /// The state after the decided commands; `None` if they have no events.
    fn state_after(&self, decided: &[Decided<A>]) -> Option<A> {
        let mut events = decided
            .iter()
            .filter_map(|decided| decided.decision.as_ref().ok())
            .flatten()
            .peekable();

        // Returns `None` if there are no events.
        events.peek()?;
        let mut state = self.loaded.state.clone();
        for event in events {
            state.apply(event);
        }
        Some(state)
    }

    /// Responds to the decided commands. `version_before` is the version of the stream before the round, and
    /// `last` its last event after it. Returns the commands for the next round.
    async fn respond_to_round(
        &self,
        round: Round<A>,
        version_before: u64,
        last: Appended,
    ) -> Vec<QueuedCommand<A>> {
        for Decided {
            job,
            decision,
            event_count,
        } in round.decided
        {
            // The append has checked the ids of commands with events. The others have to be looked up.
            let has_events = decision.as_ref().is_ok_and(|events| !events.is_empty());
            let earlier_execution = match job.id {
                Some(id) if !has_events => self.inner.store.find(&self.stream, id).await,
                _ => Ok(None),
            };

            // Each command reports the version after its own events, and the position of the round's last
            // event.
            let command_end = Appended {
                version: version_before + event_count as u64,
                ..last
            };
            let response = match earlier_execution {
                Err(error) => Err(error.into()),
                Ok(Some(first)) => Ok(CommandResult::repeated(first)),
                Ok(None) => decision
                    .map(|events| CommandResult::new(events, command_end))
                    .map_err(CommandError::Refused),
            };
            job.respond(response);
        }

        round.deferred
    }

    /// Appends the events. If the outcome is unknown, repeats the append until it is known.
    async fn append(&self, events: &mut NewEvents) -> Result<Appended, AppendError> {
        let store = &self.inner.store;
        let expected = self.loaded.last_event.version;
        events.stamp = self.inner.has_stamps.then(random_stamp);
        events.base = self.loaded.base();

        // The append needs a command id, by which it can be found after a lost response.
        let id = events.ensure_id();
        let version_after = expected + events.len() as u64;
        // Whether an earlier attempt may have succeeded. If so, a search for `id` tells.
        let mut in_doubt = false;

        let mut backoff = BACKOFF;
        for attempt in 0.. {
            let error = match store.append(&self.stream, expected, events).await {
                Err(AppendError::Failed(error)) if in_doubt || error.retry() == Retry::Ambiguous => error,
                // The conflict may be with an earlier attempt at this append.
                Err(other) if in_doubt => match store.find(&self.stream, id).await {
                    Ok(Some(found)) if found.version == version_after => return Ok(found),
                    Ok(_) => return Err(other),
                    Err(error) => error,
                },
                result => return result,
            };

            in_doubt = true;
            if attempt == MAX_RETRIES_IN_DOUBT || error.kind() == ErrorKind::Closed {
                return Err(error.with_retry(Retry::Ambiguous).into());
            }
            sleep(backoff.pause()).await;
        }

        unreachable!("the loop has no end")
    }

    /// Applies the events that the state lacks, and returns whether there were any.
    async fn load(&mut self) -> Result<bool> {
        self.inner.load(&self.stream, &mut self.loaded).await
    }
}

impl<A: Aggregate, S: EventStore + 'static> Drop for AggregateTask<A, S> {
    /// If the task ends early, it drops the state, and the waiting callers get an error.
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }

        // Dropping the queue closes the channel of each waiting command. The entry keeps the empty state that
        // `enqueue` left there, so the next task loads it again.
        let waiting = self
            .inner
            .states
            .lock(self.stream.hash())
            .find(&self.stream)
            .and_then(|entry| entry.waiting.take());
        drop(waiting);
    }
}

impl<A: Aggregate> QueuedCommand<A> {
    fn respond(self, response: Response<A>) {
        telemetry::command(self.backend, &response);
        // The caller may have dropped the future.
        let _ = self.response.send(Ok(response));
    }
}

impl<A: Aggregate> Round<A> {
    /// Adds a command whose events, if any, are the last in `events`.
    fn push(&mut self, job: QueuedCommand<A>, decision: Result<Vec<A::Event>, A::Error>) {
        self.decided.push(Decided {
            job,
            decision,
            event_count: self.events.len(),
        });
    }

    /// Returns all commands of the round, to be decided again.
    fn into_jobs(self) -> Vec<QueuedCommand<A>> {
        self.decided
            .into_iter()
            .map(|decided| decided.job)
            .chain(self.deferred)
            .collect()
    }
}

/// Responds to all commands with the same error.
fn fail<A: Aggregate>(jobs: Vec<QueuedCommand<A>>, error: &Error) {
    for job in jobs {
        job.respond(Err(error.clone().into()));
    }
}
