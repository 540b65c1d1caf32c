//! The arithmetic shared by token bucket, GCRA and leaky bucket, which are three descriptions of one rule.
//!
//! The state is the instant at which the bucket is full again, as in virtual scheduling (ITU-T I.371). It
//! takes two numbers, and a denial only reads them.
//!
//! A token is divided into `scale` units, so that a whole number of units flows in every tick: nothing is
//! rounded, and no remainder is lost between calls. All values stay below 2^53, the range in which a Lua
//! script counts exactly.
//!
//! A tick is the step in which time is counted: one microsecond, or more if the numbers would be too large.
//! For example, `3/s` has a tick of 1 microsecond, a `scale` of 1,000,000, and an `inflow` of 3 units per
//! tick.
//!
//! A state is "packed" if it is stored in one 64-bit word, which a store can change by compare-and-swap.
//! There are two such forms:
//!
//! - The keyed store packs a `BucketState` as `whole_at << SPARE_BITS | spare`.
//! - The limiter without keys uses a `WordBucket`, whose word is the instant in units: `tick * inflow`.
//!
//! A state is "ahead" if it is full later than a bucket that is emptied now would be. That happens if a
//! thread with a later reading of the clock came first, the clock was set back, or the quota has changed.

use std::{num::NonZeroU64, time::Duration};

use crate::{Decision, Quota, QuotaError, State, rule::MAX_TIME};

/// Whole numbers up to here are exact in a Lua number (IEEE 754 double precision).
const EXACT: u64 = 1 << 53;

/// The longest time to fill a bucket, in microseconds: 146,000 years, so that no instant overflows.
const MAX_FILL_MICROS: u64 = 1 << 62;

/// A quota in units and ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) burst: u64,
    /// Units in one token.
    scale: NonZeroU64,
    /// Units that flow in per tick.
    inflow: NonZeroU64,
    /// Units in a full bucket: `burst * scale`.
    capacity: u64,
    /// Ticks until an empty bucket is full.
    fill_ticks: u64,
    /// Microseconds until an empty bucket is full.
    fill_micros: u64,
    /// Microseconds in one tick.
    tick: NonZeroU64,
    /// Exactly one unit flows in per microsecond.
    is_simple: bool,
    /// Ticks in the period of the quota. If a reading of the clock is further back than this, the clock was
    /// set back; a smaller difference comes from concurrent threads.
    period: u64,
}

/// When the bucket of a key is full again. The default is a full bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketState {
    /// The first tick at which the bucket is full, in microseconds on the clock of the store.
    pub whole_at: u64,
    /// The units that overflow in the last tick before `whole_at`, because that tick brings more than the
    /// bucket lacks. It is less than the inflow of one tick.
    pub spare: u64,
}

impl State for BucketState {
    #[inline]
    fn fresh_at(&self) -> u64 {
        self.whole_at
    }

    #[inline]
    fn pack(&self) -> Option<u64> {
        let fits = self.whole_at < LAST_PACKED && self.spare < 1 << SPARE_BITS;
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

/// Number of bits for `spare` in a packed state. They suffice for all rates that reduce to at most 2,048
/// tokens per tick, and leave enough bits for microseconds from the Unix epoch to the year 2077.
const SPARE_BITS: u32 = 11;
/// The times of packed states are below this, in microseconds. It keeps the top four bits of a word below
/// `0b0110`, from where on `LimitState` uses them to mark other kinds of state.
const LAST_PACKED: u64 = 3 << 50;
/// Packed states are below this.
pub(crate) const PACKED_END: u64 = LAST_PACKED << SPARE_BITS;

/// The bucket as seen by one request.
pub(crate) struct BucketView<'a> {
    bucket: &'a Bucket,
    /// The time of the request, in microseconds.
    now: u64,
    /// The same time in ticks.
    tick: u64,
    /// Ticks until tokens flow in again. Greater than 0 if a concurrent call with a later reading of the
    /// clock emptied the bucket first.
    ahead: u64,
    /// Units missing from a full bucket.
    missing: u64,
}

impl Bucket {
    /// Reduces the rate to lowest terms. If the units of a full bucket do not fit below 2^53, the tick is
    /// made coarser, which changes the rate by at most 1 ppm.
    pub(crate) fn new(quota: &Quota) -> Result<Self, QuotaError> {
        let micros = u64::try_from(quota.period().as_micros()).map_err(|_| QuotaError::Period)?;
        let divisor = gcd(quota.tokens(), micros);
        let inflow = quota.tokens() / divisor;
        let exact_scale = micros / divisor;

        // The largest scale whose full bucket, and a tick's inflow above it, stay below 2^53.
        let max_scale = EXACT.saturating_sub(inflow) / quota.burst();
        // The scale for a tick of this many microseconds, rounded to the nearest whole number.
        let rounded = |tick: u64| (exact_scale + tick / 2) / tick;

        let mut tick = exact_scale.div_ceil(max_scale.max(1));
        if rounded(tick) > max_scale {
            tick += 1;
        }

        let scale = rounded(tick);
        // How far the rounded scale is from the exact one; at most 1 ppm is accepted below.
        let deviation = u128::from((scale * tick).abs_diff(exact_scale));
        let capacity = quota.burst().checked_mul(scale).filter(|_| scale <= max_scale);

        let parts = (
            NonZeroU64::new(scale),
            NonZeroU64::new(inflow),
            NonZeroU64::new(tick),
            capacity,
        );

        let (Some(scale), Some(inflow), Some(tick), Some(capacity)) = parts else {
            return Err(QuotaError::Uncountable);
        };

        let fill = capacity.div_ceil(inflow.get());
        let fill_micros = fill
            .checked_mul(tick.get())
            .filter(|fill_micros| *fill_micros <= MAX_FILL_MICROS);

        let is_accurate = deviation * 1_000_000 <= u128::from(exact_scale);
        let Some(fill_micros) = fill_micros.filter(|_| is_accurate) else {
            return Err(QuotaError::Uncountable);
        };

        let period = (micros / tick).max(1);
        let is_simple = inflow.get() == 1 && tick.get() == 1;

        Ok(Self {
            burst: quota.burst(),
            scale,
            inflow,
            capacity,
            fill_ticks: fill,
            fill_micros,
            tick,
            is_simple,
            period,
        })
    }

    /// Takes `cost` tokens, at most the burst, if exactly one unit flows in per microsecond, as at most
    /// rates. Returns `None` for other rates, and for a state that is ahead; these need `view`.
    #[inline(always)]
    pub(crate) fn take_fast(&self, state: &mut BucketState, now: u64, cost: u64) -> Option<Decision> {
        // Microseconds equal units, because one unit flows in per microsecond.
        let capacity = self.fill_micros;
        let missing = state.whole_at.saturating_sub(now);
        if !self.is_simple || missing > capacity {
            return None;
        }

        let missing = missing + cost * self.scale.get();
        if missing > capacity {
            return Some(Decision::Denied {
                retry_after: Duration::from_micros(missing - capacity),
            });
        }

        *state = BucketState {
            whole_at: now + missing,
            spare: 0,
        };
        Some(Decision::allowed(
            (capacity - missing) / self.scale,
            Duration::from_micros(missing),
        ))
    }

    /// `take_fast` for one token on a packed state. It avoids the divisions that a full decision needs.
    /// Returns the new word, and whether the token was taken. `None` means that the slow path must decide.
    #[inline(always)]
    pub(crate) fn allow_fast(&self, word: u64, now: u64) -> Option<(u64, bool)> {
        let capacity = self.fill_micros;
        let missing = (word >> SPARE_BITS).saturating_sub(now);
        if !self.is_simple || missing > capacity {
            return None;
        }

        let missing = missing + self.scale.get();
        if missing > capacity {
            return Some((word, false));
        }

        let next = BucketState {
            whole_at: now + missing,
            spare: 0,
        };
        Some((next.pack()?, true))
    }

    /// The numbers that the Lua script needs: burst, units per token and per tick, the tick, and the ticks of
    /// the period.
    #[cfg(feature = "redis")]
    pub(crate) const fn numbers(&self) -> [u64; 5] {
        [
            self.burst,
            self.scale.get(),
            self.inflow.get(),
            self.tick.get(),
            self.period,
        ]
    }

    /// Whether a packed state is further ahead than an empty bucket at `now`. Written like `allow_fast`, so
    /// that the compiler reuses the comparison.
    #[inline(always)]
    pub(crate) const fn is_ahead(&self, word: u64, now: u64) -> bool {
        (word >> SPARE_BITS).saturating_sub(now) > self.fill_micros
    }

    /// Reads the bucket at `now`, in microseconds, and corrects a state from before the clock was set back.
    #[inline]
    pub(crate) fn view(&self, state: &mut BucketState, now: u64) -> BucketView<'_> {
        let now = now.min(MAX_TIME);
        let tick = self.ticks(now);
        let full_tick = if self.tick.get() == 1 {
            state.whole_at
        } else {
            state.whole_at.div_ceil(self.tick.get())
        };

        let ticks = full_tick.saturating_sub(tick);
        let (missing, ahead) = if ticks == 0 {
            (0, 0)
        } else {
            self.missing(state, tick, ticks)
        };

        BucketView {
            bucket: self,
            now,
            tick,
            ahead,
            missing,
        }
    }

    /// Returns the missing units of a bucket that is full `ticks` after the current `tick`, and the ticks
    /// until tokens flow in again.
    #[inline]
    fn missing(&self, state: &mut BucketState, tick: u64, ticks: u64) -> (u64, u64) {
        // A state that was written under another quota may have a `spare` of a whole tick or more. Ignore it.
        let spare = if state.spare < self.inflow.get() {
            state.spare
        } else {
            0
        };

        // Compare before multiplying, so that the products stay below 2^53.
        if ticks <= self.fill_ticks {
            return ((ticks * self.inflow.get() - spare).min(self.capacity), 0);
        }
        self.missing_when_ahead(state, tick, ticks)
    }

    /// Implements `missing` for a state that is ahead. It corrects `state` if the clock was set back.
    #[cold]
    fn missing_when_ahead(&self, state: &mut BucketState, tick: u64, ticks: u64) -> (u64, u64) {
        // The bucket was emptied in the future. If it is only slightly ahead, a concurrent thread read the
        // clock later but came first: nothing flows in until then. If it is further ahead, the clock was set
        // back or the quota has changed: the bucket is empty now.
        if ticks - self.fill_ticks <= self.period {
            return (self.capacity, ticks - self.fill_ticks);
        }

        *state = self.state(tick, self.capacity);
        (self.capacity, 0)
    }

    /// The state of a bucket that misses `missing` units at `tick`.
    #[inline]
    fn state(&self, tick: u64, missing: u64) -> BucketState {
        let fill = self.ticks_to_fill(missing);
        BucketState {
            whole_at: (tick + fill) * self.tick.get(),
            spare: fill * self.inflow.get() - missing,
        }
    }

    /// The ticks in which `units` flow in.
    #[inline]
    fn ticks_to_fill(&self, units: u64) -> u64 {
        if self.inflow.get() == 1 {
            units
        } else {
            units.div_ceil(self.inflow.get())
        }
    }

    #[inline]
    fn ticks(&self, micros: u64) -> u64 {
        if self.tick.get() == 1 {
            micros
        } else {
            micros / self.tick
        }
    }

    /// The units of `tokens`, at most those of a full bucket.
    #[inline]
    fn units(&self, tokens: u64) -> u64 {
        tokens.min(self.burst) * self.scale.get()
    }
}

impl BucketView<'_> {
    /// Whether `cost` tokens, at most the burst, are available.
    #[inline]
    pub(crate) fn fits(&self, cost: u64) -> bool {
        self.ahead == 0 && self.missing + self.bucket.units(cost) <= self.bucket.capacity
    }

    /// The number of whole tokens available.
    #[inline]
    pub(crate) fn tokens(&self) -> u64 {
        self.bucket.capacity.saturating_sub(self.missing) / self.bucket.scale
    }

    /// The time until `cost` tokens, at most the burst, are available.
    #[inline]
    pub(crate) fn until_fits(&self, cost: u64) -> Duration {
        let allowed = self.bucket.capacity - self.bucket.units(cost);
        self.until_missing_at_most(allowed)
    }

    /// The time until the bucket is full.
    #[inline]
    pub(crate) fn until_full(&self) -> Duration {
        self.until_missing_at_most(0)
    }

    /// Takes `cost` tokens, which must be available, and returns the new state.
    #[inline]
    pub(crate) fn take(&mut self, cost: u64) -> BucketState {
        self.missing += self.bucket.units(cost);
        self.bucket.state(self.tick, self.missing)
    }

    /// Gives back `cost` tokens that were taken at `taken_at`, except those that have flowed in since, and
    /// returns the new state.
    pub(crate) fn refund(&mut self, cost: u64, taken_at: u64) -> BucketState {
        let bucket = self.bucket;
        let ticks = self.tick.saturating_sub(bucket.ticks(taken_at));
        let flowed = if ticks < bucket.fill_ticks {
            ticks * bucket.inflow.get()
        } else {
            bucket.capacity
        };

        self.missing = self
            .missing
            .saturating_sub(bucket.units(cost).saturating_sub(flowed));
        bucket.state(self.tick + self.ahead, self.missing)
    }

    /// The time until at most `units` are missing.
    #[inline]
    fn until_missing_at_most(&self, units: u64) -> Duration {
        let excess = self.missing.saturating_sub(units);
        if excess == 0 && self.ahead == 0 {
            return Duration::ZERO;
        }
        let tick = self.tick + self.ahead + self.bucket.ticks_to_fill(excess);
        Duration::from_micros((tick * self.bucket.tick.get()).saturating_sub(self.now))
    }
}

/// A bucket whose state is one word: the instant at which it is full. That instant is counted in units since
/// the start of the clock, `tick * inflow`, so taking tokens only adds their units.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WordBucket {
    bucket: Bucket,
    /// The units of a full bucket and of one period. A word that exceeds the current time by more is from
    /// before the clock was set back.
    max_word: u64,
}

/// A request on a [`WordBucket`], with everything that can be computed before the word is read.
pub(crate) struct WordRequest<'a> {
    bucket: &'a Bucket,
    now: u64,
    tick: u64,
    /// The time of the request in units of inflow.
    units: u64,
    /// The cost in units.
    cost: u64,
    /// The latest instant at which the bucket may be full afterwards.
    latest: u64,
    /// A word beyond this is from before the clock was set back.
    max_word: u64,
}

impl WordBucket {
    /// The highest inflow per tick that leaves enough bits for a clock that counts from the Unix epoch, until
    /// the year 2112.
    const MAX_INFLOW: u64 = 1 << 11;
    /// Later ticks are treated as this one.
    const LAST_TICK: u64 = 1 << 52;

    /// Returns `None` if the inflow is too high for one word.
    pub(crate) fn new(bucket: Bucket) -> Option<Self> {
        let inflow = bucket.inflow.get();
        (inflow <= Self::MAX_INFLOW).then(|| Self {
            bucket,
            max_word: bucket.capacity + bucket.period * inflow,
        })
    }

    /// Prepares to take `cost` tokens at `now`.
    ///
    /// # Errors
    ///
    /// The decision, if the cost exceeds the burst.
    #[inline]
    pub(crate) fn request(&self, now: u64, cost: u32) -> Result<WordRequest<'_>, Decision> {
        let bucket = &self.bucket;
        let cost = u64::from(cost);
        if cost > bucket.burst {
            return Err(Decision::NeverFits { burst: bucket.burst });
        }

        // Time stops after centuries on the clock, so that nothing below overflows.
        let tick = bucket.ticks(now).min(Self::LAST_TICK);
        let units = if bucket.inflow.get() == 1 {
            tick
        } else {
            tick * bucket.inflow.get()
        };

        let cost = cost * bucket.scale.get();
        let latest = units + bucket.capacity;

        Ok(WordRequest {
            bucket,
            now,
            tick,
            units,
            cost,
            latest,
            max_word: units + self.max_word,
        })
    }
}

impl WordRequest<'_> {
    /// The word after taking the cost, if it was available.
    #[inline]
    pub(crate) fn take(&self, word: u64) -> Option<u64> {
        let next = word.max(self.units) + self.cost;
        (next <= self.latest).then_some(next)
    }

    /// Whether the bucket is further ahead than one that was emptied by a request at this time.
    #[inline]
    pub(crate) const fn is_ahead(&self, word: u64) -> bool {
        word > self.latest
    }

    /// The word of an empty bucket, if this one is from before the clock was set back. As in
    /// `Bucket::missing`, a small difference comes from a concurrent thread.
    #[inline]
    pub(crate) fn repair(&self, word: u64) -> Option<u64> {
        (word > self.max_word).then_some(self.latest)
    }

    /// The decision for a request that left or found the bucket with `word`.
    #[inline]
    pub(crate) fn decision(&self, word: u64, taken: bool) -> Decision {
        let missing = word.saturating_sub(self.units);
        let view = BucketView {
            bucket: self.bucket,
            now: self.now,
            tick: self.tick,
            ahead: 0,
            missing,
        };

        if taken {
            Decision::allowed(view.tokens(), view.until_full())
        } else {
            let allowed = self.bucket.capacity - self.cost;
            Decision::Denied {
                retry_after: view.until_missing_at_most(allowed),
            }
        }
    }
}

/// The greatest common divisor.
const fn gcd(mut a: u64, mut b: u64) -> u64 {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}
