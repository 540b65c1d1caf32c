//! The traits that every algorithm implements: a pure [`Rule`], and the [`State`] of a key under it.

use std::fmt;

use crate::Decision;

/// The latest time that rules support, in microseconds: 1,141 years. A clock with 64 bits of nanoseconds
/// stays below it.
pub(crate) const MAX_TIME: u64 = (1 << 55) - 1;

/// A time span in microseconds, short enough to be added to any time of a clock.
#[cfg(any(feature = "lease", feature = "fallback"))]
pub(crate) fn capped_micros(micros: u128) -> u64 {
    micros.min(u128::from(u64::MAX >> 1)) as u64
}

/// The time of a decision on a state that was written at `written_at`, by a store whose clock shows `now`.
///
/// Processes and nodes disagree slightly about the time, and a key must not gain tokens by alternating between them.
/// So its time does not move back by that much. A state that is further ahead was written before the clock was set
/// back. Its time would stand still until the clock caught up, so the rule gets `now`, and repairs the state.
#[cfg(any(test, feature = "postgres", feature = "scylla"))]
pub(crate) const fn decision_time(now: u64, written_at: u64) -> u64 {
    const MAX_SKEW_MICROS: u64 = 10_000_000;

    match written_at.checked_sub(now) {
        Some(..=MAX_SKEW_MICROS) => written_at,
        _ => now,
    }
}

/// A rate-limiting algorithm, as a pure function of a key's state, the time and the cost.
///
/// Times are in whole microseconds on the store's clock, up to 2^55. Costs are in tokens, and are at least 1. A
/// rule never reads a clock or waits.
pub trait Rule: fmt::Debug + Clone + Send + Sync + 'static {
    /// The state of a key. The default value represents a key that has made no requests.
    type State: State;

    /// Returns the hash of the rule's name, or 0 if it has none. In one [`Memory`](crate::Memory), rules with
    /// different names have separate states for a key. A rule that wraps another one has to forward this.
    #[inline(always)]
    fn name(&self) -> u64 {
        0
    }

    /// Takes `cost` tokens if they are all available, and otherwise takes none.
    fn take(&self, state: &mut Self::State, now: u64, cost: u32) -> Decision;

    /// Like [`take`](Rule::take), but works on a [packed](State::pack) state. Returns the new state and the
    /// decision. Returns `None` if the new state cannot be packed, or if `word` is
    /// [ahead of the clock](Rule::is_ahead).
    #[inline(always)]
    fn take_packed(&self, word: u64, now: u64, cost: u32) -> Option<(u64, Decision)> {
        take_unpacked(self, word, now, cost)
    }

    /// Like [`take_packed`](Rule::take_packed) with a cost of 1, but returns a `bool` instead of a full
    /// decision.
    #[inline(always)]
    fn allow_packed(&self, word: u64, now: u64) -> Option<(u64, bool)> {
        into_allowed(self.take_packed(word, now, 1))
    }

    /// Returns the decision that [`take`](Rule::take) would make, without changing the state.
    fn peek(&self, state: &Self::State, now: u64, cost: u32) -> Decision {
        self.take(&mut state.clone(), now, cost)
    }

    /// Returns the number of tokens that are available at `now`.
    fn available(&self, state: &Self::State, now: u64) -> u64;

    /// Takes from each of the rule's quotas as many tokens as that quota has, at most `max`. Returns the strictest of
    /// their decisions, and unless that is a denial, the number of tokens that all of them have paid.
    ///
    /// The default suits a rule with one quota. A rule that wraps another one has to forward this.
    fn charge(&self, state: &mut Self::State, now: u64, max: u32) -> (Decision, u32) {
        take_up_to(self, state, now, max)
    }

    /// Refunds `cost` tokens that were taken at `taken_at`. A bucket refunds them up to its burst, and a window as long as
    /// they still count against it.
    fn refund(&self, state: &mut Self::State, now: u64, taken_at: u64, cost: u32);

    /// Repairs `state` after the clock has jumped back to `now`. Without this repair, the key would stay
    /// throttled until the clock caught up with the time before the jump.
    fn repair(&self, state: &mut Self::State, now: u64);

    /// Returns whether a [packed](State::pack) state is ahead of the clock, meaning that it holds a later time
    /// than this rule could have written by `now`. There are three possible causes:
    ///
    /// - Another thread read the clock after this one, but wrote its state first.
    /// - The clock was set back.
    /// - The quota has changed.
    ///
    /// A rule cannot tell these causes apart, so `take_packed` and `allow_packed` return `None`. A lock-free
    /// store then reads the clock again, and calls [`take`](Rule::take).
    #[inline(always)]
    fn is_ahead(&self, word: u64, now: u64) -> bool {
        let _ = (word, now);
        false
    }
}

/// [`Rule::take_packed`] on the unpacked state.
#[inline(always)]
pub(crate) fn take_unpacked<R: Rule>(rule: &R, word: u64, now: u64, cost: u32) -> Option<(u64, Decision)> {
    if rule.is_ahead(word, now) {
        return None;
    }
    let mut state = R::State::unpack(word);
    let decision = rule.take(&mut state, now, cost);
    Some((state.pack()?, decision))
}

/// [`Rule::allow_packed`] for the states that a fast path does not handle.
#[inline(never)]
pub(crate) fn allow_unpacked<R: Rule>(rule: &R, word: u64, now: u64) -> Option<(u64, bool)> {
    into_allowed(take_unpacked(rule, word, now, 1))
}

/// [`Rule::allow_packed`], from the result of [`Rule::take_packed`].
#[inline(always)]
pub(crate) fn into_allowed(taken: Option<(u64, Decision)>) -> Option<(u64, bool)> {
    let (word, decision) = taken?;
    Some((word, decision.is_allowed()))
}

/// Takes as many tokens as are available, at most `max`. Returns the decision, and how many were requested.
pub(crate) fn take_up_to<R: Rule>(rule: &R, state: &mut R::State, now: u64, max: u32) -> (Decision, u32) {
    // Request at least one token, so that a denial has a `retry_after`.
    let available = u32::try_from(rule.available(state, now)).unwrap_or(u32::MAX);
    let cost = available.clamp(1, max);
    (rule.take(state, now, cost), cost)
}

/// The state of a key under a rule.
pub trait State: fmt::Debug + Default + Clone + PartialEq + Send + 'static {
    /// Returns the time, in microseconds, at which the key has its full quota again and can be evicted.
    fn expires_at(&self) -> u64;

    /// Packs the state into an integer below 2^63 - 1, or returns `None` if it does not fit. A store can update
    /// a packed state with a compare-and-swap.
    ///
    /// [`unpack`](State::unpack) reverses this. Equal states pack to the same integer.
    fn pack(&self) -> Option<u64> {
        None
    }

    /// Restores the state that was [packed](State::pack) into `word`.
    #[must_use]
    fn unpack(word: u64) -> Self {
        let _ = word;
        Self::default()
    }

    /// Like [`expires_at`](State::expires_at), but works on a [packed](State::pack) state.
    #[must_use]
    fn packed_fresh_at(word: u64) -> u64 {
        Self::unpack(word).expires_at()
    }
}

#[test]
fn the_time_of_a_key_moves_back_only_by_more_than_ten_seconds() {
    for (written_at, expected) in [(40, 50), (50, 50), (51, 51), (60, 60), (61, 50)] {
        assert_eq!(
            decision_time(50_000_000, written_at * 1_000_000),
            expected * 1_000_000
        );
    }
}
