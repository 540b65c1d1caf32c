//! Compares the calls of the README and the tutorial, on a limiter from `RateLimiter::open` with its default settings.
//!
//! One thread asks for keys with a Zipf distribution, and every request is allowed.

use std::{
    convert::Infallible,
    future::ready,
    hint::black_box,
    net::{Ipv4Addr, SocketAddr},
};

use axum::{
    body::Body,
    extract::{ConnectInfo, Request},
    response::Response,
};
use bench::BoxError;
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject, finish};
use rate_limiter::{
    Backend, RateLimiter, SharedLimiter,
    tower::{ClientIp, RateLimitLayer},
};
use tower::{Layer, Service, ServiceExt, service_fn};
use tower_governor::{GovernorLayer, governor::GovernorConfigBuilder};

use crate::{
    keyed::{BAR, ZIPF, governor, texts},
    quotas::always,
};

/// The same as `always(Outcome::Allow)`.
const QUOTA: &str = "1000/s burst 4294967295";
/// A token of this rate takes no whole number of microseconds.
const ODD_QUOTA: &str = "216/s burst 4294967295";
const CLIENTS: u32 = 10_000;

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    for keys in [1_000, 100_000] {
        let name = format!("opened, {keys} text keys");
        if wanted(&name) {
            reports.push(measure(name, texts(keys), calls()?, effort)?);
        }
    }

    let name = format!("opened, layer, {CLIENTS} addresses");
    if wanted(&name) {
        let address = |client: u32| Ipv4Addr::from_bits(client.wrapping_mul(0x9e37_79b9));
        let clients = (0..CLIENTS).map(|client| SocketAddr::from((address(client), 40_000)));
        reports.push(measure(name, clients.collect(), layers()?, effort)?);
    }
    Ok(())
}

fn measure<K: Clone + Sync>(
    name: String,
    keys: Vec<K>,
    subjects: Vec<Subject<K>>,
    effort: Effort,
) -> Result<CaseReport, BoxError> {
    let case = Case {
        name,
        inputs: &Inputs::new(keys, ZIPF, 1)?,
        outcome: Outcome::Allow,
        subjects,
        bar: Some(BAR),
    };
    Ok(case.run(effort)?)
}

fn open() -> Result<SharedLimiter, BoxError> {
    let backend = finish(Backend::open("memory:"))?;
    Ok(finish(RateLimiter::open(&backend, "api", QUOTA))?)
}

fn calls() -> Result<Vec<Subject<String>>, BoxError> {
    let (allow, check) = (open()?, open()?);
    let (keyed, odd) = (RateLimiter::keyed(QUOTA)?, RateLimiter::keyed(ODD_QUOTA)?);

    let mut subjects = vec![
        Subject::new("allow", Role::Ours, move |key: &String| {
            finish(allow.allow(key)).unwrap_or(false)
        }),
        Subject::new("check", Role::Ours, move |key: &String| {
            finish(check.check(key)).is_ok()
        }),
        Subject::new("keyed, try_allow", Role::Ours, move |key: &String| {
            keyed.try_allow(key).unwrap_or(false)
        }),
        Subject::new("216/s, try_allow", Role::Ours, move |key: &String| {
            odd.try_allow(key).unwrap_or(false)
        }),
    ];
    let clock = governor::clock::DefaultClock::default();
    subjects.extend(governor(&clock, always(Outcome::Allow))?);
    Ok(subjects)
}

/// Both layers send their headers. Their times include that of the empty service, which is shown beside them.
fn layers() -> Result<Vec<Subject<SocketAddr>>, BoxError> {
    let empty = service_fn(|_: Request| ready(Ok::<_, Infallible>(Response::new(Body::empty()))));

    let ours = RateLimitLayer::builder(open()?, ClientIp::direct()).build()?;
    let config = GovernorConfigBuilder::default()
        .per_millisecond(1)
        .burst_size(u32::MAX)
        .use_headers()
        .finish();
    let theirs = GovernorLayer::<_, _, Body>::new(config.ok_or("tower_governor has refused the quota")?);

    Ok(vec![
        serving("RateLimitLayer", Role::Ours, ours.layer(empty)),
        serving("tower_governor", Role::Rival, theirs.layer(empty)),
        serving("no layer", Role::Other, empty),
    ])
}

/// Sends each request to a clone of `service`, as axum does.
fn serving(
    name: &str,
    role: Role,
    service: impl Service<Request, Response = Response> + Clone + Sync + 'static,
) -> Subject<SocketAddr> {
    Subject::new(name, role, move |client| {
        let mut request = Request::new(Body::empty());
        request.extensions_mut().insert(ConnectInfo(*client));

        let response = finish(service.clone().oneshot(black_box(request)));
        black_box(response).is_ok_and(|response| response.status().is_success())
    })
}
