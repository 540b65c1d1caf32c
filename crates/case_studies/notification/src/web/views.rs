//! Recurring notifications, dead letters and recent messages, as the service shows them in JSON. Recipients
//! appear by name, and times in milliseconds since 1970.

use clock::Time;
use serde::Serialize;

use crate::{
    center::{Center, Event},
    content::Content,
    notification::{Channel, Priority, RecipientId},
    queue::{DeadLetter, Recurring, Verdict},
    recipients::Recipients,
};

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
    attempts: u8,
    at: u64,
    why: Box<str>,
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

impl RecurringView {
    pub(super) fn list(recipients: &Recipients, notifications: &[Recurring]) -> Vec<Self> {
        let views = notifications.iter().map(|notification| Self {
            id: notification.id,
            to: name(recipients, notification.to),
            next: millis(notification.next),
            repeat: notification.recurrence.to_string(),
            zone: notification.zone.name(),
            subject: notification.content.as_deref().map(title),
        });
        views.collect()
    }
}

impl DeadLetterView {
    pub(super) fn list(recipients: &Recipients, letters: Vec<DeadLetter>) -> Vec<Self> {
        let views = letters.into_iter().map(|letter| Self {
            id: letter.id,
            channel: letter.channel,
            to: name(recipients, letter.to),
            attempts: letter.attempts,
            at: millis(letter.at),
            why: letter.why,
        });
        views.collect()
    }
}

impl EventView {
    pub(super) fn new(center: &Center, event: &Event) -> Self {
        let outcome = match &event.verdict {
            Verdict::Sent if center.is_recording(event.channel) => "recorded, not sent",
            Verdict::Sent => "sent",
            Verdict::Again { failed: true, .. } => "failed, tried again later",
            Verdict::Again { failed: false, .. } => "put off",
            Verdict::Dead(_) => "given up",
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
