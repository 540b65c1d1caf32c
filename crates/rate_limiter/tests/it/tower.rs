//! The HTTP layer: admitted requests, responses, and header fields.

mod client_ip;
mod fields;
mod grpc;
#[cfg(feature = "axum")]
mod over_http;
mod plans;
#[cfg(feature = "semaphore")]
mod semaphore;
mod service;
pub(crate) mod store_errors;

use std::{
    future::{Ready, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use clock::ManualClock;
use http::{HeaderMap, Request, Response};
use rate_limiter::{Limit, Memory, RateLimiter};
use sfv::{BareItem, List, ListEntry, Parser};
use tower_service::Service;

/// A service that responds at once, unless it is set to be not ready.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mock {
    calls: Arc<AtomicU64>,
    is_busy: Arc<AtomicBool>,
    fails: bool,
}

impl Mock {
    fn calls(&self) -> u64 {
        self.calls.load(Ordering::SeqCst)
    }
}

impl Service<Request<()>> for Mock {
    type Response = Response<String>;
    type Error = String;
    type Future = Ready<Result<Response<String>, String>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        if self.is_busy.load(Ordering::SeqCst) {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let response = Response::builder()
            .status(201)
            .header("x-own", "kept")
            .body("served".to_owned());

        ready(if self.fails {
            Err("broken".to_owned())
        } else {
            Ok(response.unwrap())
        })
    }
}

fn limit(quota: &str) -> Limit {
    Limit::token_bucket(quota.parse().unwrap()).unwrap()
}

type InMemory<K> = RateLimiter<Memory<K, Limit, ManualClock>>;

fn limiter<K: std::hash::Hash + Eq>(limit: Limit) -> (InMemory<K>, ManualClock) {
    let clock = ManualClock::new();
    (
        RateLimiter::new(Memory::builder().clock(clock.clone()).build().unwrap(), limit),
        clock,
    )
}

pub(crate) fn request(user: &str) -> Request<()> {
    Request::builder().header("x-user", user).body(()).unwrap()
}

pub(crate) fn user(request: &Request<()>) -> Option<String> {
    Some(request.headers().get("x-user")?.to_str().ok()?.to_owned())
}

/// The result of a future that completes without waiting.
pub(crate) fn now<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("not ready"),
    }
}

pub(crate) fn call<S: Service<Request<()>, Response = Response<String>>>(
    service: &mut S,
    request: Request<()>,
) -> Response<String> {
    now(service.call(request)).unwrap_or_else(|_| panic!("the service failed"))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    assert!(headers.get_all(name).iter().count() <= 1, "{name} is there twice");
    Some(headers.get(name)?.to_str().unwrap())
}

/// The lines of the field `RateLimit`, as one list.
pub(crate) fn remaining(response: &Response<String>) -> String {
    let lines = response.headers().get_all("ratelimit").iter();
    let lines: Vec<_> = lines.map(|line| line.to_str().unwrap()).collect();
    lines.join(", ")
}

/// The items of a field, read by a parser of structured fields: the name, and the integer parameters.
fn items(headers: &HeaderMap, name: &str) -> Vec<(String, Vec<(String, i64)>)> {
    let lines: Vec<_> = headers
        .get_all(name)
        .iter()
        .map(|value| value.to_str().unwrap())
        .collect();

    let list: List = Parser::new(&lines.join(",")).parse().unwrap();
    let item = |entry: &ListEntry| {
        let ListEntry::Item(item) = entry else {
            panic!("{name} has an inner list")
        };

        let BareItem::String(policy) = &item.bare_item else {
            panic!("{name} has {:?}", item.bare_item)
        };

        let parameters = item.params.iter().filter_map(|(key, value)| match value {
            BareItem::Integer(integer) => Some((key.as_str().to_owned(), i64::from(*integer))),
            _ => None,
        });
        (policy.as_str().to_owned(), parameters.collect())
    };

    list.iter().map(item).collect()
}
