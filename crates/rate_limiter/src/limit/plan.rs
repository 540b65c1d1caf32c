//! The state of a [`Plan`](crate::Plan). `redis/lua/get_named.lua` mirrors this.
//!
//! The state is stored under the name of what the plan counts, so all plans that count the same thing share
//! it. Like the state of any named limit it has a slot for each period (`stored.rs`), even in memory.
//!
//! A window stores a number of tokens, which means the same under every quota. A bucket stores only the time
//! at which it is full, so an empty bucket would still be empty after an upgrade. Each bucket therefore has a
//! *marker*: a second, equal part whose id contains the tokens of its quota, and which counts only what was
//! taken under that quota. When a customer moves to a larger quota, the markers of the smaller ones tell how
//! many tokens are in use.

use std::sync::Arc;

use super::{
    AnyState, Limit, Name, Part, PartId, Parts, Role, Slot,
    stored::{are_alike, tokens_of_rank},
};
use crate::{BucketState, Store};

/// The limits under which stores keep the state of a plan.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlanLimits {
    /// For a store that keeps slots by itself: see [`rolling_updates`](crate::Capability::rolling_updates).
    on_server: Limit,
    /// For any other store.
    in_memory: Limit,
}

impl Limit {
    /// Makes this the limit of a plan that counts `counted`.
    pub(crate) fn counting(self, counted: &str) -> Self {
        let limit = self.named(counted);
        let on_server = limit.with_markers(limit.counted_parts()).named(counted);
        limit.stored_as(on_server)
    }

    /// The limit under which `store` keeps the state.
    #[inline]
    pub(crate) fn stored_in(&self, store: &impl Store) -> &Self {
        match &self.plan {
            None => self,
            Some(plan) if store.capability().rolling_updates => &plan.on_server,
            Some(plan) => &plan.in_memory,
        }
    }

    /// The hash of the name under which a server keeps the state.
    pub(crate) fn name_on_server(&self) -> u64 {
        self.plan.as_ref().map_or(self, |plan| &plan.on_server).name()
    }

    /// The limit under which a store in memory keeps the state.
    #[inline]
    pub(crate) fn in_memory(&self) -> &Self {
        self.plan.as_ref().map_or(self, |plan| &plan.in_memory)
    }

    /// Whether this limit keeps the state of a plan that was built by [`counting`](Self::counting).
    #[cfg(feature = "redis")]
    pub(crate) fn is_counted(&self) -> bool {
        self.parts().next().is_some_and(|part| part.role == Role::Counted)
    }

    pub(super) fn counted_parts(&self) -> Vec<Part> {
        let counted = |part: &Part| Part {
            role: Role::Counted,
            ..*part
        };
        self.parts().map(counted).collect()
    }

    /// An unnamed limit of `parts`, followed by a marker for each bucket of this limit.
    pub(super) fn with_markers(&self, mut parts: Vec<Part>) -> Self {
        for bucket in self.parts().filter(|part| !part.algorithm().is_windowed()) {
            let marker = Part {
                role: Role::Marker,
                ..*bucket
            };
            if !parts.iter().any(|part| are_alike(part, &marker)) {
                parts.push(marker);
            }
        }

        Self::unnamed(Parts::All(parts.into()))
    }

    /// Makes this the limit of a plan whose state is kept under `on_server`.
    pub(super) fn stored_as(self, on_server: Self) -> Self {
        // A limiter in memory has no slots, and would reset those of a plan with its name.
        let in_memory = Self {
            name: Some(Name::of(&[b"plan", &on_server.name().to_be_bytes()])),
            ..Self::unnamed(Parts::Slotted(Box::new(on_server.clone())))
        };

        Self {
            plan: Some(Arc::new(PlanLimits { on_server, in_memory })),
            ..self
        }
    }

    /// Makes room in each bucket whose quota was raised: its marker is new, and all other markers of its
    /// period have fewer tokens.
    pub(super) fn apply_upgrades(&self, states: &mut [AnyState], slots: &[Slot], now: u64) {
        for marker in self.parts().map(PartId::of) {
            let Some(rank) = marker.marker_rank() else {
                continue;
            };
            if slots.iter().any(|slot| slot.id == marker) {
                continue;
            }
            let Some(refill_micros) = self.refill_after_upgrade(marker.period, rank, slots, now) else {
                continue;
            };

            let upgraded = BucketState {
                whole_at: now.saturating_add(refill_micros),
                spare: 0,
            };
            for (part, state) in self.parts().zip(&mut *states) {
                let is_bucket = part.role != Role::Marker && !part.algorithm().is_windowed();
                if !is_bucket || !PartId::of(part).has_pace_of(marker) {
                    continue;
                }

                if part.role != Role::Counted {
                    // The raised bucket of a former plan is full.
                    *state = AnyState::Fresh;
                } else if upgraded.whole_at < state.expires_at() {
                    *state = AnyState::Bucket(upgraded);
                }
            }
        }
    }

    /// The microseconds in which a quota of this `rank` refills the tokens that the other markers of its
    /// period have counted. `None` if there are no such markers, or if one of them is not smaller.
    fn refill_after_upgrade(&self, period: u64, rank: u64, slots: &[Slot], now: u64) -> Option<u64> {
        let others = slots.iter().filter(|slot| {
            slot.id.period == period && slot.state.expires_at() > now && !self.uses_slot(slot)
        });

        let mut total: Option<u64> = None;
        for slot in others {
            let Some(other_rank) = slot.id.marker_rank() else {
                continue;
            };
            if other_rank >= rank {
                return None;
            }

            let micros = u128::from(slot.state.expires_at() - now);
            let at_new_rate = micros * tokens_of_rank(other_rank) / tokens_of_rank(rank);
            total = Some(total.unwrap_or(0).saturating_add(at_new_rate as u64));
        }
        total
    }
}
