//! Watches the calls of a reactor that keeps crashing, to find the event that causes it. `crashes/rule.rs` makes the
//! decisions. This file stores them in the register `reactor-crashes/NAME`, and `crashes/turns.rs` keeps the calls apart.

use std::{pin::pin, sync::Arc, time::Duration};

use backends::{ErrorKind, Result};
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, MutexGuard, RwLockReadGuard, RwLockWriteGuard},
    time::{Instant, sleep, timeout},
};

use super::{
    schedule::SLOT_TIMEOUT,
    state::Context,
    term::{BACKOFF, Term},
};
use crate::{Position, progress::Progress};

mod rule;
mod turns;

use rule::{CrashRecord, Precaution};
use turns::Turns;

/// An owner that lasts this long, and survives the calls of that time, ends a series of crashes.
const STABLE_AFTER: Duration = Duration::from_mins(1);

/// What a term knows about the crashes before it.
pub(super) struct Crashes {
    context: Arc<Context>,
    register: String,
    record: Mutex<CrashRecord>,
    /// What the register holds. Calls that wait for this lock share the next write.
    stored: AsyncMutex<Stored>,
    turns: Arc<Turns>,
}

struct Stored {
    record: CrashRecord,
    revision: u64,
}

/// Lets one call run.
pub(super) struct Admission<'a> {
    crashes: &'a Crashes,
    stream: &'a str,
    position: Position,
    precaution: Precaution,
    shared: Option<RwLockReadGuard<'a, ()>>,
    exclusive: Option<RwLockWriteGuard<'a, ()>>,
}

impl Crashes {
    /// Loads the record at the start of a term, and adds the crash of the previous owner if there was one. Returns `None`
    /// if there is nothing to watch.
    pub(super) async fn load(context: &Arc<Context>, progress: &Progress) -> Result<Option<Self>> {
        let register = format!("reactor-crashes/{}", context.settings.name);
        let found = context.checkpoints.load(&register).await?;

        // Without its record, a reactor only takes more crashes to find an event. That is no reason to stop.
        let stored = Stored {
            revision: found.as_ref().map_or(0, |found| found.revision),
            record: found
                .and_then(|found| CrashRecord::decode(&found.value))
                .unwrap_or_default(),
        };

        let mut record = stored.record.clone();
        record.take_over(context.lease.state().follows_a_crash, progress);
        let crashes = Self {
            context: Arc::clone(context),
            register,
            record: Mutex::new(record),
            stored: AsyncMutex::new(stored),
            turns: Turns::current(),
        };

        crashes.try_store().await?;
        context.lease.forget_crash();

        let is_empty = *crashes.record.lock() == CrashRecord::default();
        Ok((!is_empty).then_some(crashes))
    }

    /// Admits a call that needs neither a write nor a wait.
    pub(super) fn try_admit<'a>(&'a self, stream: &'a str, position: Position) -> Option<Admission<'a>> {
        let shared = self.turns.starting.try_read().ok()?;
        let precaution = self.record.lock().precaution(stream, position);

        (precaution == Precaution::None).then(|| Admission {
            crashes: self,
            stream,
            position,
            precaution,
            shared: Some(shared),
            exclusive: None,
        })
    }

    /// Waits until the call for the event at `position` may run, and a crash during it would be attributed to it.
    pub(super) async fn admit<'a>(&'a self, stream: &'a str, position: Position) -> Admission<'a> {
        let precaution = self.record.lock().precaution(stream, position);
        let (shared, exclusive) = match precaution {
            Precaution::Refuse => (None, None),
            Precaution::RunAlone => (None, Some(self.turns.starting.write().await)),
            Precaution::Record | Precaution::None => (Some(self.turns.starting.read().await), None),
        };
        let admission = Admission {
            crashes: self,
            stream,
            position,
            precaution,
            shared,
            exclusive,
        };

        if matches!(precaution, Precaution::Record | Precaution::RunAlone) {
            self.record.lock().begin(stream, position);
            self.store().await;
        }
        admission
    }

    /// Waits until no other suspect runs. The call of a suspect needs this before its admission.
    pub(super) async fn take_suspects_turn(&self) -> MutexGuard<'_, ()> {
        self.turns.suspects.lock().await
    }

    /// Gives the event of `stream` one more call, if it was refused.
    pub(super) fn pardon(&self, stream: &str) {
        self.record.lock().pardon(stream);
    }

    /// Returns whether the call for the event at `position` has to run alone.
    pub(super) fn is_suspect(&self, stream: &str, position: Position) -> bool {
        self.record.lock().precaution(stream, position) == Precaution::RunAlone
    }

    /// Returns the events that one more crash would park.
    pub(super) fn prime_suspects(&self) -> Vec<(Position, Arc<str>)> {
        self.record.lock().prime_suspects()
    }

    /// Stores the record, however many attempts that takes.
    async fn store(&self) {
        let mut backoff = BACKOFF;
        while let Err(error) = self.try_store().await {
            self.context.writes.failed(&error);
            sleep(backoff.pause()).await;
        }
    }

    async fn try_store(&self) -> Result<()> {
        let mut stored = self.stored.lock().await;
        let record = self.record.lock().clone();
        if record == stored.record {
            return Ok(());
        }

        let checkpoints = &self.context.checkpoints;
        let save = |revision| checkpoints.save(&self.register, revision, record.encode());
        let revision = match save(stored.revision).await {
            // An earlier write has succeeded without a response, or the previous owner's has arrived late.
            Err(error) if error.kind() == ErrorKind::Conflict && self.context.lease.is_valid() => {
                let found = checkpoints.load(&self.register).await?;
                save(found.map_or(0, |found| found.revision)).await?
            }
            saved => saved?,
        };

        *stored = Stored { record, revision };
        self.context.writes.succeeded();
        Ok(())
    }
}

impl Admission<'_> {
    /// Returns whether the handler must not be called, because the event has crashed too many processes.
    pub(super) fn is_refused(&self) -> bool {
        self.precaution == Precaution::Refuse
    }

    /// Runs the call, and records that it has returned, with whatever result.
    pub(super) async fn run<T>(mut self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let result = match timeout(SLOT_TIMEOUT, &mut call).await {
            Ok(result) => result,
            Err(_) => {
                drop((self.shared.take(), self.exclusive.take()));
                call.await
            }
        };
        self.crashes.record.lock().clear(self.stream, self.position);

        // If other calls are still listed after a crash, they only become suspects. A suspect could be parked.
        if self.precaution == Precaution::RunAlone {
            self.crashes.store().await;
        }
        result
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.crashes.record.lock().abandon(self.stream, self.position);
    }
}

impl Term {
    /// Ends the series of crashes once this owner has proved to be stable.
    pub(super) async fn end_series_of_crashes(&self) {
        let Some(crashes) = &self.crashes else { return };

        sleep(STABLE_AFTER).await;
        let now = Instant::now();
        self.until(|state| state.running_calls().all(|started_at| started_at >= now))
            .await;

        crashes.record.lock().end_series();
        crashes.store().await;
    }
}
