//! The layer that limits the concurrent requests of each key with a [`Semaphore`].

use std::{
    mem,
    sync::Arc,
    task::{Context, Poll},
};

use backends::BoxFuture;
use http::{Request, Response, header::RETRY_AFTER};
use http_body::Body;
use tower_layer::Layer;
use tower_service::Service;

use super::{
    ClientIp, Denial, KeyFn, OnDenied, OnStoreError, ProblemJson, StoredKey,
    counts::Counters,
    grpc::Protocol,
    permit_body::{PermitBody, release},
};
use crate::{Error, Refusal, Semaphore, plan::check_name};

/// Limits how many requests of each key are in progress, with a [`Semaphore`]. Requires the `semaphore` feature.
///
/// ```
/// use axum::{Router, extract::Request, routing::get};
/// use rate_limiter::{Backend, Semaphore, tower::SemaphoreLayer};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> rate_limiter::Result<()> {
/// let exports = Semaphore::open(&Backend::open("memory:").await?, "exports", 3).await?;
/// let tenant = |request: &Request| request.headers().get("x-tenant").cloned();
/// let app: Router = Router::new()
///     .route("/export", get(|| async { "rows" }))
///     .layer(SemaphoreLayer::builder(exports, tenant).build()?);
/// # Ok(())
/// # }
/// ```
///
/// The key comes from a [`KeyFn`], such as [`ClientIp`], and is a [`StoredKey`].
///
/// A request holds one permit until the body of its response has ended or is dropped, unless its [cost](KeyFn::cost) is
/// zero. A WebSocket holds none after the upgrade. A request whose permit is [lost](crate::Permit::lost) runs to its end.
///
/// The end of a response waits until the store has released the permit, so that the client's next request finds it free
/// in every process. That adds one round trip, and at most 500 ms.
///
/// | request | status |
/// |---|---|
/// | all permits are taken | 429, with `Retry-After: 1` |
/// | no key | 403 |
/// | the store failed | 503 |
///
/// A rejected gRPC call gets a gRPC status instead.
pub struct SemaphoreLayer<F = ClientIp, R = ProblemJson> {
    settings: Arc<SemaphoreBuilder<F, R>>,
    counts: Arc<Counters>,
}

/// A builder for a [`SemaphoreLayer`].
#[must_use]
pub struct SemaphoreBuilder<F, R = ProblemJson> {
    semaphore: Semaphore,
    key_fn: F,
    policy: String,
    on_denied: R,
}

/// A service that limits its concurrent requests, created by [`SemaphoreLayer`].
pub struct SemaphoreService<S, F, R = ProblemJson> {
    inner: S,
    layer: SemaphoreLayer<F, R>,
}

impl<F> SemaphoreLayer<F> {
    /// Returns a builder for a layer that takes a permit from `semaphore` for the `key` of each request.
    pub fn builder(semaphore: Semaphore, key: F) -> SemaphoreBuilder<F> {
        SemaphoreBuilder {
            semaphore,
            key_fn: key,
            policy: "concurrency".to_owned(),
            on_denied: ProblemJson,
        }
    }
}

impl<F, R> SemaphoreBuilder<F, R> {
    /// Sets the policy name that a denial shows. It must be 1 to 64 printable ASCII characters, and defaults to
    /// `concurrency`.
    pub fn policy(self, name: impl Into<String>) -> Self {
        Self {
            policy: name.into(),
            ..self
        }
    }

    /// Sets what builds the response to a rejected request. With tonic, pass [`GrpcStatus`](super::GrpcStatus).
    pub fn on_denied<D>(self, on_denied: D) -> SemaphoreBuilder<F, D> {
        SemaphoreBuilder {
            semaphore: self.semaphore,
            key_fn: self.key_fn,
            policy: self.policy,
            on_denied,
        }
    }

    /// Builds the layer.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if the policy name is invalid.
    pub fn build(self) -> backends::Result<SemaphoreLayer<F, R>> {
        check_name(&self.policy)?;
        Ok(SemaphoreLayer {
            settings: Arc::new(self),
            counts: Arc::default(),
        })
    }
}

impl<F, R> SemaphoreLayer<F, R> {
    fn refuse<B>(&self, refusal: Refusal, protocol: Protocol) -> Response<B>
    where
        R: OnDenied<B>,
    {
        let Refusal::Denied(denied) = refusal else {
            let error = Error::from(refusal);
            self.counts
                .report_store_error(error.backend(), &error, OnStoreError::Deny);
            self.counts.count_store_failure();
            return protocol.respond(&self.settings.on_denied, &Denial::StoreFailed(&error));
        };

        let (policy, retry_after) = (&*self.settings.policy, denied.retry_after());
        let mut response =
            protocol.respond(&self.settings.on_denied, &Denial::Denied { policy, retry_after });
        response
            .headers_mut()
            .entry(RETRY_AFTER)
            .or_insert(retry_after.as_secs().into());
        response
    }
}

impl<S, F, R> Layer<S> for SemaphoreLayer<F, R> {
    type Service = SemaphoreService<S, F, R>;

    fn layer(&self, inner: S) -> Self::Service {
        let layer = self.clone();
        SemaphoreService { inner, layer }
    }
}

impl<S, F, R, ReqBody, ResBody> Service<Request<ReqBody>> for SemaphoreService<S, F, R>
where
    S: Service<Request<ReqBody>, Response = Response<ResBody>, Error: Send, Future: Send>
        + Clone
        + Send
        + 'static,
    F: KeyFn<ReqBody, Key: StoredKey + Send + 'static> + Send + Sync + 'static,
    R: OnDenied<ResBody> + Send + Sync + 'static,
    ReqBody: Send + 'static,
    ResBody: Body + Send,
{
    type Response = Response<PermitBody<ResBody>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<ReqBody>) -> Self::Future {
        // The future takes the inner service that `poll_ready` has found ready, and leaves a clone.
        let clone = self.clone();
        let Self { mut inner, layer } = mem::replace(self, clone);

        Box::pin(async move {
            let settings = &*layer.settings;
            if settings.key_fn.cost(&request) == 0 {
                return Ok(inner.call(request).await?.map(PermitBody::without_permit));
            }

            let protocol = Protocol::of(&request);
            let Some(key) = settings.key_fn.key(&request) else {
                let response = protocol.respond_without_key(&settings.on_denied, settings.key_fn.missing());
                return Ok(response.map(PermitBody::without_permit));
            };

            let key = key.to_bytes();
            let permit = match settings.semaphore.try_acquire(key).await {
                Ok(permit) => permit,
                Err(refusal) => return Ok(layer.refuse(refusal, protocol).map(PermitBody::without_permit)),
            };

            let method = request.method().clone();
            match inner.call(request).await {
                Ok(response) => Ok(PermitBody::attach(response, permit, &method).await),
                Err(error) => {
                    // An outer layer may turn the error into a response.
                    release(permit).await;
                    Err(error)
                }
            }
        })
    }
}

impl<F, R> Clone for SemaphoreLayer<F, R> {
    fn clone(&self) -> Self {
        Self {
            settings: Arc::clone(&self.settings),
            counts: Arc::clone(&self.counts),
        }
    }
}

impl<S: Clone, F, R> Clone for SemaphoreService<S, F, R> {
    fn clone(&self) -> Self {
        self.layer.layer(self.inner.clone())
    }
}

backends::impl_debug!(<F, R> SemaphoreLayer { settings });

backends::impl_debug!(<F, R> SemaphoreBuilder { semaphore, policy });

backends::impl_debug!(<S, F, R> SemaphoreService { layer });
