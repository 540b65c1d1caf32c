//! The stored form of parts of notices, which all backends share.

use std::sync::Arc;

use clock::Time;

use super::{
    delivery_queue::{Delivery, Entry},
    moment::{Moment, Plan},
    queue::State,
    zone::Zone,
};

/// The bytes of a delivery: its state by index, its attempts, its round, its doubt, and when it is due.
const DELIVERY: usize = 12;
pub(super) const DELIVERIES: usize = 3 * DELIVERY;

pub(super) fn deliveries_to(deliveries: &[Delivery; 3]) -> [u8; DELIVERIES] {
    let mut bytes = [0; DELIVERIES];
    for (bytes, delivery) in bytes.chunks_exact_mut(DELIVERY).zip(deliveries) {
        bytes[..4].copy_from_slice(&[
            delivery.state as u8,
            delivery.attempts,
            delivery.round,
            delivery.doubt.into(),
        ]);

        bytes[4..].copy_from_slice(&delivery.due.as_nanos().to_le_bytes());
    }

    bytes
}

pub(super) fn deliveries_from(bytes: &[u8]) -> Option<[Delivery; 3]> {
    let delivery = |bytes: &[u8]| {
        let (&[state, attempts, round, doubt], due) = bytes.split_first_chunk()?;
        let due = Time::from_nanos(u64::from_le_bytes(due.try_into().ok()?));

        Some(Delivery {
            state: *State::ALL.get(usize::from(state))?,
            attempts,
            round,
            doubt: doubt != 0,
            due,
        })
    };

    let deliveries: Option<Vec<Delivery>> = bytes.chunks(DELIVERY).map(delivery).collect();
    deliveries?.try_into().ok()
}

/// The first byte of a stored value: the version of its format.
pub(super) const VERSION: u8 = 1;

/// Reads the local time of a notice that has not started. Its due time is computed again, since the rules of
/// the time zone may have changed. If the zone no longer exists, the due time stays as it was. Notices that
/// recur, and those of a digest, have a plan there instead.
pub(super) fn find_again(entry: &mut Entry, wall: &str, zone: &str) {
    if !entry
        .deliveries
        .iter()
        .all(|delivery| matches!(delivery.state, State::Held | State::Unasked))
    {
        return;
    }

    if let Some(plan) = Plan::from_wall(wall, zone) {
        entry.plan = Some(Arc::new(plan));
    } else if let Ok(moment) = Zone::named(zone).and_then(|zone| Moment::on_the_wall(wall, zone)) {
        entry.expires = moment.at + entry.expires.since(entry.at);
        entry.at = moment.at;
    }
}
