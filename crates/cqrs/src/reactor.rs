//! Reactions to events outside of read models: messages to publish, and commands to send.
//!
//! A [`Reactor`] is a follower of the store. `reactor/state.rs` tracks its progress, `reactor/attempts.rs`
//! calls the [`EventHandler`], and `reactor/lease.rs` decides which process does so.
//!
//! A *register* is a named value in a `CheckpointStore`. A stream whose event has failed is *parked*: its
//! later events wait, and other streams continue.

use std::{fmt, ops::Deref, sync::Arc};

use backends::Result;

use crate::{Follower, Position};

mod attempts;
mod builder;
pub(crate) mod handler;
mod lease;
mod register;
mod state;
mod upgrade;

pub use builder::ReactorBuilder;
pub use handler::{CommandIds, EventHandler};
use state::ReactorState;

/// An [`EventHandler`] that follows a store, and resumes after a restart.
///
/// Any number of processes may start a reactor of the same name. One of them is its *owner*, and handles the
/// events. The others stand by, and one takes over when the owner ends.
///
/// It is a [`Follower`], whose documentation says how to wait for it, and how to list the events that fail.
///
/// ```
/// use cqrs::{CommandIds, EventHandler, HandlerResult, Memory, Reactor, Recorded};
///
/// struct Announce;
///
/// impl EventHandler for Announce {
///     async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
///         println!("{} is at version {}", event.stream(), event.version());
///         Ok(())
///     }
/// }
///
/// /// The reactor runs until it is closed or dropped. The store also keeps its progress.
/// async fn start(store: &Memory) -> cqrs::Result<Reactor> {
///     Reactor::builder("announce").start(store, store, Announce).await
/// }
/// ```
pub struct Reactor {
    follower: Follower,
    state: Arc<ReactorState>,
}

impl Reactor {
    /// Creates a reactor whose progress is stored under `name`.
    pub fn builder(name: &str) -> ReactorBuilder {
        ReactorBuilder::new(name)
    }

    /// Returns whether this instance handles the events now. `false` while it stands by.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.state.is_owner()
    }

    /// Begins another attempt at the event that holds up `stream`, without waiting for the end of a pause or
    /// for a replay. [`Follower::wait`] for the position of the event returns the result.
    ///
    /// Returns `false` if the stream is neither [parked](Follower::parked) nor [waiting](Follower::waiting).
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if this instance stands by, or loses its lease
    /// meanwhile; [`Closed`](crate::ErrorKind::Closed).
    pub async fn retry(&self, stream: &str) -> Result<bool> {
        let _paused = self.follower.pause_in_charge().await?;
        self.state.retry(stream).await
    }

    /// Gives up the event at `position`, which holds up `stream`. The later events of the stream are then
    /// handled. An attempt at the event that is still running is aborted.
    ///
    /// Returns `false` if the stream does not wait at this position, so a repeated call skips nothing else.
    ///
    /// ```
    /// async fn skip_deleted_customers(reactor: &cqrs::Reactor) -> cqrs::Result<()> {
    ///     for (stream, parked) in reactor.parked() {
    ///         if parked.reason().contains("no such customer") {
    ///             reactor.skip(&stream, parked.position()).await?;
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// The errors of [`retry`](Self::retry), and those of the registers. After one of the latter, the event
    /// is skipped, and the reactor keeps trying to store that.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event is skipped or not, and no other event is affected. It is safe to
    /// repeat the call.
    pub async fn skip(&self, stream: &str, position: Position) -> Result<bool> {
        let paused = self.follower.pause_in_charge().await?;
        let Some(stored) = self.state.skip(stream, position).await else {
            return Ok(false);
        };

        // The follower stores the change, so that no write depends on this future.
        drop(paused);
        self.follower.notify();
        stored.await.unwrap_or_else(|_| Err(self.state.standby_error()))?;
        Ok(true)
    }

    /// Stops the reactor: begins no further event, waits for those that are being handled, for up to
    /// [`ReactorBuilder::drain`], stores the progress, and lets another instance take over. Dropping the reactor
    /// aborts the handlers instead, and the next owner repeats the events since the progress was last stored.
    ///
    /// # Errors
    ///
    /// [`Timeout`](crate::ErrorKind::Timeout) if calls were still running, whose events the next owner repeats;
    /// the errors of the registers. The reactor has stopped all the same.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the reactor still stops.
    pub async fn close(&self) -> Result<()> {
        self.state.begin_close();
        self.follower.stopped().await;
        self.state.close_result()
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
