//! The state of a named limit on a server, which several *releases* of the user's service may use side by
//! side, each with another limit under that name.
//! `redis/lua/get_named.lua` and `set_named.lua` mirror this.
//!
//! A *part* is one quota of a limit, with its algorithm. The stored state is a list of *slots*, each the
//! state of one part. A part uses the slot with its kind of state and its [`PartId`], and leaves all others
//! as they are until they expire. So no release resets what another one has counted, and equal parts count
//! together.
//!
//! Version 0.1.0 of this crate had no slots. It stored one state, or a list of states in the order of the
//! parts.
//!
//! `AnyState` has all these forms: `Slots`, `All` for that list, a variant for each kind of single state, and
//! `Fresh` for a key with its full quota.

#![cfg_attr(
    not(all(feature = "postgres", feature = "redis")),
    allow(dead_code, reason = "each store uses a part of it")
)]

use std::mem;

use super::{AnyState, Limit, LimitState, Name, Part, PartId, Parts, Role, Slot, unnamed_plan::size_code};
use crate::Rule as _;

/// The stored name of a limit without a name.
pub(crate) const UNNAMED: u64 = 0;

/// The maximum number of slots that a limit keeps for other releases.
const MAX_FOREIGN_SLOTS: usize = 32;

/// The low bits of [`PartId::variant`], which number the parts of a limit that are otherwise alike. The bits
/// above hold the number of periods in which a burst refills.
const INDEX_BITS: u32 = 16;

/// The highest bit of the index is set for a *marker* of a plan (`plan.rs`). The bits below are its `rank`.
pub(super) const MARKER_BIT: u64 = 1 << (INDEX_BITS - 1);

/// Otherwise the next bit is set for a *sized* part (`unnamed_plan.rs`). The bits below are its `size_code`.
pub(super) const SIZED_BIT: u64 = 1 << (INDEX_BITS - 2);

/// The number of leading bits of a quota that its `rank` keeps.
const RANK_BITS: u32 = 10;

impl PartId {
    /// The id of `part`. If it is plain, its index is 0, and `part_ids` sets it.
    pub(super) fn of(part: &Part) -> Self {
        // The burst as a multiple of the tokens of a period.
        let refill_periods = part
            .quota
            .burst()
            .div_ceil(part.quota.tokens())
            .min(u32::MAX.into());

        let index = match part.role {
            Role::Plain | Role::Counted => 0,
            Role::Sized => SIZED_BIT | size_code(part.quota.tokens().max(part.quota.burst())),
            Role::Marker => MARKER_BIT | rank(part.quota.tokens()),
            Role::Receipt(id) => {
                let variant = u64::from(id) << INDEX_BITS | MARKER_BIT;
                return Self { period: 0, variant };
            }
        };

        Self {
            period: part.quota.period().as_micros() as u64,
            variant: refill_periods << INDEX_BITS | index,
        }
    }

    /// The rank of a marker; `None` for any other part.
    pub(super) fn marker_rank(self) -> Option<u64> {
        (self.variant & MARKER_BIT != 0).then_some(self.variant % MARKER_BIT)
    }

    /// Whether a part with this id and `role` may be the successor of the one that has written `slot`.
    fn may_succeed(self, role: Role, slot: &Slot) -> bool {
        let fits_period = match slot.state {
            // A longer window does not record how much was taken in the shorter one.
            AnyState::Window(_) => slot.id.period <= self.period,
            AnyState::Counter(_) if role == Role::Counted => slot.id.period <= self.period,
            // The time until a bucket is full says nothing about a bucket with another period.
            AnyState::Bucket(_) if role == Role::Counted => slot.id.period == self.period,
            _ => true,
        };

        fits_period && slot.id.marker_rank().is_none() && !self.is_other_limit(slot.id)
    }

    /// Whether the two parts have the same period, and refill in the same number of periods.
    pub(super) const fn has_pace_of(self, other: Self) -> bool {
        self.period == other.period && self.variant >> INDEX_BITS == other.variant >> INDEX_BITS
    }

    /// Whether a part with this id could have written `state`, because it does not reach too far into the
    /// future. A rule would take a state that does for the sign of a clock that was set back, and shorten it.
    fn could_have_written(self, state: &AnyState, now: u64) -> bool {
        // The periods in which a burst refills, and one more.
        let max_periods = (self.variant >> INDEX_BITS) + 1;
        let horizon = now.saturating_add(self.period.saturating_mul(max_periods));

        // A log holds the times of past requests, which any period can use.
        matches!(state, AnyState::Log(_)) || restrictiveness(state) <= horizon
    }
}

impl Limit {
    /// Whether a server keeps slots for this limit: only if the user has given it a name that is not empty
    /// (the empty one has the hash 0). A name that is derived from the parts is shared only by equal limits,
    /// which need no slots.
    pub(crate) const fn has_slots(&self) -> bool {
        matches!(
            self.name,
            Some(Name {
                hash: 1..,
                is_derived: false
            })
        )
    }

    /// The name under which the state is stored. Slots have a name of their own, because version 0.1.0 cannot
    /// read them.
    pub(crate) fn stored_name(&self) -> u64 {
        if self.has_slots() {
            Name::of(&[b"slots", &self.name().to_be_bytes()]).hash
        } else {
            self.name()
        }
    }

    /// The names under which the state of this limit was stored before, newest first: that of version
    /// 0.1.0, and then [`UNNAMED`]. A key without a state under [`stored_name`](Self::stored_name) takes over
    /// the first one that exists. That one stays as it is, because an old process may still use it.
    pub(crate) fn former_names(&self) -> impl Iterator<Item = u64> + use<> {
        let before_slots = self.has_slots().then_some(self.name());
        let before_names = (self.name() != UNNAMED).then_some(UNNAMED);
        before_slots.into_iter().chain(before_names)
    }

    /// The ids of the parts, in their order.
    pub(crate) fn part_ids(&self) -> impl Iterator<Item = PartId> {
        self.parts().enumerate().map(|(position, part)| {
            let earlier_parts = self.parts().take(position);
            let index = earlier_parts.filter(|earlier| are_alike(earlier, part)).count();

            let mut id = PartId::of(part);
            id.variant += (index as u64).min(SIZED_BIT - 1);
            id
        })
    }

    /// Adds the kind of state and the id of each part to the name, for a store without slots. Limits then share a
    /// state only if a server would give them the same slots.
    pub(crate) fn named_by_shape(self) -> Self {
        let mut name = Name::of(&[b"shape", &self.name().to_be_bytes()]);

        for (part, id) in self.parts().zip(self.part_ids()) {
            let algorithm = part.algorithm();
            let kind = if algorithm.is_windowed() {
                algorithm.as_str()
            } else {
                "bucket"
            };
            name = Name::of(&[
                &name.hash.to_be_bytes(),
                kind.as_bytes(),
                &id.period.to_be_bytes(),
                &id.variant.to_be_bytes(),
            ]);
        }

        Self {
            name: Some(name),
            ..self
        }
    }

    /// Corrects the state of this limit in `stored` for the time `now`, and applies `change` to it.
    ///
    /// If the limit has slots, `stored` may also be a state of version 0.1.0, which has none.
    pub(crate) fn change_stored<T>(
        &self,
        stored: &mut LimitState,
        now: u64,
        change: impl FnOnce(&mut LimitState) -> T,
    ) -> T {
        if !self.has_slots() {
            self.repair(stored, now);
            return change(stored);
        }

        let before = self.states_in(&stored.0, now);
        // Assemble the state that the rule expects from the slots, change it, and put it back.
        let mut state = LimitState(match (&self.parts, &before[..]) {
            (Parts::One(_), [state]) => state.clone(),
            _ => AnyState::All(before.clone().into()),
        });

        self.repair(&mut state, now);
        let result = change(&mut state);

        let after = match state.0 {
            AnyState::All(states) => states.into_vec(),
            state => vec![state],
        };

        // An unchanged state leaves `stored` as it is, so that the store has nothing to write.
        if after != before {
            stored.0 = self.merge_slots(after, mem::take(&mut stored.0), now);
        }
        result
    }

    /// The state of each part. A part without a slot inherits from the states that no part owns: of those
    /// that it could have written itself, it copies the most restrictive one.
    fn states_in(&self, stored: &AnyState, now: u64) -> Vec<AnyState> {
        // A list of version 0.1.0 that fits the parts is used as it is.
        if let AnyState::All(states) = stored
            && self.has_layout_of(states, now)
        {
            return states.to_vec();
        }

        let slots: &[Slot] = match stored {
            AnyState::Slots(slots) => slots,
            _ => &[],
        };

        let mut states = Vec::with_capacity(self.parts().len());
        for (part, id) in self.parts().zip(self.part_ids()) {
            let state = match slots.iter().find(|slot| is_slot_of(slot, part, id)) {
                Some(slot) => Some(&slot.state),
                // A marker or a receipt counts only what was taken under itself.
                None if id.marker_rank().is_some() => None,
                None => self
                    .foreign_states(stored, id, part.role)
                    .into_iter()
                    .filter(|state| state.belongs_to(&part.rule) && id.could_have_written(state, now))
                    .max_by_key(|state| (restrictiveness(state), counted_tokens(state))),
            };
            states.push(state.cloned().unwrap_or_default());
        }

        self.apply_upgrades(&mut states, slots, now);
        states
    }

    /// The states in `stored` that belong to no part of this limit, and that the part `id` may succeed.
    fn foreign_states<'a>(&self, stored: &'a AnyState, id: PartId, role: Role) -> Vec<&'a AnyState> {
        match stored {
            AnyState::Slots(slots) => {
                let foreign_slots = slots
                    .iter()
                    .filter(|slot| id.may_succeed(role, slot) && !self.uses_slot(slot));
                foreign_slots.map(|slot| &slot.state).collect()
            }
            AnyState::All(states) => states.iter().collect(),
            state => vec![state],
        }
    }

    /// Whether each of these states of version 0.1.0 fits the part at its index.
    fn has_layout_of(&self, states: &[AnyState], now: u64) -> bool {
        let fits = |(part, state): (&Part, &AnyState)| {
            if *state == AnyState::Fresh {
                return true;
            }
            state.belongs_to(&part.rule) && PartId::of(part).could_have_written(state, now)
        };
        states.len() == self.parts().len() && self.parts().zip(states).all(fits)
    }

    /// Whether `slot` belongs to a part of this limit.
    pub(super) fn uses_slot(&self, slot: &Slot) -> bool {
        self.parts()
            .zip(self.part_ids())
            .any(|(part, id)| is_slot_of(slot, part, id))
    }

    /// The slots for `states`, followed by those in `stored` that other releases still need.
    fn merge_slots(&self, states: Vec<AnyState>, stored: AnyState, now: u64) -> AnyState {
        let own_slots = self.part_ids().zip(states).map(|(id, state)| Slot { id, state });
        let mut slots: Vec<Slot> = own_slots.filter(|slot| slot.state != AnyState::Fresh).collect();

        if let AnyState::Slots(stored) = stored {
            let others = stored
                .into_iter()
                .filter(|slot| !self.uses_slot(slot) && slot.state.expires_at() > now);
            slots.extend(others.take(MAX_FOREIGN_SLOTS));
        }

        AnyState::Slots(slots.into())
    }
}

/// Whether `slot` holds the state of `part`, whose id is `id`.
fn is_slot_of(slot: &Slot, part: &Part, id: PartId) -> bool {
    slot.id == id && slot.state.belongs_to(&part.rule)
}

/// Whether two parts would use the same slot, if no index separated them.
pub(super) fn are_alike(a: &Part, b: &Part) -> bool {
    // All buckets have the same kind of state.
    let are_buckets = !a.algorithm().is_windowed() && !b.algorithm().is_windowed();
    let has_same_kind_of_state = are_buckets || a.algorithm() == b.algorithm();
    has_same_kind_of_state && PartId::of(a) == PartId::of(b)
}

/// A number below `MARKER_BIT` that grows with `tokens`: their highest 10 bits, and the number of the bits
/// below. Quotas of more than 1,024 tokens have the same rank if they differ by less than 0.2 %.
fn rank(tokens: u64) -> u64 {
    let dropped_bits = (u64::BITS - tokens.leading_zeros()).saturating_sub(RANK_BITS);
    (u64::from(dropped_bits) << (RANK_BITS - 1)) + (tokens >> dropped_bits)
}

/// The smallest number of tokens with this `rank`.
pub(super) fn tokens_of_rank(rank: u64) -> u128 {
    let dropped_bits = (rank >> (RANK_BITS - 1)).saturating_sub(1);
    u128::from(rank - (dropped_bits << (RANK_BITS - 1))) << dropped_bits
}

/// Orders windows that end at the same time.
fn counted_tokens(state: &AnyState) -> u64 {
    match state {
        AnyState::Window(state) => state.taken,
        AnyState::Counter(state) => u64::from(state.before) << 32 | u64::from(state.taken),
        _ => 0,
    }
}

/// Orders states of one kind by how much they restrict a key: the tokens of a log, and the time up to which
/// any other state reaches.
fn restrictiveness(state: &AnyState) -> u64 {
    match state {
        AnyState::Bucket(state) => state.whole_at,
        AnyState::Window(state) => state.end,
        AnyState::Counter(state) => state.end,
        AnyState::Log(log) => log.taken(),
        AnyState::Fresh | AnyState::All(_) | AnyState::Slots(_) => 0,
    }
}
