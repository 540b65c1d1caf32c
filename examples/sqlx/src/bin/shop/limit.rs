//! Step 2 of the tutorial: a quota for each client address, which all processes share.

use std::{env, net::SocketAddr, sync::Arc};

use axum::extract::ConnectInfo;
use backends::{Backend, Postgres};
use rate_limiter::{
    DynStore, RateLimiter,
    tower::{ClientIp, ClientIpText, OverStore, RateLimitLayer},
};

type Layer = RateLimitLayer<OverStore<Arc<dyn DynStore>>, ClientIpText>;

pub async fn layer(postgres: &Postgres) -> backends::Result<Layer> {
    let backend = Backend::from(postgres.clone());
    let limiter = RateLimiter::open(&backend, "api", "60/min burst 10").await?;

    // Only these proxies may name the client in `X-Forwarded-For`.
    let proxies = env::var("TRUSTED_PROXIES").unwrap_or_default();
    let client = ClientIp::trusting(proxies.split_whitespace())?
        .peer(|extensions| Some(extensions.get::<ConnectInfo<SocketAddr>>()?.0.ip()));

    RateLimitLayer::over_store(OverStore::from(limiter), client.into_text()).build()
}
