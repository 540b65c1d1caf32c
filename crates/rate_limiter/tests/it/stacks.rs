//! Runs the same cases on every stack that a user can build from a store, `Leased`, `Fallback` and the HTTP
//! layer. A wrapper may differ from the plain store only by the tolerance that its documentation states.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use http::Response as HttpResponse;
use rate_limiter::{
    DynStore, Error, ErrorKind, Limit, ManualClock, Memory, Plan, RateLimiter, Result, SharedLimiter, Store,
    Time,
    backend::{Capability, Remaining, Request, Response},
    fallback::{Fallback, OnOutage},
    lease::Leased,
    tower::RateLimitLayer,
};
use tower_layer::Layer as _;
use tower_service::Service as _;

use crate::tower::{Mock, request, user};

mod outages;
mod plans;
mod quotas;

const LEASE: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);
/// Midnight in UTC on 1 January 2027, in seconds.
const NEW_YEAR: u64 = 1_798_761_600;

#[derive(Clone, Copy, Debug)]
struct Shape {
    lease: Option<Lease>,
    /// The fraction of a quota that a `Fallback` enforces, if there is one.
    fallback: Option<f64>,
    is_down: bool,
    has_layer: bool,
}

/// Where `Leased` is, relative to the `Fallback`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lease {
    Outside,
    Inside,
}

#[derive(Debug)]
struct Stack {
    shape: Shape,
    clock: ManualClock,
    server: Server,
    store: Arc<dyn DynStore>,
}

/// The store at the bottom of a stack, which several processes share.
#[derive(Clone, Debug)]
struct Server {
    memory: Arc<dyn DynStore>,
    failure: Arc<Mutex<Option<ErrorKind>>>,
    reports_parts: bool,
    /// A clock that passes a second during each decision.
    slow_clock: Option<ManualClock>,
}

/// Every shape. If the store is down, the local share is the whole quota, so that the same figures apply.
fn shapes() -> Vec<Shape> {
    let mut shapes = Vec::new();
    for (fallback, is_down) in [(None, false), (Some(0.1), false), (Some(1.0), true)] {
        for lease in [None, Some(Lease::Outside), Some(Lease::Inside)] {
            if lease == Some(Lease::Inside) && fallback.is_none() {
                continue;
            }
            shapes.extend([false, true].map(|has_layer| Shape {
                lease,
                fallback,
                is_down,
                has_layer,
            }));
        }
    }
    shapes
}

fn stacks() -> impl Iterator<Item = Stack> {
    shapes().into_iter().map(Stack::new)
}

fn plan(counted: &str, name: &str, limit: &str) -> Plan {
    Plan::counting(counted, name, limit.parse().unwrap()).unwrap()
}

impl Stack {
    fn new(shape: Shape) -> Self {
        let clock = ManualClock::at(Time::ZERO + Duration::from_secs(NEW_YEAR));
        let memory = Memory::builder().max_keys(64).clock(clock.clone());
        let server = Server {
            memory: Arc::new(memory.build::<Vec<u8>, Limit>().unwrap()),
            failure: Arc::new(Mutex::new(shape.is_down.then_some(ErrorKind::Unavailable))),
            reports_parts: true,
            slow_clock: None,
        };
        Self::on(shape, clock, server)
    }

    fn on(shape: Shape, clock: ManualClock, server: Server) -> Self {
        let leased_if = |index, store: Arc<dyn DynStore>| -> Arc<dyn DynStore> {
            if shape.lease != Some(index) {
                return store;
            }
            let builder = Leased::builder().lease_duration(LEASE);
            Arc::new(builder.clock(clock.clone()).build(store).unwrap())
        };

        let mut store = leased_if(Lease::Inside, Arc::new(server.clone()));
        if let Some(fraction) = shape.fallback {
            let builder = Fallback::builder(OnOutage::Local { fraction }).max_keys(64);
            store = Arc::new(builder.clock(clock.clone()).build(store).unwrap());
        }
        let store = leased_if(Lease::Outside, store);

        Self {
            shape,
            clock,
            server,
            store,
        }
    }

    fn other_process(&self) -> Self {
        Self::on(self.shape, self.clock.clone(), self.server.clone())
    }

    /// Sets the clock to 1 a.m. on this day of 2027. The first of January is day 1.
    fn set_day(&self, day: u32) {
        let since_epoch = Duration::from_secs(NEW_YEAR + 3_600) + (day - 1) * DAY;
        self.clock.set(Time::ZERO + since_epoch);
    }

    /// Lets the time pass by which the stack may be late: one lease, or none.
    fn catch_up(&self) {
        if self.shape.lease.is_some() {
            self.clock.advance(LEASE);
        }
    }

    fn limiter(&self, limit: &str) -> SharedLimiter {
        RateLimiter::new(Arc::clone(&self.store), limit.parse().unwrap())
    }

    /// Sends a request through a new layer.
    async fn respond(&self, limiter: &SharedLimiter, plan: Option<&Plan>) -> HttpResponse<String> {
        let plan = plan.cloned();
        let layer = RateLimitLayer::builder(limiter.clone().into_shared(), user)
            .plan_by(move |_: &http::Request<()>| plan.clone());

        let mut service = layer.build().unwrap().layer(Mock::default());
        service.call(request("ann")).await.unwrap()
    }

    /// Makes a request. If it is denied, returns the seconds to wait, rounded up.
    async fn denial(&self, limiter: &SharedLimiter, plan: Option<&Plan>) -> Option<u64> {
        if self.shape.has_layer {
            let response = self.respond(limiter, plan).await;
            let retry_after = response.headers().get("retry-after");
            assert_eq!(response.status(), retry_after.map_or(201, |_| 429));
            return retry_after.map(|seconds| seconds.to_str().unwrap().parse().unwrap());
        }

        let decision = match plan {
            Some(plan) => limiter.under(plan).acquire("ann", 1).await.unwrap(),
            None => limiter.acquire("ann", 1).await.unwrap(),
        };
        let wait = (!decision.is_allowed()).then(|| decision.retry_after().unwrap());
        wait.map(|wait| wait.as_micros().div_ceil(1_000_000) as u64)
    }

    /// How many of these requests are allowed.
    async fn allowed(&self, limiter: &SharedLimiter, plan: Option<&Plan>, requests: u32) -> u32 {
        let mut allowed = 0;
        for _ in 0..requests {
            allowed += u32::from(self.denial(limiter, plan).await.is_none());
        }
        allowed
    }

    /// How many of these requests are allowed under the plan `pro` with this limit.
    async fn allowed_as_pro(&self, limit: &str, requests: u32) -> u32 {
        let plan = plan("calls", "pro", limit);
        self.allowed(&self.limiter("1/s"), Some(&plan), requests).await
    }
}

impl Server {
    fn fail_with(&self, failure: Option<ErrorKind>) {
        *self.failure.lock().unwrap() = failure;
    }

    fn check(&self) -> Result<()> {
        match *self.failure.lock().unwrap() {
            Some(kind) => Err(Error::new(kind, "server", "acquire", "it fails")),
            None => Ok(()),
        }
    }
}

impl Store for Server {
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
        self.check()?;
        if let Some(clock) = &self.slow_clock {
            clock.advance(Duration::from_secs(1));
        }

        let parts = parts.filter(|_| self.reports_parts);
        Store::decide(&self.memory, key, limit, request, parts).await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.check()?;
        Store::refund(&self.memory, key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.check()?;
        Store::reset_key(&self.memory, key, limit).await
    }

    /// Passes also while decisions fail, as a ping does.
    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}
