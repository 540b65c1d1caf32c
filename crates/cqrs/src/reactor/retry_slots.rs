//! Limits how many retries run at a time, so that the backlog of an outage does not overload a service that has just
//! recovered.
//!
//! A retry that takes long has to give up its slot, or hanging calls would stop all others. But each slot that is given up
//! adds a call to a service that is already slow. So there are two pools: first retries give up their slots soon, and
//! later ones keep theirs for longer. An event that has failed once thus never queues behind streams that keep failing.

use std::{pin::pin, time::Duration};

use futures_util::future::{Either, select};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::schedule::SLOT_TIMEOUT;

/// How long a later retry keeps its slot. It may run for longer.
const LATER_SLOT_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) enum RetrySlots {
    Pools {
        first: Semaphore,
        later: Semaphore,
    },
    /// The share of `max_calls` that retries may use.
    HardLimit(Semaphore),
}

/// The right to run one retry, until it is dropped.
pub(super) struct RetrySlot<'a> {
    /// Always `Some`, because nothing closes the semaphores.
    _permit: Option<SemaphorePermit<'a>>,
    /// When to give it up, if the call has not returned.
    pub(super) timeout: Duration,
}

impl RetrySlots {
    pub(super) fn new(concurrency: usize, max_calls: Option<usize>) -> Self {
        let pool = || Semaphore::new(concurrency.min(Semaphore::MAX_PERMITS));
        match max_calls {
            Some(max) => Self::HardLimit(Semaphore::new(max.div_ceil(2))),
            None => Self::Pools {
                first: pool(),
                later: pool(),
            },
        }
    }

    /// Waits for a slot. A retry counts as a first one if `is_first`, or once an operator asks for it by `hurry`.
    pub(super) async fn acquire(&self, is_first: bool, hurry: &Notify) -> RetrySlot<'_> {
        let (first, later) = match self {
            Self::HardLimit(share) => return RetrySlot::acquire(share, Duration::MAX).await,
            Self::Pools { first, later } => (first, later),
        };

        if !is_first {
            let slot = pin!(RetrySlot::acquire(later, LATER_SLOT_TIMEOUT));
            if let Either::Left((slot, _)) = select(slot, pin!(hurry.notified())).await {
                return slot;
            }
        }
        RetrySlot::acquire(first, SLOT_TIMEOUT).await
    }
}

impl<'a> RetrySlot<'a> {
    async fn acquire(pool: &'a Semaphore, timeout: Duration) -> Self {
        Self {
            _permit: pool.acquire().await.ok(),
            timeout,
        }
    }
}
