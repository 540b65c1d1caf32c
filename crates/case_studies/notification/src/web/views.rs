//! Recurring notifications, dead letters, blocked addresses and recent messages, as the service shows them.
//! Recipients appear by name, and times in milliseconds since 1970.

use std::{fmt, str::FromStr};

use backends::Result;
use clock::Time;
use serde::Serialize;

use super::lists::Filter;
use crate::{
    center::{Center, Event},
    content::Content,
    notification::{Channel, Priority, RecipientId},
    queue::{DeadLetter, DropReason, Verdict},
    recipients::Recipients,
};

/// A row of a list that can be paged and filtered.
pub(super) trait Row: Serialize + Send + Sized + 'static {
    /// The key by which the list is ordered.
    type Position: Copy + fmt::Display + FromStr + Send;

    /// Up to `max` rows that follow `after`.
    fn read(
        center: &Center,
        after: Option<Self::Position>,
        max: usize,
    ) -> impl Future<Output = Result<Vec<Self>>> + Send;

    fn position(&self) -> Self::Position;

    fn matches(&self, filter: &Filter) -> bool;
}

#[derive(Serialize)]
pub(super) struct RecurringView {
    id: u64,
    to: Box<str>,
    next: u64,
    repeat: String,
    zone: &'static str,
    subject: Option<Box<str>>,
}

#[derive(Serialize)]
pub(super) struct DeadLetterView {
    id: u64,
    channel: Channel,
    to: Box<str>,
    /// Where it would be sent now. The endpoint of a push subscription means nothing to an operator.
    address: Option<Box<str>>,
    attempts: u8,
    pub(super) at: u64,
    why: Box<str>,
    subject: Option<Box<str>>,
    /// Why it cannot be sent again at present.
    pub(super) obstacle: Option<&'static str>,
}

/// The id and the channel of a dead letter, written like `17.email`.
#[derive(Clone, Copy)]
pub(super) struct LetterKey(u64, Channel);

/// A recipient with a blocked address.
#[derive(Serialize)]
pub(super) struct BlockedView {
    #[serde(skip)]
    number: u32,
    to: Box<str>,
    channels: Vec<Channel>,
    addresses: Vec<Box<str>>,
}

#[derive(Serialize)]
pub(super) struct EventView {
    id: u64,
    channel: Channel,
    priority: Priority,
    to: Box<str>,
    at: u64,
    attempt: u8,
    outcome: &'static str,
}

impl Row for RecurringView {
    type Position = u64;

    async fn read(center: &Center, after: Option<u64>, max: usize) -> Result<Vec<Self>> {
        let notifications = center.queue().recurring(after, max).await?;
        let views = notifications.iter().map(|notification| Self {
            id: notification.id,
            to: name(center.recipients(), notification.to),
            next: millis(notification.next),
            repeat: notification.recurrence.to_string(),
            zone: notification.zone.name(),
            subject: notification.content.as_deref().map(title),
        });
        Ok(views.collect())
    }

    fn position(&self) -> u64 {
        self.id
    }

    fn matches(&self, filter: &Filter) -> bool {
        filter.accepts_texts([&self.to, self.subject.as_deref().unwrap_or_default()])
    }
}

impl DeadLetterView {
    fn new(center: &Center, letter: DeadLetter) -> Self {
        let profile = center.recipients().profile(letter.to).unwrap_or_default();
        let address = profile
            .address(letter.channel)
            .filter(|_| letter.channel != Channel::Push);

        Self {
            id: letter.id,
            channel: letter.channel,
            to: name(center.recipients(), letter.to),
            address: address.map(Box::from),
            attempts: letter.attempts,
            at: millis(letter.at),
            subject: letter.content.as_deref().map(title),
            obstacle: center.obstacle(&letter),
            why: letter.reason,
        }
    }
}

impl Row for DeadLetterView {
    type Position = LetterKey;

    async fn read(center: &Center, after: Option<LetterKey>, max: usize) -> Result<Vec<Self>> {
        let letters = center.queue().dead_letters(after.map(Into::into), max).await?;
        Ok(letters
            .into_iter()
            .map(|letter| Self::new(center, letter))
            .collect())
    }

    fn position(&self) -> LetterKey {
        LetterKey(self.id, self.channel)
    }

    fn matches(&self, filter: &Filter) -> bool {
        let (address, subject) = (self.address.as_deref(), self.subject.as_deref());
        let texts = [
            &self.to,
            address.unwrap_or_default(),
            subject.unwrap_or_default(),
            &self.why,
        ];

        filter.accepts_channel(self.channel)
            && filter.accepts_time(self.at)
            && filter.accepts_letter(self.channel, &texts)
    }
}

impl Row for BlockedView {
    type Position = u32;

    async fn read(center: &Center, after: Option<u32>, max: usize) -> Result<Vec<Self>> {
        let recipients = center.recipients();
        let views = recipients
            .blocked(after.map(RecipientId), max)
            .into_iter()
            .map(|id| {
                let channels = recipients.blocked_channels(id);
                let profile = recipients.profile(id).unwrap_or_default();
                // The endpoint of a push subscription means nothing to an operator.
                let with_address = channels.iter().filter(|channel| *channel != Channel::Push);

                Self {
                    number: id.0,
                    to: name(recipients, id),
                    channels: channels.iter().collect(),
                    addresses: with_address
                        .filter_map(|channel| profile.address(channel))
                        .map(Box::from)
                        .collect(),
                }
            });
        Ok(views.collect())
    }

    fn position(&self) -> u32 {
        self.number
    }

    fn matches(&self, filter: &Filter) -> bool {
        let texts = self.addresses.iter().chain([&self.to]).map(|text| &**text);
        self.channels
            .iter()
            .any(|channel| filter.accepts_channel(*channel))
            && filter.accepts_texts(texts)
    }
}

impl fmt::Display for LetterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl FromStr for LetterKey {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (id, channel) = text.split_once('.').ok_or(())?;
        Ok(Self(id.parse().map_err(drop)?, channel.parse().map_err(drop)?))
    }
}

impl From<LetterKey> for (u64, Channel) {
    fn from(LetterKey(id, channel): LetterKey) -> Self {
        (id, channel)
    }
}

impl EventView {
    pub(super) fn new(center: &Center, event: &Event) -> Self {
        let is_blocked = center
            .recipients()
            .blocked_channels(event.to)
            .contains(event.channel);
        let outcome = match &event.verdict {
            Verdict::Sent if center.is_recording(event.channel) => "recorded, not sent",
            Verdict::Sent => "sent",
            Verdict::Retry { failed: true, .. } => "failed, tried again later",
            Verdict::Retry { failed: false, .. } => "put off",
            Verdict::Dead(_) => "given up",
            Verdict::Dropped(DropReason::Unreachable) if is_blocked => "not sent, address blocked",
            Verdict::Dropped(reason) => reason.as_str(),
        };

        Self {
            id: event.id,
            channel: event.channel,
            priority: event.priority,
            to: name(center.recipients(), event.to),
            at: millis(event.at),
            attempt: event.attempt,
            outcome,
        }
    }
}

/// The start of the first line that is not blank, in the subject or else in the text. Without such a line, it
/// is the name of the template.
fn title(content: &Content) -> Box<str> {
    const MAX_CHARS: usize = 100;

    let first_line = ["subject", "text"]
        .into_iter()
        .flat_map(|field| content.field(field).unwrap_or_default().lines())
        .find(|line| !line.trim().is_empty());
    first_line
        .unwrap_or(&content.template)
        .chars()
        .take(MAX_CHARS)
        .collect()
}

fn name(recipients: &Recipients, id: RecipientId) -> Box<str> {
    match recipients.name(id) {
        Some(name) => (*name).into(),
        None => format!("person {}", id.0).into(),
    }
}

const fn millis(time: Time) -> u64 {
    time.as_nanos() / 1_000_000
}
