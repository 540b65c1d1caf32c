//! Step 2 of the tutorial: a quota for each client address, which all processes share.

use backends::{Backend, Postgres};
use rate_limiter::{
    RateLimiter,
    tower::{ClientIp, RateLimitLayer},
};

pub async fn layer(postgres: &Postgres) -> backends::Result<RateLimitLayer> {
    let backend = Backend::from(postgres.clone());
    let limiter = RateLimiter::open(&backend, "api", "60/min burst 10").await?;

    // Only these proxies may name the client in `X-Forwarded-For`.
    let proxies = std::env::var("TRUSTED_PROXIES").unwrap_or_default();
    let client = ClientIp::trusting(proxies.split_whitespace())?;

    RateLimitLayer::builder(limiter, client).build()
}
