//! A queue with notifications in every state that outlives a process, their recipients, and the queue's secret.
//!
//! The text of a notification says what has happened to it.

use std::{collections::BTreeMap, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use clock::{Clock, ManualClock, Time};
use notification::{
    Category, Channel, Channels, Content, Disk, Links, Notification, OutgoingMessage, Priority, Profile,
    Queue, Quiet, RecipientId, Recipients, Route, Schedule, ServerQueue, State, Subscription, Verdict, Zone,
    backend::{ProviderKind, RecipientRecord, RecipientStore, Settled},
};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{DAY, SECOND, START, YEAR, manual_clock},
};

const SECRET: [u8; 32] = [7; 32];

/// Ids count on from the time of the queue's clock in microseconds. The writer uses ten.
const FIRST_ID: u64 = START * 1_000_000 + 1;

/// Nine o'clock in Tokyo on 1 June 2027, in Unix seconds.
const TOKYO_MORNING: u64 = 1_811_808_000;

/// The name of the queue whose dead letters an operator has worked on.
const LETTERS: &str = "letters";

/// An open queue, which is also the store of its recipients.
struct Opened {
    queue: Queue,
    recipients: Arc<dyn RecipientStore>,
    /// The same queue, if it is on a server.
    server: Option<ServerQueue>,
    clock: ManualClock,
    secret: [u8; 32],
}

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        // Written first, because opening the queue again would recover the message that is under way.
        Kind::new("notification_values", "de6869ea", Medium::BACKENDS, check_values).written_by(write_values),
        Kind::new("notifications", "fb60be5", Medium::BACKENDS, check).written_by(write),
        Kind::new(
            "notification_dead_letters",
            "20bfd517",
            Medium::BACKENDS,
            async |location| location.apart(LETTERS, check_letters).await,
        )
        .written_by(async |location| location.apart(LETTERS, write_letters).await),
        Kind::new(
            "named_unsubscribe_link",
            "de6869ea",
            &[Medium::Files],
            check_named_link,
        ),
        Kind::new(
            "unsubscribe_link",
            "fb60be5",
            &[Medium::Files],
            check_unsubscribe_link,
        ),
    ]
}

fn email(text: &str) -> Notification {
    Notification::new(RecipientId(0))
        .route(Route::all(Channel::Email.into()))
        .content(Content::message("Hello", text))
        .within(YEAR)
}

async fn write(location: &Location) -> Result {
    let opened = Opened::open(location, SECRET).await?;
    write_recipients(&opened.recipients().await?).await?;
    write_attempted(&opened.queue, opened.clock.now()).await?;
    write_waiting(&opened.queue, opened.clock.now()).await?;

    if let Some(server) = opened.server {
        server.queue().get_or_insert("other", &[0, 255]).await?;
        server.hand_over().await;
    }
    Ok(())
}

async fn write_recipients(recipients: &Recipients) -> Result {
    let berlin = Zone::named("Europe/Berlin")?;
    let profile = Profile {
        email: Some("ada@example.com".into()),
        phone: Some("+493012345678".into()),
        push: Some(Subscription {
            endpoint: "https://push.example/1".into(),
            p256dh: "BKey".into(),
            auth: "secret".into(),
        }),
        zone: berlin,
        quiet: Quiet::new("22:00", "07:30", berlin)?,
    };
    recipients
        .update(recipients.find_or_add("ada").await?, profile)
        .await?;

    let bob = recipients.find_or_add("bob").await?;
    recipients
        .opt_out(bob, 1, [Channel::Sms, Channel::Push].into_iter().collect())
        .await?;

    let cora = recipients.find_or_add("cora").await?;
    recipients.opt_out(cora, 0, Channels::ALL).await?;
    recipients.opt_in(cora, 0, Channel::Email.into()).await?;
    Ok(())
}

async fn write_attempted(queue: &Queue, now: Time) -> Result {
    let retry = Verdict::Retry {
        at: now + DAY,
        failed: true,
        doubt: true,
    };

    for (text, verdict) in [
        ("sent", Some(Verdict::Sent)),
        ("dead", Some(Verdict::Dead("550 no such user".into()))),
        ("tried again", Some(retry)),
        ("under way", None),
    ] {
        attempt(queue, email(text).key(text), verdict).await?;
    }
    Ok(())
}

/// Adds an email to a queue in which none is due, and takes it. Without a verdict, it stays under way.
async fn attempt(queue: &Queue, email: Notification, verdict: Option<Verdict>) -> Result {
    queue.put(&[email], &[]).await?;
    let message = queue.take(Channel::Email, false, 1, None).await?.remove(0);

    if let Some(verdict) = verdict {
        let settled = Settled {
            handle: message.handle,
            channel: message.channel,
            verdict,
        };
        queue.settle(vec![settled], ProviderKind::Sending).await?;
    }
    Ok(())
}

async fn write_waiting(queue: &Queue, now: Time) -> Result {
    let in_two_days = || email("scheduled").at(Schedule::at(now + 2 * DAY));
    let in_tokyo = Schedule::from_local_time("2027-06-01T09:00", Zone::named("Asia/Tokyo")?)?;
    let with_fallback = Route::first(&[Channel::Push, Channel::Sms], Duration::from_secs(60));

    let notifications = [
        email("waits")
            .priority(Priority::Low)
            .tenant(7)
            .category(2)
            .route(Route::all(Channels::ALL)),
        in_two_days(),
        email("scheduled").at(in_tokyo),
        in_two_days(),
        in_two_days(),
        Notification::new(RecipientId(1))
            .route(with_fallback)
            .within(YEAR),
    ];
    let receipts = queue.put(&notifications, &[]).await?;

    assert_eq!(queue.cancel(receipts[3].id).await?, Channel::Email.into());
    let replacement = email("replaced").at(Schedule::at(now + 3 * DAY));
    assert!(queue.replace(receipts[4].id, &replacement).await?);
    Ok(())
}

async fn check(location: &Location) -> Result {
    let opened = Opened::open(location, [1; 32]).await?;
    location.assert_recorded("notifications", &opened.describe().await?)?;

    assert_eq!(opened.secret, SECRET);
    if let (Medium::Redis, Some(server)) = (location.medium, &opened.server) {
        assert_eq!(&*server.queue().get_or_insert("other", &[1]).await?, [0, 255]);
    }

    check_recipients(&opened.recipients().await?).await?;
    check_due(&opened).await?;
    check_scheduled(&opened).await?;

    let [dead] = &opened.queue.dead_letters(None, 9).await?[..] else {
        panic!("expected one dead letter");
    };
    assert_eq!(opened.queue.send_again(&[(dead.id, Channel::Email)]).await?, 1);
    let sent_again = opened.take_all(Channel::Email).await?;
    assert_eq!(sent_again["dead"].name(), format!("{:x}.1.email", dead.id));
    Ok(())
}

async fn check_recipients(recipients: &Recipients) -> Result {
    let [ada, bob, cora] = [0, 1, 2].map(RecipientId);
    assert_eq!(
        ["ada", "bob", "cora"].map(|name| recipients.find(name)),
        [ada, bob, cora].map(Some)
    );
    assert_eq!(
        recipients.profile(ada).map(|profile| profile.channels()),
        Some(Channels::ALL)
    );

    let opt_outs = |id, category| {
        Channel::ALL.map(|channel| recipients.preferences().has_opted_out(id, category, channel))
    };
    assert_eq!(opt_outs(bob, 1), [false, true, true]);
    assert_eq!(opt_outs(bob, 0), [false; 3]);
    assert_eq!(opt_outs(cora, 0), [false, true, true]);

    assert_eq!(recipients.find_or_add("dora").await?, RecipientId(3));
    Ok(())
}

async fn check_due(opened: &Opened) -> Result {
    let receipts = opened
        .queue
        .put(&[email("sent").key("sent"), email("new").key("new")], &[])
        .await?;
    assert_eq!((receipts[0].id, receipts[0].known), (FIRST_ID, true));
    assert!(
        !receipts[1].known && receipts[1].id >= FIRST_ID + 10,
        "{receipts:?}"
    );

    let emails = opened.take_all(Channel::Email).await?;
    assert_eq!(emails.keys().collect::<Vec<_>>(), ["new", "under way", "waits"]);

    // A provider recognizes the repetition by the name.
    let under_way = &emails["under way"];
    assert_eq!((under_way.attempt, under_way.repeat), (1, true));
    assert_eq!(under_way.name(), format!("{:x}.0.email", FIRST_ID + 3));

    let waits = &emails["waits"];
    assert_eq!((waits.tenant, waits.category), (7, 2));
    assert_eq!((waits.priority, waits.repeat), (Priority::Low, false));
    assert_eq!(
        waits.content.as_deref(),
        Some(&Content::message("Hello", "waits"))
    );

    // One goes to all channels, and one begins with this channel.
    assert_eq!(opened.take_all(Channel::Push).await?.len(), 2);
    Ok(())
}

async fn check_scheduled(opened: &Opened) -> Result {
    for (text, attempt, repeat) in [
        ("tried again", 2, true),
        ("scheduled", 1, false),
        ("replaced", 1, false),
    ] {
        let emails = opened.take_emails_at(opened.clock.now() + DAY).await?;
        assert_eq!(emails.keys().collect::<Vec<_>>(), [text]);
        assert_eq!(
            (emails[text].attempt, emails[text].repeat),
            (attempt, repeat),
            "{text}"
        );
    }

    let just_before = Time::ZERO + Duration::from_secs(TOKYO_MORNING - 1);
    assert_eq!(opened.take_emails_at(just_before).await?.len(), 0);
    assert_eq!(opened.take_emails_at(just_before + SECOND).await?.len(), 1);
    Ok(())
}

async fn write_letters(location: &Location) -> Result {
    let opened = Opened::open_named(location, LETTERS, SECRET).await?;
    for text in ["dead", "discarded", "sent again"] {
        let verdict = Verdict::Dead("550 no such user".into());
        attempt(&opened.queue, email(text).category(2), Some(verdict)).await?;
    }
    assert_eq!(opened.queue.discard(&[(FIRST_ID + 1, Channel::Email)]).await?, 1);
    assert_eq!(
        opened.queue.send_again(&[(FIRST_ID + 2, Channel::Email)]).await?,
        1
    );

    if let Some(server) = opened.server {
        server.hand_over().await;
    }
    Ok(())
}

async fn check_letters(location: &Location) -> Result {
    let opened = Opened::open_named(location, LETTERS, SECRET).await?;
    location.assert_recorded("notification-letters", &opened.describe().await?)?;

    // The category decides whether its recipient has opted out of a letter that is sent again.
    let [dead] = &opened.queue.dead_letters(None, 9).await?[..] else {
        panic!("expected one dead letter");
    };
    assert_eq!((dead.id, dead.category), (FIRST_ID, 2));

    let letters = [FIRST_ID, FIRST_ID + 1].map(|id| (id, Channel::Email));
    assert_eq!(
        opened.queue.send_again(&letters).await?,
        1,
        "the discarded letter is back"
    );

    let emails = opened.take_all(Channel::Email).await?;
    assert_eq!(emails.keys().collect::<Vec<_>>(), ["dead", "sent again"]);
    assert_eq!(emails["sent again"].name(), format!("{:x}.1.email", FIRST_ID + 2));
    Ok(())
}

/// Links like this one are in emails that have been sent.
async fn check_unsubscribe_link(_: &Location) -> Result {
    let links = Links::new("https://example.com", SECRET);
    let recipients = Recipients::new([Category::new("news")])?;
    let read = links.read(
        &recipients,
        "AQABEXABAYJl8Y-nhjas8zZsXPkU3a0F5GXQioPqzhLLnRT19kpi",
    );
    assert_eq!(read, Some((RecipientId(70_000), 1, Channel::Sms)));
    Ok(())
}

/// The link is valid only while its number belongs to Ada.
async fn check_named_link(_: &Location) -> Result {
    let links = Links::new("https://example.com", SECRET);
    let link = "AQAAAAAAABEdVZnColhtLYh-Mz6KvxMvOANjHR2FkdUkUOAhHTxg?to=uBE3RfE_z9io";

    for (name, expected) in [("ada", Some((RecipientId(0), 0, Channel::Email))), ("bob", None)] {
        let recipients = Recipients::new([Category::new("news")])?;
        recipients.find_or_add(name).await?;
        assert_eq!(links.read(&recipients, link), expected, "{name}");
    }
    Ok(())
}

async fn write_values(location: &Location) -> Result {
    let opened = Opened::open(location, SECRET).await?;
    opened.queue.set("usage", &[1]).await?;
    opened.queue.set("usage", &[0, 255]).await?;

    if let Some(server) = opened.server {
        server.hand_over().await;
    }
    Ok(())
}

async fn check_values(location: &Location) -> Result {
    let opened = Opened::open(location, SECRET).await?;
    assert_eq!(&*opened.queue.get_or_insert("usage", &[1]).await?, [0, 255]);

    opened.queue.set("usage", &[2]).await?;
    assert_eq!(&*opened.queue.get_or_insert("usage", &[1]).await?, [2]);
    Ok(())
}

impl Opened {
    /// `new_secret` becomes the secret of a queue that has none yet.
    async fn open(location: &Location, new_secret: [u8; 32]) -> Result<Self> {
        let name = if location.medium == Medium::Redis {
            "main"
        } else {
            "kept"
        };
        Self::open_named(location, name, new_secret).await
    }

    /// A directory has only one queue, whatever the name.
    async fn open_named(location: &Location, name: &str, new_secret: [u8; 32]) -> Result<Self> {
        let clock = manual_clock();
        let shared_clock = Arc::new(clock.clone());

        let options = match location.medium {
            Medium::Redis => ServerQueue::redis(location.redis(), name)?,
            Medium::Postgres => ServerQueue::postgres(location.postgres(), name)?,
            _ => {
                let disk = Disk::open(location.disk(), Default::default(), shared_clock).await?;
                return Ok(Self {
                    secret: disk.queue().secret(new_secret).await?,
                    queue: disk.queue().clone(),
                    recipients: Arc::new(disk),
                    server: None,
                    clock,
                });
            }
        };

        let server = options.clock(shared_clock).open().await?;
        Ok(Self {
            secret: server.queue().secret(new_secret).await?,
            queue: server.queue().clone(),
            recipients: Arc::new(server.clone()),
            server: Some(server),
            clock,
        })
    }

    async fn recipients(&self) -> Result<Recipients> {
        let categories = [
            Category::new("news"),
            Category::new("orders"),
            Category::mandatory("security"),
        ];
        Ok(Recipients::open(categories, Arc::clone(&self.recipients)).await?)
    }

    /// Takes all messages that are due on a channel, and returns them by their text.
    async fn take_all(&self, channel: Channel) -> Result<BTreeMap<String, OutgoingMessage>> {
        let mut messages = BTreeMap::new();
        while self.queue.counts().await?.queued[channel as usize]
            .iter()
            .sum::<u64>()
            > 0
        {
            for message in self.queue.take(channel, false, 100, None).await? {
                let text = message.content.as_ref().and_then(|content| content.field("text"));
                messages.insert(text.unwrap_or_default().to_owned(), message);
            }
        }
        Ok(messages)
    }

    async fn take_emails_at(&self, time: Time) -> Result<BTreeMap<String, OutgoingMessage>> {
        self.clock.set(time);

        // The background task of a queue reads the clock when it is polled.
        let mut background = self.queue.run_timers();
        poll_fn(|context| Poll::Ready(background.as_mut().poll(context).is_ready())).await;
        drop(background);

        self.take_all(Channel::Email).await
    }

    async fn describe(&self) -> Result<Vec<String>> {
        let counts = self.queue.counts().await?;
        let mut lines = vec![
            format!(
                "{} open, {} dead, queued {:?}",
                counts.open, counts.dead, counts.queued
            ),
            format!("sending {:?}, waiting {:?}", counts.sending, counts.waiting),
        ];

        for id in FIRST_ID..FIRST_ID + 20 {
            if let Some(status) = self.queue.status(id).await? {
                let states = status.states.map(State::as_str).join(", ");
                lines.push(format!("{id}: {states} {:?}", status.attempts));
            }
        }

        for dead in self.queue.dead_letters(None, 100).await? {
            let (id, channel, to, at) = (dead.id, dead.channel, dead.to.0, dead.at.as_nanos());
            lines.push(format!(
                "{id} {channel} to {to}: {} {at} {}",
                dead.attempts, dead.reason
            ));
        }

        for record in self.recipients.load(RecipientId(0), 100).await? {
            let RecipientRecord {
                person,
                name,
                profile,
                preferences: choices,
            } = record;
            let Profile {
                email,
                phone,
                push,
                zone,
                quiet,
            } = profile;
            let push = push.map(|push| [push.endpoint, push.p256dh, push.auth]);
            lines.push(format!(
                "{} {name}: {email:?} {phone:?} {push:?} {choices:b}",
                person.0
            ));
            lines.push(format!(
                "  {} {:?} {}",
                zone.name(),
                quiet.hours(),
                quiet.zone().name()
            ));
        }
        Ok(lines)
    }
}
