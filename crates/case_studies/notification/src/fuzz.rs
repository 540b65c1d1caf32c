//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use crate::{
    content::Content, delivery_queue::Entry, notification::RecipientId, quiet::Quiet, server::record,
    stored_entry,
};

/// A stored notification is refused, or is stored again without a change, with its plan and its content.
pub fn notification(bytes: &[u8]) {
    let Some(entry) = load(bytes) else { return };
    let again = load(&record::encode_notification(&entry)).expect("an encoded notification is valid");
    assert_eq!(format!("{again:?}"), format!("{entry:?}"));
}

/// The stored progress of a notification is refused, or is stored again without a change.
pub fn progress(bytes: &[u8]) {
    let Some(progress) = record::decode_progress(bytes) else {
        return;
    };

    let again = record::decode_progress(&record::encode_progress(&progress));
    assert_eq!(format!("{again:?}"), format!("{:?}", Some(progress)));
}

/// Stored deliveries are refused, or are stored again without a change.
pub fn deliveries(bytes: &[u8]) {
    let Some(deliveries) = stored_entry::decode_deliveries(bytes) else {
        return;
    };

    let encoded = stored_entry::encode_deliveries(&deliveries);
    assert_eq!(encoded.len(), bytes.len());
    assert_eq!(stored_entry::decode_deliveries(&encoded), Some(deliveries));
}

/// A stored content is refused, or is encoded to the same bytes.
pub fn content(bytes: &[u8]) {
    if let Some(content) = Content::from_bytes(bytes) {
        assert_eq!(content.to_bytes(), bytes);
    }
}

/// A stored dead letter is refused, or is encoded to the same bytes, but for the end of a long reason.
pub fn dead_letter(bytes: &[u8]) {
    let Some((at, reason)) = record::decode_dead_letter(bytes) else {
        return;
    };

    let encoded = record::encode_dead_letter(at, &reason);
    assert!(bytes.starts_with(&encoded));
    assert!(encoded.len() == bytes.len() || reason.len() > 2_000);
    assert!(record::decode_dead_letter(&encoded).is_some());
}

/// The stored claim of an idempotency key is refused, or is encoded to the bytes with which it begins.
pub fn key_claim(bytes: &[u8]) {
    if let Some(claim) = record::decode_key_claim(bytes) {
        assert!(bytes.starts_with(&record::encode_key_claim(claim)));
    }
}

/// A stored recipient is refused, or is stored again without a change.
pub fn recipient(bytes: &[u8]) {
    let Some(mut recipient) = record::decode_recipient(RecipientId(1), bytes) else {
        return;
    };
    let encoded = record::encode_recipient(&recipient);

    // Quiet hours of no length are not stored, and neither is their zone.
    if recipient.profile.quiet.hours().is_none() {
        recipient.profile.quiet = Quiet::default();
    }
    assert_eq!(
        record::decode_recipient(RecipientId(1), &encoded),
        Some(recipient)
    );
}

/// Decodes a notification, and gives it its plan.
fn load(bytes: &[u8]) -> Option<Entry> {
    let mut stored = record::decode_notification(1, bytes)?;
    if let Some(plan) = stored.plan {
        plan.restore(&mut stored.entry);
    }
    Some(stored.entry)
}

#[cfg(test)]
mod tests {
    use clock::Time;
    use testkit::check_mutations;

    use super::*;
    use crate::queue::State;

    const NO_TEXT: [u8; 4] = [0xff; 4];

    fn texts(texts: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for text in texts {
            bytes.extend((text.len() as u32).to_le_bytes());
            bytes.extend(text.as_bytes());
        }
        bytes
    }

    /// Three deliveries that have not started, with different flags.
    fn stored_deliveries() -> Vec<u8> {
        let delivery = |flags| [State::Held as u8, 2, 1, flags, 9, 0, 0, 0, 0, 0, 0, 0];
        [0, 3, 4].map(delivery).concat()
    }

    fn stored_progress() -> Vec<u8> {
        let times = [1_u64 << 60, 1 << 61].map(u64::to_le_bytes).concat();
        [vec![5, 0, 0, 0], times, stored_deliveries()].concat()
    }

    fn stored_content() -> Vec<u8> {
        Content::message("Grüße", "a\r\nb").to_bytes()
    }

    fn stored_notification(plan: Vec<u8>, content: Vec<u8>) -> Vec<u8> {
        // The tenant, the recipient, the category, the priority and the route.
        let fields = b"\x01\0\0\0\x02\0\0\0\x03\x01\x39\xf4\x01\0\0\0\0\0".to_vec();
        [stored_progress(), fields, plan, content].concat()
    }

    #[test]
    fn any_notification_is_refused_or_stored_again_without_a_change() {
        let plans = [
            ["2027-03-28T02:30:00", "Europe/Berlin"],
            [" daily 09:00", "Asia/Tokyo"],
            ["weekly mon,thu 09:00", "UTC"],
            ["monthly 1 09:00", "UTC"],
            ["every 6h until 2027-06-01T00:00:00Z", "UTC"],
            ["every 1d until 2927-06-01T00:00:00Z", "UTC"],
            ["digest 3600000000000", "UTC"],
        ];

        let mut samples = plans
            .map(|plan| stored_notification(texts(&plan), Vec::new()))
            .to_vec();
        assert!(samples.iter().all(|sample| load(sample).unwrap().plan.is_some()));

        let with_content = stored_notification(NO_TEXT.repeat(2), stored_content());
        assert!(load(&with_content).unwrap().content.is_some());
        samples.push(with_content);

        check_mutations(&samples, notification);
    }

    #[test]
    fn any_part_of_a_notification_is_refused_or_stored_again_without_a_change() {
        assert!(record::decode_progress(&stored_progress()).is_some());
        check_mutations(&[stored_progress()], progress);
        check_mutations(&[stored_deliveries()], deliveries);
        check_mutations(&[stored_content()], content);
    }

    #[test]
    fn any_dead_letter_or_key_claim_is_refused_or_encoded_to_its_bytes() {
        let at = Time::from_nanos(1 << 60);
        let letters =
            ["550 no such user", &"ü".repeat(1_000)].map(|reason| record::encode_dead_letter(at, reason));

        check_mutations(&letters, dead_letter);
        let claim = crate::idempotency::Claim {
            id: 7,
            at,
            fingerprint: Some(9),
        };
        check_mutations(&[record::encode_key_claim(claim)], key_claim);
    }

    #[test]
    fn any_recipient_is_refused_or_stored_again_without_a_change() {
        let preferences = 5_u64.to_le_bytes().to_vec();
        let profile = [
            "Europe/Berlin",
            "22:00 07:30 Asia/Tokyo",
            "ada@example.org",
            "+15550100",
            "https://push.example/1",
            "key",
            "secret",
        ];

        let samples = [
            [preferences.clone(), texts(&["ada"]), texts(&profile)].concat(),
            [preferences, texts(&["bob", "UTC"]), NO_TEXT.repeat(6)].concat(),
        ];
        for sample in &samples {
            let decoded = record::decode_recipient(RecipientId(1), sample).unwrap();
            assert_eq!(record::encode_recipient(&decoded), *sample);
        }

        check_mutations(&samples, recipient);
    }
}
