//! Sends notifications by e-mail, text message and push: urgent ones first, each channel on its own, and none
//! after an opt-out.
//!
//! [`Center::send`] puts a [`Notice`] into the [`Queue`], which keeps its state on each channel until it has
//! ended. Workers take messages from the queue when they are due, check the recipient's preferences, and hand
//! them to a [`Provider`]. The queue then records what became of each message: it was sent, it is tried again
//! later, it is dropped, or it becomes a dead letter.
//!
//! ```
//! use std::{sync::Arc, time::Duration};
//! use notification::{Category, Center, Channel, Content, Notice, People, Priority, Recording};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let people = Arc::new(People::new([Category::new("news"), Category::binding("security")])?);
//! let ada = people.find_or_add("ada").await?;
//!
//! let mail = Arc::new(Recording::new().keeping(10));
//! let center = Center::builder(people).provider(Channel::Email, mail.clone(), vec![]).start()?;
//! let login = Notice::new(ada)
//!     .category(1)
//!     .priority(Priority::Critical)
//!     .content(Content::message("A new login", "Was it you?"));
//! center.send(login).await?;
//!
//! while mail.letters().is_empty() {
//!     tokio::task::yield_now().await;
//! }
//! center.close(Duration::from_secs(5)).await;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! | | |
//! |---|---|
//! | order | CRITICAL messages go first, and have workers of their own; the others go by due time, where each priority below HIGH counts as ten seconds later; tenants within one priority take turns |
//! | opt-out | nothing leaves after [`People::opt_out`] has returned, however urgent it is |
//! | quiet hours | postpone everything that is not CRITICAL |
//! | failures | are retried after up to 2, 4, 8, .. seconds until the notice expires; the message then becomes a dead letter |
//! | channels | are independent: a retry on one repeats nothing on another |
//! | repetitions | occur only after attempts whose outcome is unknown, and are marked ([`Letter::repeat`], [`Letter::name`]) |
//!
//! [`Memory`] loses its notices with the process. `Disk` (feature `disk`) acknowledges a notice once it is on
//! disk, and records each message there before it is sent. `ServerQueue` (features `redis`, `kafka` and
//! `postgres`) does the same on a server, where another process takes over when this one stops. All three
//! implement [`Queue`]. A [`Register`] stores the recipients: `Disk`, `ServerQueue` and `CqlRegister`
//! (feature `scylla`) implement it.
//!
//! The feature `http` adds a service with a page (`web`). The feature `channels` adds providers for e-mail,
//! web push and text messages.

use backends::{Error, ErrorKind};

mod backoff;
mod center;
mod choices;
mod content;
#[cfg_attr(
    not(any(feature = "redis", feature = "kafka", feature = "postgres")),
    expect(dead_code, reason = "queues on servers use all of it")
)]
mod delivery_queue;
#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "channels")]
mod email;
#[cfg(feature = "channels")]
mod fetch;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod form;
#[cfg(feature = "http")]
mod idn;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod journaled_queue;
#[cfg(feature = "http")]
mod link;
mod memory;
mod moment;
mod notice;
mod open;
mod people;
mod priority_queue;
mod provider;
#[cfg(feature = "channels")]
mod push;
mod queue;
mod quiet;
mod recording;
mod recurrence;
#[cfg(feature = "scylla")]
mod scylla;
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
mod server;
#[cfg(feature = "channels")]
mod sms;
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

pub use backoff::Backoff;
pub use center::{Builder, Center, Event};
pub use choices::Choices;
pub use content::Content;
#[cfg(feature = "disk")]
pub use disk::Disk;
#[cfg(feature = "channels")]
pub use email::Email;
#[cfg(feature = "http")]
pub use link::Links;
pub use memory::Memory;
pub use moment::Moment;
pub use notice::{Channel, Channels, Notice, Person, Priority, Route};
pub use open::open;
pub use people::{Category, People, Profile, Record, Register, Subscription};
pub use provider::{BoxFuture, Guard, Letter, Outcome, Provider, Staff, Told};
#[cfg(feature = "channels")]
pub use push::{Push, VapidKey};
pub use queue::{
    Counts, DeadLetter, Queue, Receipt, Recurring, Settings, Settled, State, Status, Unsent, Verdict,
};
pub use quiet::Quiet;
pub use recording::{Faults, Recording};
pub use recurrence::Recurrence;
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
pub use server::{Opening, ServerQueue};
#[cfg(feature = "channels")]
pub use sms::Sms;
#[cfg(feature = "http")]
pub use template::{Message, Template, Templates};
pub use zone::Zone;

#[cfg(feature = "scylla")]
pub use self::scylla::CqlRegister;

fn invalid(op: &'static str, message: impl Into<Box<str>>) -> Error {
    Error::new(ErrorKind::Invalid, "notification", op, message)
}
