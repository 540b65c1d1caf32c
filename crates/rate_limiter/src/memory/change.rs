//! The operations on a key's state in the store in memory. A thread repeats its operation if another thread
//! changes the state first.
//!
//! A `Rule` is the algorithm, a pure function of a state and the time. Each operation below binds a rule to a
//! clock and to its arguments.
//!
//! A *packed* state is one 64-bit word, which is changed by compare-and-swap. A state is *ahead* if it looks
//! as if it had been written after the time of the request.

use std::cell::Cell;

use clock::Clock;

use crate::{Decision, Rule, State, rule::take_up_to};

/// A change of a state. It may be applied several times, to different states and at different times; the last
/// application counts. Times are microseconds.
///
/// This is a trait rather than a closure, so that the result can be kept in registers: copying a decision
/// through memory costs more than finding its key.
pub(super) trait Change<R: Rule> {
    type Result;

    fn apply(&self, state: &mut R::State, now: u64) -> Self::Result;

    /// Applies the change to a state that is packed into a word. `None` if the new state cannot be packed, or
    /// the old one is [ahead](Rule::is_ahead).
    #[inline(always)]
    fn apply_packed(&self, word: u64, now: u64) -> Option<(u64, Self::Result)> {
        if self.rule().is_ahead(word, now) {
            None
        } else {
            self.apply_unpacked(word, now)
        }
    }

    /// Unpacks a word, applies the change, and packs the result. Does not check whether its state is ahead.
    /// `None` if the new state cannot be packed.
    #[inline(always)]
    fn apply_unpacked(&self, word: u64, now: u64) -> Option<(u64, Self::Result)> {
        let mut state = R::State::unpack(word);
        let result = self.apply(&mut state, now);
        Some((state.pack()?, result))
    }

    fn rule(&self) -> &R;

    /// Reads the clock. Call it as late as possible: a concurrent change with a later reading leaves a state
    /// that is ahead of this one.
    fn read_clock(&self) -> u64;
}

/// Takes `cost` tokens if they are all available, and otherwise takes none.
pub(super) struct Take<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
    pub(super) cost: u32,
}

/// A `Take` of one token that returns only whether it was allowed.
pub(super) struct Allow<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
}

/// Takes the available tokens, at most `max`.
pub(super) struct TakeUpTo<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
    pub(super) max: u32,
    /// Receives the number of tokens that the last application tried to take.
    pub(super) taken: &'a Cell<u32>,
}

/// Takes the available tokens of each quota, at most `max`.
pub(super) struct Charge<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
    pub(super) max: u32,
    /// Receives the fewest tokens that the last application tried to take from a quota.
    pub(super) taken: &'a Cell<u32>,
}

/// Returns the decision of a `Take`, and changes nothing.
pub(super) struct Peek<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
    pub(super) cost: u32,
}

/// Gives back `cost` tokens that were taken at `taken_at`.
pub(super) struct Refund<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
    pub(super) taken_at: u64,
    pub(super) cost: u32,
}

/// Gives the key its full quota.
pub(super) struct Reset<'a, R, C> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
}

/// Returns what `read` finds in the state, and changes nothing.
pub(super) struct Inspect<'a, R: Rule, C, T> {
    pub(super) rule: &'a R,
    pub(super) clock: &'a C,
    pub(super) read: fn(&R, &R::State, u64) -> T,
}

/// A change that also writes the time of its last application to `at`, for the caller to read.
pub(super) struct Timed<'a, T> {
    pub(super) change: T,
    pub(super) at: &'a Cell<u64>,
}

/// Implements the two methods that only read the fields `rule` and `clock`.
macro_rules! rule_and_clock {
    () => {
        fn rule(&self) -> &R {
            self.rule
        }

        #[inline(always)]
        fn read_clock(&self) -> u64 {
            self.clock.now().as_micros()
        }
    };
}

impl<R: Rule, C: Clock> Change<R> for Take<'_, R, C> {
    type Result = Decision;

    rule_and_clock!();

    #[inline(always)]
    fn apply(&self, state: &mut R::State, now: u64) -> Decision {
        self.rule.take(state, now, self.cost)
    }

    #[inline(always)]
    fn apply_packed(&self, word: u64, now: u64) -> Option<(u64, Decision)> {
        self.rule.take_packed(word, now, self.cost)
    }
}

impl<R: Rule, C: Clock> Change<R> for Allow<'_, R, C> {
    type Result = bool;

    rule_and_clock!();

    #[inline(always)]
    fn apply(&self, state: &mut R::State, now: u64) -> bool {
        self.rule.take(state, now, 1).is_allowed()
    }

    #[inline(always)]
    fn apply_packed(&self, word: u64, now: u64) -> Option<(u64, bool)> {
        self.rule.allow_packed(word, now)
    }
}

impl<R: Rule, C: Clock> Change<R> for TakeUpTo<'_, R, C> {
    type Result = Decision;

    rule_and_clock!();

    #[inline(always)]
    fn apply(&self, state: &mut R::State, now: u64) -> Decision {
        let (decision, cost) = take_up_to(self.rule, state, now, self.max);
        self.taken.set(cost);
        decision
    }
}

impl<R: Rule, C: Clock> Change<R> for Charge<'_, R, C> {
    type Result = Decision;

    rule_and_clock!();

    fn apply(&self, state: &mut R::State, now: u64) -> Decision {
        let (decision, cost) = self.rule.charge(state, now, self.max);
        self.taken.set(cost);
        decision
    }
}

impl<R: Rule, C: Clock> Change<R> for Peek<'_, R, C> {
    type Result = Decision;

    rule_and_clock!();

    #[inline(always)]
    fn apply(&self, state: &mut R::State, now: u64) -> Decision {
        self.rule.peek(state, now, self.cost)
    }
}

impl<R: Rule, C: Clock> Change<R> for Refund<'_, R, C> {
    type Result = ();

    rule_and_clock!();

    #[inline(always)]
    fn apply(&self, state: &mut R::State, now: u64) {
        self.rule.refund(state, now, self.taken_at, self.cost);
    }
}

impl<R: Rule, C: Clock> Change<R> for Reset<'_, R, C> {
    type Result = ();

    rule_and_clock!();

    fn apply(&self, state: &mut R::State, _now: u64) {
        *state = R::State::default();
    }
}

impl<R: Rule, C: Clock, T> Change<R> for Inspect<'_, R, C, T> {
    type Result = T;

    rule_and_clock!();

    fn apply(&self, state: &mut R::State, now: u64) -> T {
        (self.read)(self.rule, state, now)
    }
}

impl<R: Rule, T: Change<R>> Change<R> for Timed<'_, T> {
    type Result = T::Result;

    #[inline(always)]
    fn apply(&self, state: &mut R::State, now: u64) -> T::Result {
        self.at.set(now);
        self.change.apply(state, now)
    }

    #[inline(always)]
    fn apply_packed(&self, word: u64, now: u64) -> Option<(u64, T::Result)> {
        self.at.set(now);
        self.change.apply_packed(word, now)
    }

    fn rule(&self) -> &R {
        self.change.rule()
    }

    #[inline(always)]
    fn read_clock(&self) -> u64 {
        self.change.read_clock()
    }
}
