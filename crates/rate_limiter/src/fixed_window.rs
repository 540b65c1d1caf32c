//! The fixed window: the quota resets at the start of each period.
//!
//! The counter resets whenever `now / period` changes. See `examples/textbook_fixed_window.rs` for the
//! textbook form.
//!
//! This is the simplest algorithm, and the least strict. The windows of all keys start at the same time.
//!
//! Times are microseconds. A *packed* state is one 64-bit word, which a store can change by compare-and-swap.

use std::time::Duration;

use crate::{
    Decision, Quota, QuotaError, Rule, State,
    rule::{MAX_TIME, allow_unpacked},
    window::Period,
};

/// A [`Quota`] enforced in fixed windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedWindow {
    tokens: u64,
    period: Period,
}

/// The state of one key under a fixed window: how many tokens it took in its most recent window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowState {
    /// The time at which the window ends, in microseconds on the store's clock.
    pub end: u64,
    /// The number of tokens taken in the window.
    pub taken: u64,
}

impl FixedWindow {
    /// Creates the rule that enforces `quota`.
    ///
    /// # Errors
    ///
    /// [`QuotaError::BurstInWindow`] if the burst differs from the number of tokens per period.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        let (tokens, period) = quota.window()?;
        Ok(Self {
            tokens,
            period: Period::new(period),
        })
    }

    /// Creates the rule that allows `tokens` in each calendar month.
    pub(crate) const fn monthly(tokens: u64) -> Self {
        Self {
            tokens,
            period: Period::MONTH,
        }
    }

    /// Creates the rule that allows `tokens` from the start of the clock until `end`.
    pub(crate) const fn until(end: u64, tokens: u64) -> Self {
        Self {
            tokens,
            period: Period::new(end),
        }
    }

    pub(crate) const fn with_tokens(self, tokens: u64) -> Self {
        Self { tokens, ..self }
    }

    /// The end of the window that contains `now`.
    pub(crate) fn end(&self, now: u64) -> u64 {
        self.period.end(now.min(MAX_TIME))
    }

    /// The numbers that the Lua script needs.
    #[cfg(feature = "redis")]
    pub(crate) const fn numbers(&self) -> [u64; 2] {
        [self.tokens, self.period.number()]
    }

    /// The state of the window that contains `now`.
    #[inline]
    fn current(&self, state: WindowState, now: u64) -> WindowState {
        debug_assert!(now <= MAX_TIME, "callers check the range");
        let end = self.period.end(now);
        if now < state.end {
            // The stored window is not over, so its tokens still count. There are three cases:
            // - It is the window that contains `now`.
            // - It is the next window, because another thread read the clock later but wrote first. Keep its
            //   end.
            // - It is further ahead, because the clock was set back. Move its end to the end of the current
            //   window.
            let is_next_window = state.end > end && state.end - end <= self.period.micros();
            let end = if is_next_window { state.end } else { end };
            return WindowState { end, ..state };
        }

        WindowState { end, taken: 0 }
    }
}

impl Rule for FixedWindow {
    type State = WindowState;

    #[inline]
    fn take(&self, state: &mut WindowState, now: u64, cost: u32) -> Decision {
        let now = now.min(MAX_TIME);
        let cost = u64::from(cost);
        if cost > self.tokens {
            return Decision::NeverFits { burst: self.tokens };
        }

        let current = self.current(*state, now);
        let until_end = Duration::from_micros(current.end - now);

        if current.taken + cost > self.tokens {
            // If the clock was set back, store the corrected window even though no tokens are taken.
            if current.end < state.end {
                *state = current;
            }
            return Decision::Denied {
                retry_after: until_end,
            };
        }

        *state = WindowState {
            taken: current.taken + cost,
            ..current
        };
        Decision::allowed(self.tokens - state.taken, until_end)
    }

    /// Takes one token, and returns the new word and whether the request is allowed. Fast path: in the same
    /// window as the last request, this only adds 1 to the word, whose lowest bits are `taken`.
    #[inline(always)]
    fn allow_packed(&self, word: u64, now: u64) -> Option<(u64, bool)> {
        let state = WindowState::unpack(word);
        if now <= MAX_TIME && state.end == self.period.end(now) {
            if state.taken >= self.tokens {
                return Some((word, false));
            }
            if state.taken < MAX_PACKED_TAKEN {
                return Some((word + 1, true));
            }
        }

        allow_unpacked(self, word, now)
    }

    fn available(&self, state: &WindowState, now: u64) -> u64 {
        self.tokens
            .saturating_sub(self.current(*state, now.min(MAX_TIME)).taken)
    }

    fn refund(&self, state: &mut WindowState, now: u64, taken_at: u64, cost: u32) {
        let current = self.current(*state, now.min(MAX_TIME));
        // Tokens taken in an earlier window no longer count.
        if self.period.is_since_start(taken_at, current.end) {
            *state = WindowState {
                taken: current.taken.saturating_sub(u64::from(cost)),
                ..current
            };
        }
    }

    /// Moves the stored window back if the clock was set back.
    fn repair(&self, state: &mut WindowState, now: u64) {
        let current = self.current(*state, now.min(MAX_TIME));
        if current.end < state.end {
            *state = current;
        }
    }

    /// Whether the stored window starts after `now`.
    #[inline(always)]
    fn is_ahead(&self, word: u64, now: u64) -> bool {
        WindowState::unpack(word).end.saturating_sub(now) > self.period.micros()
    }
}

/// A packed state has `taken` in its lowest 18 bits. The 42 bits above hold the end in milliseconds, which
/// lasts until the year 2109.
const TAKEN_BITS: u32 = 18;
const END_BITS: u32 = 42;
const MAX_PACKED_TAKEN: u64 = (1 << TAKEN_BITS) - 1;

impl State for WindowState {
    #[inline]
    fn expires_at(&self) -> u64 {
        self.end
    }

    /// Uses 60 bits. The end must be a whole number of milliseconds.
    #[inline]
    fn pack(&self) -> Option<u64> {
        let millis = self.end / 1_000;
        let end_fits = self.end.is_multiple_of(1_000) && millis < (1 << END_BITS);
        let fits = end_fits && self.taken <= MAX_PACKED_TAKEN;
        fits.then_some(millis << TAKEN_BITS | self.taken)
    }

    #[inline]
    fn unpack(word: u64) -> Self {
        Self {
            end: (word >> TAKEN_BITS) * 1_000,
            taken: word & MAX_PACKED_TAKEN,
        }
    }
}
