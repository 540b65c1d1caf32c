//! What the author of another storage implements, and the [`Wait`] of a provider.
//!
//! A [`Queue`](crate::Queue) keeps notifications until their delivery has ended, and a [`RecipientStore`] keeps
//! recipients. [`Builder::queue`](crate::Builder::queue) and [`Recipients::open`](crate::Recipients::open)
//! take them.

pub use crate::{
    provider::Wait,
    queue::{ProviderKind, Settled, Throttle},
    recipient_store::{RecipientRecord, RecipientStore},
};
