//! Connects a reactor to its follower, and starts a [`Term`] whenever this instance becomes the owner.

use std::{
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{
    __private::{excerpt, health},
    Error, ErrorKind, Result,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};

use super::{
    ReactorBuilder,
    crashes::Crashes,
    handler::DynHandler,
    lease::{Lease, Role},
    register::{ProgressRegister, StoredProgress},
    retry_slots::RetrySlots,
    term::{Phase, Term},
    upgrade::find_inherited,
};
use crate::{
    Checkpoint,
    backend::{Batch, BoxFuture, DynCheckpointStore, DynFeed},
    follower::{EventSink, Round, Signals, Turn},
    progress::{Pass, Progress},
    requests::Requests,
};

/// The part of a reactor that its follower drives. Dropping it aborts all calls.
pub(super) struct ReactorState {
    pub(super) context: Arc<Context>,
    term: Mutex<Option<Arc<Term>>>,
    /// The number of the latest round. If a term stops during a round, the next one starts it again.
    round: AtomicU64,
    /// `Some` once the reactor is closing.
    close_result: Mutex<Option<Result<()>>>,
}

/// What all terms of an instance share.
pub(super) struct Context {
    pub(super) settings: ReactorBuilder,
    pub(super) handler: Box<dyn DynHandler>,
    pub(super) feed: Arc<dyn DynFeed>,
    pub(super) checkpoints: Arc<dyn DynCheckpointStore>,
    pub(super) register: ProgressRegister,
    pub(super) lease: Lease,
    pub(super) retry_slots: RetrySlots,
    /// Enforces `max_calls`.
    pub(super) calls: Option<Semaphore>,
    /// The progress that callers see, and how they learn about a change.
    pub(super) published: Mutex<Progress>,
    pub(super) signals: Arc<Signals>,
    /// Wakes the follower when a term has to start or stop.
    pub(super) wake: Arc<Notify>,
    /// The results of calls, with times since `started_at`.
    pub(super) health: health::Progress,
    pub(super) started_at: Instant,
    /// The writes of the progress, and the reads of missed events. If either fails, the reactor is unhealthy.
    pub(super) writes: Requests,
    pub(super) reads: Requests,
    /// The reads of events that are retried. If one fails, that counts as a failure of its stream.
    pub(super) retry_reads: Requests,
}

impl Context {
    pub(super) async fn write(&self, stored: &mut StoredProgress) -> Result<()> {
        self.register.save(stored).await?;
        self.writes.succeeded();
        Ok(())
    }
}

impl ReactorState {
    pub(super) fn new(context: Context) -> Self {
        Self {
            context: Arc::new(context),
            term: Mutex::default(),
            round: AtomicU64::new(0),
            close_result: Mutex::default(),
        }
    }

    /// Returns the term in progress, or an error if this instance stands by.
    pub(super) fn term(&self) -> Result<Arc<Term>> {
        self.running_term().ok_or_else(|| self.standby_error())
    }

    pub(super) fn standby_error(&self) -> Error {
        let text = format!(
            "this instance of the reactor {} is on standby: use the active instance, which holds the lease",
            excerpt(&self.context.settings.name)
        );
        Error::new(ErrorKind::Unavailable, "reactor", "operate", text)
    }

    /// Lets no further call start. The follower then stops, and calls `finish`.
    pub(super) fn begin_close(&self) {
        self.close_result.lock().get_or_insert(Ok(()));
        self.running_term()
            .inspect(|term| term.advance_to(Phase::Draining));
        self.context.wake.notify_one();
    }

    pub(super) fn close_result(&self) -> Result<()> {
        match &*self.close_result.lock() {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Moves the stored progress back to `seen`. The follower then starts a new term from there.
    pub(super) async fn rewind(&self, seen: &Checkpoint) -> Result<()> {
        let context = &*self.context;

        // Only the owner may write the progress.
        self.term()?;
        self.stop_term();

        let mut stored = context.register.load().await?;
        stored.rewind(&*context.feed, seen).await?;
        context.write(&mut stored).await?;
        *context.published.lock() = stored.progress;
        Ok(())
    }

    fn running_term(&self) -> Option<Arc<Term>> {
        let term = self.term.lock().clone()?;
        let is_current = self.context.lease.state().term() == Some(term.number);
        let is_stopped = term.state.lock().phase == Phase::Stopped;
        (is_current && !is_stopped).then_some(term)
    }

    fn stop_term(&self) {
        let term = self.term.lock().take();
        term.inspect(|term| term.advance_to(Phase::Stopped));
        self.context.health.settled();
    }

    /// Follows the lease: loads the progress at the start of a term, and while another instance is the owner.
    async fn take_turn(&self, has_lost_events: bool) -> Result<Turn> {
        let context = &*self.context;
        if self.close_result.lock().is_some() {
            return Err(Error::new(
                ErrorKind::Closed,
                "reactor",
                "follow",
                "the reactor was closed",
            ));
        }

        // After a loss, the stored progress may be before the lost events. The reactor then continues there.
        if let Some(term) = self.running_term() {
            if term.state.lock().has_lost_events != has_lost_events {
                term.update(|state| state.has_lost_events = has_lost_events);
            }
            if !has_lost_events {
                return Ok(Turn::Continue);
            }
            let stored = context.register.load().await?;
            if stored.progress.seen().covers(&term.state.lock().read) {
                return Ok(Turn::Continue);
            }
        }

        self.stop_term();
        let (role, number) = {
            let lease = context.lease.state();
            (lease.role, lease.term())
        };
        let mut stored = context.register.load().await?;
        context.writes.succeeded();
        context.published.lock().clone_from(&stored.progress);
        let Some(number) = number else {
            let has_owner = role == Role::Standby;
            return Ok(Turn::StandBy { has_owner });
        };

        // This is stored before any call starts, so that every later owner gives each event the same ids.
        if stored.is_from_earlier_release {
            stored.inherited = find_inherited(&*context.feed, stored.progress.seen()).await?;
            context.write(&mut stored).await?;
        }

        let (stamps, round) = (stored.stamps.clone(), stored.progress.round());
        let crashes = Crashes::load(&self.context, &stored.progress).await?;
        let term = Term::start(&self.context, number, stored, crashes, has_lost_events);
        let requested = self.round.fetch_max(round, Ordering::Relaxed);
        if requested > round {
            term.start_round(requested);
        }
        *self.term.lock() = Some(term);
        Ok(Turn::Resume { stamps })
    }

    async fn close(&self) -> Result<()> {
        let context = &*self.context;
        let is_closing = self.close_result.lock().is_some();
        let has_aborted_calls = match self.running_term() {
            Some(term) if is_closing => term.close().await,
            _ => false,
        };

        self.stop_term();
        let saved = context.writes.check();
        saved.and(context.lease.release().await)?;

        if has_aborted_calls {
            let ReactorBuilder { name, drain, .. } = &context.settings;
            let text = format!(
                "the reactor {} aborted handlers that were still running after {drain:?}: their events will be redelivered",
                excerpt(name)
            );
            return Err(Error::new(ErrorKind::Timeout, "reactor", "close", text));
        }
        Ok(())
    }
}

impl Drop for ReactorState {
    fn drop(&mut self) {
        self.stop_term();
    }
}

impl EventSink for ReactorState {
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress)) {
        inspect(&self.context.published.lock());
    }

    fn signals(&self) -> Arc<Signals> {
        Arc::clone(&self.context.signals)
    }

    fn read_ahead(&self) -> Option<Checkpoint> {
        Some(self.term.lock().as_ref()?.state.lock().read.clone())
    }

    /// Turns move the checkpoint past the backlog, which then lasts until a slot is free.
    fn max_unfinished(&self) -> usize {
        let term = self.term.lock().clone();
        if term.is_some_and(|term| term.state.lock().schedule.has_taken_turns) {
            return self.context.settings.concurrency - 1;
        }
        usize::MAX
    }

    fn prepare<'a>(&'a self, shard: u32, batch: &'a Batch) -> Option<BoxFuture<'a, ()>> {
        let term = self.term.lock().clone()?;
        if term.state.lock().verified.insert(shard) {
            term.changed.notify();
        }
        (!batch.is_empty()).then(|| Box::pin(async move { term.wait_for_room().await }) as _)
    }

    fn apply<'a>(&'a self, _: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>> {
        self.running_term().inspect(|term| term.add_new(batch));
        Box::pin(ready(Ok(())))
    }

    fn begin_round(&self) -> Round {
        let round = self.round.fetch_add(1, Ordering::Relaxed) + 1;
        self.running_term().inspect(|term| term.start_round(round));
        Round::Requested(round)
    }

    fn work_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.context.wake.notified())
    }

    fn begin_pass(&self, has_lost_events: bool) -> BoxFuture<'_, Result<Turn>> {
        Box::pin(self.take_turn(has_lost_events))
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let result = self.close().await;
            *self.close_result.lock() = Some(result);
        })
    }

    fn poll_in_charge(&self) -> Option<Result<()>> {
        if self.context.lease.state().role == Role::Standby {
            return Some(Err(self.standby_error()));
        }
        self.running_term().map(|_| Ok(()))
    }

    fn last_error(&self) -> Option<String> {
        let context = &*self.context;
        if let Err(error) = context.writes.check() {
            return Some(format!("cannot save the reactor's progress: {error}"));
        }
        if let Err(error) = context.reads.check() {
            return Some(error.to_string());
        }

        let is_stuck = self
            .running_term()
            .is_some_and(|term| term.state.lock().schedule.is_stuck());
        let no_room =
            || "too many streams are parked or waiting; retry or skip some of their events".to_owned();
        context.lease.last_error().or_else(|| is_stuck.then(no_room))
    }

    fn health(&self) -> Result<()> {
        let context = &*self.context;
        let waiting_since = self.running_term().and_then(|term| term.waiting_since());
        context.health.check(
            context.started_at.elapsed(),
            waiting_since,
            "reactor",
            "the handler",
        )
    }
}
