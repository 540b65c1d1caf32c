//! Names of metrics, spans and labels, which are the same in every crate.
//!
//! The name of a metric or span is `patterns.<crate>.<what>`, for example `patterns.rate_limiter.decisions`. To
//! export them, enable a crate's `metrics-0_25` and `tracing` features. The counters are also available as
//! plain values without either feature, and log events need none. `docs/observability.md` lists all of them.
//!
//! # Cost
//!
//! Recording a metric costs more than an in-memory limiter decision or an empty call through a circuit. If
//! you need millions of calls per second, leave the feature off. You can still read most counters from
//! `stats()` on a circuit, cache, consumer or subscription.
//!
//! # Continuing a trace
//!
//! The crates do not depend on `opentelemetry`, so you continue a trace across a stream or an event store
//! yourself:
//!
//! 1. In the producer, store the W3C header with `Record::with_header("traceparent", ..)` or
//!    `Metadata::with("traceparent", ..)`.
//! 2. In the handler, read it back, for example with `delivery.header("traceparent")`, and put it into a
//!    `HashMap` under the same name.
//! 3. Get the producer's context with
//!    `TraceContextPropagator::new().extract_with_context(&Context::new(), &map)`.
//! 4. Pass its `span().span_context().clone()` to `OpenTelemetrySpanExt::add_link` on
//!    `tracing::Span::current()`.
#![cfg_attr(
    feature = "metrics-0_25",
    doc = r#"
# Exporters

An exporter receives these metrics only if it uses version 0.25 of the `metrics` crate, as `metrics-exporter-prometheus` 0.19 does.
Any other compiles, but counts nothing.

If you install your recorder through the re-export, the compiler rejects an exporter that does not match:

```
use backends::telemetry::metrics_0_25 as metrics;

# fn recorder() -> metrics::NoopRecorder { metrics::NoopRecorder }
metrics::set_global_recorder(recorder()).expect("no other recorder is installed");
```
"#
)]

/// Version 0.25 of the `metrics` crate. Requires the `metrics-0_25` feature.
#[cfg(feature = "metrics-0_25")]
pub use metrics as metrics_0_25;

/// The metric label for the backend, for example `redis-cluster`.
pub const BACKEND: &str = "backend";
/// The metric label for the operation, for example `acquire`.
pub const OP: &str = "op";
/// The metric label for an operation's outcome. Its value is either a result that the pattern defines, such as
/// `allowed` or `denied`, or an [`ErrorKind`](crate::ErrorKind) in snake case.
pub const OUTCOME: &str = "outcome";
/// The metric label for the name of a rate limit, circuit breaker, cache, stream or saga. It is omitted if
/// there is no name.
pub const NAME: &str = "name";
