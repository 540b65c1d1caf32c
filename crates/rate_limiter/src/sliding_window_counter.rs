//! The sliding window counter: estimates the requests in the last period from two fixed windows. It counts
//! the current window in full, and weights the previous one by how much of it the last period still covers.
//!
//! A request is allowed if `previous * covered + current + cost <= tokens`, where `covered` falls from 1 to 0
//! during a window. `examples/textbook_sliding_window.rs` has the plain form.
//!
//! This approximates the [sliding window log](crate::sliding_window_log) with only two counters per key. The
//! weighting comes from Cloudflare ("How we built rate limiting capable of scaling to millions of domains",
//! 2017), but is computed here without rounding.
//!
//! Times are microseconds. A *packed* state is one 64-bit word, which a store can change by compare-and-swap.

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
    /// The length of a window in ticks.
    period_ticks: u64,
    /// The length of a *tick*, the step in which time is counted, in microseconds. It is 1, unless it must be
    /// larger to keep `tokens * period_ticks` below 2^53.
    tick_micros: u64,
    /// The length of a window in microseconds, for finding the window of a time.
    window: Period,
}

/// The state of one key under a sliding window counter: how many tokens it took in the last two windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterState {
    /// The time at which the key's most recent window ends, in microseconds on the store's clock.
    pub end: u64,
    /// The number of tokens taken in the window before the key's most recent one.
    pub before: u32,
    /// The number of tokens taken in the key's most recent window, which ends at `end`.
    pub taken: u32,
    /// The base-2 logarithm of the period in microseconds, rounded up. The state must be kept for one more
    /// period after `end`, so the store uses this value to work out when it can evict the key.
    pub period_log2: u8,
}

/// The largest integer up to which Lua numbers are exact.
const MAX_EXACT: u64 = 1 << 53;

impl SlidingWindowCounter {
    /// Creates the rule that enforces `quota`.
    ///
    /// If `tokens * period` (in microseconds) exceeds 2^53, the rule measures time in steps longer than a
    /// microsecond. This changes the period by at most 1 ppm.
    ///
    /// # Errors
    ///
    /// [`QuotaError::BurstInWindow`] if the burst differs from the number of tokens per period, or
    /// [`QuotaError::Uncountable`] if the quota cannot be represented to within 1 ppm.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        let (tokens, period_micros) = quota.window()?;
        if u32::try_from(tokens).is_err() {
            return Err(QuotaError::Uncountable);
        }

        // The shortest tick for which `tokens * period_ticks` stays exact. The period is then rounded down to
        // whole ticks.
        let tick_micros = period_micros.div_ceil(MAX_EXACT / tokens);
        let period_ticks = period_micros / tick_micros;

        let rounding_error = u128::from(period_micros % tick_micros);
        let is_within_1_ppm = rounding_error * 1_000_000 <= u128::from(period_micros);
        if !is_within_1_ppm {
            return Err(QuotaError::Uncountable);
        }

        Ok(Self {
            tokens,
            period_ticks,
            tick_micros,
            window: Period::new(period_ticks * tick_micros),
        })
    }

    /// The numbers that the Lua script needs.
    #[cfg(feature = "redis")]
    pub(crate) const fn numbers(&self) -> [u64; 3] {
        [self.tokens, self.period_ticks, self.tick_micros]
    }

    const fn period_micros(&self) -> u64 {
        self.window.micros()
    }

    /// Moves `state` to the window that contains `now`.
    #[inline]
    fn current(&self, state: CounterState, now: u64) -> CounterState {
        debug_assert!(now <= MAX_TIME, "callers check the range");
        let period = self.period_micros();
        let end = self.window.end(now);
        // The binary logarithm, rounded up.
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
        let micros_left = current.end - now;
        // The usual tick of 1 needs no division.
        let ticks_left = if self.tick_micros == 1 {
            micros_left
        } else {
            micros_left.div_ceil(self.tick_micros)
        };
        ticks_left.min(self.period_ticks)
    }

    /// The tokens in the trailing window, multiplied by `period_ticks` to avoid a division. The current window
    /// counts in full, and the previous one in proportion to its overlap with the trailing window.
    #[inline]
    fn weighted(&self, current: CounterState, now: u64) -> u64 {
        // The products saturate, because a state from a larger quota may have many more tokens.
        let before = match current.before {
            0 => 0,
            before => u64::from(before).saturating_mul(self.ticks_left(current, now)),
        };

        u64::from(current.taken)
            .saturating_mul(self.period_ticks)
            .saturating_add(before)
    }

    /// The time until `cost` tokens are available. As time passes, the earlier window slides out of the
    /// trailing window, followed by the later one.
    fn until_fits(&self, current: CounterState, now: u64, cost: u64) -> Duration {
        // `max_counted` is how many of the earlier window's tokens may still count, in addition to this
        // window's tokens and the cost. If those two alone exceed the quota, the request must wait until the
        // next window, where this one becomes the earlier window.
        let fits_at = match self.tokens.checked_sub(u64::from(current.taken) + cost) {
            Some(max_counted) => current.end - self.max_overlap_micros(current.before, max_counted),
            None => {
                let next_end = current.end + self.period_micros();
                next_end - self.max_overlap_micros(current.taken, self.tokens - cost)
            }
        };

        Duration::from_micros(fits_at.saturating_sub(now))
    }

    /// How far the trailing window may reach into a window with `taken` tokens, so that at most `max_counted`
    /// of them count.
    #[inline]
    fn max_overlap_micros(&self, taken: u32, max_counted: u64) -> u64 {
        let ticks = if taken == 0 {
            self.period_ticks
        } else {
            max_counted * self.period_ticks / u64::from(taken)
        };
        ticks.min(self.period_ticks) * self.tick_micros
    }
}

impl Rule for SlidingWindowCounter {
    type State = CounterState;

    #[inline]
    fn take(&self, state: &mut CounterState, now: u64, cost: u32) -> Decision {
        let now = now.min(MAX_TIME);
        let requested = u64::from(cost);
        if requested > self.tokens {
            return Decision::NeverFits { burst: self.tokens };
        }

        let current = self.current(*state, now);
        let weighted = self.weighted(current, now);
        if weighted.saturating_add(requested * self.period_ticks) > self.tokens * self.period_ticks {
            // If the clock was set back, store the corrected window even though no tokens are taken.
            if current.end < state.end {
                *state = current;
            }
            return Decision::Denied {
                retry_after: self.until_fits(current, now, requested),
            };
        }

        *state = CounterState {
            taken: current.taken + cost,
            ..current
        };

        let remaining = (self.tokens * self.period_ticks - weighted) / self.period_ticks - requested;
        let reset_after = Duration::from_micros(current.end + self.period_micros() - now);
        Decision::allowed(remaining, reset_after)
    }

    /// Tries to take one token from a packed state. Returns the new word, and whether the request is allowed.
    ///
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

            if self.weighted(next, now) > self.tokens * self.period_ticks {
                return Some((word, false));
            }

            if next.taken <= MAX_PACKED_COUNT {
                return Some((word + 1, true));
            }
        }

        allow_unpacked(self, word, now)
    }

    fn available(&self, state: &CounterState, now: u64) -> u64 {
        let now = now.min(MAX_TIME);
        let weighted = self.weighted(self.current(*state, now), now);
        (self.tokens * self.period_ticks).saturating_sub(weighted) / self.period_ticks
    }

    fn refund(&self, state: &mut CounterState, now: u64, taken_at: u64, cost: u32) {
        let mut current = self.current(*state, now.min(MAX_TIME));
        // The tokens go back to the window in which they were taken. Older ones no longer count anyway.
        let start = current.end - self.period_micros();
        if taken_at >= start {
            current.taken = current.taken.saturating_sub(cost);
        } else if taken_at.saturating_add(self.period_micros()) >= start {
            current.before = current.before.saturating_sub(cost);
        }

        *state = current;
    }

    /// Moves a state from before the clock was set back into the current window.
    fn repair(&self, state: &mut CounterState, now: u64) {
        let current = self.current(*state, now.min(MAX_TIME));
        if current.end < state.end {
            *state = current;
        }
    }

    /// Whether the packed state ends more than a period after `now`, and so belongs to a later window.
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
const MAX_PACKED_COUNT: u32 = (1 << COUNT_BITS) - 1;
const MAX_PACKED_PERIOD: u8 = (1 << PERIOD_BITS) - 1;
/// The value of [`CounterState::period_log2`] for a period of one second.
const SECOND_LOG2: u8 = 20;

impl State for CounterState {
    /// Returns when the tokens expire: one period after `end`, with the period rounded up by `period_log2`. In
    /// an unused state, `end` is 0.
    #[inline]
    fn expires_at(&self) -> u64 {
        if self.end == 0 {
            0
        } else {
            self.end.saturating_add(1 << self.period_log2)
        }
    }

    /// The layout, from the highest bits: the end in seconds, `period_log2` minus `SECOND_LOG2`, `before` and
    /// `taken`. That makes 60 bits. The highest end is excluded, so that the bits are never all ones. With the
    /// tag of `LimitState`, that word would be 2^63 - 1, which `State::pack` must not return.
    #[inline]
    fn pack(&self) -> Option<u64> {
        let seconds = self.end / 1_000_000;
        // A period well below a second wraps around, and is rejected below.
        let period = self.period_log2.wrapping_sub(SECOND_LOG2);

        let end_fits = self.end.is_multiple_of(1_000_000) && seconds < (1 << END_BITS) - 1;
        let counts_fit = self.before <= MAX_PACKED_COUNT && self.taken <= MAX_PACKED_COUNT;
        if !end_fits || !counts_fit || period > MAX_PACKED_PERIOD {
            return None;
        }

        let times = seconds << PERIOD_BITS | u64::from(period);
        let counts = u64::from(self.before << COUNT_BITS | self.taken);
        Some(times << (2 * COUNT_BITS) | counts)
    }

    #[inline]
    fn unpack(word: u64) -> Self {
        let times = word >> (2 * COUNT_BITS);

        Self {
            end: (times >> PERIOD_BITS) * 1_000_000,
            before: (word >> COUNT_BITS) as u32 & MAX_PACKED_COUNT,
            taken: word as u32 & MAX_PACKED_COUNT,
            period_log2: (times as u8 & MAX_PACKED_PERIOD) + SECOND_LOG2,
        }
    }
}
