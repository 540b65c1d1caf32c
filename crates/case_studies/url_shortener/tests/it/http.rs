//! The HTTP service as browsers and programs use it.

use std::{net::SocketAddr, sync::Mutex};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
    http::{HeaderMap, Request},
};
use clock::ManualClock;
use serde_json::Value;
use service::{Access, PublicUrl};
use tower_service::Service as _;
use url_shortener::{
    Builder, Key, Memory, Numbering, Shortener,
    http::{COOKIE, Service},
};

mod description;
#[cfg(feature = "cache")]
mod large;
mod owners;
mod pages;
mod reports;
mod security;
mod transfer;
mod visits;

const BASE: &str = "https://sho.rt";

/// Lets everyone use a service at `public_url`.
pub(crate) fn access(public_url: &str) -> Access {
    Access::new(PublicUrl::parse(public_url).unwrap(), COOKIE).open_to_everyone()
}

/// A service without sockets.
pub(crate) struct Site {
    router: Mutex<Router>,
    pub(crate) clock: ManualClock,
    pub(crate) shortener: Shortener,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Site {
    pub(crate) fn new() -> Self {
        Self::with(|builder| builder, |service| service)
    }

    pub(crate) fn with(build: impl Fn(Builder) -> Builder, serve: impl Fn(Service) -> Service) -> Self {
        Self::build(access(BASE), build, serve)
    }

    pub(crate) fn with_access(access: Access) -> Self {
        Self::build(access, |builder| builder, |service| service)
    }

    fn build(access: Access, build: impl Fn(Builder) -> Builder, serve: impl Fn(Service) -> Service) -> Self {
        let clock = ManualClock::at(at(1_800_000_000));
        let store = Memory::new(Numbering::Scattered(Key::random()));
        let builder = Shortener::builder(store).clock(clock.clone());
        let shortener = build(builder).build();
        let service = serve(Service::new(shortener.clone(), access));

        Self {
            clock,
            ..Self::of(service, shortener)
        }
    }

    /// A site whose service uses the system clock.
    pub(crate) fn of(service: Service, shortener: Shortener) -> Self {
        Self {
            router: Mutex::new(service.router()),
            clock: ManualClock::new(),
            shortener,
        }
    }

    /// Sends a request such as `GET /path`, with headers as `name: value`. It comes from 192.0.2.1 unless
    /// there is a header `peer: ..`.
    pub(crate) async fn ask(&self, what: &str, headers: &[&str], body: &str) -> Answer {
        self.send(what, headers, body.to_owned().into()).await
    }

    /// Sends a request with a body that may not be text.
    pub(crate) async fn send(&self, what: &str, headers: &[&str], body: Body) -> Answer {
        let (method, path) = what.split_once(' ').unwrap();
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "sho.rt");

        // A request without this header counts as that of a bot.
        if !headers.iter().any(|header| header.starts_with("user-agent:")) {
            request = request.header("user-agent", "Mozilla/5.0 Firefox/133.0");
        }

        let mut peer = "192.0.2.1";
        for header in headers {
            let (name, value) = header.split_once(": ").unwrap();
            if name == "peer" {
                peer = value;
            } else if name == "host" {
                request
                    .headers_mut()
                    .unwrap()
                    .insert("host", value.parse().unwrap());
            } else {
                request = request.header(name, value);
            }
        }

        let mut request = request.body(body).unwrap();
        request
            .extensions_mut()
            .insert(ConnectInfo(SocketAddr::new(peer.parse().unwrap(), 40_000)));

        let mut router = self.router.lock().unwrap().clone();
        let response = router.call(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, 1 << 20).await.unwrap();
        let text = String::from_utf8_lossy(&body).into_owned();

        Answer {
            status: parts.status.as_u16(),
            headers: parts.headers,
            text,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.ask(&format!("GET {path}"), &[], "").await
    }

    /// Sends a request to create a link.
    pub(crate) async fn post(&self, headers: &[&str], link: &Value) -> Answer {
        let headers = [&["content-type: application/json"], headers].concat();
        self.ask("POST /api/links", &headers, &link.to_string()).await
    }

    /// Creates a link and returns its code.
    pub(crate) async fn make(&self, link: &Value) -> String {
        let made = self.post(&[], link).await;
        assert_eq!(made.status, 201, "{}", made.text);
        made.json()["code"].as_str().unwrap().to_owned()
    }
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// Converts seconds since 1970 to a time.
fn at(seconds: u64) -> clock::Time {
    clock::Time::from_nanos(seconds * 1_000_000_000)
}
