//! [`Center`]: crate::Center
//! [`Notification`]: crate::Notification
//! [`Provider`]: crate::Provider
//! [`Queue`]: crate::Queue
//! [`Recipients`]: crate::Recipients
//! [`Schedule`]: crate::Schedule
//! [`RecipientStore`]: crate::backend::RecipientStore
//! [`open`]: crate::open()
//! [`provider.rs`]: ../src/notification/provider.rs.html
//! [`docs/durability.md`]: #
#![doc = include_str!("../README.md")]
//!
//! ## How a request travels
//!
//! 1. [`Center::send`] checks a [`Notification`], and puts it into the [`Queue`]. It becomes one message for
//!    each of its channels.
//! 2. When a message is due, a worker of its channel takes it from the queue, in a batch.
//! 3. The worker checks the recipient's opt-outs and quiet hours in [`Recipients`]. It passes the message to
//!    a [`Provider`] whose [`Guard`]s admit it.
//! 4. The provider returns an [`Outcome`], and the worker reports a [`Verdict`] to the queue. After a
//!    temporary failure, the message waits there for the pause that [`Backoff`] sets.

#![cfg_attr(docsrs, feature(doc_cfg))]

use backends::{__private::truncate, Error, ErrorKind};

mod address;
pub mod backend;
mod backoff;
mod center;
mod content;
#[cfg_attr(
    not(any(feature = "redis", feature = "kafka", feature = "postgres")),
    allow(dead_code, reason = "queues on servers use all of it")
)]
mod delivery_queue;
#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "channels")]
mod email;
#[cfg(all(
    any(test, fuzzing),
    any(feature = "redis", feature = "kafka", feature = "postgres")
))]
pub mod fuzz;
#[cfg(feature = "channels")]
mod http_client;
mod idempotency;
#[cfg(feature = "http")]
mod idn;
#[cfg_attr(
    not(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres")),
    allow(dead_code, reason = "only durable queues use it")
)]
mod journal;
#[cfg(feature = "http")]
mod link;
mod named;
mod notification;
mod open;
mod preferences;
mod priority_queue;
mod profile;
mod provider;
#[cfg(feature = "channels")]
mod push;
mod queue;
mod quiet;
mod recipient_store;
mod recipients;
mod recording;
mod recurrence;
mod schedule;
#[cfg(feature = "scylla")]
mod scylla;
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
mod server;
mod shared_queue;
#[cfg(feature = "channels")]
mod sms;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod stored_entry;
#[cfg(any(
    feature = "disk",
    feature = "redis",
    feature = "kafka",
    feature = "scylla",
    feature = "postgres"
))]
mod stored_profile;
mod telemetry;
#[cfg(feature = "http")]
mod template;
#[cfg(feature = "http")]
pub mod web;
mod zone;

pub use backends::Backoff;
pub use center::{Builder, Center, Event};
pub use content::Content;
#[cfg(feature = "disk")]
pub use disk::Disk;
#[cfg(feature = "channels")]
pub use email::Email;
#[cfg(feature = "http")]
pub use link::Links;
pub use notification::{Channel, Channels, Notification, Priority, RecipientId, Route};
pub use open::open;
pub use preferences::Preferences;
pub use profile::{Profile, Subscription};
pub use provider::{AttemptCallback, BoxFuture, Guard, Outcome, OutgoingMessage, Provider, WorkerConfig};
#[cfg(feature = "channels")]
pub use push::{Push, VapidKey};
pub use queue::{
    Counts, DeadLetter, DropReason, Queue, Receipt, Recurring, Settings, State, Status, Verdict,
};
pub use quiet::Quiet;
pub use recipients::{Category, Recipients};
pub use recording::{Faults, Recording};
pub use recurrence::Recurrence;
pub use schedule::Schedule;
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
pub use server::{ServerQueue, ServerQueueOptions};
#[cfg(feature = "channels")]
pub use sms::Sms;
#[cfg(feature = "http")]
pub use template::{Message, Template, Templates};
pub use zone::Zone;

#[cfg(feature = "scylla")]
pub use self::scylla::CqlRecipientStore;

fn invalid(op: &'static str, message: impl Into<Box<str>>) -> Error {
    Error::new(ErrorKind::Invalid, "notification", op, message)
}
