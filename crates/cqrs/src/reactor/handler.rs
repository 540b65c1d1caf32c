//! What a reactor calls for each event, and what its result means.

use std::{error::Error, fmt::Display, iter, time::Duration};

use backends::{HandlerError, HandlerResult};

use crate::{BoxFuture, CommandId, EventError, Position, Recorded};

/// How many sources of an error are looked at. A faulty error may be its own source.
const MAX_SOURCES: usize = 64;

/// Handles the events of a [`Reactor`](crate::Reactor): publishes them, or sends commands to other
/// aggregates.
pub trait EventHandler: Send + Sync + 'static {
    /// Handles an event. The events of a stream arrive in order. Several streams are handled at the same
    /// time.
    ///
    /// After a crash, some events are delivered again, so take the ids of your commands and messages from `ids`. Give
    /// your calls a timeout, because the reactor does not time out a slow handler. Other streams continue while it
    /// runs.
    ///
    /// # Errors
    ///
    /// Later events of the stream wait for the one that has failed. Other streams continue.
    ///
    /// | if the handler | the event |
    /// |---|---|
    /// | returns an error [with a delay](HandlerError::with_retry_after) | is handled again after it, also across restarts, [unless that happens too often](crate::ReactorBuilder::max_postponements) |
    /// | returns a [permanent](HandlerError::permanent) error, a rejected command or an [`EventError`], or panics | is parked |
    /// | returns any other error | is retried until it succeeds, with a backoff of up to 5 s |
    fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>)
    -> impl Future<Output = HandlerResult> + Send;
}

/// The ids of the commands and messages that follow from one event. They are the same in every attempt. An
/// event that takes the position of a lost one gets other ids, because they include its
/// [stamp](Recorded::stamp).
///
/// An event keeps ids without its stamp if release 0.1.2 or an earlier one wrote it, or if such a release was
/// still running this reactor when the event was written.
#[derive(Clone, Copy, Debug)]
pub struct CommandIds<'a> {
    /// The name of the reactor.
    pub(super) source: &'a str,
    pub(super) position: Position,
    /// `None` if the ids do not include the stamp.
    pub(super) stamp: Option<u32>,
}

impl CommandIds<'_> {
    /// Returns the id for a command. Give each command that follows from the event its own `index`, the same
    /// in every attempt.
    #[must_use]
    pub fn command(&self, index: u16) -> CommandId {
        let id = CommandId::following(self.source, self.position, index);
        self.stamp.map_or(id, |stamp| id.with_stamp(stamp))
    }

    /// Returns an id that lets the receiver of a message detect duplicates, such as `3:1202:9f3c01aa`. It is unique
    /// within the store. If the event's ids do not include a stamp, this is just the position as a string.
    #[must_use]
    pub fn message(&self) -> String {
        match self.stamp {
            Some(stamp) => format!("{}:{stamp:08x}", self.position),
            None => self.position.to_string(),
        }
    }
}

/// A handler of any type.
pub(crate) trait DynHandler: Send + Sync + 'static {
    fn call<'a>(&'a self, event: &'a Recorded<'a>, ids: CommandIds<'a>)
    -> BoxFuture<'a, Result<(), Failure>>;
}

/// A failed attempt at an event.
pub(crate) struct Failure {
    pub(crate) reason: String,
    pub(crate) next_attempt: NextAttempt,
}

/// When an event that has failed is handled again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextAttempt {
    /// After a pause that grows with each failure.
    AfterBackoff,
    /// After the delay that the handler has named, or in the next round if that comes first.
    After(Duration),
    /// After the delay that the handler has named, which is stored and which rounds respect.
    NotBefore(Duration),
    /// When an operator asks for it, or after a start.
    OnRequest,
}

impl Failure {
    pub(crate) fn new(reason: impl Display, next_attempt: NextAttempt) -> Self {
        Self {
            reason: reason.to_string(),
            next_attempt,
        }
    }
}

impl From<HandlerError> for Failure {
    fn from(error: HandlerError) -> Self {
        // An event that cannot be read stays so until another release comes.
        let outermost: &(dyn Error + 'static) = error.get_ref();
        let is_unreadable = iter::successors(Some(outermost), |&cause| cause.source())
            .take(MAX_SOURCES)
            .any(<dyn Error>::is::<EventError>);

        // A delay takes precedence, as for the consumer of a stream.
        let next_attempt = match error.retry_after() {
            Some(delay) => NextAttempt::NotBefore(delay),
            None if error.is_permanent() || is_unreadable => NextAttempt::OnRequest,
            None => NextAttempt::AfterBackoff,
        };
        Self::new(error, next_attempt)
    }
}

impl<H: EventHandler> DynHandler for H {
    fn call<'a>(
        &'a self,
        event: &'a Recorded<'a>,
        ids: CommandIds<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move { Ok(self.handle(event, ids).await?) })
    }
}
