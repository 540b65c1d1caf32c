//! The names of release 0.1.0, which keep working. Each forwards to its replacement.

use std::path::PathBuf;

use crate::{Answer, Counting, LocalBuilder};
#[doc(hidden)]
pub use crate::{PendingWrite as Unsettled, Visitor as Visit};

impl Answer {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `from_found`")]
    #[must_use]
    pub const fn may_be(found: bool) -> Self {
        Self::from_found(found)
    }
}

impl Counting {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `saturated`")]
    #[must_use]
    pub fn stuck(&self) -> u64 {
        self.saturated()
    }
}

impl LocalBuilder {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `directory`")]
    #[must_use]
    pub fn folder(self, directory: impl Into<PathBuf>) -> Self {
        self.directory(directory)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_unsettled`")]
    #[must_use]
    pub fn unsettled(self, max: usize) -> Self {
        self.max_unsettled(max)
    }
}

#[cfg(feature = "redis")]
impl crate::redis::HostedBuilder {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_unsettled`")]
    #[must_use]
    pub fn unsettled(self, max: u64) -> Self {
        self.max_unsettled(max)
    }
}
