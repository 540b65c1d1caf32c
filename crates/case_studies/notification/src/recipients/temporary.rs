//! Recipients that exist for one test message, since providers take its address from a profile. They are not stored,
//! and no name finds them.

use super::{Recipients, directory::DirectoryEntry};
use crate::{address::Address, notification::RecipientId, profile::Profile};

/// Removes its recipient when it is dropped.
pub(crate) struct TemporaryRecipient<'a> {
    recipients: &'a Recipients,
    pub(crate) id: RecipientId,
}

impl Recipients {
    /// Adds a recipient with this address, whose opt-outs hold for it.
    pub(crate) fn add_temporary(&self, address: &Address) -> TemporaryRecipient<'_> {
        let mut profile = Profile::default();
        profile.set_address(address);
        let name = address.text.as_str().into();

        // The highest numbers have no preferences, so nothing about them can be changed or saved.
        let mut directory = self.directory.write();
        let mut id = RecipientId(u32::MAX);
        while directory.temporary.contains_key(&id) {
            id.0 -= 1;
        }

        directory.temporary.insert(id, DirectoryEntry { name, profile });
        TemporaryRecipient { recipients: self, id }
    }

    #[cfg(feature = "channels")]
    pub(crate) fn is_temporary(&self, id: RecipientId) -> bool {
        self.directory.read().temporary.contains_key(&id)
    }
}

impl Drop for TemporaryRecipient<'_> {
    fn drop(&mut self) {
        self.recipients.directory.write().temporary.remove(&self.id);
    }
}
