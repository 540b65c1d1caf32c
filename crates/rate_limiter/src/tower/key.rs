//! How the key, the cost, the tier and the plan are taken from an HTTP request.
//!
//! A *tier* is a class of requests with a limiter of its own. A *plan* is a limit that is chosen at run time.

use http::Request;

use super::Plan;

/// Determines the key, the cost and the [tier](super::RateLimitBuilder::tier) of a request.
///
/// This is implemented for closures `Fn(&Request<B>) -> Option<K>`. To add a cost or a tier to a closure, use
/// [`RateLimitBuilder::cost`](super::RateLimitBuilder::cost) and [`tier_by`](super::RateLimitBuilder::tier_by).
///
/// Do not use a key that clients can choose freely, because they could get a new quota with each request.
pub trait KeyFn<B> {
    /// The type of the keys.
    type Key;

    /// Returns the key that `request` is charged to. If this returns `None`, the layer's
    /// [`OnNoKey`](super::OnNoKey) setting decides what happens to the request.
    fn key(&self, request: &Request<B>) -> Option<Self::Key>;

    /// Returns a message for the operator that explains which misconfiguration can leave a request without a
    /// key.
    ///
    /// The layer logs the message as a warning the first time that it rejects a request without a key.
    /// [`ProblemJson`](super::ProblemJson) includes the message in the response to every such request.
    fn missing(&self) -> Option<&'static str> {
        None
    }

    /// Returns the cost of the request in tokens. A request that costs 0 bypasses the limiter.
    fn cost(&self, request: &Request<B>) -> u32 {
        let _ = request;
        1
    }

    /// Returns the name of the [tier](super::RateLimitBuilder::tier) whose limiter applies to the request. If
    /// this returns `None` or an unknown name, the default limiter is used.
    fn tier(&self, request: &Request<B>) -> Option<&str> {
        let _ = request;
        None
    }

    /// Returns the plan to enforce instead of the limiter's own limit, if any.
    fn plan(&self, request: &Request<B>) -> Option<Plan> {
        let _ = request;
        None
    }
}

impl<F, B, K> KeyFn<B> for F
where
    F: Fn(&Request<B>) -> Option<K>,
{
    type Key = K;

    #[inline]
    fn key(&self, request: &Request<B>) -> Option<K> {
        self(request)
    }
}

/// Wraps a [`KeyFn`], and computes the cost of each request with a function. The builder's `cost` method
/// creates it.
#[derive(Clone)]
pub struct WithCost<F, G> {
    pub(super) inner: F,
    pub(super) cost: G,
}

impl<B, F: KeyFn<B>, G: Fn(&Request<B>) -> u32> KeyFn<B> for WithCost<F, G> {
    type Key = F::Key;

    fn key(&self, request: &Request<B>) -> Option<F::Key> {
        self.inner.key(request)
    }

    fn missing(&self) -> Option<&'static str> {
        self.inner.missing()
    }

    fn tier(&self, request: &Request<B>) -> Option<&str> {
        self.inner.tier(request)
    }

    fn plan(&self, request: &Request<B>) -> Option<Plan> {
        self.inner.plan(request)
    }

    fn cost(&self, request: &Request<B>) -> u32 {
        (self.cost)(request)
    }
}

/// Wraps a [`KeyFn`], and chooses the tier of each request with a function. The builder's `tier_by` method
/// creates it.
#[derive(Clone)]
pub struct WithTier<F, G> {
    pub(super) inner: F,
    pub(super) tier: G,
}

impl<B, F: KeyFn<B>, G: Fn(&Request<B>) -> Option<&'static str>> KeyFn<B> for WithTier<F, G> {
    type Key = F::Key;

    fn key(&self, request: &Request<B>) -> Option<F::Key> {
        self.inner.key(request)
    }

    fn missing(&self) -> Option<&'static str> {
        self.inner.missing()
    }

    fn cost(&self, request: &Request<B>) -> u32 {
        self.inner.cost(request)
    }

    fn plan(&self, request: &Request<B>) -> Option<Plan> {
        self.inner.plan(request)
    }

    fn tier(&self, request: &Request<B>) -> Option<&str> {
        (self.tier)(request)
    }
}

/// Wraps a [`KeyFn`], and chooses the plan for each request with a function. The builder's `plan_by` method
/// creates it.
#[derive(Clone)]
pub struct WithPlan<F, G> {
    pub(super) inner: F,
    pub(super) plan: G,
}

impl<B, F: KeyFn<B>, G: Fn(&Request<B>) -> Option<Plan>> KeyFn<B> for WithPlan<F, G> {
    type Key = F::Key;

    fn key(&self, request: &Request<B>) -> Option<F::Key> {
        self.inner.key(request)
    }

    fn missing(&self) -> Option<&'static str> {
        self.inner.missing()
    }

    fn cost(&self, request: &Request<B>) -> u32 {
        self.inner.cost(request)
    }

    fn tier(&self, request: &Request<B>) -> Option<&str> {
        self.inner.tier(request)
    }

    fn plan(&self, request: &Request<B>) -> Option<Plan> {
        (self.plan)(request)
    }
}

backends::impl_debug!(<F, G> WithPlan {});

backends::impl_debug!(<F, G> WithCost {});

backends::impl_debug!(<F, G> WithTier {});
