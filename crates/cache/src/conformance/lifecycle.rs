//! Conformance cases for the store as a whole: closing, unsupported acknowledgements, and a comparison with
//! the reference rule in [`crate::slot`] on random operations.
//!
//! The fixture `f` wraps the store, and `row(value, version)` creates a row. A *lease* is the right to fill
//! a key, and a *floor* is the version that a fill must exceed after an invalidation.

use std::time::Duration;

use super::{Case, Fixture, MINUTE, SECOND, kind_of, no_row, row, token, version};
use crate::{
    Ack, ErrorKind, Floor,
    backend::{Capability, Entry, Fill, LeaseRequest},
    slot::{Content, Slot},
};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        random_operations_match_the_reference_rule,
        a_store_is_healthy_until_it_is_closed,
        a_closed_store_returns_closed,
        closing_twice_is_no_error,
        an_ack_of_replicas_that_cannot_be_given_is_unsupported.needs(lacks_replicas),
        an_ack_of_the_disk_that_cannot_be_given_is_unsupported.needs(lacks_fsync),
    ]
}

fn lacks_replicas(capability: &Capability) -> Result<(), &'static str> {
    if capability.replicas {
        Err("a store that does not support Ack::Replicas")
    } else {
        Ok(())
    }
}

fn lacks_fsync(capability: &Capability) -> Result<(), &'static str> {
    if capability.fsync {
        Err("a store that does not support Ack::Fsync")
    } else {
        Ok(())
    }
}

async fn an_ack_of_replicas_that_cannot_be_given_is_unsupported(f: Fixture) {
    assert_unsupported(f, Ack::Replicas(1)).await;
}

async fn an_ack_of_the_disk_that_cannot_be_given_is_unsupported(f: Fixture) {
    let ack = Ack::Fsync {
        local: true,
        replicas: 0,
    };
    assert_unsupported(f, ack).await;
}

/// An unsupported `Ack` must change nothing.
async fn assert_unsupported(f: Fixture, ack: Ack) {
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

const KEYS: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 1_500;

/// Applies each operation to the store and to a model, and compares their responses. The model has one
/// [`Slot`] for each key, and a clock that starts at zero.
async fn random_operations_match_the_reference_rule(f: Fixture) {
    let mut slots: [Slot<String>; KEYS.len()] = Default::default();
    let mut now_ms = 0;
    let mut rng = Rng { state: 7 };

    for step in 0..STEPS {
        let index = rng.below(KEYS.len() as u64) as usize;
        let key = KEYS[index];
        let slot = &mut slots[index];

        // Small ranges, so that tokens and versions often collide.
        let token_id = 1 + rng.below(3);
        let row_version = rng.below(8);
        let seconds = 10 * (1 + rng.below(4));
        let duration = Duration::from_secs(seconds);
        let duration_ms = seconds * 1_000;
        let fill = random_fill(&mut rng, step, 1 + row_version, duration);

        let store_entry = f.get(key).await;
        let model_entry = slot.get(now_ms);
        assert_eq!(
            store_entry.as_ref().map(store_fields),
            model_entry.map(|content| model_fields(content, now_ms))
        );

        // Leases and fills are the most frequent operations.
        match rng.below(12) {
            0..=3 => {
                // Two of three requests are refreshes, which name the current entry by its `fresh_until`.
                // That time differs between the store and the model, because their clocks start differently.
                let mut seen_in_store = None;
                let mut seen_in_model = None;
                if !rng.one_in(3) {
                    seen_in_store = store_entry.map(|entry| entry.fresh_until);
                    seen_in_model = model_entry.map(|content| content.fresh_until);
                }

                let actual = f.request_lease(key, token_id, duration, seen_in_store).await;
                let expected = slot.lease(now_ms, token(token_id), duration_ms, seen_in_model);
                assert_eq!(
                    actual.map_filled(|entry| store_fields(&entry)),
                    expected.map_filled(|content| model_fields(content, now_ms)),
                    "step {step}"
                );
            }
            4..=7 => {
                let expected = slot.fill(now_ms, token(token_id), content(&fill, now_ms));
                assert_eq!(f.fill(key, token_id, fill).await, expected, "step {step}");
            }
            8 => {
                slot.release(token(token_id));
                f.release(key, token_id).await;
            }
            9 => {
                let floor = if rng.one_in(3) {
                    Floor::UNKNOWN
                } else {
                    Floor::at(version(row_version))
                };

                slot.invalidate(now_ms, floor, duration_ms);
                f.invalidate(key, floor, duration).await;
            }
            10 if rng.one_in(2) => {
                slot.put(content(&fill, now_ms));
                f.put(key, fill).await;
            }
            // Time passes, so that leases, floors and entries expire.
            _ => {
                now_ms += 5_000;
                f.advance(5 * SECOND).await;
            }
        }
    }
}

/// Returns a row whose value is the number of the step, or sometimes an absent row.
fn random_fill(rng: &mut Rng, step: usize, row_version: u64, fresh: Duration) -> Fill<String> {
    let fill = if rng.one_in(5) {
        no_row()
    } else {
        row(&step.to_string(), row_version)
    };
    let stale_for = Duration::from_secs(10 * rng.below(3));

    Fill {
        fresh,
        keep: fresh + stale_for,
        ..fill
    }
}

/// A linear congruential generator.
struct Rng {
    state: u64,
}

impl Rng {
    const MULTIPLIER: u64 = 6_364_136_223_846_793_005;
    const INCREMENT: u64 = 1_442_695_040_888_963_407;

    fn below(&mut self, bound: u64) -> u64 {
        self.state = self
            .state
            .wrapping_mul(Self::MULTIPLIER)
            .wrapping_add(Self::INCREMENT);
        // The low bits have short periods.
        (self.state >> 33) % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// The fields of an entry that do not depend on the start of the store's clock.
#[derive(Debug, PartialEq)]
struct EntryFields {
    value: Option<String>,
    version: u64,
    fresh_ms: i64,
    expires_ms: u64,
}

fn store_fields(entry: &Entry<String>) -> EntryFields {
    EntryFields {
        value: entry.value.clone(),
        version: entry.version.get(),
        fresh_ms: entry.fresh_ms,
        expires_ms: entry.expires_ms,
    }
}

fn model_fields(content: &Content<String>, now_ms: u64) -> EntryFields {
    EntryFields {
        value: content.value.clone(),
        version: content.version.get(),
        fresh_ms: content.fresh_until.cast_signed() - now_ms.cast_signed(),
        expires_ms: content.expires_at - now_ms,
    }
}

/// Returns what the model stores for `fill` at the time `now`, in milliseconds.
fn content(fill: &Fill<String>, now: u64) -> Content<String> {
    Content {
        value: fill.value.clone(),
        version: fill.version,
        fresh_until: now + fill.fresh.as_secs() * 1_000,
        expires_at: now + fill.keep.as_secs() * 1_000,
        load_ms: 0,
    }
}
