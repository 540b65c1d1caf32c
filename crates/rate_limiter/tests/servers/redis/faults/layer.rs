//! The HTTP layer with limits on a server.

use std::{
    future::{Ready, ready},
    net::SocketAddr,
    task::{Context, Poll},
};

use http::{Request, Response};
use rate_limiter::{
    RateLimiter,
    tower::{ClientIp, RateLimitLayer},
};
use tower_layer::Layer as _;
use tower_service::Service;

use super::load::{Outcome, connect, limit};

#[derive(Clone)]
pub(super) struct Hello;

impl Service<Request<()>> for Hello {
    type Response = Response<String>;
    type Error = std::convert::Infallible;
    type Future = Ready<Result<Response<String>, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        ready(Ok(Response::new("hello".to_owned())))
    }
}

fn user(request: &Request<()>) -> Option<String> {
    Some(request.headers().get("x-user")?.to_str().ok()?.to_owned())
}

pub(crate) async fn the_http_layer_limits_by_a_server(program: &str) -> Outcome {
    let server = &mut super::start(program)?;
    // As in two processes: each has its own connection and layer.
    let mut services = Vec::new();
    for _ in 0..2 {
        let limiter = RateLimiter::new(connect(&server.url()).await?, limit("4/h"));
        let layer = RateLimitLayer::builder(limiter.into_shared(), user)
            .policy("api")
            .build()?;
        services.push((layer.layer(Hello), layer));
    }

    let request = |user: &str| Request::builder().header("x-user", user).body(());
    let text = |response: &Response<String>, name: &str| {
        response
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .map(str::to_owned)
    };

    for turn in 0..6 {
        let response = services[turn % 2].0.call(request("alice")?).await?;
        assert_eq!(
            text(&response, "ratelimit-policy").as_deref(),
            Some("\"api\";q=4;w=3600")
        );

        let told = text(&response, "ratelimit").unwrap_or_default();
        let remaining = 3_usize.saturating_sub(turn);
        assert!(
            told.starts_with(&format!("\"api\";r={remaining};t=")),
            "{turn}: {told}"
        );

        let retry_after: Option<u64> =
            text(&response, "retry-after").and_then(|seconds| seconds.parse().ok());

        if turn < 4 {
            assert_eq!((response.status().as_u16(), retry_after), (200, None), "{turn}");
            assert_eq!(response.body(), "hello");
        } else {
            assert_eq!(response.status(), 429, "{turn}");
            assert!(
                retry_after.is_some_and(|seconds| (1..=900).contains(&seconds)),
                "{retry_after:?}"
            );
            assert_eq!(
                text(&response, "content-type").as_deref(),
                Some("application/problem+json")
            );
        }
    }

    assert_eq!(
        services[0].0.call(request("bob")?).await?.status(),
        200,
        "a key of its own"
    );

    assert_eq!(
        services
            .iter()
            .map(|(_, layer)| layer.counts().denied)
            .sum::<u64>(),
        2
    );

    let by_address = RateLimiter::new(connect(&server.url()).await?, limit("1/h"));
    let client = ClientIp::direct();
    let mut by_address = RateLimitLayer::builder(by_address.into_shared(), client)
        .build()?
        .layer(Hello);

    for (client, status) in [(1, 200), (1, 429), (2, 200)] {
        let mut request = Request::new(());
        request
            .extensions_mut()
            .insert(SocketAddr::from(([203, 0, 113, client], 4_711)));
        assert_eq!(by_address.call(request).await?.status(), status, "{client}");
    }

    // Without its server, the layer applies the limit by itself.
    server.kill()?;
    for status in [200, 200, 200, 200, 429] {
        assert_eq!(services[0].0.call(request("alice")?).await?.status(), status);
    }
    assert_eq!(services[0].1.counts().store_failed, 5);
    Ok(())
}
