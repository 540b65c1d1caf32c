//! Limits that are chosen at run time.

use std::sync::Arc;

use http::{Request, Response};
use rate_limiter::{Memory, Plan, RateLimiter, tower::RateLimitLayer};
use tower_layer::Layer as _;
use tower_service::Service;

use super::{Mock, call, limit, limiter, remaining, request, text, user};

fn calls(name: &str, limit: &str) -> Plan {
    Plan::counting("calls", name, limit.parse().unwrap()).unwrap()
}

fn plan(request: &Request<()>) -> Option<Plan> {
    request.extensions().get().cloned()
}

#[test]
fn each_customer_has_the_limit_of_their_plan() {
    let (in_memory, _clock) = limiter::<String>(limit("1/h"));
    let layer = RateLimitLayer::builder(in_memory, user)
        .plan_by(plan)
        .cost(|_: &Request<()>| 1);
    check(layer.build().unwrap().layer(Mock::default()));

    let shared = RateLimiter::new(Memory::<Vec<u8>>::default(), limit("1/h")).into_shared();
    let layer = RateLimitLayer::builder(shared, user)
        .plan_by(plan)
        .tier_by(|_: &Request<()>| None);
    check(layer.build().unwrap().layer(Mock::default()));
}

fn check(mut service: impl Service<Request<()>, Response = Response<String>, Error = String>) {
    for (customer, tokens, policy) in [
        ("ann", None, "\"default\";q=1;w=3600"),
        ("bob", Some(3), "\"plan 3\";q=3;w=3600"),
        ("eve", Some(3), "\"plan 3\";q=3;w=3600"),
        ("joe", Some(5), "\"plan 5\";q=5;w=3600"),
    ] {
        let mut allowed = 0;
        for _ in 0..9 {
            let mut request = request(customer);
            if let Some(tokens) = tokens {
                let plan = calls(&format!("plan {tokens}"), &format!("{tokens}/h"));
                request.extensions_mut().insert(plan);
            }

            let response = call(&mut service, request);
            assert_eq!(text(response.headers(), "ratelimit-policy"), Some(policy));
            allowed += u32::from(response.status() == 201);
        }

        assert_eq!(allowed, tokens.unwrap_or(1), "{customer}");
    }
}

#[test]
fn an_edit_grants_only_the_tokens_that_it_adds() {
    let (in_memory, _clock) = limiter::<String>(limit("1/h"));
    let layer = RateLimitLayer::builder(in_memory, user).plan_by(plan);
    let mut service = layer.build().unwrap().layer(Mock::default());

    for (text, expected) in [
        ("100/s and 5/day token-bucket", 5),
        ("200/s and 5/day token-bucket", 0),
        ("4/day token-bucket", 0),
        ("7/day token-bucket", 2),
    ] {
        let mut is_allowed = || {
            let mut request = request("ann");
            request.extensions_mut().insert(calls("pro", text));
            call(&mut service, request).status() == 201
        };
        assert_eq!((0..9).filter(|_| is_allowed()).count(), expected, "{text}");
    }
}

#[test]
fn a_layer_and_a_plain_call_share_the_quota_of_a_plan() {
    let (in_memory, _clock) = limiter::<String>("1/h".parse().unwrap());
    let in_memory = Arc::new(in_memory);
    let layer = RateLimitLayer::builder(Arc::clone(&in_memory), user).plan_by(plan);
    let mut service = layer.build().unwrap().layer(Mock::default());

    let pro = calls("pro", "10/s and 24/day fixed-window");
    assert!(in_memory.under(&pro).try_acquire("ann", 3).unwrap().is_allowed());

    let mut request = request("ann");
    request.extensions_mut().insert(pro);
    assert_eq!(
        remaining(&call(&mut service, request)),
        r#""pro-10/s";r=6;t=1;a=6;w=1, "pro-24/day";r=20;t=86400;a=20;w=86400"#
    );
}
