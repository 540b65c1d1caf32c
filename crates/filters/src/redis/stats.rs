//! The counters of a Bloom filter on Redis.
//!
//! The filter is split into *segments*. Each has a *head*, the record that names its table of bits. A key is *announced*
//! (added) before its row is written.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Declares the public snapshot [`HostedStats`] and the live `Counters`, with the same fields.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters since a [`HostedBloom`](super::HostedBloom) was built.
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
    /// Checked keys that were `Absent`.
    absent,
    /// Checked keys that were `Maybe` only because nothing was known of their segment.
    unknown,
    /// Tables that did not exist when they were read, because a rebuild had replaced them or they were lost.
    missing,
    /// Heads that were read.
    heads,
    /// Heads that could not be decoded. Their keys are `Maybe`.
    undecodable,
    /// Keys that were announced.
    announced,
    /// Announcements to a segment that were repeated, because a rebuild had started or ended.
    repeated,
    /// Announcements that were refused because too many keys were in doubt.
    overloaded,
    /// Announcements that too few replicas or disks acknowledged.
    unacknowledged,
}

pub(super) fn increment(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Relaxed);
}
