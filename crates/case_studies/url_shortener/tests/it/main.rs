//! Tests of the URL shortener over HTTP. Its stores are tested in `servers/links`.

#![cfg(feature = "http")]
#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod http;
