//! The sliding window log: stores the time and cost of every request in a trailing window.
//!
//! Each request drops the entries that are older than one period, and is allowed if the rest leave room for
//! it. See `examples/textbook_sliding_window.rs` for the textbook form.
//!
//! This is the only algorithm that is exact for trailing windows, and the only one whose state grows with the
//! quota. It stores 8 bytes for each distinct microsecond in which tokens were taken, and at most `tokens` such
//! entries per key.

use std::{collections::VecDeque, time::Duration};

use crate::{Decision, Quota, QuotaError, Rule, State, rule::MAX_TIME};

/// A [`Quota`] enforced by a sliding window log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlidingWindowLog {
    tokens: u64,
    /// The length of the window, in microseconds.
    period: u64,
}

/// The state of one key under a sliding window log: when it took tokens within the last period, and how many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Oldest first.
    entries: VecDeque<Entry>,
    /// The sum of the tokens.
    taken: u64,
    /// When the last entry leaves the window, in microseconds.
    expires_at: u64,
}

impl LogState {
    /// The sum of the tokens of all entries.
    pub(crate) const fn taken(&self) -> u64 {
        self.taken
    }
}

/// A timestamp and the number of tokens taken then, packed as `at << 9 | (cost - 1)`. Using one word instead of
/// two halves the memory use and the cache misses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry(u64);

impl Entry {
    const COST_BITS: u32 = 9;
    /// The maximum number of tokens in one entry. Larger costs take several entries.
    const MAX_COST: u32 = 1 << Self::COST_BITS;

    /// `cost` is from 1 to `MAX_COST`. `at` is at most `MAX_TIME`, which has 55 bits and so leaves nine for
    /// the cost.
    const fn new(at: u64, cost: u32) -> Self {
        Self(at << Self::COST_BITS | (cost - 1) as u64)
    }

    const fn at(self) -> u64 {
        self.0 >> Self::COST_BITS
    }

    const fn cost(self) -> u32 {
        (self.0 & (Self::MAX_COST as u64 - 1)) as u32 + 1
    }
}

impl SlidingWindowLog {
    /// Creates the rule that enforces `quota`.
    ///
    /// # Errors
    ///
    /// [`QuotaError::BurstInWindow`] if the burst differs from the number of tokens per period.
    pub fn new(quota: &Quota) -> Result<Self, QuotaError> {
        let (tokens, period) = quota.window()?;
        Ok(Self { tokens, period })
    }

    /// The arguments of the Lua script that implements this rule on Redis.
    #[cfg(feature = "redis")]
    pub(crate) const fn numbers(&self) -> [u64; 2] {
        [self.tokens, self.period]
    }

    /// Whether the window that ends at `now` still covers an entry of time `at`.
    fn covers(&self, at: u64, now: u64) -> bool {
        at + self.period > now
    }

    fn remove_expired(&self, state: &mut LogState, now: u64) {
        while let Some(entry) = state.entries.pop_front_if(|entry| !self.covers(entry.at(), now)) {
            state.taken -= u64::from(entry.cost());
        }
    }

    /// Whether the last entry is more than a period ahead of `now`, which means that the clock was set
    /// back.
    fn is_set_back(&self, state: &LogState, now: u64) -> bool {
        state
            .entries
            .back()
            .is_some_and(|entry| entry.at() > now + self.period)
    }

    /// If the clock was set back, moves the entries that lie in the future to `now`.
    fn move_back(&self, state: &mut LogState, now: u64) {
        if self.is_set_back(state, now) {
            for entry in &mut state.entries {
                *entry = Entry::new(entry.at().min(now), entry.cost());
            }
            state.expires_at = now + self.period;
        }
    }

    /// The tokens in the window that ends at `now`.
    fn tokens_in_window(&self, state: &LogState, now: u64) -> u64 {
        let expired = state
            .entries
            .iter()
            .take_while(|entry| !self.covers(entry.at(), now));
        let expired_tokens: u64 = expired.map(|entry| u64::from(entry.cost())).sum();
        state.taken - expired_tokens
    }

    /// A denial that lasts until enough of the `in_window` tokens have left the window for `cost` to fit.
    fn deny(&self, state: &LogState, in_window: u64, now: u64, cost: u64) -> Decision {
        // Starting from the oldest, find the entry whose expiry frees enough tokens.
        let mut excess = (in_window + cost).saturating_sub(self.tokens);
        let mut fits_at = now;
        for entry in state.entries.iter().filter(|entry| self.covers(entry.at(), now)) {
            if excess == 0 {
                break;
            }
            fits_at = entry.at() + self.period;
            excess = excess.saturating_sub(u64::from(entry.cost()));
        }

        Decision::Denied {
            retry_after: Duration::from_micros(fits_at - now),
        }
    }
}

#[cfg(any(test, fuzzing, feature = "postgres", feature = "scylla"))]
impl LogState {
    /// A log with these entries, oldest first. `None` if they are not valid.
    pub(crate) fn from_entries(expires_at: u64, entries: Vec<(u64, u32)>) -> Option<Self> {
        let is_in_order = entries.is_sorted_by_key(|(at, _)| *at);
        let is_in_range = entries
            .iter()
            .all(|(at, cost)| *at <= MAX_TIME && (1..=Entry::MAX_COST).contains(cost));

        if !is_in_order || !is_in_range {
            return None;
        }

        let taken = entries.iter().map(|(_, cost)| u64::from(*cost)).sum();
        let entries = entries
            .into_iter()
            .map(|(at, cost)| Entry::new(at, cost))
            .collect();

        Some(Self {
            entries,
            taken,
            expires_at,
        })
    }
}

impl LogState {
    /// Returns the log entries, oldest first. Each entry is a time, in microseconds on the store's clock, and
    /// the number of tokens taken at that time.
    pub fn entries(&self) -> impl Iterator<Item = (u64, u32)> {
        self.entries.iter().map(|entry| (entry.at(), entry.cost()))
    }

    /// The timestamp for an entry that is added at `now`. If a concurrent thread read the clock later but wrote
    /// first, this reuses its timestamp, so that the log stays in order.
    #[inline]
    fn next_entry_time(&self, now: u64) -> u64 {
        self.entries.back().map_or(now, |last| now.max(last.at()))
    }

    /// Adds tokens to the last entry if it has the same time and is not full, and new entries for the rest.
    fn push(&mut self, at: u64, mut cost: u32) {
        if let Some(last) = self.entries.back_mut()
            && last.at() == at
        {
            let merged = cost.min(Entry::MAX_COST - last.cost());
            *last = Entry::new(at, last.cost() + merged);
            cost -= merged;
        }

        while cost > 0 {
            let part = cost.min(Entry::MAX_COST);
            self.entries.push_back(Entry::new(at, part));
            cost -= part;
        }
    }
}

impl Rule for SlidingWindowLog {
    type State = LogState;

    fn take(&self, state: &mut LogState, now: u64, cost: u32) -> Decision {
        let now = now.min(MAX_TIME);
        let requested = u64::from(cost);
        if requested > self.tokens {
            return Decision::NeverFits { burst: self.tokens };
        }

        self.move_back(state, now);
        self.remove_expired(state, now);

        if state.taken + requested > self.tokens {
            return self.deny(state, state.taken, now, requested);
        }

        state.taken += requested;
        let at = state.next_entry_time(now);
        state.push(at, cost);
        state.expires_at = at + self.period;
        Decision::allowed(
            self.tokens - state.taken,
            Duration::from_micros(state.expires_at - now),
        )
    }

    fn peek(&self, state: &LogState, now: u64, cost: u32) -> Decision {
        let now = now.min(MAX_TIME);
        let requested = u64::from(cost);
        if requested > self.tokens {
            return Decision::NeverFits { burst: self.tokens };
        }

        if self.is_set_back(state, now) {
            // The state needs a repair, which a peek must not store. So it decides on a copy.
            return self.take(&mut state.clone(), now, cost);
        }

        let in_window = self.tokens_in_window(state, now);
        if in_window + requested > self.tokens {
            return self.deny(state, in_window, now, requested);
        }

        let at = state.next_entry_time(now);
        Decision::allowed(
            self.tokens - in_window - requested,
            Duration::from_micros(at + self.period - now),
        )
    }

    fn available(&self, state: &LogState, now: u64) -> u64 {
        self.tokens
            .saturating_sub(self.tokens_in_window(state, now.min(MAX_TIME)))
    }

    fn refund(&self, state: &mut LogState, now: u64, taken_at: u64, cost: u32) {
        // Tokens outside the window have already expired.
        if !self.covers(taken_at.min(MAX_TIME), now.min(MAX_TIME)) {
            return;
        }

        // The tokens are in the entry of `taken_at`, or in a later one (see `next_entry_time`). `index` need
        // not advance: removing a used-up entry moves the next one there.
        let mut to_refund = cost;
        let index = state.entries.partition_point(|entry| entry.at() < taken_at);
        while to_refund > 0
            && let Some(entry) = state.entries.get_mut(index)
        {
            let refunded = to_refund.min(entry.cost());
            to_refund -= refunded;
            state.taken -= u64::from(refunded);

            if refunded < entry.cost() {
                *entry = Entry::new(entry.at(), entry.cost() - refunded);
            } else {
                state.entries.remove(index);
            }
        }
    }

    fn repair(&self, state: &mut LogState, now: u64) {
        self.move_back(state, now.min(MAX_TIME));
    }
}

impl State for LogState {
    fn expires_at(&self) -> u64 {
        self.expires_at
    }
}
