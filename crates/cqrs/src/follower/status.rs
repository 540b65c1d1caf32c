//! What a reader reports about its progress.

use std::sync::Arc;

use super::{Follower, Inner};
use crate::{Checkpoint, progress::Progress};

/// The progress and health of a view, reactor or other reader, returned by [`Follower::status`].
///
/// Your writes have been handled once `seen` covers them, and both `parked` and `waiting` are zero.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The last position that the reader has seen in each shard. A [`Reactor`](crate::Reactor) has seen an event once
    /// its call has returned, or its stream is blocked. This is the position before the first event that it has not
    /// seen, so it can be behind a write for which [`wait`](Follower::wait) has returned.
    pub seen: Checkpoint,
    /// The number of streams that are [parked](Follower::parked) because one of their events failed.
    pub parked: usize,
    /// The number of streams that a [`Reactor`](crate::Reactor) is still working on: those that are
    /// [temporarily blocked](Follower::waiting), and those that were being handled when it last saved its progress.
    pub waiting: usize,
    /// The error that is currently delaying the reader or one of its streams, if any.
    pub last_error: Option<Arc<str>>,
}

impl Follower {
    /// Returns this reader's progress, the number of blocked streams, and its current error, if any.
    #[must_use]
    pub fn status(&self) -> Status {
        let last_error = self.shared.last_error();
        self.shared.with_progress(|progress| {
            // The progress also lists streams that a reactor still retries by itself. Those count as waiting.
            let parked = progress.given_up().count();
            let waiting = progress.parked().len() - parked;
            Status {
                seen: self.shared.report_seen(progress),
                parked,
                waiting,
                last_error: last_error.clone(),
            }
        })
    }
}

impl Inner {
    /// Updates and returns [`Status::seen`]. It goes back if the progress was rewound, but not when a blocked stream
    /// begins to catch up.
    pub(super) fn report_seen(&self, progress: &Progress) -> Checkpoint {
        let mut reported = self.reported.lock();
        *reported = progress.handled(&reported);
        reported.clone()
    }
}
