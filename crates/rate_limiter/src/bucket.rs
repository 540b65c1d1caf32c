//! The arithmetic shared by token bucket, GCRA and leaky bucket, which are three descriptions of one rule.
//!
//! Read `examples/textbook_token_bucket.rs` first, which counts tokens. This module stores a single timestamp
//! instead, because `tokens = burst - rate * (full_at - now)`. Taking a token moves `full_at` later by
//! `1 / rate`, and a request is denied if the tokens would fall below 0.
//!
//! The state is the instant at which the bucket is full again, as in virtual scheduling (ITU-T I.371).
//!
//! Time is counted in *ticks* of one microsecond, or longer if the numbers would otherwise be too large. A
//! token is divided into *units*, so that each tick refills a whole number of units and nothing is rounded. For
//! example, `3/s` has 1,000,000 units per token, and refills 3 units per tick. All values stay below 2^53, so
//! that the Lua script on Redis can compute with them exactly.
//!
//! A *packed* state is one 64-bit word, which a store can change by compare-and-swap.
//!
//! A state is *ahead* if it becomes full later than a bucket that is emptied right now would. This happens if
//! another thread read the clock later but wrote first, the clock was set back, or the quota has changed.

use std::{num::NonZeroU64, time::Duration};

use crate::{Decision, Quota, QuotaError, State, rule::MAX_TIME};

mod word;

pub(crate) use word::{WordBucket, WordRequest};

/// The largest integer up to which Lua numbers (IEEE 754 double precision) are exact.
const MAX_EXACT: u64 = 1 << 53;

/// The longest time to fill a bucket, in microseconds: 146,000 years, so that no instant overflows.
const MAX_FILL_MICROS: u64 = 1 << 62;

/// A quota in units and ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) burst: u64,
    units_per_token: NonZeroU64,
    units_per_tick: NonZeroU64,
    /// `2^64 / units_per_tick`, rounded up. See `ticks_to_fill`.
    tick_reciprocal: u64,
    /// Units in a full bucket: `burst * units_per_token`.
    capacity: u64,
    /// Ticks until an empty bucket is full.
    fill_ticks: u64,
    /// Microseconds until an empty bucket is full.
    fill_micros: u64,
    tick_micros: NonZeroU64,
    /// Ticks in the quota's period. If the clock jumps back by more than this, it was set back. Smaller jumps
    /// come from concurrent threads.
    period_ticks: u64,
}

/// The state of one key's token bucket, stored as the time at which it will be full again. The default is a
/// full bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketState {
    /// The time at which the bucket is full again, in microseconds on the store's clock, rounded up to a whole
    /// tick. A tick is one microsecond, or longer if the quota's numbers would otherwise be too large.
    pub whole_at: u64,
    /// The amount by which the bucket would overflow if it refilled until `whole_at`, because that time is
    /// rounded up.
    ///
    /// The bucket divides each token into smaller units, and this value counts those units. It is always less
    /// than the refill of one [tick](Self::whole_at).
    pub spare: u64,
}

impl State for BucketState {
    #[inline]
    fn expires_at(&self) -> u64 {
        self.whole_at
    }

    #[inline]
    fn pack(&self) -> Option<u64> {
        let fits = self.whole_at < PACKED_TIME_END && self.spare < 1 << SPARE_BITS;
        fits.then_some(self.whole_at << SPARE_BITS | self.spare)
    }

    #[inline]
    fn unpack(word: u64) -> Self {
        Self {
            whole_at: word >> SPARE_BITS,
            spare: word & ((1 << SPARE_BITS) - 1),
        }
    }
}

/// A packed state has `spare` in this many low bits, and `whole_at` above them. This is enough for all rates
/// that reduce to at most 2,048 tokens per tick, and leaves enough bits for microseconds from the Unix epoch to
/// the year 2077.
const SPARE_BITS: u32 = 11;
/// The exclusive upper bound on the time in a packed state, in microseconds. It keeps the top four bits of a
/// word below `0b0110`, because `LimitState` uses that value and higher ones to tag other kinds of state.
const PACKED_TIME_END: u64 = 3 << 50;
/// The exclusive upper bound on a packed state.
pub(crate) const PACKED_END: u64 = PACKED_TIME_END << SPARE_BITS;

/// The bucket as seen by one request.
pub(crate) struct BucketView<'a> {
    bucket: &'a Bucket,
    /// The time of the request, in microseconds.
    now: u64,
    /// The time of the request, in ticks.
    tick: u64,
    /// Ticks until the refill resumes. This is greater than 0 if a concurrent call read the clock later but
    /// emptied the bucket first.
    ticks_ahead: u64,
    /// Units missing from a full bucket.
    missing: u64,
}

impl Bucket {
    /// Reduces the rate to lowest terms. If the units of a full bucket do not fit below 2^53, the tick is
    /// made coarser, which changes the rate by at most 1 ppm.
    pub(crate) fn new(quota: &Quota) -> Result<Self, QuotaError> {
        Self::checked_new(quota).ok_or(QuotaError::Uncountable)
    }

    fn checked_new(quota: &Quota) -> Option<Self> {
        let period_micros = u64::try_from(quota.period().as_micros()).ok()?;
        // In lowest terms, the rate is `units_per_tick / exact_units` tokens a microsecond.
        let divisor = gcd(quota.tokens(), period_micros);
        let units_per_tick = NonZeroU64::new(quota.tokens() / divisor)?;

        // `exact_units` is the number of units in a token if a tick is one microsecond. `max_units` is the most
        // that a token may have, so that a full bucket plus one tick's refill stays within `MAX_EXACT`.
        let exact_units = period_micros / divisor;
        let max_units = MAX_EXACT.saturating_sub(units_per_tick.get()) / quota.burst();

        // A tick that is n times as long divides the units of a token by n. Choose one that is long enough.
        let mut tick_micros = exact_units.div_ceil(max_units.max(1));
        if div_round(exact_units, tick_micros) > max_units {
            tick_micros += 1;
        }
        let units_per_token = div_round(exact_units, tick_micros);

        let rounding_error = u128::from((units_per_token * tick_micros).abs_diff(exact_units));
        let is_within_1_ppm = rounding_error * 1_000_000 <= u128::from(exact_units);
        if units_per_token > max_units || !is_within_1_ppm {
            return None;
        }

        let capacity = quota.burst().checked_mul(units_per_token)?;
        let fill_ticks = capacity.div_ceil(units_per_tick.get());
        let fill_micros = fill_ticks.checked_mul(tick_micros)?;
        if fill_micros > MAX_FILL_MICROS {
            return None;
        }

        Some(Self {
            burst: quota.burst(),
            units_per_token: NonZeroU64::new(units_per_token)?,
            units_per_tick,
            tick_reciprocal: (u64::MAX / units_per_tick).wrapping_add(1),
            capacity,
            fill_ticks,
            fill_micros,
            tick_micros: NonZeroU64::new(tick_micros)?,
            period_ticks: (period_micros / tick_micros).max(1),
        })
    }

    /// The fast path of [`view`](Self::view). Returns `None` if a tick is longer than a microsecond, or if the state is
    /// ahead.
    #[inline(always)]
    pub(crate) fn usual_view(&self, state: BucketState, now: u64) -> Option<BucketView<'_>> {
        let ticks_until_full = state.whole_at.saturating_sub(now);
        if self.tick_micros.get() != 1 || ticks_until_full > self.fill_micros {
            return None;
        }

        Some(BucketView {
            bucket: self,
            now,
            tick: now,
            ticks_ahead: 0,
            missing: self.missing(state, ticks_until_full),
        })
    }

    /// The numbers that the Lua script needs: burst, units per token and per tick, the tick, and the ticks of
    /// the period.
    #[cfg(feature = "redis")]
    pub(crate) const fn numbers(&self) -> [u64; 5] {
        [
            self.burst,
            self.units_per_token.get(),
            self.units_per_tick.get(),
            self.tick_micros.get(),
            self.period_ticks,
        ]
    }

    /// Whether a packed state is further ahead than an empty bucket at `now`. Written like `usual_view`, so
    /// that the compiler reuses the comparison.
    #[inline(always)]
    pub(crate) const fn is_ahead(&self, word: u64, now: u64) -> bool {
        (word >> SPARE_BITS).saturating_sub(now) > self.fill_micros
    }

    /// Reads the bucket at `now`, in microseconds, and corrects a state from before the clock was set back.
    #[inline]
    pub(crate) fn view(&self, state: &mut BucketState, now: u64) -> BucketView<'_> {
        let now = now.min(MAX_TIME);
        let tick = self.micros_to_ticks(now);
        // Here and in the helpers below, the test for 1 saves a division in the usual case.
        let full_tick = if self.tick_micros.get() == 1 {
            state.whole_at
        } else {
            state.whole_at.div_ceil(self.tick_micros.get())
        };

        let ticks_until_full = full_tick.saturating_sub(tick);
        let (missing, ticks_ahead) = if ticks_until_full <= self.fill_ticks {
            (self.missing(*state, ticks_until_full), 0)
        } else {
            self.missing_when_ahead(state, tick, ticks_until_full)
        };

        BucketView {
            bucket: self,
            now,
            tick,
            ticks_ahead,
            missing,
        }
    }

    /// Returns the missing units of a bucket that is not ahead. For such a bucket, the product stays below 2^53.
    #[inline(always)]
    fn missing(&self, state: BucketState, ticks_until_full: u64) -> u64 {
        let units_per_tick = self.units_per_tick.get();
        if units_per_tick == 1 {
            return ticks_until_full;
        }

        // A state that was written under another quota may have a `spare` of a whole tick or more. Ignore it.
        let spare = if state.spare < units_per_tick {
            state.spare
        } else {
            0
        };
        (ticks_until_full * units_per_tick)
            .saturating_sub(spare)
            .min(self.capacity)
    }

    /// Returns the missing units of a bucket that is ahead, and the ticks until the refill resumes. It corrects `state`
    /// if the clock was set back.
    #[cold]
    fn missing_when_ahead(&self, state: &mut BucketState, tick: u64, ticks_until_full: u64) -> (u64, u64) {
        // The bucket appears to have been emptied in the future. If it is only slightly ahead, a concurrent
        // thread read the clock later but wrote first, so the refill pauses until that time. If it is further
        // ahead, the clock was set back or the quota has changed, so treat the bucket as empty now.
        let ticks_ahead = ticks_until_full - self.fill_ticks;
        if ticks_ahead <= self.period_ticks {
            return (self.capacity, ticks_ahead);
        }

        *state = self.state_at(tick, self.capacity);
        (self.capacity, 0)
    }

    /// The state of a bucket that is `missing` units short of full at `tick`.
    #[inline]
    fn state_at(&self, tick: u64, missing: u64) -> BucketState {
        let fill = self.ticks_to_fill(missing);
        BucketState {
            whole_at: (tick + fill) * self.tick_micros.get(),
            spare: fill * self.units_per_tick.get() - missing,
        }
    }

    /// The number of ticks that it takes to refill `units`.
    #[inline]
    fn ticks_to_fill(&self, units: u64) -> u64 {
        match self.units_per_tick.get() {
            1 => units,
            // A division would take a quarter of a decision. The product is exact if the dividend times the divisor
            // is at most 2^64.
            divisor @ ..=2_048 => {
                let dividend = u128::from(units + (divisor - 1));
                ((dividend * u128::from(self.tick_reciprocal)) >> 64) as u64
            }
            divisor => units.div_ceil(divisor),
        }
    }

    #[inline]
    fn micros_to_ticks(&self, micros: u64) -> u64 {
        if self.tick_micros.get() == 1 {
            micros
        } else {
            micros / self.tick_micros
        }
    }

    /// Converts `tokens` to units, capped at the bucket's capacity.
    #[inline]
    fn tokens_to_units(&self, tokens: u64) -> u64 {
        tokens.min(self.burst) * self.units_per_token.get()
    }
}

impl BucketView<'_> {
    /// Takes `cost` tokens from `state` if they are available. `cost` must not exceed the burst.
    #[inline(always)]
    pub(crate) fn decide(mut self, state: &mut BucketState, cost: u64) -> Decision {
        if !self.fits(cost) {
            let retry_after = self.until_fits(cost);
            return Decision::Denied { retry_after };
        }

        self.missing += self.bucket.tokens_to_units(cost);
        *state = self.bucket.state_at(self.tick, self.missing);
        Decision::allowed(self.tokens(), self.until_full())
    }

    /// Whether `cost` tokens are available. `cost` must not exceed the burst.
    #[inline]
    fn fits(&self, cost: u64) -> bool {
        self.ticks_ahead == 0 && self.missing + self.bucket.tokens_to_units(cost) <= self.bucket.capacity
    }

    /// The number of whole tokens available.
    #[inline]
    pub(crate) fn tokens(&self) -> u64 {
        self.bucket.capacity.saturating_sub(self.missing) / self.bucket.units_per_token
    }

    /// The time until `cost` tokens are available. `cost` must not exceed the burst.
    #[inline]
    fn until_fits(&self, cost: u64) -> Duration {
        let max_missing = self.bucket.capacity - self.bucket.tokens_to_units(cost);
        self.until_missing_at_most(max_missing)
    }

    /// The time until the bucket is full.
    #[inline]
    pub(crate) fn until_full(&self) -> Duration {
        self.until_missing_at_most(0)
    }

    /// Refunds `cost` tokens, as far as the bucket has room for them, and returns the new state.
    ///
    /// What has refilled since they were taken does not matter. Otherwise each of several open reservations would lose
    /// the same refill.
    pub(crate) fn refund(&mut self, cost: u64) -> BucketState {
        self.missing = self.missing.saturating_sub(self.bucket.tokens_to_units(cost));
        self.bucket.state_at(self.tick + self.ticks_ahead, self.missing)
    }

    /// The time until at most `units` are missing.
    #[inline]
    fn until_missing_at_most(&self, units: u64) -> Duration {
        let excess = self.missing.saturating_sub(units);
        if excess == 0 && self.ticks_ahead == 0 {
            return Duration::ZERO;
        }
        let tick = self.tick + self.ticks_ahead + self.bucket.ticks_to_fill(excess);
        Duration::from_micros((tick * self.bucket.tick_micros.get()).saturating_sub(self.now))
    }
}

/// Divides, and rounds to the nearest whole number.
const fn div_round(dividend: u64, divisor: u64) -> u64 {
    (dividend + divisor / 2) / divisor
}

/// The greatest common divisor.
const fn gcd(mut a: u64, mut b: u64) -> u64 {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

#[test]
fn the_reciprocal_divides_exactly_up_to_the_largest_bucket() {
    for divisor in (1..100).chain(2_000..2_100) {
        // The period is a prime, so the tokens are the units per tick.
        let quota = Quota::new(divisor, Duration::from_micros(1_000_003)).unwrap();
        let bucket = Bucket::new(&quota).unwrap();
        assert_eq!(bucket.units_per_tick.get(), divisor);

        let largest = MAX_EXACT - divisor;
        for units in (0..=2 * divisor).chain(largest - 2 * divisor..=largest) {
            assert_eq!(
                bucket.ticks_to_fill(units),
                units.div_ceil(divisor),
                "{units} / {divisor}"
            );
        }
    }
}
