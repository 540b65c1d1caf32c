//! The live data of the page.

use std::{sync::Weak, time::Duration};

use axum::response::Response;
use serde::Serialize;
use service::page::Live;
use tokio::time::sleep;

use super::Site;
use crate::{
    Center, Channel, Content, Counts, DeadLetter, Event, People, Person, Recurring, Verdict, notice::Priority,
};

/// The live data of the page, for operators and for those who may only read.
#[derive(Clone, Debug, Default)]
pub(super) struct Feeds {
    operators: Live,
    readers: Live,
}

impl Feeds {
    pub(super) fn events(&self, is_operator: bool) -> Response {
        if is_operator {
            self.operators.events()
        } else {
            self.readers.events()
        }
    }
}

#[derive(Serialize)]
struct View {
    accepted: u64,
    open: u64,
    dead: u64,
    forgotten: u64,
    sent_per_s: u64,
    channels: Vec<ChannelCounts>,
    recent: Vec<RecentMessage>,
    /// `None` for those who may not see the dead letters.
    letters: Option<Vec<Dead>>,
    recurring: Vec<Repeated>,
}

/// A recurring notification, as the service returns it.
#[derive(Serialize)]
pub(super) struct Repeated {
    id: u64,
    to: Box<str>,
    /// Milliseconds since 1970.
    next: u64,
    repeat: String,
    zone: &'static str,
    /// The subject, the first line of the text, or the name of the template.
    subject: Option<Box<str>>,
}

impl Repeated {
    pub(super) fn of(people: &People, notice: &Recurring) -> Self {
        let subject = notice.content.as_deref().map(title);
        Self {
            id: notice.id,
            to: name(people, notice.to),
            next: notice.next.as_nanos() / 1_000_000,
            repeat: notice.recurrence.to_string(),
            zone: notice.zone.name(),
            subject,
        }
    }
}

fn title(content: &Content) -> Box<str> {
    const LONGEST: usize = 100;

    let field = |name| {
        content
            .field(name)
            .and_then(|text| text.lines().find(|line| !line.trim().is_empty()))
    };

    field("subject")
        .or_else(|| field("text"))
        .unwrap_or(&content.template)
        .chars()
        .take(LONGEST)
        .collect()
}

#[derive(Serialize)]
struct ChannelCounts {
    channel: Channel,
    /// Whether messages are only recorded.
    recorded: bool,
    /// By priority.
    queued: [u64; Priority::ALL.len()],
    waiting: u64,
    sending: u64,
    sent: u64,
    failed: u64,
    repeated: u64,
    unsent: u64,
}

#[derive(Serialize)]
struct RecentMessage {
    id: u64,
    channel: Channel,
    priority: Priority,
    to: Box<str>,
    /// Milliseconds since 1970.
    at: u64,
    attempt: u8,
    outcome: &'static str,
}

/// A dead letter, as the service returns it.
#[derive(Serialize)]
pub(super) struct Dead {
    id: u64,
    channel: Channel,
    to: Box<str>,
    attempts: u8,
    at: u64,
    why: Box<str>,
}

/// Publishes the state of the center, until the routes are dropped or the queue is closed.
pub(super) async fn follow(site: Weak<Site>, feeds: Feeds) {
    const STEP: Duration = Duration::from_millis(250);
    /// The number of steps over which the rate is measured.
    const SPAN: usize = 8;

    let mut sent = [0; SPAN];
    for step in (0..SPAN).cycle() {
        let Some(site) = site.upgrade() else { return };
        let center = &site.center;
        let Ok(counts) = center.queue().counts().await else {
            return;
        };

        let now: u64 = counts.sent.iter().sum();
        let before = std::mem::replace(&mut sent[step], now);

        // The first steps have no earlier count to compare with.
        let per_s = if before == 0 {
            0
        } else {
            (now - before) * 1_000 / (STEP.as_millis() as u64 * SPAN as u64)
        };

        if feeds.operators.viewers() + feeds.readers.viewers() > 0 {
            let letters = center.queue().dead_letters(8).await.unwrap_or_default();
            let recurring = center.queue().recurring(20).await.unwrap_or_default();
            let mut view = View::new(center, &counts, per_s, &letters, &recurring);
            let shown = feeds.operators.publish(&view);
            view.letters = None;

            if shown.and_then(|()| feeds.readers.publish(&view)).is_err() {
                return;
            }
        }

        drop(site);
        sleep(STEP).await;
    }
}

impl View {
    fn new(
        center: &Center,
        counts: &Counts,
        sent_per_s: u64,
        letters: &[DeadLetter],
        recurring: &[Recurring],
    ) -> Self {
        let channels = Channel::ALL.into_iter().map(|channel| {
            let place = channel as usize;
            ChannelCounts {
                channel,
                recorded: center.is_recording(channel),
                queued: counts.queued[place],
                waiting: counts.waiting[place],
                sending: counts.sending[place],
                sent: counts.sent[place],
                failed: counts.failed[place],
                repeated: counts.repeated[place],
                unsent: counts.dropped[place].iter().sum(),
            }
        });

        Self {
            accepted: counts.accepted,
            open: counts.open,
            dead: counts.dead,
            forgotten: counts.forgotten,
            sent_per_s,
            channels: channels.collect(),
            recent: center.recent().iter().map(|event| line(center, event)).collect(),
            recurring: recurring
                .iter()
                .map(|notice| Repeated::of(center.people(), notice))
                .collect(),
            letters: Some(
                letters
                    .iter()
                    .map(|letter| dead(center.people(), letter))
                    .collect(),
            ),
        }
    }
}

fn line(center: &Center, event: &Event) -> RecentMessage {
    let outcome = match &event.verdict {
        Verdict::Sent if center.is_recording(event.channel) => "recorded, not sent",
        Verdict::Sent => "sent",
        Verdict::Again { failed: true, .. } => "failed, tried again later",
        Verdict::Again { failed: false, .. } => "put off",
        Verdict::Dead(_) => "given up",
        Verdict::Dropped(reason) => reason.as_str(),
    };

    let &Event {
        id,
        channel,
        priority,
        to,
        attempt,
        at,
        ..
    } = event;

    RecentMessage {
        id,
        channel,
        priority,
        to: name(center.people(), to),
        at: at.as_nanos() / 1_000_000,
        attempt,
        outcome,
    }
}

pub(super) fn dead(people: &People, letter: &DeadLetter) -> Dead {
    let &DeadLetter {
        id,
        channel,
        to,
        attempts,
        at,
        ref why,
    } = letter;

    Dead {
        id,
        channel,
        to: name(people, to),
        attempts,
        at: at.as_nanos() / 1_000_000,
        why: why.clone(),
    }
}

fn name(people: &People, who: Person) -> Box<str> {
    people
        .name(who)
        .map_or_else(|| format!("person {}", who.0).into(), |name| (*name).into())
}
