//! The contract of persistent storage for recipients.

use std::{fmt, sync::Arc};

use backends::Result;

use crate::{notification::RecipientId, profile::Profile, provider::BoxFuture};

/// Everything that is stored about a recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecipientRecord {
    /// The number of the recipient.
    pub person: RecipientId,
    /// The name by which the service knows the recipient.
    pub name: Arc<str>,
    /// The addresses, the time zone and the quiet hours.
    pub profile: Profile,
    /// The opt-outs and the dead addresses, as bits that a store keeps as they are.
    pub preferences: u64,
}

/// Persistent storage for recipients.
pub trait RecipientStore: fmt::Debug + Send + Sync + 'static {
    /// Returns at most `max` recipients with numbers from `from` on, in ascending order.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn load(&self, from: RecipientId, max: usize) -> BoxFuture<'_, Result<Vec<RecipientRecord>>>;

    /// Stores each of `records` instead of the recipient's last one, in one write if the backend can.
    ///
    /// After an error, a crash or a dropped call, a record may be stored only if all before it are, since the
    /// numbers of recipients must not have a gap.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if a record can never be stored, and then none is; errors of the
    /// backend.
    fn save(&self, records: Vec<RecipientRecord>) -> BoxFuture<'_, Result<()>>;

    /// The text that [`save_category_names`](Self::save_category_names) has stored last, if any.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn load_category_names(&self) -> BoxFuture<'_, Result<Option<String>>>;

    /// Stores a text in which [`Recipients::open_by_name`](crate::Recipients::open_by_name) has the names of
    /// the categories.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn save_category_names(&self, names: String) -> BoxFuture<'_, Result<()>>;
}
