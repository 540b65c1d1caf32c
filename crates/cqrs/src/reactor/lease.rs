//! Decides which instance of a reactor handles the events.
//!
//! The register `reactor-lease/NAME` names the *owner*, which writes it again at intervals. Another instance
//! takes over if the register is free, or has not changed for the duration that the owner has put there.
//!
//! No clocks are compared. The owner counts the duration from before it sent a write, and the others from
//! after they have read it. So the owner has stopped to begin events when another instance takes over.
//!
//! The owner also stores a *claim*: the revision that the progress has once its work is finished. An instance
//! that starts, and finds the progress at that revision, takes over without waiting. That is safe because the
//! owner writes a new claim before it begins more work, and that write then fails. Most owners claim
//! [`ALL_REVISIONS`] once, and so save those writes.
//!
//! A *term* is a period in which an instance is the owner without an interruption. The value of the register
//! is empty if it is free. Otherwise it is [`FORMAT`], the id of the owner (16 bytes), the duration in
//! milliseconds (4), and the claim (8), little-endian. Release 0.1.2 neither writes nor reads the claim.

use std::{sync::Arc, time::Duration};

use backends::{Backoff, Error, ErrorKind, Result, lease::usable_until};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use crate::{CommandId, DynCheckpointStore, Register, follower::AbortOnDrop, parts::take, telemetry};

/// The claim of an owner whose work has no known end.
pub(super) const ALL_REVISIONS: u64 = u64::MAX;

/// The version of the format, stored in the first byte.
const FORMAT: u8 = 1;
/// The first pause between two reads. It is short, since the owner is often about to release the lease.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
/// The longest pause between two reads, and so the longest wait for a lease that was released.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The longest lease that an owner asks for because the store is slow.
const MAX_STRETCHED: Duration = Duration::from_secs(60);

/// The lease of one instance. It is released when this is dropped.
pub(super) struct Lease {
    register: LeaseRegister,
    tenure: watch::Sender<Tenure>,
    /// Makes the keeper store a new claim; `None` if the claim is always [`ALL_REVISIONS`].
    claim_changed: Option<Arc<Notify>>,
    /// The task that acquires and renews the lease; `None` after the release.
    keeper: Mutex<Option<AbortOnDrop>>,
}

/// What an instance may do.
#[derive(Clone, Default)]
pub(super) struct Tenure {
    pub(super) role: Role,
    /// The number of the latest term of this instance; 0 before the first.
    term: u64,
    /// Whether the reactor is to begin no further event.
    pub(super) is_closing: bool,
    /// Why the last request for the lease has failed, if it did.
    error: Option<Arc<str>>,
    /// The claim that the keeper writes, and whether a write of it has succeeded.
    claim: u64,
    is_claim_stored: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// Not the owner, and not sure that there is one.
    #[default]
    Candidate,
    /// Another instance was seen to write the lease.
    Standby,
    /// The owner, as far as this instance knows. It may begin events until this time.
    Owner(Instant),
}

#[derive(Clone)]
struct LeaseRegister {
    name: Arc<str>,
    checkpoints: Arc<dyn DynCheckpointStore>,
    /// The id of this instance.
    id: u128,
}

/// The value of a register that is not free.
#[derive(Clone, Copy)]
struct Holder {
    id: u128,
    duration: Duration,
    claim: u64,
}

/// The state of the task that acquires and renews the lease.
struct Keeper {
    register: LeaseRegister,
    tenure: watch::Sender<Tenure>,
    /// Notified when the role changes.
    wake: Arc<Notify>,
    duration: Duration,
    /// The revision over which the next step writes; `None` if it reads.
    write_over: Option<u64>,
    /// The revision that the last successful write has returned, and how long it took.
    written_revision: u64,
    write_time: Duration,
    /// The lease of another instance, and when it was first read.
    observed: Option<(Register, Instant)>,
    /// The revision of the progress before the first read of the lease. It is forgotten after that read has
    /// led to a decision, because a restore can set the revision back.
    progress_revision: Option<u64>,
    backoff: Backoff,
}

impl Lease {
    /// Acquires the lease if it is free, and keeps trying to get or to hold it in the background.
    /// `progress_revision` has to be read before this call.
    pub(super) async fn start(
        reactor: &str,
        checkpoints: Arc<dyn DynCheckpointStore>,
        duration: Duration,
        claims_only_for_work: bool,
        progress_revision: u64,
        wake: Arc<Notify>,
    ) -> Self {
        let register = LeaseRegister {
            name: format!("reactor-lease/{reactor}").into(),
            checkpoints,
            id: CommandId::unique().0,
        };
        let tenure = watch::Sender::new(Tenure {
            claim: if claims_only_for_work { 0 } else { ALL_REVISIONS },
            ..Tenure::default()
        });

        let mut keeper = Keeper {
            register: register.clone(),
            tenure: tenure.clone(),
            wake,
            duration,
            write_over: None,
            written_revision: 0,
            write_time: Duration::ZERO,
            observed: None,
            progress_revision: Some(progress_revision),
            backoff: Backoff::new(FIRST_PAUSE, (duration / 6).min(MAX_PAUSE)),
        };

        let mut pause = keeper.step().await;
        if keeper.write_over.is_some() {
            pause = keeper.step().await;
        }

        let end_pause = Arc::new(Notify::new());
        let claim_changed = claims_only_for_work.then(|| Arc::clone(&end_pause));
        let task = tokio::spawn(async move {
            loop {
                let _ = timeout(pause, end_pause.notified()).await;
                pause = keeper.step().await;
            }
        });

        Self {
            register,
            tenure,
            claim_changed,
            keeper: Mutex::new(Some(AbortOnDrop(task.abort_handle()))),
        }
    }

    pub(super) fn tenure(&self) -> Tenure {
        self.tenure.borrow().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Tenure> {
        self.tenure.subscribe()
    }

    /// Keeps new instances from taking over before the progress has this revision. Fails if `term` is over,
    /// or the lease cannot be written. Cancel safe.
    pub(super) async fn claim(&self, term: u64, revision: u64) -> Result<()> {
        let Some(claim_changed) = &self.claim_changed else {
            return Ok(());
        };

        if self.tenure().claim != revision {
            self.tenure.send_modify(|tenure| {
                tenure.claim = revision;
                tenure.is_claim_stored = false;
            });
            claim_changed.notify_one();
        }

        let is_decided =
            |tenure: &Tenure| tenure.is_claim_stored || tenure.error.is_some() || tenure.term() != Some(term);
        let _ = self.watch().wait_for(is_decided).await;

        let tenure = self.tenure();
        if tenure.is_claim_stored && tenure.term() == Some(term) {
            return Ok(());
        }
        let cause = tenure
            .error
            .as_deref()
            .unwrap_or("another instance has taken over");
        let text = format!("the lease is out of reach: {cause}");
        Err(Error::new(ErrorKind::Unavailable, "reactor", "claim", text))
    }

    /// Lets no further event begin. The lease is still renewed.
    pub(super) fn begin_close(&self) {
        self.tenure.send_modify(|tenure| tenure.is_closing = true);
    }

    /// Returns when this instance is not, or no longer, the owner in `term`. Cancel safe.
    pub(super) async fn ended(&self, term: u64) {
        // The sender is in `self`, so the wait cannot fail.
        let _ = self.watch().wait_for(|tenure| tenure.term() != Some(term)).await;
    }

    /// Gives the lease up for good, so that another instance need not wait for its end.
    pub(super) async fn release(&self) -> Result<()> {
        if self.stop_keeper() {
            self.register.release().await?;
        }
        Ok(())
    }

    /// Returns whether the keeper was still running.
    fn stop_keeper(&self) -> bool {
        let was_running = self.keeper.lock().take().is_some();
        self.tenure.send_modify(|tenure| tenure.role = Role::Candidate);
        was_running
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Without a runtime, or after a failure, the lease ends by itself.
        if self.stop_keeper()
            && let Ok(runtime) = Handle::try_current()
        {
            let register = self.register.clone();
            runtime.spawn(async move { register.release().await });
        }
    }
}

impl Tenure {
    /// The present term, if this instance is the owner.
    pub(super) fn term(&self) -> Option<u64> {
        matches!(self.role, Role::Owner(_)).then_some(self.term)
    }

    /// Returns whether no other instance can be the owner now.
    pub(super) fn is_valid(&self) -> bool {
        matches!(self.role, Role::Owner(until) if Instant::now() < until)
    }

    /// Returns whether the stored claim keeps new instances away while the progress has this revision.
    pub(super) const fn protects(&self, revision: u64) -> bool {
        self.claim > revision
    }

    /// Why this instance can neither handle events nor take over, if that is so.
    pub(super) fn trouble(&self) -> Option<String> {
        match (&self.error, self.role) {
            _ if self.is_valid() => None,
            (Some(error), _) => Some(format!("the lease is out of reach: {error}")),
            (None, Role::Owner(_)) => Some("the lease was not renewed in time".to_owned()),
            (None, Role::Candidate | Role::Standby) => None,
        }
    }
}

impl Keeper {
    /// Sends one request, and returns the pause before the next one.
    async fn step(&mut self) -> Duration {
        let result = match self.write_over.take() {
            Some(revision) => self.write(revision).await,
            None => self.read().await,
        };

        // After a conflict, the next read shows who has written.
        let error = result
            .as_ref()
            .err()
            .filter(|error| error.kind() != ErrorKind::Conflict);
        if let Some(error) = error {
            telemetry::upkeep_failed("lease", &self.register.name, error);
        }

        // A successful read says nothing about a write that follows and keeps failing.
        if error.is_some() || self.write_over.is_none() || self.tenure.borrow().is_valid() {
            let error = error.map(|error| error.to_string().into());
            self.tenure.send_modify(|tenure| tenure.error = error);
        }
        result.unwrap_or_else(|_| self.backoff.pause())
    }

    /// Acquires or renews the lease.
    async fn write(&mut self, revision: u64) -> Result<Duration> {
        // A lease that ends before its renewal is confirmed would let no event begin.
        let duration = self.duration.max((self.write_time * 6).min(MAX_STRETCHED));
        let LeaseRegister {
            name,
            checkpoints,
            id,
        } = &self.register;

        let claim = self.tenure.borrow().claim;
        let holder = Holder {
            id: *id,
            duration,
            claim,
        };

        let sent_at = Instant::now();
        self.written_revision = checkpoints.save(name, revision, holder.encode()).await?;
        self.write_time = sent_at.elapsed();
        self.write_over = Some(self.written_revision);
        self.observed = None;
        self.progress_revision = None;

        self.set_role(Role::Owner(usable_until(sent_at, duration)));
        self.tenure
            .send_modify(|tenure| tenure.is_claim_stored = tenure.claim == claim);
        Ok((duration / 3).saturating_sub(self.write_time))
    }

    /// Reads the register, and decides whether to write it.
    async fn read(&mut self) -> Result<Duration> {
        let found = self.register.checkpoints.load(&self.register.name).await?;
        let revision = found.as_ref().map_or(0, |found| found.revision);

        let Some(found) = found.filter(|found| !found.value.is_empty()) else {
            self.set_role(Role::Candidate);
            self.write_over = Some(revision);
            return Ok(Duration::ZERO);
        };

        let holder = Holder::decode(&found.value);
        if holder.is_some_and(|holder| holder.id == self.register.id) {
            // A restore has set the register back, and the progress with it. A new term loads that again.
            if revision < self.written_revision {
                self.set_role(Role::Candidate);
            }
            self.write_over = Some(revision);
            return Ok(Duration::ZERO);
        }

        if let Some((holder, progress_revision)) = holder.zip(self.progress_revision)
            && holder.claim <= progress_revision
        {
            self.write_over = Some(revision);
            return Ok(Duration::ZERO);
        }
        self.progress_revision = None;

        let duration = holder.map_or(self.duration, |holder| holder.duration);
        let remaining = duration.saturating_sub(self.observe(found));
        if remaining.is_zero() {
            self.write_over = Some(revision);
        }
        Ok(self.backoff.pause().min(remaining))
    }

    /// Notes the lease of another instance, and returns for how long it has not changed.
    fn observe(&mut self, found: Register) -> Duration {
        if let Some((observed, since)) = &self.observed
            && *observed == found
        {
            return since.elapsed();
        }

        // Only a write that happens while this instance watches shows that the owner is alive.
        let is_alive = self.observed.is_some() || self.tenure.borrow().term().is_some();
        self.set_role(if is_alive { Role::Standby } else { Role::Candidate });
        self.observed = Some((found, Instant::now()));
        Duration::ZERO
    }

    fn set_role(&self, role: Role) {
        let mut has_changed = false;
        self.tenure.send_modify(|tenure| {
            let is_renewal = matches!((tenure.role, role), (Role::Owner(_), Role::Owner(_)));
            has_changed = !is_renewal && tenure.role != role;
            tenure.role = role;

            if has_changed && matches!(role, Role::Owner(_)) {
                tenure.term += 1;
            }
        });

        if has_changed {
            telemetry::role_changed(&self.register.name, matches!(role, Role::Owner(_)));
            self.wake.notify_one();
        }
    }
}

impl LeaseRegister {
    /// Frees the register if this instance holds it. A failure is logged and counted.
    async fn release(&self) -> Result<()> {
        let mut result = self.try_release().await;
        // The last renewal may still have been on its way.
        if result
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Conflict)
        {
            result = self.try_release().await;
        }

        result.inspect_err(|error| telemetry::upkeep_failed("release", &self.name, error))
    }

    async fn try_release(&self) -> Result<()> {
        if let Some(found) = self.checkpoints.load(&self.name).await?
            && Holder::decode(&found.value).is_some_and(|holder| holder.id == self.id)
        {
            self.checkpoints
                .save(&self.name, found.revision, Vec::new())
                .await?;
        }
        Ok(())
    }
}

impl Holder {
    fn encode(self) -> Vec<u8> {
        let millis = u32::try_from(self.duration.as_millis()).unwrap_or(u32::MAX);
        [
            &[FORMAT][..],
            &self.id.to_le_bytes(),
            &millis.to_le_bytes(),
            &self.claim.to_le_bytes(),
        ]
        .concat()
    }

    /// Returns `None` for another format.
    fn decode(value: &[u8]) -> Option<Self> {
        let mut value = value.strip_prefix(&[FORMAT])?;
        Some(Self {
            id: take(&mut value).map(u128::from_le_bytes)?,
            duration: Duration::from_millis(take(&mut value).map(u32::from_le_bytes)?.into()),
            claim: take(&mut value).map_or(ALL_REVISIONS, u64::from_le_bytes),
        })
    }
}
