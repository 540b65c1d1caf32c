//! Building blocks for writing your own backend. You do not need them to use a bus.
//!
//! A backend implements [`Bus`](crate::Bus) in three steps:
//!
//! 1. To publish, it calls [`check_headers`], gives the message a sequence number with a [`Publisher`], and
//!    sends it. [`frame`] encodes a message for servers that transport only bytes.
//! 2. To subscribe, it asks its server for at least the topics that match the pattern, and calls
//!    [`Hub::subscribe`].
//! 3. It passes every message that it receives to the [`Hub`], which matches patterns and applies the
//!    overflow policies. These therefore behave the same on every backend.
//!
//! A backend that stores messages also attaches a [`Receipt`] to each message, so that the message can be
//! [acknowledged](Acknowledge).
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.

pub mod frame;

#[doc(inline)]
pub use crate::{
    hub::{Closed, DeliveryBatch, Full, Hub, Undelivered},
    message::{Acknowledge, MessageBuilder, Publisher, Receipt, check_headers},
    store::Capability,
    subscription::SubscriptionHook,
};
