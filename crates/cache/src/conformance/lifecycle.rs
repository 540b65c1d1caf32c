//! Conformance cases for the store as a whole: closing, unsupported acknowledgements, and a comparison with
//! the reference rule in [`crate::slot`] on random operations.
//!
//! The fixture `f` wraps the store, and `row(value, version)` creates a row.

use std::time::Duration;

use super::{Case, Fixture, MINUTE, SECOND, kind_of, no_row, row, token, version};
use crate::{
    Ack, Entry, ErrorKind, Fill, Floor, LeaseRequest, LeaseResponse,
    slot::{Content, Slot},
};

pub(super) fn cases() -> Vec<Case> {
    let mut cases = backends::cases![
        random_operations_match_the_reference_rule,
        a_store_is_healthy_until_it_is_closed,
        a_closed_store_returns_closed,
        closing_twice_is_no_error,
    ];

    cases.push(
        Case::new("an_ack_of_replicas_that_cannot_be_given_is_unsupported", |f| {
            Box::pin(unsupported(f, Ack::Replicas(1)))
        })
        .needs(|capability| {
            if capability.replicas {
                Err("no acks of replicas")
            } else {
                Ok(())
            }
        }),
    );

    cases.push(
        Case::new("an_ack_of_the_disk_that_cannot_be_given_is_unsupported", |f| {
            Box::pin(unsupported(
                f,
                Ack::Fsync {
                    local: true,
                    replicas: 0,
                },
            ))
        })
        .needs(|capability| {
            if capability.fsync {
                Err("no acks of the disk")
            } else {
                Ok(())
            }
        }),
    );

    cases
}

/// An unsupported `Ack` must change nothing.
async fn unsupported(f: Fixture, ack: Ack) {
    assert!(!f.store.capability().supports(ack));
    f.put("k", row("v", 1)).await;
    let acks = f.store.invalidate(&f.key("k"), Floor::UNKNOWN, MINUTE, ack).await;
    assert_eq!(kind_of(acks), ErrorKind::Unsupported);
    assert_eq!(f.value("k").await.as_deref(), Some("v"));
}

async fn a_store_is_healthy_until_it_is_closed(f: Fixture) {
    f.store.health().await.unwrap_or_else(|error| panic!("{error}"));
    f.store.close().await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(kind_of(f.store.health().await), ErrorKind::Closed);
}

async fn a_closed_store_returns_closed(f: Fixture) {
    f.put("k", row("v", 1)).await;
    f.store.close().await.unwrap_or_else(|error| panic!("{error}"));
    let store = &f.store;
    let key = f.key("k");

    let request = LeaseRequest {
        token: token(1),
        ttl: MINUTE,
        seen: None,
    };

    let kinds = [
        kind_of(store.get(&key).await),
        kind_of(store.lease(&key, request).await),
        kind_of(store.fill(&key, token(1), row("v", 1)).await),
        kind_of(store.release(&key, token(1)).await),
        kind_of(store.invalidate(&key, Floor::UNKNOWN, MINUTE, Ack::None).await),
        kind_of(store.put(&key, row("v", 1)).await),
        kind_of(store.remove(&key).await),
    ];

    assert_eq!(kinds, [ErrorKind::Closed; 7]);
    let results = store.get_many(&[key.clone(), key]).await;
    assert_eq!(
        results.into_iter().map(kind_of).collect::<Vec<_>>(),
        [ErrorKind::Closed; 2]
    );
}

async fn closing_twice_is_no_error(f: Fixture) {
    for _ in 0..2 {
        f.store.close().await.unwrap_or_else(|error| panic!("{error}"));
    }
}

/// The rule that the store is compared with: one slot for each key, on a clock that starts at zero.
struct Model {
    now: u64,
    slots: [Slot<String>; KEYS],
}

const KEYS: usize = 3;
const STEPS: usize = 1_500;

async fn random_operations_match_the_reference_rule(f: Fixture) {
    let mut model = Model {
        now: 0,
        slots: Default::default(),
    };

    // A linear congruential generator. `draw(n)` returns a number below `n`.
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };

    for step in 0..STEPS {
        let index = draw(KEYS as u64) as usize;
        let key = ["a", "b", "c"][index];
        let token_id = 1 + draw(3);
        let row_version = draw(8);
        let seconds = 10 * (1 + draw(4));

        let fill = if draw(5) == 0 {
            no_row()
        } else {
            row(&format!("{step}"), 1 + row_version)
        };

        let keep = Duration::from_secs(seconds + 10 * draw(3));
        let fill = Fill {
            fresh: Duration::from_secs(seconds),
            keep,
            ..fill
        };

        let before = f.get(key).await;
        let slot = &mut model.slots[index];
        assert_eq!(
            before.as_ref().map(store_fields),
            slot.get(model.now)
                .map(|content| model_fields(content, model.now))
        );

        // Apply one operation to both. Leases and fills are the most frequent ones.
        match draw(12) {
            0..=3 => {
                // Either both have seen the current entry, or neither has.
                let has_seen = draw(3) > 0;
                let seen_in_store = before.filter(|_| has_seen).map(|entry| entry.fresh_until);
                let seen_in_model = slot
                    .get(model.now)
                    .filter(|_| has_seen)
                    .map(|content| content.fresh_until);

                let leased = f
                    .request_lease(key, token_id, Duration::from_secs(seconds), seen_in_store)
                    .await;
                let leased = match &leased {
                    LeaseResponse::Granted => LeaseResponse::Granted,
                    LeaseResponse::Held { for_ms } => LeaseResponse::Held { for_ms: *for_ms },
                    LeaseResponse::Filled(entry) => LeaseResponse::Filled(store_fields(entry)),
                };

                let expected = match slot.lease(model.now, token(token_id), seconds * 1_000, seen_in_model) {
                    LeaseResponse::Granted => LeaseResponse::Granted,
                    LeaseResponse::Held { for_ms } => LeaseResponse::Held { for_ms },
                    LeaseResponse::Filled(content) => LeaseResponse::Filled(model_fields(content, model.now)),
                };

                assert_eq!(leased, expected, "step {step}");
            }
            4..=7 => {
                let expected = slot.fill(model.now, token(token_id), content(&fill, model.now));
                assert_eq!(f.fill(key, token_id, fill).await, expected, "step {step}");
            }
            8 => {
                slot.release(token(token_id));
                f.release(key, token_id).await;
            }
            9 => {
                let floor = if draw(3) == 0 {
                    Floor::UNKNOWN
                } else {
                    Floor::at(version(row_version))
                };

                slot.invalidate(model.now, floor, seconds * 1_000);
                f.invalidate(key, floor, Duration::from_secs(seconds)).await;
            }
            10 if draw(2) == 0 => {
                slot.put(content(&fill, model.now));
                f.put(key, fill).await;
            }
            _ => {
                model.now += 5_000;
                f.advance(5 * SECOND).await;
            }
        }
    }
}

/// The fields of an entry that do not depend on the start of the store's clock: value, version, `fresh_ms`
/// and `expires_ms`.
type EntryFields = (Option<String>, u64, i64, u64);

fn store_fields(entry: &Entry<String>) -> EntryFields {
    (
        entry.value.clone(),
        entry.version.get(),
        entry.fresh_ms,
        entry.expires_ms,
    )
}

fn model_fields(content: &Content<String>, now: u64) -> EntryFields {
    let fresh_ms = content.fresh_until.cast_signed() - now.cast_signed();
    (
        content.value.clone(),
        content.version.get(),
        fresh_ms,
        content.expires_at - now,
    )
}

fn content(fill: &Fill<String>, now: u64) -> Content<String> {
    Content {
        value: fill.value.clone(),
        version: fill.version,
        fresh_until: now + fill.fresh.as_secs() * 1_000,
        expires_at: now + fill.keep.as_secs() * 1_000,
        load_ms: 0,
    }
}
