//! Reactions to events outside of read models: messages to publish, and commands to send.
//!
//! A [`Reactor`] is a follower of the store. `reactor/state.rs` tracks its progress, which is saved in
//! the register `reactor/NAME`, and `reactor/attempts.rs` calls the [`Reaction`].
//!
//! A *register* is a named value in a `CheckpointStore`. A stream whose event has failed is *parked*: its
//! later events wait, and other streams continue.

use std::{
    fmt,
    ops::Deref,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;

use crate::{
    CheckpointStore, CommandId, DynCheckpointStore, DynFeed, Feed, Follower, Position, Recorded,
    progress::Progress,
};

mod attempts;
mod state;

use attempts::Attempts;
use state::ReactorState;

/// How long after its start a reactor retries the streams that were parked earlier. The delay lets new events
/// go first. It also keeps a process that ends at once from repeating their reactions.
const RETRY_PARKED_AFTER: Duration = Duration::from_secs(1);

/// Reacts to events: publishes them, or sends commands to other aggregates.
pub trait Reaction: Send + Sync + 'static {
    /// Reacts to an event. The events of a stream arrive in order. Several streams are handled at the same
    /// time.
    ///
    /// After a crash, some events arrive again. So a message should contain the position of the event, and a
    /// command should have its id from `ids`. Calls need a timeout of their own. After 5 s without a result,
    /// the other streams continue, but this one still waits.
    ///
    /// # Errors
    ///
    /// After an error with [`Never`](backends::Retry::Never), the stream of the event is parked. After any
    /// other error, the event is retried until it succeeds, and later events of its stream wait. Other
    /// streams continue. [`Error::permanent`] and [`Error::transient`] make such errors.
    fn react(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> impl Future<Output = Result<()>> + Send;
}

/// The ids of the commands that follow from one event. They are the same in every attempt.
#[derive(Clone, Copy, Debug)]
pub struct CommandIds<'a> {
    /// With the position of the event, this determines the ids.
    source: &'a str,
    position: Position,
}

impl CommandIds<'_> {
    /// Returns the id for a command. Give each command that follows from the event its own `index`, the same
    /// in every attempt.
    #[must_use]
    pub fn command(&self, index: u16) -> CommandId {
        CommandId::following(self.source, self.position, index)
    }
}

/// A [`Reaction`] that follows a store from the first event on, and resumes after a restart.
///
/// It is a [`Follower`], whose documentation says how to wait for it, and what happens to events that fail
/// for good.
///
/// ```
/// use cqrs::{CommandIds, Memory, Reaction, Reactor, Recorded};
///
/// struct Announce;
///
/// impl Reaction for Announce {
///     async fn react(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> cqrs::Result<()> {
///         println!("{} is at version {}", event.stream(), event.version());
///         Ok(())
///     }
/// }
///
/// /// The reactor runs until it is dropped. The store also keeps its progress.
/// async fn start(store: &Memory) -> cqrs::Result<Reactor> {
///     Reactor::start("announce", store, store, Announce).await
/// }
/// ```
pub struct Reactor {
    follower: Follower,
}

#[derive(Clone, Default)]
struct StoredProgress {
    progress: Progress,
    /// The revision of the register, which the next write has to name; 0 if it does not exist.
    revision: u64,
}

impl Reactor {
    /// Starts a reaction that stores its progress in `checkpoints` under `name`. Run each name in only one
    /// process at a time. Needs a Tokio runtime.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the registers; [`Corrupt`](crate::ErrorKind::Corrupt) if the register contains something
    /// else.
    pub async fn start<R: Reaction>(
        name: &str,
        store: &(impl Feed + Clone + 'static),
        checkpoints: &(impl CheckpointStore + Clone + 'static),
        reaction: R,
    ) -> Result<Self> {
        let checkpoints: Arc<dyn DynCheckpointStore> = Arc::new(checkpoints.clone());
        let register = format!("reactor/{name}");
        let stored = StoredProgress::load(&checkpoints, &register).await?;
        let feed: Arc<dyn DynFeed> = Arc::new(store.clone());
        let name: Arc<str> = Arc::from(name);
        let attempts = Attempts::new(Arc::clone(&name), reaction, Arc::clone(&feed));
        // In a *round*, each parked stream is retried once. The numbering continues from the stored progress.
        let round = AtomicU64::new(stored.progress.round());

        let state = ReactorState {
            name: Arc::clone(&name),
            register,
            checkpoints,
            feed: Arc::clone(&feed),
            stored: Mutex::new(stored),
            attempts,
            round,
            in_progress: Mutex::default(),
        };

        Ok(Self {
            follower: Follower::start(&name, feed, Arc::new(state), RETRY_PARKED_AFTER),
        })
    }
}

impl StoredProgress {
    async fn load(checkpoints: &Arc<dyn DynCheckpointStore>, register: &str) -> Result<Self> {
        let Some(stored) = checkpoints.load(register).await? else {
            return Ok(Self::default());
        };

        let Some(progress) = Progress::decode(&stored.value) else {
            let text = format!("{register} holds no progress that this release can read");
            return Err(Error::new(ErrorKind::Corrupt, "reactor", "load", text));
        };

        Ok(Self {
            progress,
            revision: stored.revision,
        })
    }
}

impl Deref for Reactor {
    type Target = Follower;

    fn deref(&self) -> &Follower {
        &self.follower
    }
}

impl fmt::Debug for Reactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.follower.fmt(f)
    }
}
