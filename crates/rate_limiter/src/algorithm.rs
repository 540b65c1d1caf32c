//! The names of the algorithms.

use std::{error, fmt, str::FromStr};

use backends::{__private::excerpt, RetryClass};

/// The algorithm that enforces a quota.
///
/// ```
/// use rate_limiter::{Algorithm, Limit, Quota};
///
/// // Never more than five requests in any minute.
/// let limit = Limit::new(Algorithm::SlidingWindowLog, Quota::per_minute(5)?)?;
/// assert_eq!(limit.parts().len(), 1);
/// # Ok::<(), rate_limiter::QuotaError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Algorithm {
    /// A bucket refills with tokens at a steady rate, and each request takes its cost from it.
    ///
    /// **Bound.** As long as the clock does not go backwards, a key gets at most `burst + rate * t` tokens in any
    /// window of length t. For example, it can get `2 * burst` within `burst / rate`. A client that starts with a
    /// full bucket and sends constantly gets at least `burst + rate * t - 1`.
    ///
    /// A refund returns its tokens in full, up to the burst. Within a window, a key can therefore get more than this bound, by
    /// the tokens that are refunded in it. Its rate in the long run stays the same.
    TokenBucket,
    /// The generic cell rate algorithm. It admits exactly the same requests as the token bucket.
    Gcra,
    /// Requests fill a bucket that drains at a steady rate. It admits exactly the same requests as the token bucket.
    LeakyBucket,
    /// A leaky bucket that queues requests, and delays each one so that they go ahead at a steady rate.
    ///
    /// **Bound.** It admits at most `burst + rate * t` tokens in any window of length t. It releases at most `rate * t`
    /// plus one request, as long as callers wait out their delays. Refunds in the window can add to both.
    LeakyBucketQueue,
    /// The quota resets at the start of each period.
    ///
    /// **Bound.** A key gets at most `tokens` in each window. By sending at the end of one window and the start
    /// of the next, it can get `2 * tokens` within one period. A client that sends constantly gets all `tokens`
    /// in every window.
    FixedWindow,
    /// Estimates a sliding window from the counts of the current and the previous fixed window.
    ///
    /// **Bound.** A key gets at most `tokens` in each fixed window. It can get up to `2 * tokens` within one
    /// period if all of the previous window's requests came at its very end. A new key that sends constantly gets
    /// all `tokens` in its first window.
    ///
    /// **Accuracy.** Bursty traffic gets up to 20 % less than the quota, and a quota of one or two tokens admits
    /// only half of its rate.
    SlidingWindowCounter,
    /// Records the time of every allowed request, for an exact sliding window.
    ///
    /// **Bound.** A key gets at most `tokens` in any window of one period, wherever it starts. A new key that
    /// sends constantly gets all of them.
    SlidingWindowLog,
}

impl Algorithm {
    /// All algorithms.
    pub const ALL: [Self; 7] = [
        Self::TokenBucket,
        Self::Gcra,
        Self::LeakyBucket,
        Self::LeakyBucketQueue,
        Self::FixedWindow,
        Self::SlidingWindowCounter,
        Self::SlidingWindowLog,
    ];

    /// Returns the name in kebab case, as used in command-line flags and keys.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TokenBucket => "token-bucket",
            Self::Gcra => "gcra",
            Self::LeakyBucket => "leaky-bucket",
            Self::LeakyBucketQueue => "leaky-bucket-queue",
            Self::FixedWindow => "fixed-window",
            Self::SlidingWindowCounter => "sliding-window-counter",
            Self::SlidingWindowLog => "sliding-window-log",
        }
    }

    /// Returns whether this is a fixed or sliding window algorithm. For these, the burst always equals the
    /// tokens per period.
    #[must_use]
    pub const fn is_windowed(self) -> bool {
        matches!(
            self,
            Self::FixedWindow | Self::SlidingWindowCounter | Self::SlidingWindowLog
        )
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Algorithm {
    type Err = UnknownAlgorithm;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let known = Self::ALL
            .into_iter()
            .find(|algorithm| backends::text::is_name(name, algorithm.as_str()));
        known.ok_or_else(|| UnknownAlgorithm {
            name: excerpt(name).into(),
        })
    }
}

/// The error returned when parsing an unknown algorithm name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownAlgorithm {
    name: Box<str>,
}

impl fmt::Display for UnknownAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = Algorithm::ALL.map(Algorithm::as_str).join(", ");
        write!(f, "unknown algorithm {:?}; expected one of: {known}", self.name)
    }
}

impl error::Error for UnknownAlgorithm {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}
