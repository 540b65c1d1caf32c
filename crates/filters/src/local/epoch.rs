//! Epochs: the successive versions of a local filter. Each rebuild creates a new one.
//!
//! Static kinds cannot take keys after their build. Such *late keys* go to an additional Bloom filter.

use std::sync::{Arc, OnceLock};

use backends::Result;

use crate::{AnyFilter, Filter, Kind, Plan};

/// The bits per key for keys added to a static filter after it was built. Journals depend on this value, so
/// it must never change.
const LATE_BITS: f64 = 16.0;

/// The filters that are current at one time.
#[derive(Debug, Default)]
pub(super) struct CurrentFilters {
    /// The filter that readers use. Without one, nothing is known.
    pub(super) serving: Option<Arc<Epoch>>,
    /// The filter that is being built. Writers add their keys to it as well.
    pub(super) next: Option<Arc<Epoch>>,
}

/// A filter. Static kinds consist of the part that was built and the keys added later.
#[derive(Debug)]
pub(super) struct Epoch {
    pub(super) number: u64,
    /// The built part of a static filter. Not set before the build, and for other kinds.
    base: OnceLock<AnyFilter>,
    /// The part that accepts new keys.
    live: AnyFilter,
}

impl Epoch {
    /// Creates an empty filter.
    pub(super) fn new(number: u64, kind: Kind, plan: Plan, late_keys: u64) -> Result<Self> {
        let live = if kind.is_static() {
            // The static part is built only after the scan.
            plan.check_fixed_rate(kind)?;
            let plan = Plan::for_bits(late_keys, LATE_BITS)?;
            AnyFilter::build(Kind::Bloom, plan, &[])?
        } else {
            AnyFilter::build(kind, plan, &[])?
        };

        Ok(Self {
            number,
            base: OnceLock::new(),
            live,
        })
    }

    /// Restores a stored filter, and adds the keys from its journal.
    pub(super) fn restore(number: u64, filter: AnyFilter, late_keys: u64, journaled: &[u64]) -> Result<Self> {
        let (base, live) = if filter.kind().is_static() {
            let live = AnyFilter::build(Kind::Bloom, Plan::for_bits(late_keys, LATE_BITS)?, &[])?;
            (OnceLock::from(filter), live)
        } else {
            (OnceLock::new(), filter)
        };

        // Add all of them, even those that the static part contains. Some were added before that part was
        // built, and other keys without a journal record rely on their bits.
        if let Some(live) = live.as_insert() {
            for hash in journaled {
                live.insert_hash(*hash);
            }
        }
        Ok(Self { number, base, live })
    }

    /// Returns whether the key may be present.
    #[inline]
    pub(super) fn contains(&self, hash: u64) -> bool {
        self.live.contains_hash(hash) || self.base.get().is_some_and(|base| base.contains_hash(hash))
    }

    pub(super) fn contains_many(&self, hashes: &[u64], found: &mut Vec<bool>) {
        self.live.contains_hashes(hashes, found);

        if let Some(base) = self.base.get() {
            let mut in_base = Vec::with_capacity(hashes.len());
            base.contains_hashes(hashes, &mut in_base);
            for (found, in_base) in found.iter_mut().zip(in_base) {
                *found |= in_base;
            }
        }
    }

    /// Adds a key. Returns `false` if nothing changed.
    pub(super) fn insert(&self, hash: u64) -> bool {
        // A key in the static part is not needed in the live part. Both parts exist for the same time.
        !self.base.get().is_some_and(|base| base.contains_hash(hash))
            && self.live.as_insert().is_some_and(|live| live.insert_hash(hash))
    }

    /// Builds the static part.
    pub(super) fn build(&self, kind: Kind, plan: Plan, hashes: &[u64]) -> Result<()> {
        let base = AnyFilter::build(kind, plan, hashes)?;

        // Only one rebuild runs at a time, and it calls this once.
        let _ = self.base.set(base);
        Ok(())
    }

    /// Encodes the part that the journal does not contain.
    pub(super) fn encode(&self, hasher: u64) -> Vec<u8> {
        self.base.get().unwrap_or(&self.live).encode(hasher)
    }

    pub(super) fn len(&self) -> u64 {
        self.live.len() + self.base.get().map_or(0, Filter::len)
    }

    /// Returns the number of keys that the filter may have. For a static kind, these are the built and the
    /// later keys.
    pub(super) fn planned(&self) -> u64 {
        self.live.planned() + self.base.get().map_or(0, Filter::len)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        (self.live.size_bytes() + self.base.get().map_or(0, Filter::size_bytes)) as u64
    }

    pub(super) fn expected_rate(&self) -> f64 {
        // An absent key is a false positive unless both parts deny it.
        let denial_rate = |filter: &AnyFilter| 1.0 - filter.expected_rate();
        1.0 - denial_rate(&self.live) * self.base.get().map_or(1.0, denial_rate)
    }
}
