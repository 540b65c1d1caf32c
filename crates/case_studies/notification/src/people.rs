//! The recipients: their addresses and preferences.

use std::{fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};
use hashbrown::HashMap;
use parking_lot::RwLock;
use tokio::sync::Mutex;

use super::{
    choices::{CATEGORIES, Choices},
    invalid,
    notice::{Channel, Channels, Person},
    provider::BoxFuture,
    quiet::Quiet,
    zone::Zone,
};

/// A category of notices, which recipients can opt out of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Category {
    /// The name that recipients read: `news`.
    pub name: Box<str>,
    /// Whether recipients cannot opt out.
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
    pub fn binding(name: &str) -> Self {
        Self {
            name: name.into(),
            binding: true,
        }
    }
}

/// The addresses, the time zone and the quiet hours of a recipient.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// The e-mail address, like `ada@example.com`.
    pub email: Option<Box<str>>,
    /// The phone number, like `+493012345678`.
    pub phone: Option<Box<str>>,
    /// The subscription that the browser returned.
    pub push: Option<Subscription>,
    /// The time zone of times that are given without one.
    pub zone: Zone,
    /// The quiet hours.
    pub quiet: Quiet,
}

impl Profile {
    /// The channels for which there is an address.
    #[must_use]
    pub fn channels(&self) -> Channels {
        let has = |channel: &Channel| match channel {
            Channel::Email => self.email.is_some(),
            Channel::Sms => self.phone.is_some(),
            Channel::Push => self.push.is_some(),
        };
        Channel::ALL.into_iter().filter(has).collect()
    }
}

/// The push subscription of a browser: its address, and the keys that messages to it are encrypted with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The address at the push service.
    pub endpoint: Box<str>,
    /// The browser's public key, in base64url.
    pub p256dh: Box<str>,
    /// The secret that the browser shares with senders, in base64url.
    pub auth: Box<str>,
}

/// Everything that is stored about a recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The number of the recipient.
    pub person: Person,
    /// The name by which the service knows the recipient.
    pub name: Arc<str>,
    /// The addresses, the time zone and the quiet hours.
    pub profile: Profile,
    /// The opt-outs and the dead addresses, as bits.
    pub choices: u64,
}

/// Persistent storage for recipients.
pub trait Register: fmt::Debug + Send + Sync + 'static {
    /// Returns at most `most` recipients with numbers from `from` on, in ascending order.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn load(&self, from: Person, most: usize) -> BoxFuture<'_, Result<Vec<Record>>>;

    /// Stores `record` in place of the recipient's last one.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn save(&self, record: Record) -> BoxFuture<'_, Result<()>>;
}

/// All recipients, in memory. With a [`Register`], they survive a restart.
#[derive(Debug)]
pub struct People {
    categories: Box<[Category]>,
    choices: Choices,
    directory: RwLock<Directory>,
    register: Option<Arc<dyn Register>>,
    /// Striped by the number of the recipient. One is held during each save, so that the newest state is
    /// written last.
    saving: [Mutex<()>; 64],
    /// Held while a recipient is added, since numbers are consecutive.
    adding: Mutex<()>,
}

#[derive(Debug, Default)]
struct Directory {
    numbers: HashMap<Arc<str>, Person>,
    entries: Vec<(Arc<str>, Profile)>,
}

impl People {
    /// Creates an empty set of recipients without a register.
    ///
    /// # Errors
    ///
    /// `Invalid` without a category, with more than twenty, and for a name that is empty or used twice.
    pub fn new(categories: impl IntoIterator<Item = Category>) -> Result<Self> {
        let categories: Box<[Category]> = categories.into_iter().collect();
        if categories.is_empty() || categories.len() > usize::from(CATEGORIES) {
            return Err(invalid(
                "configure",
                format!("from 1 to {CATEGORIES} categories are possible"),
            ));
        }

        let mut names: Vec<&str> = categories.iter().map(|category| &*category.name).collect();
        names.sort_unstable();
        names.dedup();

        if names.len() < categories.len() || names.contains(&"") {
            return Err(invalid("configure", "each category needs a unique name"));
        }

        let binding = (0..)
            .zip(&categories)
            .filter(|(_, category)| category.binding)
            .map(|(place, _)| place);

        Ok(Self {
            choices: Choices::new(binding),
            categories,
            directory: RwLock::default(),
            register: None,
            saving: std::array::from_fn(|_| Mutex::default()),
            adding: Mutex::default(),
        })
    }

    /// Loads the recipients that `register` stores.
    ///
    /// # Errors
    ///
    /// Errors of [`new`](Self::new) and of the register.
    pub async fn open(
        categories: impl IntoIterator<Item = Category>,
        register: Arc<dyn Register>,
    ) -> Result<Self> {
        const PAGE: usize = 10_000;

        let mut people = Self::new(categories)?;
        loop {
            let from = Person(people.directory.get_mut().entries.len() as u32);
            let records = register.load(from, PAGE).await?;
            if records.is_empty() {
                break;
            }

            for Record {
                person,
                name,
                profile,
                choices,
            } in records
            {
                let next = people.directory.get_mut().entries.len();
                if person.0 as usize != next {
                    // With a gap, the recipients after it would get the choices of others.
                    let text = format!("recipient {next} is missing, but recipient {} exists", person.0);
                    return Err(Error::new(ErrorKind::Corrupt, "notification", "open", text));
                }

                people.choices.restore(person, choices)?;
                people.choices.set_quiet(person, profile.quiet)?;
                people.directory.get_mut().add(name, profile);
            }
        }

        people.register = Some(register);
        Ok(people)
    }

    /// The categories; a notice names one by its index.
    #[must_use]
    pub fn categories(&self) -> &[Category] {
        &self.categories
    }

    /// The index of a category.
    ///
    /// # Errors
    ///
    /// `Invalid` if no category has that name.
    pub fn category(&self, name: &str) -> Result<u8> {
        let place = (0..)
            .zip(&self.categories)
            .find(|(_, category)| *category.name == *name);

        place.map(|(place, _)| place).ok_or_else(|| {
            let known: Vec<&str> = self.categories.iter().map(|category| &*category.name).collect();
            invalid(
                "parse",
                format!(
                    "{name:?} is not a category; the categories are {}",
                    known.join(", ")
                ),
            )
        })
    }

    /// The opt-outs and quiet hours. Changes that are made there directly are not stored in the register.
    #[must_use]
    pub const fn choices(&self) -> &Choices {
        &self.choices
    }

    /// The recipient with this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<Person> {
        self.directory.read().numbers.get(name).copied()
    }

    /// Returns the recipient with this name, and adds one if there is none.
    ///
    /// # Errors
    ///
    /// `Invalid` for an empty name, one of more than 200 bytes, and one with control characters; errors of
    /// the register.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have added the recipient.
    pub async fn find_or_add(&self, name: &str) -> Result<Person> {
        self.find_or_add_as(name, Profile::default).await
    }

    /// As [`find_or_add`](Self::find_or_add); `profile` is that of a new recipient.
    pub(super) async fn find_or_add_as(
        &self,
        name: &str,
        profile: impl FnOnce() -> Profile,
    ) -> Result<Person> {
        if let Some(person) = self.find(name) {
            return Ok(person);
        }

        if name.trim().is_empty() || name.len() > 200 || name.chars().any(char::is_control) {
            return Err(invalid(
                "add",
                "a person's name has 1 to 200 bytes, without control characters",
            ));
        }

        let _adding = self.adding.lock().await;
        if let Some(person) = self.find(name) {
            return Ok(person);
        }

        let name: Arc<str> = name.into();
        let profile = profile();
        let person = Person(self.directory.read().entries.len() as u32);
        self.choices.restore(person, 0)?;

        if let Some(register) = &self.register {
            let record = Record {
                person,
                name: Arc::clone(&name),
                profile: profile.clone(),
                choices: 0,
            };
            register.save(record).await?;
        }

        self.directory.write().add(name, profile);
        Ok(person)
    }

    /// The name of a recipient; `None` if the service assigned the number itself.
    #[must_use]
    pub fn name(&self, who: Person) -> Option<Arc<str>> {
        self.directory
            .read()
            .entries
            .get(who.0 as usize)
            .map(|(name, _)| Arc::clone(name))
    }

    /// The profile of a recipient.
    #[must_use]
    pub fn profile(&self, who: Person) -> Option<Profile> {
        self.directory
            .read()
            .entries
            .get(who.0 as usize)
            .map(|(_, profile)| profile.clone())
    }

    /// Replaces the profile of a recipient. Its addresses count as valid again, even if a provider has
    /// reported them as gone.
    ///
    /// # Errors
    ///
    /// `Invalid` if there is no such recipient; errors of the register.
    ///
    /// # Cancel safety
    ///
    /// The change takes effect at once, but a restart may undo it.
    pub async fn update(&self, who: Person, profile: Profile) -> Result<()> {
        self.change(who, profile.channels(), |_| Ok(profile))
            .await
            .map(drop)
    }

    /// Changes the profile of a recipient in one step. Of its addresses, only those on `saved` count as valid
    /// again.
    pub(super) async fn change(
        &self,
        who: Person,
        saved: Channels,
        change: impl FnOnce(&Profile) -> Result<Profile>,
    ) -> Result<Profile> {
        let profile = {
            let mut directory = self.directory.write();
            let entry = directory.entries.get_mut(who.0 as usize);
            let (_, entry) = entry.ok_or_else(|| invalid("update", "there is no such person"))?;
            let profile = change(entry)?;
            self.choices.set_quiet(who, profile.quiet)?;
            *entry = profile.clone();
            profile
        };

        self.choices.revive(who, saved)?;
        self.save(who).await?;
        Ok(profile)
    }

    /// Opts `who` out of `category` on `channels`, and stores the choice. Once this returns, no such message
    /// leaves.
    ///
    /// # Errors
    ///
    /// Errors of [`Choices::opt_out`]; errors of the register, after which the choice holds until a restart.
    ///
    /// # Cancel safety
    ///
    /// The choice takes effect at once, but a message that was being handed to a provider may still leave,
    /// and a restart may undo the choice.
    pub async fn opt_out(&self, who: Person, category: u8, channels: Channels) -> Result<()> {
        self.choices.opt_out(who, category, channels).await?;
        self.save(who).await
    }

    /// Opts `who` in to `category` on `channels` again, and stores the choice.
    ///
    /// # Errors
    ///
    /// Errors of [`Choices::opt_in`]; errors of the register, after which the choice holds until a restart.
    ///
    /// # Cancel safety
    ///
    /// The choice takes effect at once, but a restart may undo it.
    pub async fn opt_in(&self, who: Person, category: u8, channels: Channels) -> Result<()> {
        self.choices.opt_in(who, category, channels)?;
        self.save(who).await
    }

    /// Stops sending to an address that a provider has reported as gone, until an address is saved again.
    pub(super) async fn mark_unreachable(&self, who: Person, channel: Channel) -> Result<()> {
        self.choices.mark_unreachable(who, channel).await?;
        self.save(who).await
    }

    async fn save(&self, who: Person) -> Result<()> {
        let Some(register) = &self.register else {
            return Ok(());
        };

        let _saving = self.saving[who.0 as usize % self.saving.len()].lock().await;
        let page = self.directory.read().entries.get(who.0 as usize).cloned();

        // A service that assigns the numbers itself stores its recipients itself.
        let Some((name, profile)) = page else {
            return Ok(());
        };

        register
            .save(Record {
                person: who,
                name,
                profile,
                choices: self.choices.bits(who),
            })
            .await
    }
}

impl Directory {
    fn add(&mut self, name: Arc<str>, profile: Profile) {
        self.numbers
            .insert(Arc::clone(&name), Person(self.entries.len() as u32));
        self.entries.push((name, profile));
    }
}
