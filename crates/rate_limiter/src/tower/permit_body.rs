//! The body that holds the permit of a request.
//!
//! A client can send its next request to another process as soon as it has the end of a response. So that end waits
//! until the store has released the permit.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Buf as _;
use http::{Method, Response, StatusCode, header::CONTENT_LENGTH};
use http_body::{Body, Frame, SizeHint};
use pin_project_lite::pin_project;
use tokio::time::timeout;

use crate::Permit;

/// How long a response waits for a silent store. The release then goes on in the background.
const MAX_RELEASE_TIME: Duration = Duration::from_millis(500);

type Release = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

pin_project! {
    /// The body of a response from a [`SemaphoreService`](super::SemaphoreService). It holds the request's permit until
    /// it has ended.
    pub struct PermitBody<B: Body> {
        #[pin]
        body: B,
        permit: Option<Permit>,
        // The bytes that are left, if the response has a length. A server polls no further than that.
        remaining: Option<u64>,
        end: Option<End<B>>,
    }
}

/// The last result of a body, while it waits for the release.
struct End<B: Body> {
    release: Release,
    frame: Option<Result<Frame<B::Data>, B::Error>>,
}

impl<B: Body> PermitBody<B> {
    pub(super) fn without_permit(body: B) -> Self {
        Self {
            body,
            permit: None,
            remaining: None,
            end: None,
        }
    }

    /// Gives `permit` to the body of `response`, or releases it if a server would send no body.
    pub(super) async fn attach(response: Response<B>, permit: Permit, method: &Method) -> Response<Self> {
        let declared = response.headers().get(CONTENT_LENGTH);
        let declared = declared.and_then(|length| length.to_str().ok()?.parse().ok());
        let remaining = declared.or_else(|| response.body().size_hint().exact());

        if remaining == Some(0) || response.body().is_end_stream() || !has_body(method, response.status()) {
            release(permit).await;
            return response.map(Self::without_permit);
        }

        response.map(|body| Self {
            permit: Some(permit),
            remaining,
            ..Self::without_permit(body)
        })
    }
}

impl<B: Body> Body for PermitBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let mut this = self.project();

        let end = if let Some(end) = this.end {
            end
        } else {
            let frame = ready!(this.body.as_mut().poll_frame(context));
            let length = data_length::<B>(frame.as_ref());
            *this.remaining = this
                .remaining
                .map(|bytes| bytes.saturating_sub(length.unwrap_or(0)));

            // Trailers and errors end a body too.
            let is_last = length.is_none() || *this.remaining == Some(0) || this.body.is_end_stream();
            let permit = this.permit.take_if(|_| is_last);
            let Some(permit) = permit.filter(Permit::is_on_server) else {
                return Poll::Ready(frame);
            };

            let release = Box::pin(release(permit));
            this.end.insert(End { release, frame })
        };

        ready!(end.release.as_mut().poll(context));
        Poll::Ready(this.end.take().and_then(|end| end.frame))
    }

    fn is_end_stream(&self) -> bool {
        self.end.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let held = self
            .end
            .as_ref()
            .and_then(|end| data_length::<B>(end.frame.as_ref()));
        let (held, rest) = (held.unwrap_or(0), self.body.size_hint());

        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower().saturating_add(held));
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper.saturating_add(held));
        }
        hint
    }
}

/// Releases `permit`, and waits briefly for the store. A response does not fail with the store.
pub(super) async fn release(permit: Permit) {
    // A permit in memory needs no timer.
    if permit.is_on_server() {
        let _ = timeout(MAX_RELEASE_TIME, permit.release()).await;
    }
}

/// Whether HTTP lets the response have a body (RFC 9110, section 6.4.1).
fn has_body(method: &Method, status: StatusCode) -> bool {
    let is_tunnel = method == Method::CONNECT && status.is_success();
    let is_empty =
        status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    method != Method::HEAD && !is_tunnel && !is_empty
}

/// The number of bytes in `frame`, if it is data.
fn data_length<B: Body>(frame: Option<&Result<Frame<B::Data>, B::Error>>) -> Option<u64> {
    Some(frame?.as_ref().ok()?.data_ref()?.remaining() as u64)
}

backends::impl_debug!(<B: Body> PermitBody { permit });
