//! The decision on a request: allowed, denied for now, or never possible.

use std::time::Duration;

/// The decision on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The request may go ahead, and its cost has been taken.
    Allowed {
        /// How long to wait before going ahead. Zero except for a leaky bucket as a queue.
        delay: Duration,
        /// How many further requests of cost 1 would be allowed now.
        remaining: u64,
        /// The time until the quota is full again if there are no further requests.
        reset_after: Duration,
    },
    /// The request is denied for now; nothing was taken.
    Denied {
        /// The time after which the same request succeeds, if there are no other requests meanwhile.
        retry_after: Duration,
    },
    /// The cost exceeds the burst, so the request can never be allowed. Nothing was taken.
    NeverFits {
        /// The largest cost that can ever be allowed.
        burst: u64,
    },
}

impl Decision {
    #[inline]
    pub(crate) const fn allowed(remaining: u64, reset_after: Duration) -> Self {
        Self::Allowed {
            delay: Duration::ZERO,
            remaining,
            reset_after,
        }
    }

    /// Whether the request may go ahead.
    #[must_use]
    pub const fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed { .. })
    }

    /// How long to wait before going ahead. Zero except for a leaky bucket as a queue.
    #[must_use]
    pub const fn delay(&self) -> Duration {
        match self {
            Self::Allowed { delay, .. } => *delay,
            Self::Denied { .. } | Self::NeverFits { .. } => Duration::ZERO,
        }
    }

    /// How long to wait before trying again. `None` if the request is allowed, or waiting does not help.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Denied { retry_after } => Some(*retry_after),
            Self::Allowed { .. } | Self::NeverFits { .. } => None,
        }
    }
}
