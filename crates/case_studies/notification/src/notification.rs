//! A notification: its recipient, channels, time and content.

use std::{sync::Arc, time::Duration};

use crate::{
    content::Content,
    named::named,
    schedule::{Plan, Schedule},
};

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
    /// How urgent a notification is. Each priority has a queue of its own, its lane.
    Priority, "priority" {
        /// Goes before everything else, has workers of its own, and is sent in quiet hours, too.
        Critical = "critical",
        /// Goes before less urgent notifications that are due at the same time.
        High = "high",
        /// The default.
        Normal = "normal",
        /// Goes when nothing more urgent waits, or once it has waited for long.
        Low = "low",
    }
}

/// A recipient, by number. [`Recipients`](crate::Recipients) assigns the numbers, unless the service does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecipientId(pub u32);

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
        Self(self.0 | Self::bit(channel))
    }

    /// Whether the set contains `channel`.
    #[must_use]
    pub const fn contains(self, channel: Channel) -> bool {
        self.0 & Self::bit(channel) != 0
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    const fn bit(channel: Channel) -> u8 {
        1 << channel as u8
    }

    /// One bit for each channel, the lowest for the first.
    pub(crate) const fn bits(self) -> u8 {
        self.0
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

/// The channels of a notification, and whether it uses all of them or the first that succeeds.
///
/// ```
/// use std::time::Duration;
/// use notification::{Channel, Route};
///
/// let push_or_else_sms = Route::first(&[Channel::Push, Channel::Sms], Duration::from_mins(1));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Route {
    order: [Option<Channel>; 3],
    /// Zero if all channels are used at once.
    fallback_ms: u32,
}

impl Route {
    /// Sends over all of `channels` at once.
    #[must_use]
    pub fn all(channels: Channels) -> Self {
        Self::new(channels.iter(), 0)
    }

    /// Sends over the first channel of `order` that succeeds. The next one is tried when a channel fails for
    /// good, or has not succeeded within `fallback_after`, which is counted in milliseconds.
    #[must_use]
    pub fn first(order: &[Channel], fallback_after: Duration) -> Self {
        let fallback_ms = u32::try_from(fallback_after.as_millis()).unwrap_or(u32::MAX);
        // Zero would mean that all channels are used at once.
        Self::new(order.iter().copied(), fallback_ms.max(1))
    }

    /// A route over `channels` in their order. A repeated channel counts only the first time.
    fn new(channels: impl Iterator<Item = Channel>, fallback_ms: u32) -> Self {
        let mut order = [None; 3];
        let mut seen = Channels::NONE;
        let mut len = 0;

        for channel in channels {
            if !seen.contains(channel) {
                seen = seen.with(channel);
                order[len] = Some(channel);
                len += 1;
            }
        }

        Self { order, fallback_ms }
    }

    /// The channels, in their order.
    pub fn order(self) -> impl Iterator<Item = Channel> {
        self.order.into_iter().flatten()
    }

    /// How long a channel may take before the next one is tried, too; `None` if all are used at once.
    #[must_use]
    pub fn fallback_after(self) -> Option<Duration> {
        (self.fallback_ms > 0).then(|| Duration::from_millis(self.fallback_ms.into()))
    }
}

/// A notification to one recipient: a few bytes that say how and when it is sent, and a shared reference to
/// its content.
///
/// ```
/// use std::time::Duration;
/// use notification::{Content, Notification, RecipientId, Priority};
///
/// let code = Notification::new(RecipientId(7))
///     .priority(Priority::Critical)
///     .within(Duration::from_mins(5))
///     .content(Content::message("Your code", "It is 314159, for five minutes."));
/// ```
#[derive(Clone, Debug)]
pub struct Notification {
    /// The recipient.
    pub to: RecipientId,
    /// The index of its category among the [categories](crate::Recipients::categories). Recipients may opt
    /// out of a category.
    pub category: u8,
    /// How urgent it is.
    pub priority: Priority,
    /// The channels it is sent over.
    pub route: Route,
    /// The earliest time to send it. Without one, it is due at once.
    pub at: Option<Schedule>,
    /// How long after its due time it is still sent; `None` for the [lifetime](crate::Settings::lifetime)
    /// that the queue sets.
    pub lifetime: Option<Duration>,
    /// The tenant that sends it. Tenants within one priority take turns, however much one of them sends.
    pub tenant: u32,
    /// The idempotency key: notifications with the same key are accepted as one, however often they are put.
    pub key: Option<Box<str>>,
    /// What it says.
    pub content: Option<Arc<Content>>,
}

impl Notification {
    /// Creates a notification of the first category, with normal priority, over all channels at once, due
    /// now.
    #[must_use]
    pub fn new(to: RecipientId) -> Self {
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

    /// Sends the notification at `schedule`, not before.
    #[must_use]
    pub fn at(self, schedule: Schedule) -> Self {
        Self {
            at: Some(schedule),
            ..self
        }
    }

    /// Sends the notification only within `lifetime` after its due time: a code for five minutes is useless
    /// after ten. The default is the [lifetime](crate::Settings::lifetime) that the queue sets.
    #[must_use]
    pub fn within(self, lifetime: Duration) -> Self {
        Self {
            lifetime: Some(lifetime),
            ..self
        }
    }

    /// Sends the notification on behalf of `tenant`.
    #[must_use]
    pub fn tenant(self, tenant: u32) -> Self {
        Self { tenant, ..self }
    }

    /// Sets the idempotency key: the queue accepts one notification per key.
    #[must_use]
    pub fn key(self, key: impl Into<Box<str>>) -> Self {
        Self {
            key: Some(key.into()),
            ..self
        }
    }

    /// For how long its digest is collected; `None` if it is not an item of a digest.
    pub(crate) fn digest_period(&self) -> Option<Duration> {
        match self.at.as_ref()?.plan? {
            Plan::Digest(period) => Some(period),
            _ => None,
        }
    }

    /// Sets what the notification says.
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
    /// The stored form. Bits 0 to 5 have two bits for each position in the order: the index of its channel
    /// plus one, or 0 for none. `fallback_ms` begins at bit 8.
    pub(super) fn to_bits(self) -> i64 {
        let mut bits = i64::from(self.fallback_ms) << 8;
        for (position, channel) in self.order.into_iter().enumerate() {
            let code = channel.map_or(0, |channel| channel as i64 + 1);
            bits |= code << (2 * position);
        }
        bits
    }

    pub(super) fn from_bits(bits: i64) -> Self {
        let order = std::array::from_fn(|position| {
            let code = ((bits >> (2 * position)) & 0b11) as usize;
            // The code 0 stands for no channel.
            let index = code.checked_sub(1)?;
            Channel::ALL.get(index).copied()
        });

        Self {
            order,
            fallback_ms: u32::try_from(bits >> 8).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_names_round_trip_and_an_unknown_one_lists_the_choices() {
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
        assert_eq!(route.fallback_after(), Some(Duration::from_secs(30)));
        assert_eq!(Route::all(Channels::from(Sms)).fallback_after(), None);
        #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
        assert_eq!(Route::from_bits(route.to_bits()), route);
    }
}
