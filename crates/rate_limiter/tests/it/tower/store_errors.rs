//! The layer while its store fails.

use http::Request;
use rate_limiter::{
    Error, ErrorKind, Limit, Memory, Plan, RateLimiter, Result, SharedLimiter, Store,
    backend::{self, Capability, Remaining},
    tower::{OnStoreError, RateLimitLayer},
};
use tower_layer::Layer as _;

use super::{Mock, call, limit, now, remaining, request, text, user};

/// A store whose calls all fail with this kind of error.
#[derive(Debug)]
pub(crate) struct Failing(ErrorKind);

impl Failing {
    fn error(&self) -> Error {
        Error::new(self.0, "failing", "acquire", "a secret host has failed")
    }
}

impl Store for Failing {
    fn capability(&self) -> Capability {
        Capability::new("failing").rolling_updates()
    }

    async fn decide(
        &self,
        _: &[u8],
        _: &Limit,
        _: backend::Request,
        _: Option<&mut Vec<Remaining>>,
    ) -> Result<backend::Response> {
        Err(self.error())
    }

    async fn refund(&self, _: &[u8], _: &Limit, _: u32, _: u64) -> Result<()> {
        Err(self.error())
    }

    async fn reset_key(&self, _: &[u8], _: &Limit) -> Result<()> {
        Err(self.error())
    }

    async fn health(&self) -> Result<()> {
        Err(self.error())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

pub(crate) fn failing(kind: ErrorKind) -> RateLimiter<Failing> {
    RateLimiter::new(Failing(kind), limit("2/h"))
}

#[test]
fn the_limit_holds_in_this_process_after_any_error() {
    for kind in [ErrorKind::Unavailable, ErrorKind::Config, ErrorKind::Invalid] {
        let layer = RateLimitLayer::builder(failing(kind).into_shared(), user)
            .build()
            .unwrap();

        // Each connection has a service of its own.
        let status = |user| call(&mut layer.layer(Mock::default()), request(user)).status();
        assert_eq!(
            ["ann", "ann", "ann", "ben"].map(status),
            [201, 201, 429, 201],
            "{kind:?}"
        );
        assert_eq!((layer.counts().store_failed, layer.counts().denied), (4, 1));
    }
}

#[test]
fn the_layers_of_one_limiter_share_its_quota_in_this_process() {
    let status = |limiter: SharedLimiter| {
        let layer = RateLimitLayer::builder(limiter, user);
        call(&mut layer.build().unwrap().layer(Mock::default()), request("ann")).status()
    };
    let new = || failing(ErrorKind::Unavailable).into_shared();

    let limiter = new();
    let limiters = [limiter.clone(), limiter.clone(), limiter, new()];
    assert_eq!(limiters.map(status), [201, 201, 429, 201]);
}

#[test]
fn a_plan_holds_in_this_process() {
    let plan = Plan::counting("calls", "pro", "9/s and 3/h".parse().unwrap()).unwrap();
    let builder = RateLimitLayer::builder(failing(ErrorKind::Unavailable).into_shared(), user);
    let layer = builder.plan_by(move |_: &Request<()>| Some(plan.clone()));
    let mut service = layer.build().unwrap().layer(Mock::default());

    let responses = [(); 4].map(|()| call(&mut service, request("ann")));
    assert_eq!(
        responses.each_ref().map(http::Response::status),
        [201, 201, 201, 429]
    );

    let denying = remaining(&responses[3]);
    assert!(denying.starts_with(r#""pro-3/h";r=0"#), "{denying}");
}

#[test]
fn shadow_mode_denies_nothing_in_this_process() {
    let limiter = failing(ErrorKind::Unavailable).shadow();
    let layer = RateLimitLayer::builder(limiter.into_shared(), user);
    let mut service = layer.build().unwrap().layer(Mock::default());

    assert_eq!(
        [(); 3].map(|()| call(&mut service, request("ann")).status()),
        [201; 3]
    );
}

#[test]
fn a_request_gets_503_by_choice_or_from_a_closed_store_in_memory() {
    let closed = RateLimiter::new(Memory::<Vec<u8>>::default(), limit("2/h")).into_shared();
    now(closed.close()).unwrap();

    for (limiter, choice) in [
        (failing(ErrorKind::Unavailable).into_shared(), OnStoreError::Deny),
        (closed, OnStoreError::Local),
    ] {
        let builder = RateLimitLayer::builder(limiter.into_shared(), user);
        let layer = builder.on_store_error(choice).build().unwrap();
        let response = call(&mut layer.layer(Mock::default()), request("ann"));

        assert_eq!(response.status(), 503);
        assert_eq!(text(response.headers(), "retry-after"), None);
        assert_eq!(text(response.headers(), "ratelimit"), None);
        assert_eq!(layer.counts().store_failed, 1);

        let body = response.body();
        assert!(!body.contains("secret") && !body.contains("closed"), "{body}");
    }
}
