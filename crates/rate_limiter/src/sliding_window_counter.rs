//! The sliding window counter: the count of the current window, plus the part of the previous one that a
//! trailing window would still cover if its requests were spread evenly.
//!
//! Two numbers approximate the [log](crate::sliding_window_log). The weighting is Cloudflare's ("How we built
//! rate limiting capable of scaling to millions of domains", 2017), here without rounding.
//!
//! **Bound.** Up to `2 * tokens` in a trailing window of one period, if all requests of the previous window
//! came at its very end; at most `tokens` in each window of the clock. Greedy demand from an empty start gets
//! all `tokens` in its first window.

use std::time::Duration;

use crate::{
    Decision, Quota, QuotaError, Rule, State,
    rule::{MAX_TIME, allow_unpacked},
    window::Period,
};

/// A [`Quota`] enforced by a sliding window counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlidingWindowCounter {
    tokens: u64,
    /// The length of a window, in ticks.
    period: u64,
    /// Microseconds per tick, chosen so that `tokens * period` is below 2^53.
    tick: u64,
    /// The same length in microseconds, for finding the window of a time.
    window: Period,
}

/// The tokens taken in the last two windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterState {
    /// The end of the later window, in microseconds on the clock of the store.
    pub end: u64,
    /// Tokens taken in the earlier window.
    pub before: u32,
    /// Tokens taken in the later window.
    pub taken: u32,
    /// The binary logarithm of the period in microseconds, rounded up. The state counts for one more period
    /// after `end`, and this bounds that time in few bits.
    pub period_log2: u8,
}

/// Whole numbers up to here are exact in a Lua number.
const EXACT: u64 = 1 << 53;

impl SlidingWindowCounter {
    /// Prepares `quota` for counting.
    ///
    /// If `tokens * period` does not fit below 2^53, the tick is made coarser, which changes the period by at
    /// most 1 ppm.
    ///
    /// # Errors
    ///
    /// [`QuotaError::BurstInWindow`] if the burst differs from the tokens of a period, and
    /// [`QuotaError::Uncountable`] if no tick counts the quota within 1 ppm.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        let (tokens, micros) = quota.window()?;
        let max_period = EXACT / tokens;
        let tick = if max_period == 0 {
            u64::MAX
        } else {
            micros.div_ceil(max_period)
        };

        let period = micros / tick;
        let is_accurate = u128::from(micros - period * tick) * 1_000_000 <= u128::from(micros);
        if period == 0 || !is_accurate || u32::try_from(tokens).is_err() {
            return Err(QuotaError::Uncountable);
        }

        Ok(Self {
            tokens,
            period,
            tick,
            window: Period::new(period * tick),
        })
    }

    /// The numbers that the Lua script needs.
    #[cfg(feature = "redis")]
    pub(crate) const fn numbers(&self) -> [u64; 3] {
        [self.tokens, self.period, self.tick]
    }

    const fn period_micros(&self) -> u64 {
        self.window.micros()
    }

    /// The state of the window that contains `now`, and of the previous one.
    #[inline]
    fn current(&self, state: CounterState, now: u64) -> CounterState {
        debug_assert!(now <= MAX_TIME, "callers check the range");
        let period = self.period_micros();
        let end = self.window.end(now);
        let period_log2 = (u64::BITS - (period - 1).leading_zeros()) as u8;

        let state = CounterState { period_log2, ..state };
        if now < state.end {
            // The state may be one window ahead, because a thread with a later reading of the clock came
            // first. If it is further ahead, the clock was set back, and its tokens count for the current
            // window.
            let is_next_window = state.end > end && state.end - end <= period;
            let end = if is_next_window { state.end } else { end };
            return CounterState { end, ..state };
        }

        // The stored window has ended. Its tokens still count only if it directly precedes the current one.
        let before = if now - state.end < period { state.taken } else { 0 };
        CounterState {
            end,
            before,
            taken: 0,
            ..state
        }
    }

    /// Ticks until the end of the window, at most a period.
    #[inline]
    fn ticks_left(&self, current: CounterState, now: u64) -> u64 {
        let ticks_left = current.end - now;
        if self.tick == 1 {
            ticks_left
        } else {
            ticks_left.div_ceil(self.tick)
        }
        .min(self.period)
    }

    /// The tokens in the trailing window, times `period` to avoid a division. The current window counts in
    /// full, and the previous one by the ticks of it that are still covered.
    #[inline]
    fn weighted(&self, current: CounterState, now: u64) -> u64 {
        // Another quota may have allowed more tokens than this one can multiply.
        let before = match current.before {
            0 => 0,
            before => u64::from(before).saturating_mul(self.ticks_left(current, now)),
        };

        u64::from(current.taken)
            .saturating_mul(self.period)
            .saturating_add(before)
    }

    /// The time until `cost` fits. The earlier window leaves the trailing one tick by tick, then the later
    /// one does.
    fn until_fits(&self, current: CounterState, now: u64, cost: u64) -> Duration {
        // How many ticks of a window with `taken` tokens may still be covered, if `spare` tokens of it may
        // count.
        let covered = |spare: u64, taken: u32| {
            if taken == 0 {
                self.period
            } else {
                spare * self.period / u64::from(taken)
            }
        };

        // The cost fits within this window unless the tokens of this window alone leave too few.
        let at = match self.tokens.checked_sub(u64::from(current.taken) + cost) {
            Some(spare) => current.end - covered(spare, current.before).min(self.period) * self.tick,
            None => {
                let next_end = current.end + self.period_micros();
                next_end - covered(self.tokens - cost, current.taken).min(self.period) * self.tick
            }
        };

        Duration::from_micros(at.saturating_sub(now))
    }
}

impl Rule for SlidingWindowCounter {
    type State = CounterState;

    #[inline]
    fn take(&self, state: &mut CounterState, now: u64, cost: u32) -> Decision {
        let now = now.min(MAX_TIME);
        let wanted = u64::from(cost);
        if wanted > self.tokens {
            return Decision::NeverFits { burst: self.tokens };
        }

        let current = self.current(*state, now);
        let weighted = self.weighted(current, now);
        if weighted.saturating_add(wanted * self.period) > self.tokens * self.period {
            // The clock was set back. Store the corrected window, although nothing is taken.
            if current.end < state.end {
                *state = current;
            }
            return Decision::Denied {
                retry_after: self.until_fits(current, now, wanted),
            };
        }

        *state = CounterState {
            taken: current.taken + cost,
            ..current
        };

        let remaining = (self.tokens * self.period - weighted) / self.period - wanted;
        let reset_after = Duration::from_micros(current.end + self.period_micros() - now);
        Decision::allowed(remaining, reset_after)
    }

    /// Fast path: in the same window as the last request, taking a token only adds 1 to the word, whose
    /// lowest bits are `taken`.
    #[inline(always)]
    fn allow_packed(&self, word: u64, now: u64) -> Option<(u64, bool)> {
        let state = CounterState::unpack(word);
        if now <= MAX_TIME && state.end == self.window.end(now) {
            let next = CounterState {
                taken: state.taken + 1,
                ..state
            };

            if self.weighted(next, now) > self.tokens * self.period {
                return Some((word, false));
            }

            if next.taken < 1 << COUNT_BITS {
                return Some((word + 1, true));
            }
        }

        allow_unpacked(self, word, now)
    }

    fn available(&self, state: &CounterState, now: u64) -> u64 {
        let now = now.min(MAX_TIME);
        let weighted = self.weighted(self.current(*state, now), now);
        (self.tokens * self.period).saturating_sub(weighted) / self.period
    }

    fn refund(&self, state: &mut CounterState, now: u64, taken_at: u64, cost: u32) {
        let mut current = self.current(*state, now.min(MAX_TIME));
        let start = current.end - self.period_micros();
        if taken_at >= start {
            current.taken = current.taken.saturating_sub(cost);
        } else if taken_at.saturating_add(self.period_micros()) >= start {
            current.before = current.before.saturating_sub(cost);
        }

        *state = current;
    }

    fn mend(&self, state: &mut CounterState, now: u64) {
        let current = self.current(*state, now.min(MAX_TIME));
        if current.end < state.end {
            *state = current;
        }
    }

    #[inline(always)]
    fn is_ahead(&self, word: u64, now: u64) -> bool {
        CounterState::unpack(word).end.saturating_sub(now) > self.period_micros()
    }
}

/// The widths of the fields of a packed state: each of the two counts, the period, and the end. The end is in
/// seconds, which lasts until the year 2242.
const COUNT_BITS: u32 = 11;
const PERIOD_BITS: u32 = 5;
const END_BITS: u32 = 33;
/// A second, as [`CounterState::period_log2`].
const SECOND_LOG2: u8 = 20;

impl State for CounterState {
    #[inline]
    fn fresh_at(&self) -> u64 {
        if self.end == 0 {
            0
        } else {
            self.end.saturating_add(1 << self.period_log2)
        }
    }

    /// From the highest bits: the end in seconds, `period_log2` above that of a second, `before` and `taken`.
    /// These are 60 bits. The highest end is excluded, so that they are never all ones: with the tag of
    /// `LimitState`, that word would be 2^63 - 1, which `State::pack` must not return.
    #[inline]
    fn pack(&self) -> Option<u64> {
        let seconds = self.end / 1_000_000;
        let period = self.period_log2.wrapping_sub(SECOND_LOG2);

        let fits = self.end.is_multiple_of(1_000_000)
            && seconds < (1 << END_BITS) - 1
            && period < 1 << PERIOD_BITS
            && self.before < 1 << COUNT_BITS
            && self.taken < 1 << COUNT_BITS;

        fits.then(|| {
            let counts = u64::from(self.before << COUNT_BITS | self.taken);
            (seconds << PERIOD_BITS | u64::from(period)) << (2 * COUNT_BITS) | counts
        })
    }

    #[inline]
    fn unpack(word: u64) -> Self {
        let count = |index: u32| (word >> (index * COUNT_BITS)) as u32 & ((1 << COUNT_BITS) - 1);
        let times = word >> (2 * COUNT_BITS);

        Self {
            end: (times >> PERIOD_BITS) * 1_000_000,
            before: count(1),
            taken: count(0),
            period_log2: (times as u8 & ((1 << PERIOD_BITS) - 1)) + SECOND_LOG2,
        }
    }
}
