//! Runs each recipe, and checks its result under the fault that it is about.

mod cache;
mod circuit_breaker;
mod cqrs;
mod names;
mod process;
mod pubsub;
mod rate_limiter;
mod saga;
mod streams;
mod webhook_signatures;
