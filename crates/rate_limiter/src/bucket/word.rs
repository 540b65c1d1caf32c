//! A token bucket whose state is one 64-bit word, for the limiter without keys.
//!
//! Time is counted in *ticks*, usually microseconds. A token is divided into *units*, of which a whole number
//! flows in per tick. So an instant can be given in units, too: those that have flowed in since the start of
//! the clock. The word is the instant, in units, at which the bucket is full again. Taking tokens only adds
//! their units to it.

use super::{Bucket, BucketView};
use crate::Decision;

/// The quota of such a bucket. The caller keeps the word.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WordBucket {
    bucket: Bucket,
    /// How far a word may be ahead of the current time, in units: a full bucket plus one period. A word that
    /// is further ahead is from before the clock was set back.
    max_lead: u64,
}

/// A request on a [`WordBucket`], with everything that can be computed before the word is read.
pub(crate) struct WordRequest<'a> {
    bucket: &'a Bucket,
    /// The time of the request, in microseconds, in ticks and in units.
    now: u64,
    tick: u64,
    now_units: u64,
    cost_units: u64,
    /// The word of a bucket that is empty now.
    empty_word: u64,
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
        let inflow = bucket.units_per_tick.get();
        (inflow <= Self::MAX_INFLOW).then(|| Self {
            bucket,
            max_lead: bucket.capacity + bucket.period_ticks * inflow,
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
        let tick = bucket.micros_to_ticks(now).min(Self::LAST_TICK);
        // The common case of one unit per tick skips the multiplication.
        let now_units = if bucket.units_per_tick.get() == 1 {
            tick
        } else {
            tick * bucket.units_per_tick.get()
        };

        let cost_units = cost * bucket.units_per_token.get();
        let empty_word = now_units + bucket.capacity;

        Ok(WordRequest {
            bucket,
            now,
            tick,
            now_units,
            cost_units,
            empty_word,
            max_word: now_units + self.max_lead,
        })
    }
}

impl WordRequest<'_> {
    /// The word after taking the cost, if it was available.
    #[inline]
    pub(crate) fn take(&self, word: u64) -> Option<u64> {
        // A word in the past stands for a full bucket, which collects no further tokens.
        let next = word.max(self.now_units) + self.cost_units;
        (next <= self.empty_word).then_some(next)
    }

    /// Whether `word` says that the bucket is emptier than empty. Either another thread has read the clock
    /// later but written the word first, or the clock was set back.
    #[inline]
    pub(crate) const fn is_ahead(&self, word: u64) -> bool {
        word > self.empty_word
    }

    /// The word of an empty bucket, if this one is from before the clock was set back. A word that is
    /// ahead by at most a period comes from a concurrent thread instead, and stays.
    #[inline]
    pub(crate) fn repair(&self, word: u64) -> Option<u64> {
        (word > self.max_word).then_some(self.empty_word)
    }

    /// The decision for a request that left or found the bucket with `word`.
    #[inline]
    pub(crate) fn decision(&self, word: u64, is_taken: bool) -> Decision {
        // The units that the bucket lacks to be full.
        let missing = word.saturating_sub(self.now_units);
        let view = BucketView {
            bucket: self.bucket,
            now: self.now,
            tick: self.tick,
            ticks_ahead: 0,
            missing,
        };

        if is_taken {
            Decision::allowed(view.tokens(), view.until_full())
        } else {
            // The request fits once the bucket lacks at most this many units.
            let max_missing = self.bucket.capacity - self.cost_units;
            Decision::Denied {
                retry_after: view.until_missing_at_most(max_missing),
            }
        }
    }
}
