//! The state of a *former plan*: one from `Plan::new` of version 0.1, which did not say what it counted. Only a
//! migration (`migration.rs`) reads it.
//!
//! The state belongs to the name of the plan. One plan may have several limits, for example for searches and
//! for exports, so its parts are *sized*: their ids contain the size of their quota, and each quota has its
//! own slot. A quota without a slot is either an edit or a second limit. It starts with a copy of another
//! slot, unless that has a very different size.

use super::{
    Limit, Part, PartId, Role,
    stored::{MARKER_BIT, SIZED_BIT, are_alike},
};
use crate::Store;

/// Quotas whose sizes differ by more than this factor are taken for two limits, and not for an edit.
const MAX_EDIT_FACTOR: u128 = 10;

impl Limit {
    /// Returns the limit of the former plan `name`. A limit that the user has named has its state under that
    /// name instead, and its parts are not sized.
    pub(crate) fn for_former_plan(&self, name: &str) -> Self {
        let limit = match self.plan {
            // The name of a plan's limit is what that plan counts, and was not given to the former one.
            Some(_) => Self::unnamed(self.parts.clone()),
            None => self.clone(),
        };
        let limit = limit.or_named_as(None);

        // The empty name asks for the plain state of the key, which other limits may use, too.
        if limit.name() == 0 {
            return limit;
        }

        let on_server = limit.with_markers(limit.sized_parts());
        let on_server = if limit.has_slots() {
            on_server.or_named_as(Some(&limit))
        } else {
            on_server.named(&format!("plan:{name}"))
        };
        limit.stored_as(on_server)
    }

    /// The limits under which `store` has the usage of this former plan.
    ///
    /// Version 0.1.1 kept the state of a limit without a name under its quotas. Later versions counted each request
    /// there as well, and enforced the higher count.
    pub(crate) fn former_states_in(&self, store: &impl Store) -> Vec<&Self> {
        let mut limits = vec![self.stored_in(store)];
        if store.capability().rolling_updates && !self.has_slots() {
            limits.push(self);
        }
        limits
    }

    fn sized_parts(&self) -> Vec<Part> {
        let mut parts = Vec::new();
        for part in self.parts() {
            let sized = Part {
                role: Role::Sized,
                ..*part
            };
            // Only the id of a plain part has room for the index that separates it from an equal one.
            let stays_plain = self.has_slots() || parts.iter().any(|other| are_alike(other, &sized));
            parts.push(if stays_plain { *part } else { sized });
        }
        parts
    }
}

impl PartId {
    /// Whether both parts are sized, and differ too much for one to be an edit of the other.
    pub(super) fn is_other_limit(self, other: Self) -> bool {
        let sizes = self.size().zip(other.size());
        sizes.is_some_and(|(a, b)| a.max(b) > MAX_EDIT_FACTOR * a.min(b))
    }

    /// The size of a sized part in 256ths of a token; `None` for any other part.
    fn size(self) -> Option<u128> {
        let code = self.variant % SIZED_BIT;
        let is_sized = self.variant & (MARKER_BIT | SIZED_BIT) == SIZED_BIT;
        is_sized.then(|| u128::from(256 + code % 256) << (code / 256))
    }
}

/// A number below `SIZED_BIT`: the position of the highest bit of `size`, and the 8 bits after that one. Sizes
/// above 512 may have the same code if they differ by less than 0.4 %.
pub(super) fn size_code(size: u64) -> u64 {
    let exponent = size.max(1).ilog2();
    let fraction = (u128::from(size) << 8 >> exponent) as u64 % 256;
    u64::from(exponent) * 256 + fraction
}
