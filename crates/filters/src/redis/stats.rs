//! The counters of a Bloom filter on Redis.
//!
//! The filter is split into *segments*. Each has a *head*, the record that names its table of bits. A key is *announced*
//! (added) before its row is written.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Declares the public snapshot [`HostedStats`] and the live `Counters`, with the same fields.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A snapshot of the counters of a [`HostedBloom`](super::HostedBloom), which start at zero when it is
        /// built.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct HostedStats {
            $($(#[$doc])* pub $name: u64,)*
        }

        #[derive(Debug, Default)]
        pub(super) struct Counters {
            $(pub(super) $name: AtomicU64,)*
        }

        impl Counters {
            pub(super) fn read(&self) -> HostedStats {
                HostedStats { $($name: self.$name.load(Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Keys that were checked.
    checked,
    /// Checked keys for which the answer was `Absent`.
    absent,
    /// Checked keys for which the answer was `Maybe` only because their part of the filter could not be read, for
    /// example before the first rebuild, or after a restart of its server.
    unknown,
    /// Reads that found a segment's bit table missing, because a rebuild had replaced it or the server had lost it.
    missing,
    /// Reads of a segment's metadata record (its head).
    heads,
    /// Segment metadata records that could not be decoded. The answer for keys in those segments is `Maybe`.
    undecodable,
    /// Keys that were added with `announce`.
    announced,
    /// Calls to `announce` that were retried because a rebuild had started or finished, counted once per segment.
    repeated,
    /// Calls to `announce` that were rejected because the `max_unsettled` limit was reached.
    overloaded,
    /// Calls to `announce` that failed because too few replicas or disks acknowledged them.
    unacknowledged,
}

pub(super) fn increment(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Relaxed);
}
