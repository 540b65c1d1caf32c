//! What the author of another storage implements.
//!
//! A [`Queue`] keeps notifications until their delivery has ended, and a [`RecipientStore`] keeps recipients.
//! [`Builder::queue`](crate::Builder::queue) and [`Recipients::open`](crate::Recipients::open) take them.

pub use crate::{
    queue::{Queue, Settled, Verdict},
    recipient_store::{RecipientRecord, RecipientStore},
};
