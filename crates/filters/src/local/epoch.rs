//! Epochs: the successive versions of a local filter. Each rebuild creates a new one.
//!
//! A *static* kind of filter is built from all keys at once, and cannot take more afterwards. Such *late
//! keys* go to an additional Bloom filter.
//!
//! A stored epoch consists of an encoded filter and a *journal* of the keys that were added to it later.

use std::sync::{Arc, OnceLock};

use backends::Result;

use crate::{AnyFilter, Filter, Kind, Plan};

/// The bits per key for keys added to a static filter after it was built. Journals depend on this value, so
/// it must never change.
const BITS_PER_LATE_KEY: f64 = 16.0;

/// The filters that are current at one time.
#[derive(Debug, Default)]
pub(super) struct CurrentFilters {
    /// The filter that readers use. Without one, nothing is known.
    pub(super) serving: Option<Arc<Epoch>>,
    /// The filter that is being built. Writers add their keys to it as well.
    pub(super) next: Option<Arc<Epoch>>,
}

/// One version of the filter. A key is present if either part has it.
#[derive(Debug)]
pub(super) struct Epoch {
    pub(super) number: u64,
    /// The built part of a static filter. Not set before the build, and for other kinds.
    static_part: OnceLock<AnyFilter>,
    /// The part that accepts new keys.
    mutable_part: AnyFilter,
}

impl Epoch {
    /// Creates an empty filter. `late_keys` is the number of late keys that a static kind has room for.
    pub(super) fn new(number: u64, kind: Kind, plan: Plan, late_keys: u64) -> Result<Self> {
        let mutable_part = if kind.is_static() {
            // The static part is built only after the scan of the database. Check its plan now, so that an
            // invalid one fails before that scan.
            plan.check_fixed_rate(kind)?;
            let plan = Plan::for_bits(late_keys, BITS_PER_LATE_KEY)?;
            AnyFilter::build(Kind::Bloom, plan, &[])?
        } else {
            AnyFilter::build(kind, plan, &[])?
        };

        Ok(Self {
            number,
            static_part: OnceLock::new(),
            mutable_part,
        })
    }

    /// Restores a stored filter, and adds the keys from its journal.
    pub(super) fn restore(number: u64, filter: AnyFilter, late_keys: u64, journaled: &[u64]) -> Result<Self> {
        let (static_part, mutable_part) = if filter.kind().is_static() {
            let mutable_part =
                AnyFilter::build(Kind::Bloom, Plan::for_bits(late_keys, BITS_PER_LATE_KEY)?, &[])?;
            (OnceLock::from(filter), mutable_part)
        } else {
            (OnceLock::new(), filter)
        };

        // Add all keys of the journal, even those that the static part contains. A key that changed no bit
        // when it was added has no journal record, so it is found only through the bits of these keys.
        if let Some(mutable_part) = mutable_part.as_insert() {
            for hash in journaled {
                mutable_part.insert_hash(*hash);
            }
        }
        Ok(Self {
            number,
            static_part,
            mutable_part,
        })
    }

    /// Returns whether the key may be present.
    #[inline]
    pub(super) fn contains(&self, hash: u64) -> bool {
        self.mutable_part.contains_hash(hash)
            || self
                .static_part
                .get()
                .is_some_and(|part| part.contains_hash(hash))
    }

    /// Like `contains` for each of `hashes`, with the results in `found`.
    pub(super) fn contains_many(&self, hashes: &[u64], found: &mut Vec<bool>) {
        self.mutable_part.contains_hashes(hashes, found);

        if let Some(static_part) = self.static_part.get() {
            let mut found_in_static_part = Vec::with_capacity(hashes.len());
            static_part.contains_hashes(hashes, &mut found_in_static_part);
            for (found, found_in_static_part) in found.iter_mut().zip(found_in_static_part) {
                *found |= found_in_static_part;
            }
        }
    }

    /// Adds a key. Returns `false` if nothing changed.
    pub(super) fn insert(&self, hash: u64) -> bool {
        // A key in the static part is not needed in the mutable part, because both are dropped together.
        if self
            .static_part
            .get()
            .is_some_and(|part| part.contains_hash(hash))
        {
            return false;
        }

        self.mutable_part
            .as_insert()
            .is_some_and(|part| part.insert_hash(hash))
    }

    /// Builds the static part.
    pub(super) fn build_static_part(&self, kind: Kind, plan: Plan, hashes: &[u64]) -> Result<()> {
        let static_part = AnyFilter::build(kind, plan, hashes)?;

        // Only one rebuild runs at a time, and it calls this once.
        let _ = self.static_part.set(static_part);
        Ok(())
    }

    /// Encodes the static part, or the only part of another kind. Late keys are left out, since the journal
    /// has them. `hasher` identifies the hash function of the keys.
    pub(super) fn encode(&self, hasher: u64) -> Vec<u8> {
        self.static_part
            .get()
            .unwrap_or(&self.mutable_part)
            .encode(hasher)
    }

    pub(super) fn len(&self) -> u64 {
        self.mutable_part.len() + self.static_part.get().map_or(0, Filter::len)
    }

    /// Returns the number of keys that the filter may have. For a static kind, these are the built and the
    /// later keys.
    pub(super) fn planned(&self) -> u64 {
        self.mutable_part.planned() + self.static_part.get().map_or(0, Filter::len)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        (self.mutable_part.size_bytes() + self.static_part.get().map_or(0, Filter::size_bytes)) as u64
    }

    pub(super) fn expected_rate(&self) -> f64 {
        // An absent key is a false positive unless both parts report it as absent.
        let mutable_rate = self.mutable_part.expected_rate();
        let static_rate = self.static_part.get().map_or(0.0, Filter::expected_rate);
        1.0 - (1.0 - mutable_rate) * (1.0 - static_rate)
    }
}
