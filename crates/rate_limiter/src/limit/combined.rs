//! Decides on a limit of several parts, given the state of each. `redis/lua/all.lua` has a copy of these rules.

use super::{AnyState, Part};
use crate::Decision;

pub(super) fn peek_all(parts: &[Part], states: &[AnyState], now: u64, cost: u32) -> Decision {
    let decisions = parts
        .iter()
        .zip(states)
        .map(|(part, state)| part.peek(state, now, cost));
    decisions
        .reduce(strictest)
        .unwrap_or(Decision::NeverFits { burst: 0 })
}

/// Takes `cost` from all parts if each of them allows it, and otherwise from none.
pub(super) fn take_all(parts: &[Part], states: &mut [AnyState], now: u64, cost: u32) -> Decision {
    let decision = peek_all(parts, states, now, cost);
    for (part, state) in parts.iter().zip(states) {
        match decision {
            // The result of each part is known from `peek_all`, and is already in `decision`.
            Decision::Allowed { .. } => _ = part.take(state, now, cost),
            // Take nothing, but correct the state. Otherwise, after the clock is set back, requests would be
            // denied until it has caught up.
            Decision::Denied { .. } => part.repair(state, now),
            Decision::NeverFits { .. } => {}
        }
    }

    decision
}

/// Takes up to `max` tokens from each part, whatever the others have.
pub(super) fn charge_each(parts: &[Part], states: &mut [AnyState], now: u64, max: u32) -> (Decision, u32) {
    let payments = parts
        .iter()
        .zip(states)
        .map(|(part, state)| part.take_up_to(state, now, max));
    payments
        .reduce(|(a, a_cost), (b, b_cost)| (strictest(a, b), a_cost.min(b_cost)))
        .unwrap_or((Decision::NeverFits { burst: 0 }, 0))
}

/// Combines the decisions of two parts into one that satisfies both.
fn strictest(a: Decision, b: Decision) -> Decision {
    use Decision::{Allowed, Denied, NeverFits};

    match (a, b) {
        (NeverFits { burst: a }, NeverFits { burst: b }) => NeverFits { burst: a.min(b) },
        (never @ NeverFits { .. }, _) | (_, never @ NeverFits { .. }) => never,
        (Denied { retry_after: a }, Denied { retry_after: b }) => Denied {
            retry_after: a.max(b),
        },
        (denied @ Denied { .. }, _) | (_, denied @ Denied { .. }) => denied,
        (
            Allowed {
                delay: delay_a,
                remaining: remaining_a,
                reset_after: reset_a,
            },
            Allowed {
                delay: delay_b,
                remaining: remaining_b,
                reset_after: reset_b,
            },
        ) => Allowed {
            delay: delay_a.max(delay_b),
            remaining: remaining_a.min(remaining_b),
            reset_after: reset_a.max(reset_b),
        },
    }
}
