//! Quotas, and their text form such as `100/s burst 20`.

use std::{error, fmt, num::NonZeroU64, str::FromStr, time::Duration};

use backends::{
    __private::excerpt,
    Error, ErrorKind, RetryClass,
    text::{describe_ambiguity, parse_count, unit_seconds},
};

/// A rate of `tokens` per `period`, with bursts of up to `burst` tokens.
///
/// The burst defaults to `tokens`. You can parse a quota from a string such as `100/s`, `5/30s`, `1/day` or
/// `100/s burst 20`.
///
/// Rates range from one token per 365 days to a billion per second. See [`QuotaError::Uncountable`] for the limits
/// of precision.
///
/// ```
/// use rate_limiter::Quota;
/// use std::time::Duration;
///
/// let quota = Quota::per_second(100)?.with_burst(20)?;
/// assert_eq!(quota, "100/s burst 20".parse()?);
/// assert_eq!(quota.to_string(), "100/s burst 20");
/// assert_eq!(Quota::new(5, Duration::from_secs(30))?, "5/30s".parse()?);
/// assert!(Quota::per_second(0).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quota {
    tokens: NonZeroU64,
    /// Whole microseconds, the resolution of a Redis server's clock, which Lua counts exactly.
    period_micros: NonZeroU64,
    burst: NonZeroU64,
}

/// The highest supported rate: one token per nanosecond.
const MAX_TOKENS_PER_SECOND: u128 = 1_000_000_000;

impl Quota {
    /// Creates a quota of `tokens` per `period`, with a burst of `tokens`.
    ///
    /// # Errors
    ///
    /// Fails if `tokens` is zero, if `period` is not a whole number of microseconds from one microsecond to 365
    /// days, or if the rate exceeds 1,000,000,000 tokens per second.
    pub fn new(tokens: u64, period: Duration) -> Result<Self, QuotaError> {
        const MAX_PERIOD: Duration = Duration::from_hours(365 * 24);

        let tokens = NonZeroU64::new(tokens).ok_or(QuotaError::ZeroTokens)?;
        if !period.subsec_nanos().is_multiple_of(1_000) || period > MAX_PERIOD {
            return Err(QuotaError::Period);
        }

        // The check above keeps the period within 64 bits, so only a zero period gives 0.
        let micros = u64::try_from(period.as_micros()).unwrap_or(0);
        let period_micros = NonZeroU64::new(micros).ok_or(QuotaError::Period)?;

        // Compares the tokens per second with the maximum, without a division.
        if u128::from(tokens.get()) * 1_000_000 > MAX_TOKENS_PER_SECOND * u128::from(micros) {
            return Err(QuotaError::TooFast);
        }

        Ok(Self {
            tokens,
            period_micros,
            burst: tokens,
        })
    }

    /// Creates a quota of `tokens` per second.
    ///
    /// # Errors
    ///
    /// Fails if `tokens` is zero or above 1,000,000,000.
    pub fn per_second(tokens: u64) -> Result<Self, QuotaError> {
        Self::new(tokens, Duration::from_secs(1))
    }

    /// Creates a quota of `tokens` per minute.
    ///
    /// # Errors
    ///
    /// Fails if `tokens` is zero or above 60,000,000,000.
    pub fn per_minute(tokens: u64) -> Result<Self, QuotaError> {
        Self::new(tokens, Duration::from_mins(1))
    }

    /// Sets the burst: the maximum number of tokens that an idle key can take without waiting.
    ///
    /// # Errors
    ///
    /// Fails if `burst` is zero.
    pub fn with_burst(self, burst: u64) -> Result<Self, QuotaError> {
        let burst = NonZeroU64::new(burst).ok_or(QuotaError::ZeroBurst)?;
        Ok(Self { burst, ..self })
    }

    /// Returns the number of tokens per period.
    #[must_use]
    pub const fn tokens(&self) -> u64 {
        self.tokens.get()
    }

    /// Returns the period.
    #[must_use]
    pub const fn period(&self) -> Duration {
        Duration::from_micros(self.period_micros.get())
    }

    /// Returns the burst: the maximum number of tokens that an idle key can take without waiting.
    #[must_use]
    pub const fn burst(&self) -> u64 {
        self.burst.get()
    }

    /// Whether the period is a day or more. Such a quota is usually a contract rather than a pace.
    pub(crate) const fn is_long(&self) -> bool {
        const DAY_MICROS: u64 = 86_400_000_000;
        self.period_micros.get() >= DAY_MICROS
    }

    /// Tokens and microseconds of a window, which has no separate burst.
    pub(crate) fn window(&self) -> Result<(u64, u64), QuotaError> {
        if self.burst == self.tokens {
            Ok((self.tokens.get(), self.period_micros.get()))
        } else {
            Err(QuotaError::BurstInWindow)
        }
    }

    /// Returns the maximum number of tokens that this quota allows within `elapsed`, starting from a full
    /// quota. This is the burst plus the tokens that refill in that time, rounded down.
    #[must_use]
    pub fn max_within(&self, elapsed: Duration) -> u128 {
        let micros = elapsed.as_nanos().div_ceil(1_000);
        let inflow = micros.saturating_mul(u128::from(self.tokens())) / u128::from(self.period_micros.get());
        inflow + u128::from(self.burst())
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.period_micros.get();
        // The longest unit that divides the period. A count of 1 is left out: `100/s`, but `5/30s`.
        let (unit_name, unit_micros) = *UNITS
            .iter()
            .find(|(_, unit)| micros.is_multiple_of(*unit))
            .unwrap_or(&UNITS[UNITS.len() - 1]);

        write!(f, "{}/", self.tokens)?;
        if micros != unit_micros {
            write!(f, "{}", micros / unit_micros)?;
        }

        f.write_str(unit_name)?;
        if self.burst != self.tokens {
            write!(f, " burst {}", self.burst)?;
        }
        Ok(())
    }
}

/// Names and microseconds of the units of a period, longest first.
const UNITS: [(&str, u64); 6] = [
    ("day", 86_400_000_000),
    ("h", 3_600_000_000),
    ("min", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1_000),
    ("us", 1),
];

/// Accepted names for what is counted.
const NOUNS: [&str; 10] = [
    "req", "reqs", "request", "requests", "call", "calls", "token", "tokens", "permit", "permits",
];

impl FromStr for Quota {
    type Err = ParseQuotaError;

    /// Parses `100/s`, `5/30s`, `10k/min` and `100/s burst 20`, and common variants from configuration files:
    /// `100/second`, `10 per minute`, `10 requests / 2 seconds`, `100/s, burst 20`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let malformed = || ParseQuotaError::malformed(text);
        let lowercase = text.to_ascii_lowercase();

        // The text is `<rate> [burst <tokens>]`.
        let mut rate = lowercase.as_str();
        let mut burst = None;
        if let Some((before, after)) = lowercase.split_once("burst") {
            if !before.ends_with([' ', ',']) {
                return Err(malformed());
            }
            rate = before.trim_end().trim_end_matches(',');
            burst = Some(parse_tokens(after)?.ok_or_else(malformed)?);
        }

        // The rate is `<tokens> [noun]/<period>`.
        let (amount, period) = rate
            .split_once('/')
            .or_else(|| rate.split_once(" per "))
            .ok_or_else(malformed)?;
        let (tokens, noun) = amount.trim().split_once(' ').unwrap_or((amount, ""));
        if !noun.is_empty() && !NOUNS.contains(&noun.trim()) {
            return Err(malformed());
        }
        let tokens = parse_tokens(tokens)?.ok_or_else(malformed)?;

        let (count, unit_micros) = parse_period(period.trim()).ok_or_else(malformed)?;
        let period_micros = count.checked_mul(unit_micros).ok_or(QuotaError::Period)?;

        let quota = Self::new(tokens, Duration::from_micros(period_micros))?;
        match burst {
            Some(burst) => Ok(quota.with_burst(burst)?),
            None => Ok(quota),
        }
    }
}

/// Parses `[count]<unit>`, such as `30s` or `min`, into the count and the microseconds of the unit. A unit of
/// nanoseconds gives 0 microseconds, which [`Quota::new`] refuses.
fn parse_period(text: &str) -> Option<(u64, u64)> {
    let unit_start = text.find(|c: char| !c.is_ascii_digit())?;
    let (digits, unit) = text.split_at(unit_start);

    let count = if digits.is_empty() {
        1
    } else {
        digits.parse().ok()?
    };
    Some((count, (unit_seconds(unit)? * 1e6) as u64))
}

/// Parses a number of tokens, such as `100` or `10k`. Returns `Ok(None)` if it is not a number. Numbers that
/// are too large for a quota are accepted here, because they get an error of their own.
fn parse_tokens(text: &str) -> Result<Option<u64>, ParseQuotaError> {
    /// Longer than any number. The message about an ambiguous one repeats all of it.
    const MAX_LEN: usize = 100;

    let text = text.trim();
    if text.len() > MAX_LEN {
        return Ok(None);
    }
    if let Some(readings) = describe_ambiguity(text) {
        return Err(ParseQuotaError::Ambiguous(readings.into()));
    }

    if let Ok(tokens) = parse_count(text) {
        return Ok(Some(tokens));
    }

    // `parse_count` refuses very large numbers, so try a plain integer too. The first character has to be a
    // digit, since `parse` would also accept a plus sign.
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        Ok(text.parse().ok())
    } else {
        Ok(None)
    }
}

/// The error returned when a quota or limit is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuotaError {
    /// The number of tokens per period is zero, which would deny every request.
    ZeroTokens,
    /// The burst is zero, which would deny every request.
    ZeroBurst,
    /// The period is not a whole number of microseconds, is zero, or exceeds 365 days.
    Period,
    /// The rate exceeds 1,000,000,000 tokens per second.
    TooFast,
    /// A combined limit was built from an empty list of quotas.
    Empty,
    /// A window algorithm was given a burst that differs from the number of tokens per period.
    BurstInWindow,
    /// The quota is too large or too fine-grained to enforce accurately.
    ///
    /// The algorithms compute with integers below 2^53, and must represent the rate and burst to within one
    /// part per million (1 ppm). You get this error if that is impossible, or if a whole burst takes more than
    /// 146,000 years to refill.
    Uncountable,
}

impl fmt::Display for QuotaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ZeroTokens => "a quota of zero tokens would deny every request; use at least 1 token",
            Self::ZeroBurst => "a burst of zero would deny every request; use a burst of at least 1",
            Self::Period => "the period must be a whole number of microseconds, from 1 microsecond to 365 days",
            Self::TooFast => "the rate must be at most 1,000,000,000 tokens per second",
            Self::Empty => "a limit needs at least one quota",
            Self::BurstInWindow => "a window algorithm cannot have a separate burst; leave the burst out",
            Self::Uncountable => {
                "the quota's tokens cannot be counted to within one part per million, or its burst takes over 146,000 years to refill; use a smaller burst or a rounder rate"
            }
        })
    }
}

impl error::Error for QuotaError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

impl From<QuotaError> for Error {
    fn from(error: QuotaError) -> Self {
        Self::new(ErrorKind::Config, "any", "quota", error.to_string()).with_source(error)
    }
}

/// The error returned when a string cannot be parsed as a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ParseQuotaError {
    /// The string does not have the form `100/s` or `100/s burst 20`. This holds its first 100 characters.
    Malformed(Box<str>),
    /// The string contains a number like `1.000`, which could mean one thousand or one, or a limit like `1000/day`,
    /// which could mean a window or a bucket. The error message shows both interpretations.
    Ambiguous(Box<str>),
    /// The syntax is correct, but the quota is invalid.
    Quota(QuotaError),
}

impl ParseQuotaError {
    pub(crate) fn malformed(text: &str) -> Self {
        Self::Malformed(excerpt(text).into())
    }
}

impl fmt::Display for ParseQuotaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(text) => write!(
                f,
                "{text:?} is not a quota; write it like 100/s, 5/30s or '100/s burst 20'. The units are us, ms, s, min, h or day. If you are setting a limit, you can also write 1000/month or '1000/day fixed-window'"
            ),
            Self::Ambiguous(readings) => f.write_str(readings),
            Self::Quota(error) => error.fmt(f),
        }
    }
}

impl error::Error for ParseQuotaError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::Malformed(_) | Self::Ambiguous(_) => Some(&RetryClass::Permanent),
            Self::Quota(error) => Some(error),
        }
    }
}

impl From<ParseQuotaError> for Error {
    fn from(error: ParseQuotaError) -> Self {
        Self::new(ErrorKind::Config, "any", "quota", error.to_string()).with_source(error)
    }
}

impl From<QuotaError> for ParseQuotaError {
    fn from(error: QuotaError) -> Self {
        Self::Quota(error)
    }
}
