//! The responses to refused requests.

use std::{fmt::Write as _, time::Duration};

use backends::Error;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};

use super::{
    fields::{escape, whole_seconds},
    grpc,
};

pub(super) const NO_KEY_DETAIL: &str = "the request has no key to identify its client";

/// The reason why the layer rejected a request.
#[derive(Debug)]
#[non_exhaustive]
pub enum Denial<'a> {
    /// The quota is used up.
    Denied {
        /// The name of the policy that was exceeded. If the store does not report which quota denied the
        /// request, this is the name of the whole limit.
        policy: &'a str,
        /// The time until the request would be allowed. `Retry-After` contains it in whole seconds, rounded
        /// up.
        retry_after: Duration,
    },
    /// The request costs more than the burst, so retrying does not help.
    NeverFits {
        /// The name of the policy whose burst the request exceeds.
        policy: &'a str,
        /// The cost of the request.
        cost: u32,
        /// The largest cost that can ever be allowed.
        burst: u64,
    },
    /// The request has no key, and the layer is configured with [`OnNoKey::Refuse`](super::OnNoKey).
    NoKey,
    /// The store failed, and the layer is configured with [`OnStoreError::Deny`](super::OnStoreError).
    StoreFailed(&'a Error),
}

impl Denial<'_> {
    /// Returns the HTTP status code for this rejection.
    #[must_use]
    pub const fn status(&self) -> StatusCode {
        match self {
            Self::Denied { .. } => StatusCode::TOO_MANY_REQUESTS,
            // Clients repeat a request after a 429, with or without `Retry-After`; after a 413 they do not.
            Self::NeverFits { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoKey => StatusCode::FORBIDDEN,
            Self::StoreFailed(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// The explanation for the client. It contains nothing of the request, nor of the error, which may name hosts.
    pub(super) fn detail(&self, no_key_detail: &str) -> String {
        match self {
            Self::Denied { retry_after, .. } => {
                format!("retry after {} s", whole_seconds(*retry_after).max(1))
            }
            Self::NeverFits { cost, burst, .. } => {
                format!("the request costs {cost}; at most {burst} tokens are allowed per request")
            }
            Self::NoKey => no_key_detail.to_owned(),
            Self::StoreFailed(_) => "the rate limit cannot be checked now".to_owned(),
        }
    }
}

/// Builds the response to a rejected request.
///
/// It is implemented for functions `Fn(&Denial<'_>) -> Response<B>`. The layer adds the `RateLimit-Policy`
/// and `RateLimit` headers, and `Retry-After` unless you have set it.
pub trait OnDenied<B> {
    /// Returns the response for `denial`.
    fn respond(&self, denial: &Denial<'_>) -> Response<B>;

    /// Returns the response to a request that has no key. The layer calls this method only if
    /// [`KeyFn::missing`](super::KeyFn::missing) returns a `reason`. The default implementation returns the
    /// response for [`Denial::NoKey`].
    fn respond_without_key(&self, reason: &str) -> Response<B> {
        let _ = reason;
        self.respond(&Denial::NoKey)
    }

    /// Returns the response to a request with the content type `application/grpc`. The default implementation calls
    /// [`respond`](Self::respond).
    fn respond_to_grpc(&self, denial: &Denial<'_>) -> Response<B> {
        self.respond(denial)
    }
}

impl<B, F: Fn(&Denial<'_>) -> Response<B>> OnDenied<B> for F {
    fn respond(&self, denial: &Denial<'_>) -> Response<B> {
        self(denial)
    }
}

/// The default response to a rejected request: JSON problem details (RFC 9457). It works with any body type
/// that can be built from a string. A gRPC call gets the response of [`GrpcStatus`](super::GrpcStatus) instead.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProblemJson;

impl<B: From<String>> OnDenied<B> for ProblemJson {
    fn respond(&self, denial: &Denial<'_>) -> Response<B> {
        respond(denial, NO_KEY_DETAIL)
    }

    fn respond_without_key(&self, reason: &str) -> Response<B> {
        respond(&Denial::NoKey, reason)
    }

    fn respond_to_grpc(&self, denial: &Denial<'_>) -> Response<B> {
        grpc::respond(denial, String::new().into())
    }
}

fn respond<B: From<String>>(denial: &Denial<'_>, no_key_detail: &str) -> Response<B> {
    let mut response = Response::new(B::from(problem(denial, no_key_detail)));
    *response.status_mut() = denial.status();
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    response
}

/// The JSON body.
fn problem(denial: &Denial<'_>, no_key_detail: &str) -> String {
    let status = denial.status();
    let detail = escape(&denial.detail(no_key_detail));
    let policy = match denial {
        Denial::Denied { policy, .. } | Denial::NeverFits { policy, .. } => Some(policy),
        Denial::NoKey | Denial::StoreFailed(_) => None,
    };

    let (kind, title) = match policy {
        Some(_) => (
            "https://iana.org/assignments/http-problem-types#quota-exceeded",
            "Request cannot be satisfied as assigned quota has been exceeded",
        ),
        None => ("about:blank", status.canonical_reason().unwrap_or_default()),
    };

    let status = status.as_u16();
    let mut text = format!(r#"{{"type":"{kind}","title":"{title}","status":{status},"detail":"{detail}""#);
    if let Some(policy) = policy {
        // Names are printable ASCII, which is escaped alike in JSON strings and structured fields.
        let _ = write!(text, r#","violated-policies":["{}"]"#, escape(policy));
    }

    text.push('}');
    text
}
