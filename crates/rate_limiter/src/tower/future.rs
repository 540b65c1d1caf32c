//! The future of the rate-limited service, which adds the header fields to its response.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use backends::Result;
use http::{HeaderName, HeaderValue, Response};
use pin_project_lite::pin_project;

use crate::store::BoxFuture;

const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

/// The fields to add to a response.
#[derive(Debug, Default)]
pub(super) struct Fields {
    /// `RateLimit-Policy`: the quota.
    pub(super) policy: Option<HeaderValue>,
    /// `RateLimit`: what remains of it.
    pub(super) limit: Option<HeaderValue>,
    /// Further lines of `RateLimit`, for a limit with several parts.
    pub(super) further_limits: Vec<HeaderValue>,
}

impl Fields {
    #[inline]
    pub(super) const fn policy_only(policy: HeaderValue) -> Self {
        Self {
            policy: Some(policy),
            limit: None,
            further_limits: Vec::new(),
        }
    }

    #[inline]
    pub(super) const fn with_limit(policy: HeaderValue, limit: HeaderValue) -> Self {
        Self {
            policy: Some(policy),
            limit: Some(limit),
            further_limits: Vec::new(),
        }
    }

    /// Appends the fields to those of an inner layer: both are lists, which may be split over several fields.
    #[inline]
    pub(super) fn add_to<B>(self, response: &mut Response<B>) {
        let headers = response.headers_mut();
        if let Some(policy) = self.policy {
            headers.append(RATE_LIMIT_POLICY, policy);
        }

        if let Some(limit) = self.limit {
            headers.append(RATE_LIMIT, limit);
        }
        for limit in self.further_limits {
            headers.append(RATE_LIMIT, limit);
        }
    }
}

pin_project! {
    #[project = StateProjection]
    enum State<F, B, E> {
        // The request was allowed at once, and the inner service was called.
        Inner { #[pin] future: F, fields: Fields },
        Refused { response: Option<Response<B>> },
        // The decision or a delay has to be awaited first.
        Later { future: Later<B, E> },
    }
}

pin_project! {
    /// The response future of [`RateLimit`]. It is boxed only if the request has to wait for a store or a
    /// delay.
    #[must_use = "futures do nothing unless polled"]
    pub struct ResponseFuture<F, B, E> {
        #[pin]
        state: State<F, B, E>,
    }
}

type Later<B, E> = BoxFuture<'static, Result<Response<B>, E>>;

impl<F, B, E> ResponseFuture<F, B, E> {
    #[inline]
    pub(super) const fn inner(future: F, fields: Fields) -> Self {
        Self {
            state: State::Inner { future, fields },
        }
    }

    #[inline]
    pub(super) const fn refused(response: Response<B>) -> Self {
        Self {
            state: State::Refused {
                response: Some(response),
            },
        }
    }

    pub(super) fn later(future: Later<B, E>) -> Self {
        Self {
            state: State::Later { future },
        }
    }
}

impl<F, B, E> Future for ResponseFuture<F, B, E>
where
    F: Future<Output = Result<Response<B>, E>>,
{
    type Output = Result<Response<B>, E>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project().state.project() {
            StateProjection::Inner { future, fields } => {
                let mut result = ready!(future.poll(context));
                if let Ok(response) = &mut result {
                    mem::take(fields).add_to(response);
                }
                Poll::Ready(result)
            }
            StateProjection::Refused { response } => match response.take() {
                Some(response) => Poll::Ready(Ok(response)),
                // Polled again after completion. Any result is allowed, and `Pending` does not panic.
                None => Poll::Pending,
            },
            StateProjection::Later { future } => future.as_mut().poll(context),
        }
    }
}

backends::impl_debug!(<F, B, E> ResponseFuture {});
