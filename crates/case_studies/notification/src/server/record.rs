//! Encodes the values that a queue keeps on a server.
//!
//! Numbers are little-endian, and times are nanoseconds since 1970. A text is its length in four bytes,
//! followed by its bytes; a missing text has a length of all ones. Decoders return `None` for damaged bytes.
//!
//! The parts of each value, with their sizes in bytes:
//!
//! ```text
//! progress       version 4, start 8, expiry 8, deliveries 36
//! notification   progress, tenant 4, recipient 4, category 1, priority 1, route 8,
//!                plan (text), its zone (text), content (the rest; none if empty)
//! dead letter    time 8, reason (the rest)
//! key claim      id 8, time 8, fingerprint 8 or none
//! recipient      opt-outs 8, name (text), the seven texts of the profile
//! ```
//!
//! `version` counts the changes of a notification. The *deliveries* are its states on the three channels. Its
//! *plan* is a local time, a recurrence or a digest.

use std::{str, sync::Arc};

use clock::Time;

use crate::{
    content::Content,
    delivery_queue::{Entry, Progress},
    idempotency::Claim,
    notification::{Priority, RecipientId, Route},
    recipient_store::RecipientRecord,
    stored_entry::{self, DELIVERIES_LEN, StoredPlan},
    stored_profile,
};

const NO_TEXT: u32 = u32::MAX;

/// A notification as it was loaded. Its plan is still text, and `entry.plan` is `None`: the caller sets that
/// once it knows the newest progress.
#[derive(Debug)]
pub(crate) struct StoredNotification {
    pub(crate) entry: Entry,
    pub(crate) plan: Option<StoredPlan>,
}

pub(crate) fn encode_progress(progress: &Progress) -> Vec<u8> {
    // The version and the two times take 20 bytes.
    let mut bytes = Vec::with_capacity(20 + DELIVERIES_LEN);
    bytes.extend(progress.version.to_le_bytes());
    bytes.extend(progress.starts_at.as_nanos().to_le_bytes());
    bytes.extend(progress.expires.as_nanos().to_le_bytes());
    bytes.extend(stored_entry::encode_deliveries(&progress.deliveries));
    bytes
}

pub(crate) fn decode_progress(bytes: &[u8]) -> Option<Progress> {
    Decoder(bytes).progress()
}

pub(crate) fn encode_notification(entry: &Entry) -> Vec<u8> {
    let mut bytes = encode_progress(&entry.progress());
    bytes.extend(entry.tenant.to_le_bytes());
    bytes.extend(entry.to.0.to_le_bytes());
    bytes.extend([entry.category, entry.priority as u8]);
    bytes.extend(entry.route.to_bits().to_le_bytes());

    let plan = StoredPlan::of(entry);
    push_text(&mut bytes, plan.as_ref().map(|plan| &*plan.text));
    push_text(&mut bytes, plan.as_ref().map(|plan| &*plan.zone));

    if let Some(content) = &entry.content {
        bytes.extend(content.to_bytes());
    }
    bytes
}

pub(crate) fn decode_notification(id: u64, bytes: &[u8]) -> Option<StoredNotification> {
    let mut decoder = Decoder(bytes);
    let progress = decoder.progress()?;

    // The fields are decoded in the order in which they are written here. `generation` and `is_stopped` are
    // not stored.
    let mut entry = Entry {
        id,
        generation: 0,
        first_queued: Time::ZERO,
        version: progress.version,
        tenant: decoder.u32()?,
        to: RecipientId(decoder.u32()?),
        category: decoder.u8()?,
        priority: *Priority::ALL.get(usize::from(decoder.u8()?))?,
        is_stopped: false,
        route: Route::from_bits(i64::from_le_bytes(decoder.array()?)),
        starts_at: progress.starts_at,
        expires: progress.expires,
        deliveries: progress.deliveries,
        content: None,
        plan: None,
    };

    let plan = match (decoder.text()?, decoder.text()?) {
        (Some(text), Some(zone)) => Some(StoredPlan {
            text: text.to_owned(),
            zone: zone.to_owned(),
        }),
        _ => None,
    };

    let Decoder(rest) = decoder;
    if !rest.is_empty() {
        entry.content = Some(Arc::new(Content::from_bytes(rest)?));
    }
    Some(StoredNotification { entry, plan })
}

/// Encodes when a message was given up, and why.
pub(crate) fn encode_dead_letter(at: Time, reason: &str) -> Vec<u8> {
    /// Servers may give long reasons.
    const MAX_REASON_BYTES: usize = 2_000;

    let reason = crate::truncate(reason, MAX_REASON_BYTES);
    [&at.as_nanos().to_le_bytes(), reason.as_bytes()].concat()
}

pub(crate) fn decode_dead_letter(bytes: &[u8]) -> Option<(Time, Box<str>)> {
    let mut decoder = Decoder(bytes);
    let at = decoder.time()?;
    let Decoder(reason) = decoder;
    Some((at, str::from_utf8(reason).ok()?.into()))
}

/// The fingerprint comes last, where earlier releases ignore it.
pub(crate) fn encode_key_claim(claim: Claim) -> Vec<u8> {
    let numbers = [claim.id, claim.at.as_nanos()]
        .into_iter()
        .chain(claim.fingerprint);
    numbers.flat_map(u64::to_le_bytes).collect()
}

pub(crate) fn decode_key_claim(bytes: &[u8]) -> Option<Claim> {
    let mut decoder = Decoder(bytes);
    Some(Claim {
        id: decoder.u64()?,
        at: decoder.time()?,
        fingerprint: decoder.u64(),
    })
}

pub(crate) fn encode_recipient(record: &RecipientRecord) -> Vec<u8> {
    // `preferences` has the opt-outs and the addresses that are gone, as bits.
    let mut bytes = record.preferences.to_le_bytes().to_vec();
    push_text(&mut bytes, Some(&record.name));
    for text in stored_profile::encode(&record.profile) {
        push_text(&mut bytes, text.as_deref());
    }
    bytes
}

pub(crate) fn decode_recipient(id: RecipientId, bytes: &[u8]) -> Option<RecipientRecord> {
    let mut decoder = Decoder(bytes);
    let preferences = decoder.u64()?;
    // A missing name counts as damage, too.
    let name = decoder.text().flatten()?.into();

    let mut texts = stored_profile::Texts::default();
    for text in &mut texts {
        *text = decoder.text()?.map(String::from);
    }

    // Every profile has a zone.
    let [Some(_zone), ..] = &texts else { return None };
    Some(RecipientRecord {
        person: id,
        name,
        profile: stored_profile::decode(texts),
        preferences,
    })
}

fn push_text(bytes: &mut Vec<u8>, text: Option<&str>) {
    let length = text.map_or(NO_TEXT, |text| u32::try_from(text.len()).unwrap_or(NO_TEXT));
    bytes.extend(length.to_le_bytes());
    bytes.extend(text.unwrap_or_default().as_bytes());
}

/// The part of a value that is not read yet.
struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (next, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*next)
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn time(&mut self) -> Option<Time> {
        self.u64().map(Time::from_nanos)
    }

    fn progress(&mut self) -> Option<Progress> {
        let version = self.u32()?;
        let starts_at = self.time()?;
        let expires = self.time()?;

        Some(Progress {
            version,
            starts_at,
            expires,
            deliveries: stored_entry::decode_deliveries(&self.array::<DELIVERIES_LEN>()?)?,
        })
    }

    /// Returns `None` for damaged bytes, and `Some(None)` for a missing text.
    #[expect(clippy::option_option, reason = "damaged, or none")]
    fn text(&mut self) -> Option<Option<&'a str>> {
        let length = self.u32()?;
        if length == NO_TEXT {
            return Some(None);
        }

        let (text, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        str::from_utf8(text).ok().map(Some)
    }
}
