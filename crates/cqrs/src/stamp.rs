//! Tells an event from another one that has taken its place.
//!
//! After a restore, or a failover to a replica that lags, new events get the versions and positions of lost
//! ones. Their content may be the same too, since clients repeat commands. So each append has a random
//! *stamp*, which is stored with its events. An append happens only once, so whoever finds its stamp at the
//! expected position knows that all earlier events are the same as well.
//!
//! The stamp 0 stands for an event that was stored without one. The upper half of a stamp is [`MARK`], which
//! records that the ids derived from the event include its stamp. Release 0.1.2 wrote stamps without the
//! mark, and their events keep the ids that it derived from the position alone.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{CommandId, Kind, Recorded};

/// The upper half of new stamps. `postgres/stamps2.sql` has it, too. It leaves the sign bit clear, and one in
/// 2^31 stamps of release 0.1.2 has it by chance.
const MARK: u64 = 0x7fa5_c3e1;

/// How many bytes of a payload count for its digest.
const MAX_HASHED: usize = 1_024;

/// Identifies the last event that a writer had read from a stream when it produced new events. The append succeeds
/// only if the stream still ends with this event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Base {
    /// The event's sequence number in its shard's log.
    pub number: u64,
    /// The event's [stamp](Recorded::stamp), a random number that identifies the append that stored it.
    pub stamp: u64,
}

/// What a reader remembers of an event, to recognise it later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// `None` if the store keeps no stamps.
    pub(crate) stamp: Option<u64>,
    /// A hash of the content, which is all there is to compare for an event without a stamp. `None` if only
    /// the position of the event is known.
    pub(crate) digest: Option<u64>,
}

impl Fingerprint {
    pub(crate) fn new(stamp: Option<u64>, kind: &Kind, payload: &[u8]) -> Self {
        // Snapshots store the digest, so it must be the same in every release.
        let seed = xxh3_64_with_seed(kind.name().as_bytes(), payload.len() as u64);
        let digest = xxh3_64_with_seed(&payload[..payload.len().min(MAX_HASHED)], seed);

        Self {
            stamp,
            digest: Some(digest),
        }
    }

    pub(crate) fn of(event: &Recorded<'_>) -> Self {
        Self::new(event.stamp(), event.kind(), event.payload())
    }

    /// Returns whether `event` agrees with all that is known of the remembered one.
    pub(crate) fn matches(self, event: &Recorded<'_>) -> bool {
        self.agrees_with(Self::of(event))
    }

    /// Returns whether the parts that both fingerprints have are equal.
    pub(crate) fn agrees_with(self, found: Self) -> bool {
        let agree = |one: Option<u64>, other: Option<u64>| one.zip(other).is_none_or(|(a, b)| a == b);
        agree(self.stamp, found.stamp) && agree(self.digest, found.digest)
    }
}

/// A random stamp. It is not 0, and fits a signed column of 64 bits.
pub(crate) fn random_stamp() -> u64 {
    (MARK << 32) | (xxh3_64(&CommandId::unique().0.to_le_bytes()) >> 32)
}

/// The random half of the stamp of an event, if the stamp has the [`MARK`].
pub(crate) fn marked_stamp(event: &Recorded<'_>) -> Option<u32> {
    let is_marked = event.stamp()? >> 32 == MARK;
    is_marked.then(|| short_stamp(event))
}

/// The lower half of the stamp of an event, which is random in every release. It is 0 without a stamp.
pub(crate) fn short_stamp(event: &Recorded<'_>) -> u32 {
    event.stamp().unwrap_or(0) as u32
}
