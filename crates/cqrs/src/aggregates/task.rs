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

use backends::{Backoff, Error, ErrorKind, Result, Retry};
use tokio::{sync::oneshot, time::sleep};

use super::{Inner, LoadedState, Response, state_cache::key_hash};
use crate::{
    Aggregate, AppendError, Appended, CommandError, CommandId, CommandResult, EventStore, NewEvents, StreamId,
};

/// The maximum number of commands in one append.
const MAX_BATCH: usize = 256;
/// The maximum number of commands that wait for one aggregate.
const MAX_WAITING: usize = 16_384;
/// The pauses after a conflict, and between attempts at an append whose outcome is unknown.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(500));
/// How often an append with an unknown outcome is repeated: for about 5 s.
pub(super) const MAX_RETRIES_IN_DOUBT: u32 = 22;

/// A command, and the channel for its response.
pub(super) struct QueuedCommand<A: Aggregate> {
    command: A::Command,
    id: Option<CommandId>,
    metadata: Option<Arc<[u8]>>,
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
    later: Vec<QueuedCommand<A>>,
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
        let (response, reply) = oneshot::channel();
        let job = QueuedCommand {
            command,
            id,
            metadata,
            response,
        };

        let hash = key_hash::<A>(key);
        let mut shard = self.states.lock(hash);

        let (entry, _) = self.states.entry(&mut shard, hash, key)?;
        match &mut entry.waiting {
            Some(waiting) if waiting.len() >= MAX_WAITING => {
                let text = format!("{MAX_WAITING} commands wait for {}", entry.stream);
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
                tokio::spawn(task.run());
            }
        }

        Ok(reply)
    }
}

impl<A: Aggregate, S: EventStore + 'static> AggregateTask<A, S> {
    async fn run(mut self) {
        while let Some(jobs) = self.next() {
            self.serve(jobs).await;
        }
    }

    /// Takes the commands that have arrived meanwhile. If there are none, puts the state back into the cache
    /// and ends.
    fn next(&mut self) -> Option<Vec<QueuedCommand<A>>> {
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
        if self.loaded.at.version == 0
            && let Err(error) = self.load().await
        {
            return fail(jobs, &error);
        }

        let mut conflicts = 0;
        let mut backoff = BACKOFF;
        while !jobs.is_empty() {
            let mut round = self.decide(jobs);
            if round.decided.is_empty() {
                return;
            }

            // `Ok(None)` if the round has no events.
            let result = if round.events.is_empty() {
                Ok(None)
            } else {
                self.append(&mut round.events).await.map(Some)
            };

            match result {
                Ok(Some(appended)) => {
                    let before = self.loaded.at.version;
                    if let Some(state) = round.state.take() {
                        self.loaded.state = state;
                        self.loaded.at = appended;
                    }

                    jobs = self.respond_to_round(round, before, appended).await;

                    if let Some(snapshots) = &self.inner.snapshots
                        && snapshots.is_due(before, appended.version)
                    {
                        snapshots.save(&self.stream, &mut self.loaded).await;
                    }

                    continue;
                }
                // Nothing was written, so only a read can show whether the state is current.
                Ok(None) => match self.load().await {
                    // There were no new events, so the decisions stand.
                    Ok(false) => {
                        let at = self.loaded.at;
                        jobs = self.respond_to_round(round, at.version, at).await;
                        continue;
                    }
                    Ok(true) => jobs = round.undecided(),
                    Err(error) => return fail(round.undecided(), &error),
                },
                // Nothing was appended. The repeated command gets its first result, and the others are
                // decided again.
                Err(AppendError::Repeated { command, first }) => {
                    jobs = round.undecided();
                    if let Some(index) = jobs.iter().position(|job| job.id == Some(command)) {
                        jobs.remove(index).respond(Ok(CommandResult::repeated(first)));
                        continue;
                    }
                }
                Err(AppendError::Conflict { .. }) => {
                    jobs = round.undecided();
                    if let Err(error) = self.load().await {
                        return fail(jobs, &error);
                    }
                }
                Err(AppendError::Failed(error)) => return fail(round.undecided(), &error),
            }

            // The state was out of date.
            conflicts += 1;
            if conflicts > self.inner.retries {
                return fail(jobs, &self.inner.too_many_conflicts());
            }

            // The first retries follow at once. Later ones back off, so that competing writers take turns.
            if conflicts > 2 {
                sleep(backoff.pause()).await;
            }
        }
    }

    /// Decides the commands one after the other. Each sees the events of those before it.
    fn decide(&self, jobs: Vec<QueuedCommand<A>>) -> Round<A> {
        let mut round = Round {
            decided: Vec::new(),
            events: NewEvents::new(),
            state: None,
            later: Vec::new(),
        };

        for job in jobs {
            if job.response.is_closed() {
                // The caller has dropped the future, and the command has not begun.
                continue;
            }

            if job.id.is_some() && round.decided.iter().any(|other| other.job.id == job.id) {
                round.later.push(job);
                continue;
            }

            let state = round.state.as_ref().unwrap_or(&self.loaded.state);
            match catch_unwind(AssertUnwindSafe(|| state.handle(&job.command))) {
                Err(panic) => _ = job.response.send(Err(panic)),
                Ok(Ok(events)) if !events.is_empty() => {
                    let state = round.state.get_or_insert_with(|| self.loaded.state.clone());
                    let applied = catch_unwind(AssertUnwindSafe(|| {
                        for event in &events {
                            state.apply(event);
                        }
                    }));
                    let metadata = job.metadata.as_deref().unwrap_or_default();

                    // Events that the state cannot apply are not stored.
                    match applied.map(|()| round.events.add_command(&events, job.id, metadata)) {
                        Ok(Ok(())) => {
                            round.push(job, Ok(events));
                            continue;
                        }
                        Ok(Err(error)) => job.respond(Err(error.into())),
                        Err(panic) => _ = job.response.send(Err(panic)),
                    }

                    // The state may include some of the rejected events, so it is rebuilt without them.
                    round.state = self.state_after(&round.decided);
                }
                // A refusal, or nothing to do.
                Ok(decision) => round.push(job, decision),
            }
        }

        round
    }

    /// The state after the decided commands; `None` if they have no events.
    fn state_after(&self, decided: &[Decided<A>]) -> Option<A> {
        let mut events = decided
            .iter()
            .filter_map(|decided| decided.decision.as_ref().ok())
            .flatten()
            .peekable();

        events.peek()?;
        let mut state = self.loaded.state.clone();
        for event in events {
            state.apply(event);
        }
        Some(state)
    }

    /// Responds to the decided commands. `before` is the version of the stream before the round, and `last`
    /// its last event after it. Returns the commands for the next round.
    async fn respond_to_round(&self, round: Round<A>, before: u64, last: Appended) -> Vec<QueuedCommand<A>> {
        for Decided {
            job,
            decision,
            event_count,
        } in round.decided
        {
            // The append has checked the ids of commands with events. The others have to be looked up.
            let has_events = decision.as_ref().is_ok_and(|events| !events.is_empty());
            let earlier = match job.id {
                Some(id) if !has_events => self.inner.store.find(&self.stream, id).await,
                _ => Ok(None),
            };

            let at = Appended {
                version: before + event_count as u64,
                ..last
            };
            job.respond(match (earlier, decision) {
                (Err(error), _) => Err(error.into()),
                (Ok(Some(first)), _) => Ok(CommandResult::repeated(first)),
                (Ok(None), Ok(events)) => Ok(CommandResult::new(events, at)),
                (Ok(None), Err(refusal)) => Err(CommandError::Refused(refusal)),
            });
        }

        round.later
    }

    /// Appends the events. If the outcome is unknown, repeats the append until it is known.
    async fn append(&self, events: &mut NewEvents) -> Result<Appended, AppendError> {
        let store = &self.inner.store;
        let expected = self.loaded.at.version;
        let id = events.ensure_id();
        let end = expected + events.len() as u64;
        // Whether an earlier attempt may have succeeded. If so, a search for `id` tells.
        let mut in_doubt = false;

        let mut backoff = BACKOFF;
        for attempt in 0.. {
            let error = match store.append(&self.stream, expected, events).await {
                Err(AppendError::Failed(error)) if in_doubt || error.retry() == Retry::Ambiguous => error,
                // The conflict may be with an earlier attempt at this append.
                Err(other) if in_doubt => match store.find(&self.stream, id).await {
                    Ok(Some(found)) if found.version == end => return Ok(found),
                    Ok(_) => return Err(other),
                    Err(error) => error,
                },
                settled => return settled,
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
    fn undecided(self) -> Vec<QueuedCommand<A>> {
        self.decided
            .into_iter()
            .map(|decided| decided.job)
            .chain(self.later)
            .collect()
    }
}

/// Responds to all commands with the same error.
fn fail<A: Aggregate>(jobs: Vec<QueuedCommand<A>>, error: &Error) {
    for job in jobs {
        job.respond(Err(error.clone_without_source().into()));
    }
}
