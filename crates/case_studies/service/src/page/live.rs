//! Sends the state of a page to the browsers that show it, as server-sent events.

use std::{convert::Infallible, time::Duration};

use axum::{
    body::Body,
    http::{
        HeaderName,
        header::{CACHE_CONTROL, CONTENT_TYPE},
    },
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::stream;
use serde::Serialize;
use tokio::time::timeout;

use crate::{Followed, Update};

/// The newest state of a page, for all browsers that show it.
///
/// A slow browser gets the newest state next, never a queue of old ones. After a lost connection it
/// reconnects by itself, and the first event brings it up to date. Each state is serialized once for all
/// browsers.
///
/// ```
/// use axum::{Router, routing::get};
///
/// let score = service::page::Live::new();
/// score.publish(&[1, 0])?;
/// let router: Router = Router::new().route("/events", get(async move || score.events()));
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Live(Followed<Bytes, Bytes>);

/// Precedes a state: a browser that loses the connection reconnects after this many milliseconds.
const STATE_PREFIX: &str = "retry: 500\n";
/// Precedes a change: the name of its event.
const CHANGE_PREFIX: &str = "event: change\n";
/// Proxies close silent connections, so a comment is sent after this time without an event.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEP_ALIVE_COMMENT: Bytes = Bytes::from_static(b":\n\n");

impl Live {
    /// Starts without a state: browsers wait for the first one.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of browsers that follow it now.
    #[must_use]
    pub fn viewers(&self) -> usize {
        self.0.followers()
    }

    /// Sends `state`, as JSON, to all browsers.
    ///
    /// # Errors
    ///
    /// Returns an error if the state cannot be written as JSON.
    pub fn publish(&self, state: &impl Serialize) -> serde_json::Result<()> {
        self.0.show(encode_event(STATE_PREFIX, state)?);
        Ok(())
    }

    /// Sends `change`, as an event named `change`, to browsers that have the previous state, and `state`,
    /// which includes the change, to all others.
    ///
    /// # Errors
    ///
    /// Returns an error if one of them cannot be written as JSON.
    pub fn advance(&self, state: &impl Serialize, change: &impl Serialize) -> serde_json::Result<()> {
        self.0.advance(
            encode_event(STATE_PREFIX, state)?,
            encode_event(CHANGE_PREFIX, change)?,
        );
        Ok(())
    }

    /// The response to a browser's `new EventSource(..)`. It ends when the last clone of this `Live` is
    /// dropped, and behind a [guard](crate::Access::guard) also when the browser logs out.
    #[must_use]
    pub fn events(&self) -> Response {
        let events = stream::unfold(self.0.follow(), |mut follower| async {
            let event = match timeout(KEEP_ALIVE_INTERVAL, follower.next()).await {
                Ok(Some(Update::State(event) | Update::Change(event))) => Bytes::clone(&event),
                // The last `Live` was dropped, which ends the stream.
                Ok(None) => return None,
                Err(_elapsed) => KEEP_ALIVE_COMMENT,
            };

            Some((Ok::<_, Infallible>(event), follower))
        });

        let headers = [
            (CONTENT_TYPE, "text/event-stream"),
            (CACHE_CONTROL, "no-cache"),
            // Without this, nginx holds events back until its buffer is full.
            (HeaderName::from_static("x-accel-buffering"), "no"),
        ];
        (headers, Body::from_stream(events)).into_response()
    }
}

/// An event in the format of `EventSource`. The JSON written here has no line breaks, so one `data` line
/// holds it.
fn encode_event(prefix: &str, data: &impl Serialize) -> serde_json::Result<Bytes> {
    let mut event = format!("{prefix}data: ").into_bytes();
    serde_json::to_writer(&mut event, data)?;
    event.extend_from_slice(b"\n\n");
    Ok(event.into())
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    #[tokio::test]
    async fn all_viewers_get_the_same_bytes_the_state_first_and_then_changes() {
        let live = Live::new();
        live.publish(&["a\nb"]).unwrap();
        let open = || live.events().into_body().into_data_stream();
        let mut one = open();
        let mut other = open();
        let mut stalled = open();

        for (event, expected) in [
            (None, "retry: 500\ndata: [\"a\\nb\"]\n\n"),
            (Some(2), "event: change\ndata: 2\n\n"),
            (Some(3), "event: change\ndata: 3\n\n"),
        ] {
            if let Some(number) = event {
                live.advance(&[1, number], &number).unwrap();
            }

            let one = one.next().await.unwrap().unwrap();
            let other = other.next().await.unwrap().unwrap();
            assert_eq!(one, expected);
            // Both viewers share one buffer, so the event was serialized once.
            assert_eq!((one.as_ptr(), one.len()), (other.as_ptr(), other.len()));
        }

        assert_eq!(
            // This viewer has read nothing so far. It gets only the newest state.
            stalled.next().await.unwrap().unwrap(),
            "retry: 500\ndata: [1,3]\n\n"
        );
        drop(live);
        assert!(one.next().await.is_none());
    }
}
