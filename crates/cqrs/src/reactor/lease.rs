//! Acquires, renews and releases the lease in the register `reactor-lease/NAME`. `lease/rule.rs` makes the
//! decisions, and this file sends the requests.

use std::{sync::Arc, time::Duration};

use backends::{
    __private::{Pauses, outage::Outage},
    ErrorKind, Result,
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::{Instant, sleep},
};

use crate::{CommandId, backend::DynCheckpointStore, follower::AbortOnDrop, telemetry};

mod rule;

use rule::{Decision, Record};
pub(super) use rule::{LeaseState, Role};

/// The delays between reads. The first is short, because the owner is often about to release the lease.
const FIRST_DELAY: Duration = Duration::from_millis(5);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// The lease of one instance. It is released when this is dropped.
pub(super) struct Lease {
    inner: Arc<Inner>,
    /// Acquires and renews the lease. `None` after the release.
    task: Mutex<Option<AbortOnDrop>>,
}

struct Inner {
    name: String,
    checkpoints: Arc<dyn DynCheckpointStore>,
    state: watch::Sender<LeaseState>,
    /// Notified when the role or the term changes.
    wake: Arc<Notify>,
    /// The failed requests, with times since `started_at`.
    outage: Outage,
    started_at: Instant,
}

impl Lease {
    /// Acquires the lease if it is free, and keeps trying to get or hold it in the background.
    pub(super) async fn start(
        reactor: &str,
        checkpoints: Arc<dyn DynCheckpointStore>,
        duration: Duration,
        wake: Arc<Notify>,
    ) -> Self {
        let id = CommandId::unique().0;
        let inner = Arc::new(Inner {
            name: register_name(reactor),
            checkpoints,
            state: watch::Sender::new(LeaseState::new(Record { id, duration })),
            wake,
            outage: Outage::default(),
            started_at: Instant::now(),
        });

        let mut backoff = Pauses::new(FIRST_DELAY, (duration / 6).min(MAX_DELAY));
        let (mut revision, mut delay) = inner.step(None, &mut backoff).await;

        let shared = Arc::clone(&inner);
        let task = tokio::spawn(async move {
            loop {
                sleep(delay).await;
                (revision, delay) = shared.step(revision, &mut backoff).await;
            }
        });

        let task = Mutex::new(Some(AbortOnDrop(task.abort_handle())));
        Self { inner, task }
    }

    /// Returns whether any instance of `reactor` has ever held its lease.
    pub(super) async fn has_existed(reactor: &str, checkpoints: &dyn DynCheckpointStore) -> Result<bool> {
        Ok(checkpoints.load(&register_name(reactor)).await?.is_some())
    }

    /// Returns whether this instance is the owner, and no other can be.
    pub(super) fn is_valid(&self) -> bool {
        self.state().valid_term(Instant::now()).is_some()
    }

    /// Records that the crash of the previous owner was counted.
    pub(super) fn forget_crash(&self) {
        self.inner
            .state
            .send_modify(|state| state.follows_a_crash = false);
    }

    pub(super) fn state(&self) -> watch::Ref<'_, LeaseState> {
        self.inner.state.borrow()
    }

    pub(super) fn watch(&self) -> watch::Receiver<LeaseState> {
        self.inner.state.subscribe()
    }

    /// Returns why this instance can neither handle events nor take over.
    pub(super) fn last_error(&self) -> Option<String> {
        let state = self.state();
        match &state.error {
            _ if state.valid_term(Instant::now()).is_some() => None,
            Some(error) => Some(format!("cannot acquire or renew the lease: {error}")),
            None => state
                .term()
                .map(|_| "the lease was not renewed in time".to_owned()),
        }
    }

    /// Gives the lease up permanently, so that another instance does not have to wait for it to expire.
    pub(super) async fn release(&self) -> Result<()> {
        if self.stop() {
            self.inner.release().await?;
        }
        Ok(())
    }

    /// Returns whether the task was still running.
    fn stop(&self) -> bool {
        let was_running = self.task.lock().take().is_some();
        self.inner.state.send_modify(|state| state.role = Role::Candidate);
        was_running
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Without a runtime, or after a failure, the lease expires by itself.
        if self.stop()
            && let Ok(runtime) = Handle::try_current()
        {
            let inner = Arc::clone(&self.inner);
            runtime.spawn(async move { inner.release().await });
        }
    }
}

impl Inner {
    /// Renews the lease if its `revision` is known, and otherwise tries to acquire it. Returns the arguments
    /// for the next step: the new revision after a write, and a delay.
    async fn step(&self, revision: Option<u64>, backoff: &mut Pauses) -> (Option<u64>, Duration) {
        let result = self.try_step(revision, backoff).await;

        // After a conflict, the next read shows who has written.
        let error = result
            .as_ref()
            .err()
            .filter(|error| error.kind() != ErrorKind::Conflict);
        let now = self.started_at.elapsed();
        if let Some(error) = error {
            telemetry::lease_failed(&self.name, error, self.outage.failed(now, error));
        } else if let Some(report) = self.outage.succeeded(now) {
            telemetry::lease_recovered(&self.name, report);
        }

        self.update(|state| state.error = error.map(|error| error.to_string().into()));
        result.unwrap_or_else(|_| (None, backoff.pause()))
    }

    async fn try_step(&self, revision: Option<u64>, backoff: &mut Pauses) -> Result<(Option<u64>, Duration)> {
        let revision = match revision {
            Some(revision) => revision,
            None => {
                let found = self.checkpoints.load(&self.name).await?;
                match self.update(|state| state.on_read(found, Instant::now())) {
                    Decision::WriteOver { revision } => revision,
                    Decision::ReadAgain { within } => return Ok((None, backoff.pause().min(within))),
                }
            }
        };

        let record = self.state.borrow().next_record();
        let sent_at = Instant::now();
        let revision = self
            .checkpoints
            .save(&self.name, revision, record.encode())
            .await?;
        let delay = self.update(|state| state.on_write(record, revision, sent_at, Instant::now()));
        Ok((Some(revision), delay))
    }

    /// Changes the state, and announces a new role.
    fn update<T>(&self, change: impl FnOnce(&mut LeaseState) -> T) -> T {
        let role_of = |state: &LeaseState| (state.term(), state.role == Role::Standby);
        let before = role_of(&self.state.borrow());
        let mut output = None;
        self.state.send_modify(|state| output = Some(change(state)));

        let after = role_of(&self.state.borrow());
        if after != before {
            telemetry::role_changed(&self.name, after.0.is_some());
            self.wake.notify_one();
        }
        output.unwrap_or_else(|| unreachable!("`send_modify` calls its closure"))
    }

    /// Frees the register if this instance holds it. A failure is logged and counted.
    async fn release(&self) -> Result<()> {
        let result = match self.try_release().await {
            // The last renewal may still have been in flight.
            Err(error) if error.kind() == ErrorKind::Conflict => self.try_release().await,
            result => result,
        };
        result.inspect_err(|error| telemetry::upkeep_failed("release", &self.name, error))
    }

    async fn try_release(&self) -> Result<()> {
        let id = self.state.borrow().next_record().id;
        if let Some(found) = self.checkpoints.load(&self.name).await?
            && Record::decode(&found.value).is_some_and(|record| record.id == id)
        {
            self.checkpoints
                .save(&self.name, found.revision, Vec::new())
                .await?;
        }
        Ok(())
    }
}

fn register_name(reactor: &str) -> String {
    format!("reactor-lease/{reactor}")
}
