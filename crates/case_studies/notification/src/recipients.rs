//! The recipients: their names, profiles and opt-outs, in memory and in a [`RecipientStore`].
//!
//! Opt-outs are stored with the recipient who made them, but they hold for the *address*. If two recipients
//! have the same mailbox or phone, however it is spelled, an opt-out of one stops the messages to both.
//!
//! Each recipient has a number. The `Directory` has the names and profiles, behind a lock. `Preferences` has
//! the opt-outs and quiet hours, which workers read without one.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use parking_lot::RwLock;
use service::quote;
use tokio::sync::Mutex;

use crate::{
    invalid,
    notification::{Channel, Channels, RecipientId},
    preferences::{MAX_CATEGORIES, Preferences},
    profile::Profile,
    queue::DropReason,
    recipient_store::{RecipientRecord, RecipientStore},
};

mod directory;

use directory::Directory;

/// A category of notifications, which recipients can opt out of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Category {
    /// The name that recipients read: `news`.
    pub name: Box<str>,
    /// Whether recipients cannot opt out.
    #[doc(alias = "mandatory")]
    pub binding: bool,
}

impl Category {
    /// A category that recipients can opt out of.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            binding: false,
        }
    }

    /// A category that recipients cannot opt out of, like a changed password.
    #[must_use]
    pub fn mandatory(name: &str) -> Self {
        Self {
            name: name.into(),
            binding: true,
        }
    }
}

/// All recipients, in memory. With a [`RecipientStore`], they survive a restart.
///
/// ```
/// use notification::{Category, Channel, Profile, Recipients};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> backends::Result<()> {
/// let recipients = Recipients::new([Category::new("news")])?;
/// let ada = recipients.find_or_add("ada").await?;
/// let profile = Profile { email: Some("ada@example.com".into()), ..Profile::default() };
/// recipients.update(ada, profile).await?;
///
/// let news = recipients.category("news")?;
/// recipients.opt_out(ada, news, Channel::Email.into()).await?;
/// assert!(recipients.has_opted_out(ada, news, Channel::Email));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Recipients {
    categories: Box<[Category]>,
    preferences: Preferences,
    directory: RwLock<Directory>,
    store: Option<Arc<dyn RecipientStore>>,
    /// Striped by the number of the recipient. One is held during each save, so that the newest state is
    /// written last.
    save_locks: [Mutex<()>; 64],
    /// Held while a recipient is added, since numbers are consecutive.
    add_lock: Mutex<()>,
}

impl Recipients {
    /// Creates an empty set of recipients without a store.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) without a category, with more than twenty, and for a name that is
    /// empty or used twice.
    pub fn new(categories: impl IntoIterator<Item = Category>) -> Result<Self> {
        let categories: Box<[Category]> = categories.into_iter().collect();
        if categories.is_empty() || categories.len() > usize::from(MAX_CATEGORIES) {
            return Err(invalid(
                "configure",
                format!("from 1 to {MAX_CATEGORIES} categories are possible"),
            ));
        }

        let mut names: Vec<&str> = categories.iter().map(|category| &*category.name).collect();
        names.sort_unstable();
        names.dedup();
        let has_duplicates = names.len() < categories.len();
        if has_duplicates || names.contains(&"") {
            return Err(invalid("configure", "each category needs a unique name"));
        }

        let mandatory = (0..).zip(&categories).filter(|(_, category)| category.binding);
        Ok(Self {
            preferences: Preferences::new(mandatory.map(|(index, _)| index)),
            categories,
            directory: RwLock::default(),
            store: None,
            save_locks: std::array::from_fn(|_| Mutex::default()),
            add_lock: Mutex::default(),
        })
    }

    /// Loads the recipients from `store`, and saves later changes there. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for categories that [`new`](Self::new) refuses;
    /// [`Corrupt`](ErrorKind::Corrupt) if a recipient is missing in the store; errors of the store.
    pub async fn open(
        categories: impl IntoIterator<Item = Category>,
        store: Arc<dyn RecipientStore>,
    ) -> Result<Self> {
        const PAGE_SIZE: usize = 10_000;

        let mut recipients = Self::new(categories)?;
        loop {
            let from = recipients.directory.get_mut().next_id();
            let records = store.load(from, PAGE_SIZE).await?;
            if records.is_empty() {
                break;
            }

            for record in records {
                recipients.restore(record)?;
            }
        }

        recipients.store = Some(store);
        Ok(recipients)
    }

    fn restore(&mut self, record: RecipientRecord) -> Result<()> {
        let directory = self.directory.get_mut();

        // With a gap, the recipients after it would get the opt-outs of others.
        let id = directory.next_id();
        if record.person != id {
            let text = format!(
                "recipient {} is missing, but recipient {} exists",
                id.0, record.person.0
            );
            return Err(Error::new(ErrorKind::Corrupt, "notification", "open", text));
        }

        // `choices` has the opt-outs and the dead addresses as bits.
        self.preferences.restore(id, record.choices)?;
        self.preferences.set_quiet(id, record.profile.quiet)?;
        directory.add(record.name, record.profile, &self.preferences);
        Ok(())
    }

    /// The categories; a notification names one by its index.
    #[must_use]
    pub fn categories(&self) -> &[Category] {
        &self.categories
    }

    /// The index of a category.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if no category has that name.
    pub fn category(&self, name: &str) -> Result<u8> {
        let names = self.categories.iter().map(|category| &*category.name);
        if let Some(index) = names.clone().position(|known| known == name) {
            return Ok(index as u8);
        }

        let names = names.collect::<Vec<_>>().join(", ");
        Err(invalid(
            "parse",
            format!("{} is not a category; the categories are {names}", quote(name)),
        ))
    }

    /// The opt-outs and quiet hours. Changes that are made there directly are not saved in the store.
    #[must_use]
    pub const fn preferences(&self) -> &Preferences {
        &self.preferences
    }

    /// The recipient with exactly this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<RecipientId> {
        self.directory.read().find(name)
    }

    /// The recipient with this name. If the name is an address, the recipient may be named by another
    /// spelling of it.
    #[cfg(feature = "http")]
    pub(crate) fn find_any_spelling(&self, name: &str) -> Option<RecipientId> {
        self.directory.read().find_any_spelling(name)
    }

    /// Returns the recipient with this name, and adds one if there is none.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for an empty name, one of more than 200 bytes, and one with control
    /// characters; errors of the store.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have added the recipient.
    pub async fn find_or_add(&self, name: &str) -> Result<RecipientId> {
        self.find_or_add_by(Self::find, name, Profile::default()).await
    }

    /// Returns the recipient that `find` finds for `name`. If there is none, one is added with `profile`.
    pub(crate) async fn find_or_add_by(
        &self,
        find: fn(&Self, &str) -> Option<RecipientId>,
        name: &str,
        profile: Profile,
    ) -> Result<RecipientId> {
        if let Some(id) = find(self, name) {
            return Ok(id);
        }
        Self::check_name(name)?;

        // The name is looked up again under the lock, since another call may have added it while this one
        // waited.
        let _adding = self.add_lock.lock().await;
        if let Some(id) = find(self, name) {
            return Ok(id);
        }

        let id = self.directory.read().next_id();
        // Starts without opt-outs. This fails if the number is beyond the maximum, before anything is saved.
        self.preferences.restore(id, 0)?;

        let record = RecipientRecord {
            person: id,
            name: name.into(),
            profile,
            choices: 0,
        };
        if let Some(store) = &self.store {
            store.save(record.clone()).await?;
        }

        self.directory
            .write()
            .add(record.name, record.profile, &self.preferences);
        Ok(id)
    }

    pub(crate) fn check_name(name: &str) -> Result<()> {
        const MAX_NAME_BYTES: usize = 200;

        let has_valid_length = !name.trim().is_empty() && name.len() <= MAX_NAME_BYTES;
        if !has_valid_length || name.contains(char::is_control) {
            return Err(invalid(
                "add",
                "a recipient's name has 1 to 200 bytes, without control characters",
            ));
        }
        Ok(())
    }

    /// The name of a recipient; `None` if the application has assigned the number itself, without
    /// [`find_or_add`](Self::find_or_add).
    #[must_use]
    pub fn name(&self, recipient: RecipientId) -> Option<Arc<str>> {
        Some(Arc::clone(&self.directory.read().get(recipient)?.name))
    }

    /// The profile of a recipient.
    #[must_use]
    pub fn profile(&self, recipient: RecipientId) -> Option<Profile> {
        Some(self.directory.read().get(recipient)?.profile.clone())
    }

    /// Replaces the profile of a recipient. Its addresses count as valid again, even if a provider has
    /// reported them as gone.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if there is no such recipient; errors of the store.
    ///
    /// # Cancel safety
    ///
    /// The change takes effect at once, but a restart may undo it.
    pub async fn update(&self, recipient: RecipientId, profile: Profile) -> Result<()> {
        self.modify(recipient, profile.channels(), |_| Ok(profile))
            .await?;
        Ok(())
    }

    /// Changes the profile of a recipient in one step, and returns the new one. Only its addresses on
    /// `revalidated` count as valid again.
    pub(crate) async fn modify(
        &self,
        recipient: RecipientId,
        revalidated: Channels,
        change: impl FnOnce(&Profile) -> Result<Profile>,
    ) -> Result<Profile> {
        let profile = {
            let mut directory = self.directory.write();
            let entry = directory
                .get(recipient)
                .ok_or_else(|| invalid("update", "there is no such recipient"))?;

            let profile = change(&entry.profile)?;
            self.preferences.set_quiet(recipient, profile.quiet)?;
            directory.set_profile(recipient, profile.clone(), &self.preferences);
            profile
        };

        self.preferences.mark_reachable(recipient, revalidated)?;
        self.save(recipient).await?;
        Ok(profile)
    }

    /// Opts `recipient` out of `category` on `channels`, and saves that. Once this returns, no such message
    /// leaves, also none to another recipient with the same e-mail address or phone number.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a [mandatory](Category::mandatory) category; errors of the store,
    /// after which the opt-out holds until a restart.
    ///
    /// # Cancel safety
    ///
    /// The opt-out takes effect at once, but a message that was being handed to a provider may still leave,
    /// and a restart may undo it.
    pub async fn opt_out(&self, recipient: RecipientId, category: u8, channels: Channels) -> Result<()> {
        self.preferences.opt_out(recipient, category, channels).await?;
        self.save(recipient).await
    }

    /// Opts `recipient` in to `category` on `channels` again, and saves that. Other recipients with the same
    /// address are opted in, too.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a recipient's number of 2^26 or more; errors of the store, after
    /// which the change holds until a restart.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have opted in only some of these recipients, and a restart may undo that.
    pub async fn opt_in(&self, recipient: RecipientId, category: u8, channels: Channels) -> Result<()> {
        self.preferences.opt_in(recipient, category, channels)?;
        self.save(recipient).await?;

        // An opt-out of another recipient with the same address would still stop the messages, so it is
        // lifted too.
        for channel in channels.iter() {
            while let Some(other) = self.opted_out_with_same_address(recipient, category, channel) {
                self.preferences.opt_in(other, category, channel.into())?;
                self.save(other).await?;
            }
        }
        Ok(())
    }

    /// Whether `recipient`, or another one with the same address, has opted out of `category` on `channel`.
    #[must_use]
    pub fn has_opted_out(&self, recipient: RecipientId, category: u8, channel: Channel) -> bool {
        self.preferences.has_opted_out(recipient, category, channel)
            || self
                .opted_out_with_same_address(recipient, category, channel)
                .is_some()
    }

    /// Why `to` must not get messages of `category` on `channel`; `None` if they may.
    #[inline]
    pub(crate) fn drop_reason(&self, to: RecipientId, category: u8, channel: Channel) -> Option<DropReason> {
        let flags = self.preferences.flags(to);
        if flags.is_unreachable(channel) {
            return Some(DropReason::Unreachable);
        }

        if flags.has_opted_out(category, channel) {
            return Some(DropReason::OptedOut);
        }

        // Most recipients share no address, and need no lock.
        if flags.may_share_address() && self.opted_out_with_same_address(to, category, channel).is_some() {
            return Some(DropReason::OptedOut);
        }
        None
    }

    /// Any recipient with the address of `recipient` on `channel` who has opted out of `category` there.
    fn opted_out_with_same_address(
        &self,
        recipient: RecipientId,
        category: u8,
        channel: Channel,
    ) -> Option<RecipientId> {
        let directory = self.directory.read();
        let mut others = directory.with_same_address(recipient, channel).iter().copied();
        others.find(|other| self.preferences.has_opted_out(*other, category, channel))
    }

    /// Stops sending to an address that a provider has reported as gone, until an address is saved again.
    pub(crate) async fn mark_unreachable(&self, recipient: RecipientId, channel: Channel) -> Result<()> {
        self.preferences.mark_unreachable(recipient, channel).await?;
        self.save(recipient).await
    }

    /// Writes the current profile and opt-outs of `recipient` to the store, if there is one.
    async fn save(&self, recipient: RecipientId) -> Result<()> {
        let Some(store) = &self.store else {
            return Ok(());
        };
        let stripe = recipient.0 as usize % self.save_locks.len();
        let _saving = self.save_locks[stripe].lock().await;

        // A number that is not in the directory was assigned by the application, which also stores it.
        let Some(entry) = self.directory.read().get(recipient).cloned() else {
            return Ok(());
        };

        let record = RecipientRecord {
            person: recipient,
            name: entry.name,
            profile: entry.profile,
            choices: self.preferences.flags(recipient).to_stored(),
        };
        store.save(record).await
    }
}
