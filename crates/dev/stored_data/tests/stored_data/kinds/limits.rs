//! States of rate limits: a half-used one of each algorithm, named limits, and a monthly window.

use std::{sync::Arc, time::Duration};

use rate_limiter::{
    Algorithm, Decision, DynStore, Limit, PostgresStore, RateLimiter, RedisStore, SharedLimiter,
};

use crate::{
    Result, expiry,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, DAY, START, YEAR, unix_seconds, years_since},
};

/// A bucket that takes a century to refill if it is half empty.
pub(super) const SLOW_BUCKET: &str = "1/365day burst 200";

/// The store of all monthly windows.
pub(super) const MONTHS: &str = "months";

const ALGORITHMS: [Algorithm; 7] = [
    Algorithm::TokenBucket,
    Algorithm::Gcra,
    Algorithm::LeakyBucket,
    Algorithm::LeakyBucketQueue,
    Algorithm::FixedWindow,
    Algorithm::SlidingWindowCounter,
    Algorithm::SlidingWindowLog,
];

/// A key that has used half of its limit.
#[derive(Clone, Copy)]
enum HalfUsed {
    Of(Algorithm),
    /// Under a bucket and a window together.
    TwoParts,
}

pub(super) fn kinds() -> Vec<Kind> {
    let states = ALGORITHMS
        .map(HalfUsed::Of)
        .into_iter()
        .chain([HalfUsed::TwoParts]);
    let mut kinds: Vec<_> = states.map(HalfUsed::kind).collect();
    kinds.extend([
        Kind::new("named_limit", "f462ecbf", Medium::SERVERS, check_named).written_by(write_named),
        Kind::new("monthly_window", "fb6b33f9", Medium::SERVERS, check_month).written_by(write_month),
    ]);
    kinds
}

impl HalfUsed {
    fn kind(self) -> Kind {
        let name = match self {
            Self::Of(algorithm) => format!("limit_{}", algorithm.to_string().replace('-', "_")),
            Self::TwoParts => "limit_with_two_parts".to_owned(),
        };
        let kind = Kind::new(&name, "760baa3", &[Medium::Redis], async move |location| {
            self.check(location).await
        })
        .written_by(async move |location| self.write(location).await);

        if self.has_window() {
            // Windows are aligned to 1970, and not to the first request.
            kind.expires(|written| (written + 1).next_multiple_of(YEAR.as_secs()))
        } else {
            kind
        }
    }

    fn has_window(self) -> bool {
        match self {
            Self::Of(algorithm) => algorithm.is_windowed(),
            Self::TwoParts => true,
        }
    }

    fn half(self) -> u32 {
        if self.has_window() { 50 } else { 100 }
    }

    /// Returns the limiter and the key.
    fn open(self, location: &Location) -> Result<(RateLimiter<RedisStore>, String)> {
        let limit_of = |algorithm: Algorithm| -> Result<Limit> {
            let quota = if algorithm.is_windowed() {
                "100/365day"
            } else {
                SLOW_BUCKET
            };
            Ok(Limit::new(algorithm, quota.parse()?)?)
        };

        let (limit, key) = match self {
            Self::Of(algorithm) => (limit_of(algorithm)?, algorithm.to_string()),
            Self::TwoParts => {
                let parts = [
                    limit_of(Algorithm::TokenBucket)?,
                    limit_of(Algorithm::SlidingWindowLog)?,
                ];
                (Limit::all_of(parts)?, "all".to_owned())
            }
        };
        Ok((RateLimiter::new(RedisStore::new(location.redis()), limit), key))
    }

    async fn write(self, location: &Location) -> Result {
        let (limiter, key) = self.open(location)?;
        assert!(limiter.acquire(&key, self.half()).await?.is_allowed());
        Ok(())
    }

    async fn check(self, location: &Location) -> Result {
        // The state was stored within a day of this time.
        let written = expiry::written(&location.release);
        let left_since = |time| {
            let refilled = if self.has_window() { 0 } else { years_since(time) };
            self.half() + u32::try_from(refilled).unwrap()
        };
        let left = left_since(written + DAY.as_secs())..=left_since(written - DAY.as_secs());

        let (limiter, key) = self.open(location)?;
        let Decision::Allowed { remaining, delay, .. } = limiter.peek(&key, 1).await? else {
            panic!("no token is left");
        };
        let tokens = u32::try_from(remaining)? + 1;
        assert!(
            left.contains(&tokens),
            "{tokens} tokens are left, expected {left:?}"
        );
        assert_eq!(
            delay > Duration::ZERO,
            matches!(self, Self::Of(Algorithm::LeakyBucketQueue))
        );
        assert!(!limiter.peek(&key, left.end() + 1).await?.is_allowed());

        let rest = limiter.acquire_up_to(&key, 200).await?;
        assert!(
            left.contains(&rest.taken),
            "took {}, expected {left:?}",
            rest.taken
        );
        assert!(!limiter.allow(&key).await?);

        limiter.refund(&key, rest.taken, rest.at).await?;
        assert!(limiter.acquire(&key, *left.start()).await?.is_allowed());
        Ok(())
    }
}

/// Asserts that `tokens` is what the writer has `left`, plus at most `yearly_refill` for each year since then.
#[track_caller]
pub(super) fn assert_left(tokens: impl Into<u64>, left: u64, yearly_refill: u64) {
    let (tokens, expected) = (tokens.into(), left..=left + yearly_refill * years_since(START));
    assert!(
        expected.contains(&tokens),
        "{tokens} tokens are left, expected {expected:?}"
    );
}

/// A short key, and one that is too long for an index of PostgreSQL even when it is compressed.
fn clients() -> [String; 2] {
    let noise = |number: u64| {
        format!(
            "{:016x}",
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(3)
        )
    };
    ["ann".to_owned(), (1..200).map(noise).collect()]
}

async fn write_named(location: &Location) -> Result {
    let limiter = RateLimiter::open(&location.backend, "logins", SLOW_BUCKET).await?;
    for client in clients() {
        assert!(limiter.acquire(&client, 100).await?.is_allowed());
    }
    Ok(())
}

async fn check_named(location: &Location) -> Result {
    let limiter = RateLimiter::open(&location.backend, "logins", SLOW_BUCKET).await?;
    for client in clients() {
        assert_left(limiter.acquire_up_to(&client, 200).await?.taken, 100, 1);
    }
    Ok(())
}

/// Opens a limiter on the store `name`, with the limit of 100 a month.
pub(super) async fn open(location: &Location, name: &str) -> Result<SharedLimiter> {
    Ok(monthly(rate_limiter::open(&location.backend, name).await?))
}

fn monthly(store: Arc<dyn DynStore>) -> SharedLimiter {
    RateLimiter::new(store, "100/month".parse::<Limit>().unwrap())
}

/// Runs `write` on the store [`MONTHS`] with a clock in the next century. Until then, the usage counts in the
/// present month.
pub(super) async fn write_in_next_century(
    location: &Location,
    write: impl AsyncFn(&SharedLimiter) -> Result,
) -> Result {
    let micros = || (unix_seconds() + CENTURY.as_secs()) * 1_000_000;
    if location.medium == Medium::Postgres {
        let store = PostgresStore::open(location.postgres(), MONTHS)
            .await?
            .time(micros);
        return write(&monthly(Arc::new(store))).await;
    }

    let store = RedisStore::builder()
        .prefix(MONTHS)
        .time(micros)
        .build(location.redis());
    write(&monthly(Arc::new(store))).await?;

    // Redis counts the lifetime of a key by its own clock.
    let mut connection = location.redis().connection()?;
    let mut list = redis::cmd("KEYS");
    let keys: Vec<Vec<u8>> = list
        .arg(format!("{MONTHS}*"))
        .query_async(&mut connection)
        .await?;
    for key in keys {
        location.keep_forever(&key).await?;
    }
    Ok(())
}

async fn write_month(location: &Location) -> Result {
    write_in_next_century(location, async |limiter| {
        assert!(limiter.acquire("ann", 60).await?.is_allowed());
        Ok(())
    })
    .await
}

async fn check_month(location: &Location) -> Result {
    let limiter = open(location, MONTHS).await?;
    assert_eq!(limiter.acquire_up_to("ann", 100).await?.taken, 40);
    Ok(())
}
