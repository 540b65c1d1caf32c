//! The responses to refused gRPC calls. They have no body, and the status is in their headers, which gRPC calls
//! *trailers-only*.

use http::{HeaderValue, Method, Request, Response, header::CONTENT_TYPE};

use super::denial::{Denial, NO_KEY_DETAIL, OnDenied};

const GRPC: &str = "application/grpc";

const PERMISSION_DENIED: u16 = 7;
const RESOURCE_EXHAUSTED: u16 = 8;
const UNAVAILABLE: u16 = 14;

/// Answers a rejected request with a gRPC status and an empty body. Pass it to
/// [`on_denied`](super::RateLimitBuilder::on_denied) if your body type cannot be built from a string, like that of
/// tonic.
///
/// | request | gRPC status |
/// |---|---|
/// | denied | `RESOURCE_EXHAUSTED`, with the delay in `grpc-retry-pushback-ms` |
/// | costs more than the burst | `RESOURCE_EXHAUSTED`, with a negative delay, which tells the client not to retry |
/// | no key | `PERMISSION_DENIED` |
/// | the store failed | `UNAVAILABLE` |
#[derive(Clone, Copy, Debug, Default)]
pub struct GrpcStatus;

impl<B: Default> OnDenied<B> for GrpcStatus {
    fn respond(&self, denial: &Denial<'_>) -> Response<B> {
        let mut response = self.respond_to_grpc(denial);
        *response.status_mut() = denial.status();
        response
    }

    fn respond_to_grpc(&self, denial: &Denial<'_>) -> Response<B> {
        respond(denial, B::default())
    }
}

/// What the sender of a request expects in a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Grpc,
    /// The content type of gRPC with a method other than POST. Its refusal keeps the HTTP status, because a cache
    /// or a proxy that asks for authorization would take gRPC's 200 for a success.
    MalformedGrpc,
}

impl Protocol {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let content_type = request.headers().get(CONTENT_TYPE);
        let suffix = content_type.and_then(|value| value.as_bytes().strip_prefix(GRPC.as_bytes()));

        match suffix {
            Some([] | [b'+' | b';', ..]) if request.method() == Method::POST => Self::Grpc,
            Some([] | [b'+' | b';', ..]) => Self::MalformedGrpc,
            _ => Self::Http,
        }
    }

    /// Has `on_denied` build the response for `denial` in this protocol.
    pub(super) fn respond<B>(self, on_denied: &impl OnDenied<B>, denial: &Denial<'_>) -> Response<B> {
        if self == Self::Http {
            return on_denied.respond(denial);
        }

        let mut response = on_denied.respond_to_grpc(denial);
        if self == Self::MalformedGrpc && response.status().is_success() {
            *response.status_mut() = denial.status();
        }
        response
    }

    /// The same for a request without a key. `reason` names a mistake in the setup that may be the cause.
    pub(super) fn respond_without_key<B>(
        self,
        on_denied: &impl OnDenied<B>,
        reason: Option<&str>,
    ) -> Response<B> {
        match reason {
            Some(reason) if self == Self::Http => on_denied.respond_without_key(reason),
            _ => self.respond(on_denied, &Denial::NoKey),
        }
    }
}

/// Builds the response for `denial`, with the HTTP status 200. `body` has to be empty.
pub(super) fn respond<B>(denial: &Denial<'_>, body: B) -> Response<B> {
    let (code, pushback_millis) = match denial {
        Denial::Denied { retry_after, .. } => {
            // Clients read the delay as a 32-bit integer.
            let millis = i32::try_from(retry_after.as_micros().div_ceil(1_000));
            (RESOURCE_EXHAUSTED, Some(millis.unwrap_or(i32::MAX)))
        }
        Denial::NeverFits { .. } => (RESOURCE_EXHAUSTED, Some(-1)),
        Denial::NoKey => (PERMISSION_DENIED, None),
        Denial::StoreFailed(_) => (UNAVAILABLE, None),
    };

    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
    headers.insert("grpc-status", code.into());

    // The details are printable ASCII without `%`, so they need no percent-encoding.
    if let Ok(message) = HeaderValue::try_from(denial.detail(NO_KEY_DETAIL)) {
        headers.insert("grpc-message", message);
    }
    if let Some(millis) = pushback_millis {
        headers.insert("grpc-retry-pushback-ms", millis.into());
    }
    response
}
