//! What the author of another store of recipients implements, the types with which a worker takes and settles
//! the messages of a [`Queue`](crate::Queue), and the [`Wait`] of a provider.
//!
//! A [`RecipientStore`] keeps recipients. [`Recipients::open`](crate::Recipients::open) takes one.

pub use crate::{
    provider::Wait,
    queue::{ProviderKind, Settled, Throttle},
    recipient_store::{RecipientRecord, RecipientStore},
};
