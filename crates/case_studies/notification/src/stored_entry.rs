//! The stored form of the parts of a notification that all backends encode alike.
//!
//! **A delivery** is the state of a notification on one of its three channels. It has 12 bytes: the index of
//! its state, its attempts, its round, a byte of flags, and the time of its next attempt in nanoseconds,
//! little-endian. The *round* counts how often it was sent again from the dead letters.
//!
//! **A plan** says how the due time of a notification is found. It has two texts: one of the following, and
//! the name of a time zone.
//!
//! | text | plan |
//! |---|---|
//! | `2027-03-28T09:00:00` | a local time |
//! | `daily 09:00` | a recurrence |
//! | `digest 3600000000000` | an item of a digest, with its period in nanoseconds |
//!
//! A space before a local time or a recurrence says that its zone stays when the recipient changes theirs.
//! Release 0.1.0 skips that space, so both releases read what the other has written.

use std::{sync::Arc, time::Duration};

use clock::Time;

use crate::{
    delivery_queue::{Delivery, Entry},
    queue::State,
    schedule::{Plan, PlanZone},
    zone::{Zone, parse_local_time},
};

/// The first byte of a stored value: the version of its format.
pub(crate) const VERSION: u8 = 1;

const DELIVERY_LEN: usize = 12;
pub(crate) const DELIVERIES_LEN: usize = 3 * DELIVERY_LEN;

// The flags of a delivery. 0.1.0 reads any of them as `MAY_HAVE_ARRIVED`, which has no effect on a message
// that was sent.
const MAY_HAVE_ARRIVED: u8 = 1;
/// The provider has only recorded the message.
const RECORDED: u8 = 2;
/// The provider has sent the message. With neither of these two flags, that is unknown.
const REALLY_SENT: u8 = 4;

const DIGEST_PREFIX: &str = "digest ";
const FIXED_ZONE_PREFIX: char = ' ';

/// The texts of a stored plan.
#[derive(Debug)]
pub(crate) struct StoredPlan {
    pub(crate) text: String,
    pub(crate) zone: String,
}

pub(crate) fn encode_deliveries(deliveries: &[Delivery; 3]) -> [u8; DELIVERIES_LEN] {
    let mut encoded = [0; DELIVERIES_LEN];
    let (chunks, _) = encoded.as_chunks_mut::<DELIVERY_LEN>();
    for (bytes, delivery) in chunks.iter_mut().zip(deliveries) {
        let mut flags = match delivery.was_recorded {
            Some(true) => RECORDED,
            Some(false) => REALLY_SENT,
            None => 0,
        };
        if delivery.may_have_arrived {
            flags |= MAY_HAVE_ARRIVED;
        }

        bytes[..4].copy_from_slice(&[delivery.state as u8, delivery.attempts, delivery.round, flags]);
        bytes[4..].copy_from_slice(&delivery.retry_at.as_nanos().to_le_bytes());
    }

    encoded
}

/// Returns `None` if the bytes are damaged.
pub(crate) fn decode_deliveries(bytes: &[u8]) -> Option<[Delivery; 3]> {
    let deliveries: Option<Vec<Delivery>> = bytes.chunks(DELIVERY_LEN).map(decode_delivery).collect();
    deliveries?.try_into().ok()
}

fn decode_delivery(bytes: &[u8]) -> Option<Delivery> {
    let (&[state, attempts, round, flags], retry_at) = bytes.split_first_chunk()?;
    let was_recorded = if flags & RECORDED != 0 {
        Some(true)
    } else if flags & REALLY_SENT != 0 {
        Some(false)
    } else {
        None
    };

    Some(Delivery {
        state: *State::ALL.get(usize::from(state))?,
        attempts,
        round,
        may_have_arrived: flags & MAY_HAVE_ARRIVED != 0,
        was_recorded,
        retry_at: Time::from_nanos(u64::from_le_bytes(retry_at.try_into().ok()?)),
    })
}

impl StoredPlan {
    /// Returns `None` if the entry has no plan to store.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let (mut text, zone) = match entry.plan()? {
            Plan::Local(local, zone) => (local.to_string(), zone),
            Plan::Recurring(recurrence, zone) => (recurrence.to_string(), zone),
            Plan::Digest(period) => {
                return Some(Self {
                    text: format!("{DIGEST_PREFIX}{}", period.as_nanos()),
                    zone: Zone::UTC.name().to_owned(),
                });
            }
            // One copy of a recurring notification. The recurrence is stored with the original.
            Plan::Occurrence { .. } => return None,
        };

        if zone.is_fixed {
            text.insert(0, FIXED_ZONE_PREFIX);
        }
        Some(Self {
            text,
            zone: zone.zone.name().to_owned(),
        })
    }

    /// Gives the plan back to an entry that was loaded, unless its delivery has started.
    ///
    /// The due time of a local time is computed again, since the rules of its zone may have changed. If the
    /// zone no longer exists, the due time stays as it was.
    pub(crate) fn restore(&self, entry: &mut Entry) {
        // `Held` is a channel that is not due yet, and `Unasked` one that the notification does not use.
        let has_not_started = |delivery: &Delivery| matches!(delivery.state, State::Held | State::Unasked);
        if !entry.deliveries.iter().all(has_not_started) {
            return;
        }
        let Some(plan) = self.parse() else { return };

        if let Plan::Local(local, zone) = plan
            && let Some(due) = zone.zone.resolve(local)
        {
            entry.reschedule(due);
        }
        entry.plan = Some(Arc::new(plan));
    }

    fn parse(&self) -> Option<Plan> {
        if let Some(nanos) = self.text.strip_prefix(DIGEST_PREFIX) {
            return Some(Plan::Digest(Duration::from_nanos(nanos.parse().ok()?)));
        }

        let zone = PlanZone {
            zone: Zone::named(&self.zone).ok()?,
            is_fixed: self.text.starts_with(FIXED_ZONE_PREFIX),
        };
        // Both parsers skip the leading space of a fixed zone.
        match parse_local_time(&self.text) {
            Ok(local) => Some(Plan::Local(local, zone)),
            Err(_) => Some(Plan::Recurring(self.text.parse().ok()?, zone)),
        }
    }
}
