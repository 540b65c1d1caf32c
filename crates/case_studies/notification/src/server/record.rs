//! Values as bytes. Numbers are little-endian. A text is its length in four bytes, and its bytes; the length
//! is all ones if there is no text.

use std::{str, sync::Arc};

use clock::Time;

use crate::{
    content::Content,
    delivery_queue::{Delivery, Entry},
    form,
    form::DELIVERIES,
    moment::Moment,
    notice::{Notice, Person, Priority, Route},
    people::Record,
    stored_profile,
};

/// The part of a notice that changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) version: u32,
    pub(super) at: Time,
    pub(super) expires: Time,
    pub(super) deliveries: [Delivery; 3],
}

/// A notice, with its local time and the zone of that.
#[derive(Debug)]
pub(super) struct StoredNotice {
    pub(super) entry: Entry,
    pub(super) wall: Option<(Box<str>, Box<str>)>,
}

pub(super) fn progress_to(progress: &Progress) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(20 + DELIVERIES);
    bytes.extend(progress.version.to_le_bytes());
    bytes.extend(progress.at.as_nanos().to_le_bytes());
    bytes.extend(progress.expires.as_nanos().to_le_bytes());
    bytes.extend(form::deliveries_to(&progress.deliveries));
    bytes
}

pub(super) fn progress_from(bytes: &[u8]) -> Option<Progress> {
    Decoder(bytes).progress()
}

/// Writes the progress, the tenant, the recipient, the category, the priority, the route, the local time, its
/// zone, and the content if there is one. An entry that the queue has made itself has no notice and no local
/// time.
pub(super) fn notice_to(entry: &Entry, notice: Option<&Notice>) -> Vec<u8> {
    let &Entry {
        version,
        at,
        expires,
        deliveries,
        ..
    } = entry;

    let mut bytes = progress_to(&Progress {
        version,
        at,
        expires,
        deliveries,
    });

    bytes.extend(entry.tenant.to_le_bytes());
    bytes.extend(entry.to.0.to_le_bytes());
    bytes.extend([entry.category, entry.priority as u8]);
    bytes.extend(entry.route.to_bits().to_le_bytes());

    let wall = notice
        .and_then(|notice| notice.at.as_ref())
        .and_then(Moment::wall);
    text_to(&mut bytes, wall.as_ref().map(|(wall, _)| &**wall));
    text_to(&mut bytes, wall.as_ref().map(|(_, zone)| *zone));

    if let Some(content) = &entry.content {
        bytes.extend(content.to_bytes());
    }
    bytes
}

pub(super) fn notice_from(id: u64, bytes: &[u8]) -> Option<StoredNotice> {
    let mut bytes = Decoder(bytes);
    let Progress {
        version,
        at,
        expires,
        deliveries,
    } = bytes.progress()?;

    let entry = Entry {
        id,
        tag: 0,
        version,
        tenant: bytes.u32()?,
        to: Person(bytes.u32()?),
        category: bytes.u8()?,
        priority: *Priority::ALL.get(usize::from(bytes.u8()?))?,
        stopped: false,
        route: Route::from_bits(i64::from_le_bytes(bytes.next()?)),
        at,
        expires,
        deliveries,
        content: None,
        plan: None,
    };

    let wall = bytes
        .text()?
        .zip(bytes.text()?)
        .map(|(wall, zone)| (wall.into(), zone.into()));

    let content = match bytes.0 {
        [] => None,
        content => Some(Arc::new(Content::from_bytes(content)?)),
    };

    Some(StoredNotice {
        entry: Entry { content, ..entry },
        wall,
    })
}

/// Writes when a message was given up, and why.
pub(super) fn death_to(at: Time, why: &str) -> Vec<u8> {
    /// The longest reason that is stored, since servers may send long ones.
    const MOST: usize = 2_000;

    let end = (0..=why.len().min(MOST))
        .rev()
        .find(|end| why.is_char_boundary(*end));
    let why = &why.as_bytes()[..end.unwrap_or_default()];
    [&at.as_nanos().to_le_bytes(), why].concat()
}

pub(super) fn death_from(bytes: &[u8]) -> Option<(Time, Box<str>)> {
    let mut bytes = Decoder(bytes);
    Some((bytes.time()?, str::from_utf8(bytes.0).ok()?.into()))
}

/// Writes which notice has a key, and since when.
pub(super) fn known_to(id: u64, at: Time) -> Vec<u8> {
    [id.to_le_bytes(), at.as_nanos().to_le_bytes()].concat()
}

pub(super) fn known_from(bytes: &[u8]) -> Option<(u64, Time)> {
    let mut bytes = Decoder(bytes);
    Some((bytes.u64()?, bytes.time()?))
}

/// Writes the choices, the name, and the [texts of the profile](stored_profile::Texts).
pub(super) fn person_to(record: &Record) -> Vec<u8> {
    let Record {
        name,
        profile,
        choices,
        ..
    } = record;

    let mut bytes = choices.to_le_bytes().to_vec();
    text_to(&mut bytes, Some(name));

    for text in stored_profile::write(profile) {
        text_to(&mut bytes, text.as_deref());
    }
    bytes
}

pub(super) fn person_from(person: Person, bytes: &[u8]) -> Option<Record> {
    let mut bytes = Decoder(bytes);
    let choices = bytes.u64()?;
    let name = bytes.text()??.into();

    let mut texts = stored_profile::Texts::default();
    for text in &mut texts {
        *text = bytes.text()?.map(String::from);
    }

    let has_zone = texts[0].is_some();
    has_zone.then(|| Record {
        person,
        name,
        profile: stored_profile::read(texts),
        choices,
    })
}

fn text_to(bytes: &mut Vec<u8>, text: Option<&str>) {
    let length = text.map_or(u32::MAX, |text| u32::try_from(text.len()).unwrap_or(u32::MAX));
    bytes.extend(length.to_le_bytes());
    bytes.extend(text.unwrap_or_default().as_bytes());
}

/// The part of a value that is not read yet.
struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn next<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (next, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*next)
    }

    fn u8(&mut self) -> Option<u8> {
        self.next().map(u8::from_le_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.next().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.next().map(u64::from_le_bytes)
    }

    fn time(&mut self) -> Option<Time> {
        self.u64().map(Time::from_nanos)
    }

    fn progress(&mut self) -> Option<Progress> {
        let version = self.u32()?;
        let at = self.time()?;
        let expires = self.time()?;

        Some(Progress {
            version,
            at,
            expires,
            deliveries: form::deliveries_from(&self.next::<DELIVERIES>()?)?,
        })
    }

    #[expect(clippy::option_option, reason = "damaged, or none")]
    fn text(&mut self) -> Option<Option<&'a str>> {
        let length = self.u32()?;
        if length == u32::MAX {
            return Some(None);
        }

        let (text, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        str::from_utf8(text).ok().map(Some)
    }
}
