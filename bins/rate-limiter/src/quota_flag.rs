//! The value of `--quota`.

use std::str::FromStr;

use rate_limiter::{Algorithm, Limit, ParseQuotaError, Quota, QuotaError};

#[derive(Clone, Debug)]
pub(crate) enum QuotaFlag {
    /// A quota like `60/min`, which any algorithm may enforce.
    Plain(Quota),
    /// A text that settles its algorithms, like `1000/month` or `10/s and 1000/day fixed-window`.
    Limit(String, Limit),
}

impl QuotaFlag {
    pub(crate) fn quotas(&self) -> Vec<Quota> {
        match self {
            Self::Plain(quota) => vec![*quota],
            Self::Limit(_, limit) => limit.parts().map(|part| *part.quota()).collect(),
        }
    }
}

impl FromStr for QuotaFlag {
    type Err = ParseQuotaError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let limit = |_| Ok(Self::Limit(text.trim().to_owned(), text.parse()?));
        text.parse().map(Self::Plain).or_else(limit)
    }
}

/// The algorithm of each part of a limit: `token-bucket + fixed-window`.
pub(crate) fn algorithms_of(limit: &Limit) -> String {
    let names: Vec<&str> = limit.parts().map(|part| part.algorithm().as_str()).collect();
    names.join(" + ")
}

/// The limit that enforces `quota` with `algorithm`. A window has no separate burst, so it gets only the rate, and
/// can be compared with the buckets.
pub(crate) fn limit_with(algorithm: Algorithm, quota: Quota) -> Result<Limit, QuotaError> {
    if algorithm.is_windowed() {
        Limit::new(algorithm, Quota::new(quota.tokens(), quota.period())?)
    } else {
        Limit::new(algorithm, quota)
    }
}

/// Tells the user if [`limit_with`] leaves out the burst for one of the `algorithms`.
pub(crate) fn note_on_windows(quota: Quota, algorithms: &[Algorithm]) -> Option<String> {
    let rate = Quota::new(quota.tokens(), quota.period()).ok()?;
    let has_window = algorithms.iter().any(|algorithm| algorithm.is_windowed());
    (has_window && quota.burst() != quota.tokens())
        .then(|| format!("a window has no separate burst, so it gets {rate} for {quota}"))
}
