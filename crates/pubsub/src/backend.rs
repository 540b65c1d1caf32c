//! Building blocks for writing your own backend. You do not need them to use a bus.
//!
//! A backend implements [`Bus`](crate::Bus) in three steps:
//!
//! 1. To publish, it numbers the message with a [`Publisher`] and sends it. [`frame`] encodes a message for
//!    servers that transport only bytes.
//! 2. To subscribe, it requests a superset of the pattern from its server, and calls [`Hub::subscribe`].
//! 3. It passes every message that it receives to the [`Hub`], which matches patterns and applies the
//!    overflow policies. These therefore behave the same on every backend.
//!
//! A backend that stores messages also gives each a [`Receipt`], through which it is
//! [acknowledged](Acknowledge).

pub mod frame;

#[doc(inline)]
pub use crate::{
    hub::{Closed, DeliveryBatch, Full, Hub},
    message::{Acknowledge, MessageBuilder, Publisher, Receipt},
    store::{Capability, DynBus},
    subscription::SubscriptionHook,
};
