//! Incidents of the patterns and services that answer requests.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use axum::{Router, http::StatusCode, routing::get};
use backends::{Error, Result};
use cache::{Cache, Floor, ReadOnly, Reads, Row, Version};
use circuit_breaker::{CircuitBreaker, TokioClock};
use notification::{
    BoxFuture, Category, Center, Channel, Content, Notification, Outcome, OutgoingMessage, Provider,
    Recipients,
};
use pubsub::{Bus as _, Message};
use rate_limiter::{
    Limit, RateLimiter, Store,
    backend::{Capability, Remaining, Request, Response},
    fallback::{Fallback, OnOutage},
};
use service::{
    Access, PublicUrl,
    server::{Limits, Server, listen},
};
use testkit::HttpClient;
use tokio::{task::spawn_blocking, time};

use super::scrapes::Scrapes;

/// Refuses the messages whose turn comes while it is set.
#[derive(Debug, Default)]
struct Refusing(AtomicBool);

impl Provider for Refusing {
    fn name(&self) -> &str {
        "mail"
    }

    fn send<'a>(&'a self, _: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        let refused = self
            .0
            .load(Relaxed)
            .then(|| Outcome::Refused { why: "spam".into() });
        Box::pin(async { refused.unwrap_or(Outcome::Sent) })
    }
}

pub(super) async fn notifications_lost(scrapes: &mut Scrapes) {
    let recipients = Arc::new(Recipients::new([Category::new("news")]).unwrap());
    let ada = recipients.find_or_add("ada").await.unwrap();
    let provider = Arc::new(Refusing::default());
    let center = Center::builder(recipients).provider(Channel::Email, provider.clone(), vec![]);
    let center = center.start().unwrap();

    for refuses in [false, true] {
        provider.0.store(refuses, Relaxed);
        let content = Content::message("News", "Read it");
        center
            .send(Notification::new(ada).content(content))
            .await
            .unwrap();
        scrapes.phase().await;
    }
}

pub(super) async fn subscription_has_gaps(scrapes: &mut Scrapes) {
    let bus = pubsub::Memory::new();
    let options = pubsub::Options::new().capacity(2);
    let mut prices = bus.subscribe(&"prices".parse().unwrap(), options).await.unwrap();

    for burst in [1, 5] {
        for _ in 0..burst {
            bus.publish(Message::new(&"prices".parse().unwrap(), "250"))
                .await
                .unwrap();
        }
        prices.next().await.unwrap();
        scrapes.phase().await;
    }
}

pub(super) async fn cache_invalidations_lost(scrapes: &mut Scrapes) {
    let store = Arc::new(cache::Memory::builder().build().unwrap());
    let source = ReadOnly::new(Reads::Latest, async |key: u64| Ok(Row::new(key, Version::MAX)));
    let users = Cache::builder(source, Arc::clone(&store))
        .name("users")
        .build()
        .unwrap();

    users.invalidate(&7, Floor::UNKNOWN).await.unwrap();
    scrapes.phase().await;

    cache::Store::close(&store).await.unwrap();
    users.invalidate(&7, Floor::UNKNOWN).await.unwrap_err();
    scrapes.phase().await;
}

/// A store of limits that is down for the key `late`.
#[derive(Debug)]
struct Unreliable(rate_limiter::Memory<Vec<u8>, Limit>);

impl Store for Unreliable {
    fn capability(&self) -> Capability {
        Capability::new("server")
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        match key {
            b"late" => Err(Error::transient("down")),
            _ => self.0.decide(key, limit, request, parts).await,
        }
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.0.refund(key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.0.reset_key(key, limit).await
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

pub(super) async fn backend_calls_fail(scrapes: &mut Scrapes) {
    let store = Unreliable(rate_limiter::Memory::builder().build().unwrap());
    let limiter = RateLimiter::new(store, "1/h".parse().unwrap());

    assert!(limiter.allow::<bool>("early").await.unwrap());
    scrapes.phase().await;

    limiter.allow::<bool>("late").await.unwrap_err();
    scrapes.phase().await;
}

pub(super) async fn rate_limiter_store_fails(scrapes: &mut Scrapes) {
    let store = Unreliable(rate_limiter::Memory::builder().build().unwrap());
    let fallback = Fallback::builder(OnOutage::Allow).build(store).unwrap();
    let limiter = RateLimiter::new(fallback, "1/h".parse().unwrap());

    // Denials are no incident.
    scrapes
        .phase_with(async || _ = limiter.allow::<bool>("early").await.unwrap())
        .await;

    assert!(limiter.allow::<bool>("late").await.unwrap());
    scrapes.phase().await;
}

pub(super) async fn circuit_stays_open(scrapes: &mut Scrapes) {
    let builder = CircuitBreaker::builder().name("bank").consecutive_failures(1);
    let breaker = builder.build_with(TokioClock::new()).unwrap();
    let call_twice = |result: std::result::Result<(), ()>| _ = [(); 2].map(|()| breaker.call(|| result));

    // A circuit that closes again is no incident.
    call_twice(Err(()));
    scrapes.phase_with(async || call_twice(Ok(()))).await;
    scrapes.phase_with(async || call_twice(Err(()))).await;
}

/// The server installs the recorder of the process, and its sockets need the real clock.
pub(super) async fn server_errors(scrapes: &mut Scrapes) {
    time::resume();
    let listener = listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let access = Access::new(PublicUrl::parse("http://127.0.0.1").unwrap(), "token");
    let server = Server::start(listener, access, Limits::default()).unwrap();

    let routes = Router::new().route("/fails", get(async || StatusCode::SERVICE_UNAVAILABLE));
    server.serve(routes, async || Ok(()));

    for request in ["GET /missing", "GET /fails"] {
        let mut client = HttpClient::connect(server.address()).unwrap();
        let scrape = spawn_blocking(move || {
            client.request(request, "")?;
            client.request("GET /metrics", "")
        });
        scrapes.phase_of(&scrape.await.unwrap().unwrap().body);
    }
}
