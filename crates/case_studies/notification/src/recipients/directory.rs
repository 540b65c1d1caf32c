//! The names and profiles of all recipients, with indexes by name and by address.
//!
//! The index by address uses [keys](Address::key), which are the same for all spellings of an address. A
//! recipient is listed there under the addresses of the profile, and under the name if that is an address.

use std::sync::Arc;

use hashbrown::HashMap;

use crate::{
    address::Address,
    notification::{Channel, RecipientId},
    preferences::Preferences,
    profile::Profile,
};

#[derive(Debug, Default)]
pub(super) struct Directory {
    /// By number.
    entries: Vec<DirectoryEntry>,
    /// Recipients that exist for one test message. They are in no index.
    pub(super) temporary: HashMap<RecipientId, DirectoryEntry>,
    by_name: HashMap<Arc<str>, RecipientId>,
    by_address: HashMap<Box<str>, Vec<RecipientId>>,
    /// Whether no recipient may be added, because a restart would forget its number, but not its notifications.
    pub(super) lacks_store: bool,
}

#[derive(Clone, Debug)]
pub(super) struct DirectoryEntry {
    pub(super) name: Arc<str>,
    pub(super) profile: Profile,
}

impl Directory {
    /// The number that the next recipient gets.
    pub(super) fn next_id(&self) -> RecipientId {
        RecipientId(self.entries.len() as u32)
    }

    pub(super) fn get(&self, id: RecipientId) -> Option<&DirectoryEntry> {
        self.entries
            .get(id.0 as usize)
            .or_else(|| self.temporary.get(&id))
    }

    pub(super) fn find(&self, name: &str) -> Option<RecipientId> {
        self.by_name.get(name).copied()
    }

    /// Finds a recipient by a name as it was typed, and by any spelling of a name that is an address.
    #[cfg(feature = "http")]
    pub(super) fn find_any_spelling(&self, name: &str) -> Option<RecipientId> {
        let name = service::resolve_name(name, |name| self.by_name.contains_key(name));
        let exact_match = self.find(name);
        let Some(address) = Address::from_name(name) else {
            return exact_match;
        };

        // The index also lists recipients that have the address only in their profile. They do not count.
        let key = address.key();
        let with_address = self.by_address.get(&key).into_iter().flatten().copied();
        let mut candidates = exact_match.into_iter().chain(with_address);
        candidates.find(|id| self.entries[id.0 as usize].is_named_by(&key))
    }

    /// All recipients that are listed under the address of `id` on `channel`, including `id` itself.
    pub(super) fn with_same_address(&self, id: RecipientId, channel: Channel) -> &[RecipientId] {
        let key = self.get(id).and_then(|entry| entry.key_on(channel));
        key.and_then(|key| self.by_address.get(&key))
            .map_or(&[], Vec::as_slice)
    }

    /// The addresses under which a recipient would no longer be listed if the profile became `new`.
    pub(super) fn addresses_left(&self, id: RecipientId, new: &Profile) -> Vec<Address> {
        let Some(entry) = self.get(id) else {
            return Vec::new();
        };
        let changed = DirectoryEntry {
            name: Arc::clone(&entry.name),
            profile: new.clone(),
        };
        let new_keys = changed.keys();

        let addresses = [Channel::Email, Channel::Sms].map(|channel| entry.address_on(channel));
        addresses
            .into_iter()
            .flatten()
            .filter(|address| !new_keys.contains(&address.key()))
            .collect()
    }

    pub(super) fn add(&mut self, name: Arc<str>, profile: Profile, preferences: &Preferences) {
        let id = self.next_id();
        self.by_name.insert(Arc::clone(&name), id);

        let entry = DirectoryEntry { name, profile };
        for key in entry.keys() {
            self.add_to_index(id, key, preferences);
        }
        self.entries.push(entry);
    }

    /// Replaces the profile of a recipient that exists.
    pub(super) fn set_profile(&mut self, id: RecipientId, profile: Profile, preferences: &Preferences) {
        let entry = &mut self.entries[id.0 as usize];
        let old_keys = entry.keys();
        entry.profile = profile;
        let new_keys = entry.keys();

        for key in old_keys.iter().filter(|key| !new_keys.contains(key)) {
            self.remove_from_index(id, key);
        }
        for key in new_keys.into_iter().filter(|key| !old_keys.contains(key)) {
            self.add_to_index(id, key, preferences);
        }
    }

    /// Lists a recipient under an address. If others have that address too, all of them are marked as sharing
    /// it in `preferences`.
    ///
    /// An opt-out applies to everyone with the same address, so a worker has to look those recipients up
    /// here. For a recipient without the mark, it skips that look-up and the lock of the directory.
    fn add_to_index(&mut self, id: RecipientId, key: Box<str>, preferences: &Preferences) {
        let listed = self
            .by_address
            .entry(key)
            // Most addresses have one recipient, and the first `push` would allocate room for four.
            .or_insert_with(|| Vec::with_capacity(1));

        // Of those already listed, only the first may lack the mark: it was alone when it was added.
        if let Some(first) = listed.first() {
            preferences.mark_address_as_shared(*first);
            preferences.mark_address_as_shared(id);
        }
        listed.push(id);
    }

    fn remove_from_index(&mut self, id: RecipientId, key: &str) {
        let Some(listed) = self.by_address.get_mut(key) else {
            return;
        };

        listed.retain(|other| *other != id);
        if listed.is_empty() {
            self.by_address.remove(key);
        }
    }
}

impl DirectoryEntry {
    /// The keys under which the recipient is listed, each once.
    fn keys(&self) -> Vec<Box<str>> {
        let of_name = Address::from_name(&self.name).map(|address| address.key());
        let of_profile = [Channel::Email, Channel::Sms].map(|channel| self.key_on(channel));

        let mut keys: Vec<_> = of_profile.into_iter().chain([of_name]).flatten().collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    fn key_on(&self, channel: Channel) -> Option<Box<str>> {
        self.address_on(channel).map(|address| address.key())
    }

    /// The address to which messages on `channel` go, or else the name if that is such an address.
    fn address_on(&self, channel: Channel) -> Option<Address> {
        match self.profile.address(channel) {
            Some(text) => Address::from_profile(channel, text),
            None => Address::from_name(&self.name).filter(|address| address.channel == channel),
        }
    }

    /// Whether the name of the recipient is the address with this key, in any spelling.
    #[cfg(feature = "http")]
    fn is_named_by(&self, key: &str) -> bool {
        if self.name.to_lowercase() == key {
            return true;
        }

        // 0.1.0 added names like `Ada <ada@example.com>` without an address. No message can reach such a
        // recipient, so it does not count.
        let is_spelling = Address::from_name(&self.name).is_some_and(|address| *address.key() == *key);
        is_spelling && !self.profile.channels().is_empty()
    }
}
