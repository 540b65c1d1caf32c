//! What a follower hands its events to: a view, a reactor or SQL tables. The methods with a default serve
//! only reactors.

use std::{
    future::{pending, ready},
    sync::Arc,
};

use backends::Result;
use tokio::sync::Notify;

use crate::{
    Checkpoint,
    backend::{Batch, BoxFuture},
    notifier::Notifier,
    progress::{Pass, Progress},
};

/// The receiver of the events.
pub(crate) trait EventSink: Send + Sync + 'static {
    /// Passes the progress to `inspect`.
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress));

    /// Applies the events that `Progress::admits` accepts for `pass`, and stores the progress with the
    /// results, atomically. A reactor only queues them.
    fn apply<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>>;

    /// Begins another round for parked streams.
    fn begin_round(&self) -> Round;

    /// Returns the signals by which the sink announces progress that it makes in the background.
    fn signals(&self) -> Arc<Signals> {
        Arc::default()
    }

    /// Returns the last events that were queued, if they can be ahead of the progress.
    fn read_ahead(&self) -> Option<Checkpoint> {
        None
    }

    /// Returns how many streams may have unfinished events when the sink counts as caught up.
    fn max_unfinished(&self) -> usize {
        usize::MAX
    }

    /// Announces a batch that is known to continue the log of `shard`, even an empty one. The returned future
    /// waits until the sink has room for it, and is cancel safe.
    fn prepare<'a>(&'a self, _shard: u32, _batch: &'a Batch) -> Option<BoxFuture<'a, ()>> {
        None
    }

    /// Returns when [`begin_pass`](Self::begin_pass) may have another answer. Cancel safe.
    fn work_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// Says whether this process is to apply events now. `has_lost_events` is set if the store lacks events
    /// that the sink has seen.
    fn begin_pass(&self, _has_lost_events: bool) -> BoxFuture<'_, Result<Turn>> {
        Box::pin(ready(Ok(Turn::Continue)))
    }

    /// Ends the work of the sink, after its last pass.
    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    /// Succeeds if this process applies the events, and fails if another one does. `None` while that is open.
    fn poll_in_charge(&self) -> Option<Result<()>> {
        Some(Ok(()))
    }

    /// What keeps the sink from applying any event, although no pass has failed.
    fn last_error(&self) -> Option<String> {
        None
    }

    /// Fails if events wait or are retried, and none succeeds any more.
    fn health(&self) -> Result<()> {
        Ok(())
    }
}

/// Announces changes of the progress.
#[derive(Default)]
pub(crate) struct Signals {
    pub(crate) callers: Notifier,
    /// Waiting for this does not count as a caller that waits.
    pub(super) gauges: Notify,
    /// Tells a sink that delays its writes that a caller is waiting for one.
    pub(crate) write_awaited: Notify,
}

impl Signals {
    pub(crate) fn notify(&self) {
        self.callers.notify();
        self.gauges.notify_one();
    }
}

/// How a sink retries its parked streams.
pub(crate) enum Round {
    /// The follower offers their events again, in this pass.
    Offer(Pass),
    /// The sink retries them by itself, in the round with this number.
    Requested(u64),
}

/// What a follower does in a pass.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// It applies events.
    Continue,
    /// It applies events, from a progress that the sink has just loaded. `stamps` are those of its last
    /// events, as `History::resume` takes them.
    Resume { stamps: Vec<u32> },
    /// It applies none, and the sink has loaded the progress of another process. `has_owner` is set if that
    /// process is known to be alive.
    StandBy { has_owner: bool },
}
