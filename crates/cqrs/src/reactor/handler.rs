//! What a reactor calls for each event, and what its result means.

use std::{fmt::Display, time::Duration};

use backends::HandlerResult;

use crate::{CommandId, Position, Recorded, backend::BoxFuture};

/// The side effect that a [`Reactor`](crate::Reactor) runs for each event, such as publishing a message or sending a
/// command to another aggregate.
///
/// ```
/// use cqrs::{CommandIds, EventHandler, HandlerResult, Recorded};
///
/// struct Welcome;
///
/// impl EventHandler for Welcome {
///     async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
///         if event.kind().name() == "opened" {
///             println!("message {}: welcome, {}", ids.message(), event.key());
///         }
///         Ok(())
///     }
/// }
/// ```
pub trait EventHandler: Send + Sync + 'static {
    /// Handles an event. The events of each stream arrive in order, and different streams are handled concurrently.
    ///
    /// After a crash, some events are delivered again, so use `ids` to make your commands and messages idempotent.
    /// Other streams continue while a call is slow. After its [timeout](crate::ReactorBuilder::timeout), which is five
    /// minutes by default, the call is dropped.
    ///
    /// # Errors
    ///
    /// If an event fails, the later events of its stream are held back, while other streams continue. What happens to
    /// the failed event depends on the error:
    ///
    /// | if the handler | the event |
    /// |---|---|
    /// | returns an error [with a delay](crate::HandlerError::with_retry_after) | is retried after the delay, even across restarts, [up to an optional limit](crate::ReactorBuilder::max_postponements) |
    /// | returns a [permanent](crate::HandlerError::permanent) error, a rejected command or an [`EventError`](crate::EventError), or panics | [parks](crate::Parked) its stream |
    /// | is denied by a rate limiter, and returns its error | is retried once the tokens are available, and [at intervals](backends::RetryClass::pause) until then |
    /// | keeps crashing the process | parks its stream [until you retry it](crate::Reactor#crashes) |
    /// | returns any other error, or times out | is [retried](crate::ReactorBuilder::retry), by default until it succeeds |
    fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>)
    -> impl Future<Output = HandlerResult> + Send;
}

/// Generates idempotency keys for the commands and messages that you send in response to one event.
///
/// The ids are the same every time the event is delivered. They are derived from the event's position and its random
/// [stamp](Recorded::stamp). If the store is restored from a backup and a new event reuses the position of a lost
/// one, the new event therefore gets different ids.
///
/// The ids do not include the stamp if, when the event was written, either the writer or this reactor was using
/// version 0.1.2 or earlier of this crate.
///
/// ```
/// use cqrs::{Aggregate, Aggregates, CommandError, CommandIds};
///
/// async fn transfer<A: Aggregate>(
///     accounts: &Aggregates<A>,
///     withdraw: A::Command,
///     deposit: A::Command,
///     ids: CommandIds<'_>,
/// ) -> Result<(), CommandError<A::Error>> {
///     // If the event is delivered again, neither command is executed twice.
///     accounts.execute_once(ids.command(0), "alice", withdraw).await?;
///     accounts.execute_once(ids.command(1), "bob", deposit).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct CommandIds<'a> {
    /// The name of the reactor.
    pub(super) source: &'a str,
    pub(super) position: Position,
    /// `None` if the ids do not include the stamp.
    pub(super) stamp: Option<u32>,
}

impl CommandIds<'_> {
    /// Returns the id for a command. If you send several commands for one event, give each its own `index`, and use
    /// the same indexes on every retry.
    #[must_use]
    pub fn command(&self, index: u16) -> CommandId {
        let id = CommandId::following(self.source, self.position, index);
        self.stamp.map_or(id, |stamp| id.with_stamp(stamp))
    }

    /// Returns an id for a message, so that the receiver can detect duplicates. The id is unique within the store. It
    /// consists of the event's position and part of the event's random [stamp](Recorded::stamp), as in
    /// `3:1202:9f3c01aa`. For [some old events](CommandIds), the id is only the position.
    #[must_use]
    pub fn message(&self) -> String {
        match self.stamp {
            Some(stamp) => format!("{}:{stamp:08x}", self.position),
            None => self.position.to_string(),
        }
    }
}

/// A handler of any type.
pub(super) trait DynHandler: Send + Sync + 'static {
    fn call<'a>(&'a self, event: &'a Recorded<'a>, ids: CommandIds<'a>) -> BoxFuture<'a, HandlerResult>;
}

/// A failed attempt at an event.
pub(super) struct Failure {
    pub(super) reason: String,
    pub(super) next_attempt: NextAttempt,
}

/// When an event that has failed is handled again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextAttempt {
    /// After the delay of the reactor's retry policy.
    AfterBackoff,
    /// The event could not be read. It is read again after a pause, which uses no attempt.
    AfterFailedRead,
    /// After the delay that the handler has named, which is stored and which rounds respect.
    NotBefore(Duration),
    /// When an operator asks for it, or after a start.
    OnRequest,
}

impl Failure {
    pub(super) fn new(reason: impl Display, next_attempt: NextAttempt) -> Self {
        Self {
            reason: reason.to_string(),
            next_attempt,
        }
    }
}

impl<H: EventHandler> DynHandler for H {
    fn call<'a>(&'a self, event: &'a Recorded<'a>, ids: CommandIds<'a>) -> BoxFuture<'a, HandlerResult> {
        Box::pin(self.handle(event, ids))
    }
}
