//! A notice: its recipient, channels, time and content.

use std::{sync::Arc, time::Duration};

use super::{
    content::Content,
    moment::{Moment, Plan},
};

/// Defines an enum whose variants are written and parsed by name.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident, $what:literal { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name { $($(#[$variant_doc])* $variant,)+ }

        impl $name {
            /// All variants, in their order.
            pub const ALL: [Self; [$($text),+].len()] = [$(Self::$variant),+];

            /// The name, as users write it.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl std::str::FromStr for $name {
            type Err = backends::Error;

            fn from_str(text: &str) -> backends::Result<Self> {
                let known = Self::ALL.into_iter().find(|known| backends::text::is_name(text, known.as_str()));
                known.ok_or_else(|| {
                    let all = Self::ALL.map(Self::as_str).join(", ");
                    $crate::invalid("parse", format!(concat!("{:?} is not a valid ", $what, "; the choices are {}"), text, all))
                })
            }
        }

        #[cfg(feature = "http")]
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(self.as_str())
            }
        }

        #[cfg(feature = "http")]
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = std::borrow::Cow::<'de, str>::deserialize(from)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(super) use named;

named! {
    /// A way to reach a recipient.
    Channel, "channel" {
        /// An e-mail.
        Email = "email",
        /// A text message.
        Sms = "sms",
        /// A message that a browser or an app shows.
        Push = "push",
    }
}

named! {
    /// How urgent a notice is. Each priority has a queue of its own, its lane.
    Priority, "priority" {
        /// Goes before everything else, has workers of its own, and is sent in quiet hours, too.
        Critical = "critical",
        /// Goes before less urgent notices that are due at the same time.
        High = "high",
        /// The default.
        Normal = "normal",
        /// Goes when nothing more urgent waits, or once it has waited for long.
        Low = "low",
    }
}

/// A recipient, by number. [`People`](super::People) assigns the numbers, unless the service does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Person(pub u32);

/// A set of channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Channels(u8);

impl Channels {
    /// No channel.
    pub const NONE: Self = Self(0);
    /// All three channels.
    pub const ALL: Self = Self(0b111);

    /// These channels and `channel`.
    #[must_use]
    pub const fn with(self, channel: Channel) -> Self {
        Self(self.0 | 1 << channel as u8)
    }

    /// Whether the set contains `channel`.
    #[must_use]
    pub const fn contains(self, channel: Channel) -> bool {
        self.0 >> channel as u8 & 1 == 1
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The channels of the set, in the order of [`Channel::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Channel> {
        Channel::ALL
            .into_iter()
            .filter(move |channel| self.contains(*channel))
    }
}

impl From<Channel> for Channels {
    fn from(channel: Channel) -> Self {
        Self::NONE.with(channel)
    }
}

impl FromIterator<Channel> for Channels {
    fn from_iter<I: IntoIterator<Item = Channel>>(channels: I) -> Self {
        channels.into_iter().fold(Self::NONE, Self::with)
    }
}

/// The channels of a notice, and whether it uses all of them or the first that succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Route {
    order: [Option<Channel>; 3],
    /// In milliseconds; zero if all channels are used at once.
    patience: u32,
}

impl Route {
    /// Sends over all of `channels` at once.
    #[must_use]
    pub fn all(channels: Channels) -> Self {
        Self::new(channels.iter(), 0)
    }

    /// Sends over the first channel of `order` that succeeds. The next one is tried when a channel fails for
    /// good, or has not succeeded within `patience`, which is counted in milliseconds.
    #[must_use]
    pub fn first(order: &[Channel], patience: Duration) -> Self {
        let patience = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX).max(1);
        Self::new(order.iter().copied(), patience)
    }

    fn new(channels: impl Iterator<Item = Channel>, patience: u32) -> Self {
        let mut order = [None; 3];
        let mut seen = Channels::NONE;

        let mut places = order.iter_mut();
        for channel in channels {
            if !seen.contains(channel) {
                seen = seen.with(channel);
                if let Some(place) = places.next() {
                    *place = Some(channel);
                }
            }
        }

        Self { order, patience }
    }

    /// The channels, in their order.
    pub fn order(self) -> impl Iterator<Item = Channel> {
        self.order.into_iter().flatten()
    }

    /// How long a channel may take before the next one is tried, too; `None` if all are used at once.
    #[must_use]
    pub fn patience(self) -> Option<Duration> {
        (self.patience > 0).then(|| Duration::from_millis(self.patience.into()))
    }
}

/// A notification to one recipient: a few bytes that say how and when it is sent, and a shared reference to
/// its content.
///
/// ```
/// use std::time::Duration;
/// use notification::{Content, Notice, Person, Priority};
///
/// let code = Notice::new(Person(7))
///     .priority(Priority::Critical)
///     .within(Duration::from_secs(300))
///     .content(Content::message("Your code", "It is 314159, for five minutes."));
/// ```
#[derive(Clone, Debug)]
pub struct Notice {
    /// The recipient.
    pub to: Person,
    /// The index of its category among the [categories](super::People::categories). Recipients may opt out of
    /// a category.
    pub category: u8,
    /// How urgent it is.
    pub priority: Priority,
    /// The channels it is sent over.
    pub route: Route,
    /// The earliest time to send it. Without one, it is due at once.
    pub at: Option<Moment>,
    /// How long after its due time it is still sent; `None` for the [lifetime](super::Settings::lifetime)
    /// that the queue sets.
    pub lifetime: Option<Duration>,
    /// The tenant that sends it. Tenants within one priority take turns, however much one of them sends.
    pub tenant: u32,
    /// The idempotency key: notices with the same key are accepted as one, however often they are put.
    pub key: Option<Box<str>>,
    /// What it says.
    pub content: Option<Arc<Content>>,
}

impl Notice {
    /// Creates a notice of the first category, with normal priority, over all channels at once, due now.
    #[must_use]
    pub fn new(to: Person) -> Self {
        Self {
            to,
            category: 0,
            priority: Priority::Normal,
            route: Route::all(Channels::ALL),
            at: None,
            lifetime: None,
            tenant: 0,
            key: None,
            content: None,
        }
    }

    /// Sets the category, by its index.
    #[must_use]
    pub fn category(self, category: u8) -> Self {
        Self { category, ..self }
    }

    /// Sets the priority.
    #[must_use]
    pub fn priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    /// Sets the channels.
    #[must_use]
    pub fn route(self, route: Route) -> Self {
        Self { route, ..self }
    }

    /// Sends the notice at `moment`, not before.
    #[must_use]
    pub fn at(self, moment: Moment) -> Self {
        Self {
            at: Some(moment),
            ..self
        }
    }

    /// Sends the notice only within `lifetime` after its due time: a code for five minutes is useless after
    /// ten. The default is the [lifetime](super::Settings::lifetime) that the queue sets.
    #[must_use]
    pub fn within(self, lifetime: Duration) -> Self {
        Self {
            lifetime: Some(lifetime),
            ..self
        }
    }

    /// Sends the notice on behalf of `tenant`.
    #[must_use]
    pub fn tenant(self, tenant: u32) -> Self {
        Self { tenant, ..self }
    }

    /// Sets the idempotency key: the queue accepts one notice per key.
    #[must_use]
    pub fn key(self, key: impl Into<Box<str>>) -> Self {
        Self {
            key: Some(key.into()),
            ..self
        }
    }

    pub(super) fn is_of_digest(&self) -> bool {
        self.at
            .as_ref()
            .is_some_and(|moment| matches!(moment.plan, Some(Plan::Digest(_))))
    }

    /// Sets what the notice says.
    #[must_use]
    pub fn content(self, content: impl Into<Arc<Content>>) -> Self {
        Self {
            content: Some(content.into()),
            ..self
        }
    }
}

#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
impl Route {
    pub(super) fn to_bits(self) -> i64 {
        let place = |at: usize| self.order[at].map_or(0, |channel| channel as i64 + 1) << (2 * at);
        i64::from(self.patience) << 8 | place(0) | place(1) | place(2)
    }

    pub(super) fn from_bits(bits: i64) -> Self {
        let place = |at: usize| {
            let place = usize::try_from(bits >> (2 * at) & 3).unwrap_or_default();
            Channel::ALL.get(place.wrapping_sub(1)).copied()
        };

        let patience = u32::try_from(bits >> 8).unwrap_or_default();
        Self {
            order: [place(0), place(1), place(2)],
            patience,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_are_written() {
        for channel in Channel::ALL {
            assert_eq!(channel.to_string().parse::<Channel>().unwrap(), channel);
        }

        let error = "fax".parse::<Channel>().unwrap_err().to_string();
        assert!(
            error.contains("\"fax\" is not a valid channel; the choices are email, sms, push"),
            "{error}"
        );
    }

    #[test]
    fn a_route_names_each_channel_once() {
        use Channel::{Email, Push, Sms};

        let route = Route::first(&[Push, Sms, Push, Email], Duration::from_secs(30));
        assert_eq!(route.order().collect::<Vec<_>>(), [Push, Sms, Email]);
        assert_eq!(route.patience(), Some(Duration::from_secs(30)));
        assert_eq!(Route::all(Channels::from(Sms)).patience(), None);
        #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
        assert_eq!(Route::from_bits(route.to_bits()), route);
    }
}
