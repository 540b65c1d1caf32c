//! The state of a *plan*: a limit that is chosen for each request, and edited while customers use it.
//!
//! The state belongs to the name of the plan, and has slots as that of any named limit (`stored.rs`), in
//! memory too. So parts that did not change keep their state.
//!
//! One plan may also have several limits, for example for searches and for exports. Unless the user has named
//! the limit, its parts are therefore *sized*: their ids contain the size of their quota, so each quota has a
//! slot of its own. A quota without a slot is either an edit or a second limit. It starts with a copy of
//! another slot, unless that has a very different size.
//!
//! A bucket stores only the time at which it is full, so a raised quota would be as empty as the former one.
//! To notice a raise, each bucket has a *marker*: an equal part whose id contains the tokens of its quota.
//! A bucket starts full if its marker is new, and all other markers of its period have fewer tokens. A marker
//! lasts until its own bucket is full. So processes that use the old and the new quota in turn cause one
//! refill, not one for each turn.

use std::sync::Arc;

use super::{Limit, Name, Part, Parts, Role, stored::are_alike};

/// The limits under which stores keep the state of a plan.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PlanLimits {
    /// For a store that keeps slots by itself: see [`rolling_updates`](crate::Capability::rolling_updates).
    pub(crate) on_server: Limit,
    /// For any other store.
    pub(crate) in_memory: Limit,
}

impl Limit {
    /// Makes this the limit of the plan `name`. A limit that the user has named keeps its state under that
    /// name instead.
    pub(crate) fn for_plan(self, name: &str) -> Self {
        let limit = self.or_named_as(None);
        // The empty name asks for the plain state of the key, which other limits may use, too.
        if limit.name() == 0 {
            return limit;
        }

        let mut on_server = Self::unnamed(Parts::All(limit.parts_of_plan().into()));
        on_server = if limit.has_slots() {
            on_server.or_named_as(Some(&limit))
        } else {
            on_server.named(&format!("plan:{name}"))
        };

        // A limiter in memory has no slots, and would reset those of a plan with its name.
        let in_memory = Self {
            name: Some(Name::of(&[b"plan", &on_server.name().to_be_bytes()])),
            ..Self::unnamed(Parts::Slotted(Box::new(on_server.clone())))
        };

        Self {
            plan: Some(Arc::new(PlanLimits { on_server, in_memory })),
            ..limit
        }
    }

    /// The limits that keep the state, if this is the limit of a plan.
    pub(crate) fn plan(&self) -> Option<&PlanLimits> {
        self.plan.as_deref()
    }

    /// The limit under which a store in memory keeps the state.
    pub(crate) fn in_memory(&self) -> &Self {
        self.plan().map_or(self, |plan| &plan.in_memory)
    }

    /// Whether the parts are sized, so that other limits of this name have separate states.
    #[cfg(feature = "lease")]
    #[inline]
    pub(crate) fn is_sized(&self) -> bool {
        self.parts().next().is_some_and(|part| part.role == Role::Sized)
    }

    fn parts_of_plan(&self) -> Vec<Part> {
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

        // A window counts tokens, so it has room as soon as its quota is raised.
        for bucket in self.parts().filter(|part| !part.algorithm().is_windowed()) {
            let marker = Part {
                role: Role::Marker,
                ..*bucket
            };
            if !parts.iter().any(|part| are_alike(part, &marker)) {
                parts.push(marker);
            }
        }

        parts
    }
}
