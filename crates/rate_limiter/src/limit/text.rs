//! Limits as text, such as `10/s burst 20 and 1000/day fixed-window and 20k/month`.

use std::str::FromStr;

use crate::{Algorithm, Limit, ParseQuotaError, Quota};

/// The names of the period of [`Limit::per_calendar_month`].
const MONTH_NAMES: [&str; 2] = ["calendar month", "month"];

/// Parses one or more [quotas](Quota) joined by `and`, such as `10/s burst 20 and 1000/h`.
///
/// | text | enforced by |
/// |---|---|
/// | `100/min` | a token bucket, which admits a burst of 100 and refills by 100 per minute |
/// | `1000/day fixed-window` | the [`Algorithm`] that you name, here 1,000 per day, resetting at midnight UTC |
/// | `1000/week fixed-window` | windows count from the Unix epoch, so each week begins on Thursday |
/// | `1000/month` | a window for each [calendar month](Limit::per_calendar_month) |
///
/// A quota of several tokens for a day or more, such as `1000/day`, has to name its algorithm or its burst, because a
/// bucket admits twice the quota in a key's first period.
impl FromStr for Limit {
    type Err = ParseQuotaError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text
            .split(" and ")
            .map(parse_part)
            .collect::<Result<Vec<_>, _>>()?;

        match &parts[..] {
            [only] => Ok(only.clone()),
            _ => Ok(Self::all_of(parts)?),
        }
    }
}

fn parse_part(text: &str) -> Result<Limit, ParseQuotaError> {
    let text = text.trim();
    let (quota, algorithm) = split_algorithm(text);

    let Some(amount) = strip_month(quota) else {
        let algorithm = match algorithm {
            Some(algorithm) => algorithm,
            None => default_algorithm(quota)?,
        };
        return Ok(Limit::new(algorithm, quota.parse()?)?);
    };
    if algorithm.is_some_and(|algorithm| algorithm != Algorithm::FixedWindow) {
        return Err(ParseQuotaError::malformed(text));
    }

    // The amount is written as that of any other period. A count before `month` makes this fail.
    let quota: Quota = format!("{amount}31day").parse().map_err(|error| match error {
        ParseQuotaError::Malformed(_) => ParseQuotaError::malformed(text),
        other => other,
    })?;
    Ok(Limit::per_calendar_month(quota.tokens())?)
}

/// The algorithm for a quota that names none. Fails for a long period, where most people expect a window, and a bucket
/// would admit twice their quota.
fn default_algorithm(text: &str) -> Result<Algorithm, ParseQuotaError> {
    let quota: Quota = text.parse()?;

    // Only a bucket has a burst, and one with a single token admits no more than a window.
    let has_burst = text.to_ascii_lowercase().contains("burst");
    if !quota.is_long() || has_burst || quota.tokens() == 1 {
        return Ok(Algorithm::TokenBucket);
    }

    let readings = format!(
        "{quota} needs an algorithm: write '{quota} fixed-window' for a quota that resets with each period, or \
         '{quota} token-bucket' for one that refills steadily, and admits up to twice as many in a period"
    );
    Err(ParseQuotaError::Ambiguous(readings.into()))
}

/// Splits off the name of an algorithm at the end of `text`, whose words may be separated by spaces.
fn split_algorithm(text: &str) -> (&str, Option<Algorithm>) {
    /// As in `sliding window counter`.
    const MAX_WORDS: usize = 3;

    for (at, _) in text.rmatch_indices(' ').take(MAX_WORDS) {
        if let Ok(algorithm) = text[at..].parse() {
            return (text[..at].trim_end().trim_end_matches(','), Some(algorithm));
        }
    }
    (text, None)
}

/// The beginning of `quota`, with its `/` or `per`, if its period is a month.
fn strip_month(quota: &str) -> Option<String> {
    let quota = quota.to_ascii_lowercase();
    let amount = MONTH_NAMES.iter().find_map(|name| quota.strip_suffix(name))?;
    let ends_with_separator = amount.trim_end().ends_with('/') || amount.ends_with(" per ");
    ends_with_separator.then(|| amount.to_owned())
}
