//! The span `patterns.streams.handle`, in which handlers run with the feature `tracing`. Its field `traceparent`
//! is the W3C trace context from the record's header of that name.

use crate::{Delivery, consumer_state::ConsumerState};

impl ConsumerState {
    /// Runs the future of a handler in the span of its delivery.
    pub(crate) fn instrument<F: Future>(
        &self,
        delivery: &Delivery,
        handler: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        instrument(&self.stream, &self.group, delivery, handler)
    }

    /// Calls a synchronous handler in the span of its delivery.
    pub(crate) fn in_span<T>(&self, delivery: &Delivery, handler: impl FnOnce() -> T) -> T {
        #[cfg(feature = "tracing")]
        let _entered = span(&self.stream, &self.group, delivery).entered();
        let _ = delivery;
        handler()
    }
}

/// Runs the future of a handler in the span of its delivery.
pub(crate) fn instrument<F: Future>(
    stream: &str,
    group: &str,
    delivery: &Delivery,
    handler: F,
) -> impl Future<Output = F::Output> + use<F> {
    #[cfg(feature = "tracing")]
    let handler = tracing::Instrument::instrument(handler, span(stream, group, delivery));
    let _ = (stream, group, delivery);
    handler
}

#[cfg(feature = "tracing")]
fn span(stream: &str, group: &str, delivery: &Delivery) -> tracing::Span {
    tracing::debug_span!(
        "patterns.streams.handle",
        stream,
        group,
        place = %delivery.id(),
        attempt = delivery.attempt(),
        traceparent = delivery.header("traceparent").and_then(|value| str::from_utf8(value).ok()),
    )
}
