//! What a queue in memory has instead of a journal: the idempotency keys and the named values.

use backends::Result;
use clock::Time;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::{Receipt, Settings, Throttle};
use crate::{
    idempotency::{Claim, IdempotencyKeys},
    notification::{Channel, Notification},
    provider::{MAX_WORKER_WAIT, OutgoingMessage},
    shared_queue::SharedQueue,
};

pub(super) const BACKEND: &str = "memory";

#[derive(Default)]
pub(super) struct Memory {
    keys: Mutex<IdempotencyKeys>,
    values: Mutex<HashMap<Box<str>, Box<[u8]>>>,
}

impl Memory {
    /// Queues the notifications, and returns a receipt for each. One whose idempotency key is known is not
    /// queued again, and gets the id of the earlier one.
    pub(super) fn accept(
        &self,
        shared: &SharedQueue,
        notifications: &[Notification],
        fingerprints: &[u64],
    ) -> Result<Vec<Receipt>> {
        shared.check_open("put")?;

        // Held until the notifications are in the queue, so that two callers with one key get the same id.
        let has_keys = notifications
            .iter()
            .any(|notification| notification.key.is_some());
        let mut keys = has_keys.then(|| self.keys.lock());

        shared.with(|queue, now| {
            queue.check_capacity(BACKEND, notifications)?;

            // Each notification gets an id here. That of a repetition stays unused.
            let first_id = queue.reserve_ids(notifications.len());
            let mut receipts = Vec::with_capacity(notifications.len());

            for (index, notification) in notifications.iter().enumerate() {
                let id = first_id + index as u64;
                let claim = Claim {
                    id,
                    at: now,
                    fingerprint: fingerprints.get(index).copied(),
                };

                // `claim` also reports the keys that have expired, which only a durable queue has to delete.
                if let (Some(keys), Some(key)) = (&mut keys, &notification.key)
                    && let Some(earlier_id) = keys.claim(key, claim, &queue.settings, |_expired| {})
                {
                    receipts.push(Receipt {
                        id: earlier_id,
                        known: true,
                    });
                    continue;
                }

                let entry = queue.prepare(now, id, notification);
                queue.admit(now, entry);
                receipts.push(Receipt { id, known: false });
            }

            Ok(receipts)
        })
    }

    pub(super) fn fingerprints(&self, keys: &[Box<str>], now: Time, settings: &Settings) -> Vec<Option<u64>> {
        self.keys.lock().fingerprints(keys, now, settings)
    }

    pub(super) fn get_or_insert(&self, name: &str, new: &[u8]) -> Box<[u8]> {
        let mut values = self.values.lock();
        values.entry(name.into()).or_insert_with(|| new.into()).clone()
    }

    pub(super) fn set(&self, name: &str, value: &[u8]) {
        self.values.lock().insert(name.into(), value.into());
    }
}

/// Waits for messages, and takes them. A `reserved` worker takes only critical ones.
pub(super) async fn take(
    shared: &SharedQueue,
    channel: Channel,
    reserved: bool,
    max: usize,
    throttle: Option<&dyn Throttle>,
) -> Result<Vec<OutgoingMessage>> {
    shared.check_open("take")?;
    // Nothing is stored, so the changes are dropped.
    let error = match shared.take(channel, reserved, max, throttle, drop).await {
        Ok((batch, ())) => return Ok(batch),
        Err(error) => error,
    };

    // What is left after `close` is lost, so a worker that has only waited for a permit sends one more batch.
    let mut batch = Vec::new();
    shared.with(|queue, now| {
        if throttle.is_some_and(|throttle| throttle.delay(1) <= MAX_WORKER_WAIT) {
            queue.take(now, channel, reserved, max, &mut batch);
        }
    });
    if batch.is_empty() { Err(error) } else { Ok(batch) }
}
