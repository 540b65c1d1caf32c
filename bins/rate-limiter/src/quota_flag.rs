//! The value of `--quota`.

use std::str::FromStr;

use rate_limiter::{Limit, ParseQuotaError, Quota};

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
