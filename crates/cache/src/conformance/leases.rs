//! Conformance cases for leases. A lease is the exclusive right to fill a key, for a limited time.
//!
//! The fixture `f` wraps the store. `f.lease(key, token)` requests a lease of a minute. `f.request_lease`
//! also takes the duration, and `seen`: the `fresh_until` that identifies an entry which the caller wants to
//! refresh. `f.load` takes a lease and fills the entry. `row(value, version)` is fresh for 30 seconds and
//! expires after 60.

use super::{Case, Fixture, MINUTE, SECOND, row, token};
use crate::{
    Floor,
    backend::{FillResponse, LeaseResponse, Refusal},
};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_miss_grants_a_lease,
        a_second_request_returns_the_remaining_lease_time,
        a_lease_is_granted_once_even_to_its_holder,
        a_key_with_only_a_lease_is_a_miss,
        a_lease_that_ran_out_is_granted_to_the_next,
        leases_of_different_keys_are_independent,
        a_read_after_the_fill_returns_the_entry,
        a_read_without_a_seen_version_returns_a_stale_entry,
        a_reader_that_has_seen_a_stale_entry_may_replace_it,
        a_reader_that_has_seen_a_fresh_entry_may_replace_it,
        a_request_returns_an_entry_newer_than_the_one_seen,
        an_expired_entry_does_not_prevent_a_lease,
        an_entry_is_served_while_it_is_being_replaced,
        a_refresh_is_granted_to_one_at_a_time,
        of_64_requests_at_once_one_is_granted,
        a_renewed_lease_holds_for_longer,
        a_renewed_lease_never_ends_sooner,
        a_lease_that_was_revoked_or_ran_out_is_not_renewed,
        an_invalidation_defeats_a_load_that_keeps_renewing,
        a_renewal_revives_no_lease_that_has_ended,
        a_lease_passes_on_once_its_renewals_stop,
        the_current_lease_is_known_until_it_is_revoked,
        a_released_lease_is_granted_to_the_next,
        releasing_with_another_token_changes_nothing,
        releasing_what_is_not_held_is_no_error,
        releasing_a_refresh_keeps_the_entry,
        releasing_after_the_fill_keeps_the_entry,
    ]
}

async fn a_renewed_lease_holds_for_longer(f: Fixture) {
    f.request_lease("k", 1, 20 * SECOND, None).await;
    f.advance(15 * SECOND).await;
    assert!(f.renew("k", 1, 20 * SECOND).await);
    f.advance(15 * SECOND).await;
    assert_eq!(f.lease("k", 2).await, LeaseResponse::Held { for_ms: 5_000 });
    assert_eq!(f.fill("k", 1, row("v", 1)).await, FillResponse::Stored);
    // The lease of a refresh can be renewed too, even beyond the expiry of its entry.
    f.load("stale", row("v", 1)).await;

    let seen = f.entry("stale").await.fresh_until;
    f.request_lease("stale", 1, 20 * SECOND, Some(seen)).await;
    assert!(f.renew("stale", 1, 2 * MINUTE).await);
    f.advance(MINUTE).await;

    assert_eq!(
        f.lease("stale", 2).await,
        LeaseResponse::Held { for_ms: 60_000 },
        "a renewed lease must outlive the entry"
    );
}

async fn a_renewed_lease_never_ends_sooner(f: Fixture) {
    f.lease("k", 1).await;
    assert!(f.renew("k", 1, SECOND).await);
    assert_eq!(f.lease("k", 2).await, LeaseResponse::Held { for_ms: 60_000 });
}

async fn a_lease_that_was_revoked_or_ran_out_is_not_renewed(f: Fixture) {
    // No lease has been granted yet.
    assert!(!f.renew("k", 1, MINUTE).await);
    f.lease("k", 1).await;
    assert!(
        !f.renew("k", 2, MINUTE).await,
        "a lease must not be renewed with another caller's token"
    );
    // An invalidation revokes the lease.
    f.invalidate("k", Floor::UNKNOWN, SECOND).await;
    assert!(!f.renew("k", 1, MINUTE).await);
    assert_eq!(
        f.fill("k", 1, row("old", 1)).await,
        FillResponse::Refused(Refusal::Revoked)
    );
    // This lease runs out before its renewal.
    f.request_lease("late", 1, 20 * SECOND, None).await;
    f.advance(20 * SECOND).await;
    assert!(!f.renew("late", 1, MINUTE).await);
    assert_eq!(f.lease("late", 2).await, LeaseResponse::Granted);
}

/// Takes the lease 1 for 20 seconds, and keeps it for two minutes by renewing it.
async fn hold_by_renewals(f: &Fixture, key: &str) {
    f.request_lease(key, 1, 20 * SECOND, None).await;
    for _ in 0..12 {
        f.advance(10 * SECOND).await;
        assert!(f.renew(key, 1, 20 * SECOND).await);
        assert_eq!(f.lease(key, 2).await, LeaseResponse::Held { for_ms: 20_000 });
    }
}

async fn an_invalidation_defeats_a_load_that_keeps_renewing(f: Fixture) {
    hold_by_renewals(&f, "k").await;
    f.invalidate("k", Floor::UNKNOWN, SECOND).await;

    // The old load neither gets its lease back, nor extends that of the next one.
    assert!(!f.renew("k", 1, MINUTE).await);
    assert_eq!(
        f.request_lease("k", 2, 20 * SECOND, None).await,
        LeaseResponse::Granted
    );
    assert!(!f.renew("k", 1, MINUTE).await);
    assert_eq!(f.lease("k", 3).await, LeaseResponse::Held { for_ms: 20_000 });

    assert_eq!(
        f.fill("k", 1, row("old", 1)).await,
        FillResponse::Refused(Refusal::Revoked)
    );
    assert_eq!(f.fill("k", 2, row("new", 2)).await, FillResponse::Stored);
}

/// Renewals are sent in the background, so one can arrive after any of these.
async fn a_renewal_revives_no_lease_that_has_ended(f: Fixture) {
    let keys = ["filled", "released", "replaced", "evicted"];
    for key in keys {
        f.lease(key, 1).await;
    }

    f.fill("filled", 1, row("v", 1)).await;
    f.release("released", 1).await;
    f.put("replaced", row("v", 1)).await;
    f.remove("evicted").await;

    for key in keys {
        assert!(!f.renew(key, 1, MINUTE).await, "{key}");
        let filled = f.fill(key, 1, row("late", 2)).await;
        assert_eq!(filled, FillResponse::Refused(Refusal::Revoked), "{key}");
    }
}

async fn a_lease_passes_on_once_its_renewals_stop(f: Fixture) {
    hold_by_renewals(&f, "k").await;
    f.advance(20 * SECOND).await;

    assert_eq!(f.lease("k", 2).await, LeaseResponse::Granted);
    assert!(!f.renew("k", 1, MINUTE).await);
    assert_eq!(f.fill("k", 2, row("v", 1)).await, FillResponse::Stored);
}

async fn the_current_lease_is_known_until_it_is_revoked(f: Fixture) {
    assert_eq!(f.current_lease("k").await, None);

    f.lease("k", 1).await;
    f.lease("k", 2).await;
    assert_eq!(f.current_lease("k").await, Some(token(1)));

    f.invalidate("k", Floor::UNKNOWN, SECOND).await;
    assert_eq!(f.current_lease("k").await, None);
}

async fn a_miss_grants_a_lease(f: Fixture) {
    assert_eq!(f.lease("k", 1).await, LeaseResponse::Granted);
}

async fn a_second_request_returns_the_remaining_lease_time(f: Fixture) {
    assert_eq!(
        f.request_lease("k", 1, 20 * SECOND, None).await,
        LeaseResponse::Granted
    );
    assert_eq!(f.lease("k", 2).await, LeaseResponse::Held { for_ms: 20_000 });
    f.advance(7 * SECOND).await;
    assert_eq!(f.lease("k", 3).await, LeaseResponse::Held { for_ms: 13_000 });
}

/// A caller that missed the response cannot get the lease by repeating its request.
async fn a_lease_is_granted_once_even_to_its_holder(f: Fixture) {
    assert_eq!(f.lease("k", 1).await, LeaseResponse::Granted);
    assert_eq!(f.lease("k", 1).await, LeaseResponse::Held { for_ms: 60_000 });
    assert_eq!(f.fill("k", 1, row("v", 1)).await, FillResponse::Stored);
}

async fn a_key_with_only_a_lease_is_a_miss(f: Fixture) {
    f.lease("k", 1).await;
    assert_eq!(f.get("k").await, None);
}

async fn a_lease_that_ran_out_is_granted_to_the_next(f: Fixture) {
    assert_eq!(
        f.request_lease("k", 1, 20 * SECOND, None).await,
        LeaseResponse::Granted
    );
    f.advance(20 * SECOND).await;
    assert_eq!(f.lease("k", 2).await, LeaseResponse::Granted);
    assert_eq!(f.fill("k", 2, row("v", 1)).await, FillResponse::Stored);
}

async fn leases_of_different_keys_are_independent(f: Fixture) {
    assert_eq!(f.lease("a", 1).await, LeaseResponse::Granted);
    assert_eq!(f.lease("b", 1).await, LeaseResponse::Granted);
    assert_eq!(f.fill("a", 1, row("a", 1)).await, FillResponse::Stored);
    assert_eq!(f.fill("b", 1, row("b", 1)).await, FillResponse::Stored);
}

async fn a_read_after_the_fill_returns_the_entry(f: Fixture) {
    f.lease("k", 1).await;
    f.fill("k", 1, row("v", 1)).await;
    assert_eq!(f.lease("k", 2).await, LeaseResponse::Filled(f.entry("k").await));
}

async fn a_read_without_a_seen_version_returns_a_stale_entry(f: Fixture) {
    f.load("k", row("v", 1)).await;
    f.advance(40 * SECOND).await;
    assert_eq!(f.lease("k", 1).await, LeaseResponse::Filled(f.entry("k").await));
}

async fn a_reader_that_has_seen_a_stale_entry_may_replace_it(f: Fixture) {
    f.load("k", row("old", 1)).await;
    f.advance(40 * SECOND).await;
    let seen = f.entry("k").await.fresh_until;
    assert_eq!(
        f.request_lease("k", 1, MINUTE, Some(seen)).await,
        LeaseResponse::Granted
    );
    assert_eq!(f.fill("k", 1, row("new", 2)).await, FillResponse::Stored);
    assert_eq!(f.value("k").await.as_deref(), Some("new"));
}

async fn a_reader_that_has_seen_a_fresh_entry_may_replace_it(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let seen = f.entry("k").await.fresh_until;
    assert_eq!(
        f.request_lease("k", 1, MINUTE, Some(seen)).await,
        LeaseResponse::Granted
    );
    assert_eq!(f.fill("k", 1, row("new", 2)).await, FillResponse::Stored);
    assert_eq!(f.value("k").await.as_deref(), Some("new"));
}

async fn a_request_returns_an_entry_newer_than_the_one_seen(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let seen = f.entry("k").await.fresh_until;
    // Time passes, so that the new entry gets another `fresh_until`.
    f.advance(SECOND).await;
    f.load("k", row("new", 2)).await;
    assert_eq!(
        f.request_lease("k", 1, MINUTE, Some(seen)).await,
        LeaseResponse::Filled(f.entry("k").await)
    );
}

async fn an_expired_entry_does_not_prevent_a_lease(f: Fixture) {
    f.load("k", row("v", 1)).await;
    let seen = f.entry("k").await.fresh_until;
    f.advance(MINUTE).await;
    assert_eq!(f.lease("k", 1).await, LeaseResponse::Granted);
    // The same holds for a request that names an entry as `seen`.
    f.load("other", row("v", 1)).await;
    f.advance(MINUTE).await;
    assert_eq!(
        f.request_lease("other", 1, MINUTE, Some(seen)).await,
        LeaseResponse::Granted
    );
}

async fn an_entry_is_served_while_it_is_being_replaced(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let entry = f.entry("k").await;
    f.request_lease("k", 1, MINUTE, Some(entry.fresh_until)).await;
    assert_eq!(f.entry("k").await, entry);

    assert_eq!(
        f.lease("k", 2).await,
        LeaseResponse::Filled(entry),
        "a caller that has not seen the entry must receive it"
    );
}

async fn a_refresh_is_granted_to_one_at_a_time(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let seen = Some(f.entry("k").await.fresh_until);
    assert_eq!(
        f.request_lease("k", 1, 20 * SECOND, seen).await,
        LeaseResponse::Granted
    );
    assert_eq!(
        f.request_lease("k", 2, 20 * SECOND, seen).await,
        LeaseResponse::Held { for_ms: 20_000 }
    );
    f.advance(20 * SECOND).await;
    assert_eq!(
        f.request_lease("k", 2, 20 * SECOND, seen).await,
        LeaseResponse::Granted
    );
}

async fn of_64_requests_at_once_one_is_granted(f: Fixture) {
    for round in 0..5 {
        let requests = (1..=64).map(|number| {
            let f = f.clone();
            tokio::spawn(async move { f.lease(&format!("k{round}"), number).await })
        });

        let mut granted = 0;
        // `collect` spawns all requests before the first is awaited.
        for request in requests.collect::<Vec<_>>() {
            match request.await {
                Ok(LeaseResponse::Granted) => granted += 1,
                Ok(LeaseResponse::Held { for_ms: 60_000 }) => (),
                other => panic!("{other:?}"),
            }
        }

        assert_eq!(granted, 1);
    }
}

async fn a_released_lease_is_granted_to_the_next(f: Fixture) {
    f.lease("k", 1).await;
    f.release("k", 1).await;
    assert_eq!(f.lease("k", 2).await, LeaseResponse::Granted);
}

async fn releasing_with_another_token_changes_nothing(f: Fixture) {
    f.lease("k", 1).await;
    f.release("k", 2).await;
    assert_eq!(f.lease("k", 3).await, LeaseResponse::Held { for_ms: 60_000 });
    assert_eq!(f.fill("k", 1, row("v", 1)).await, FillResponse::Stored);
}

async fn releasing_what_is_not_held_is_no_error(f: Fixture) {
    // Three cases: a lease that was never granted, one that is released twice, and one that has run out.
    f.release("never", 1).await;
    f.lease("k", 1).await;
    f.release("k", 1).await;
    f.release("k", 1).await;
    f.request_lease("k", 2, 10 * SECOND, None).await;
    f.advance(10 * SECOND).await;
    f.release("k", 2).await;
    assert_eq!(f.get("k").await, None);
}

async fn releasing_a_refresh_keeps_the_entry(f: Fixture) {
    f.load("k", row("v", 1)).await;
    let entry = f.entry("k").await;
    f.request_lease("k", 1, MINUTE, Some(entry.fresh_until)).await;
    f.release("k", 1).await;
    assert_eq!(f.entry("k").await, entry);
    assert_eq!(
        f.request_lease("k", 2, MINUTE, Some(entry.fresh_until)).await,
        LeaseResponse::Granted
    );
}

async fn releasing_after_the_fill_keeps_the_entry(f: Fixture) {
    f.lease("k", 1).await;
    f.fill("k", 1, row("v", 1)).await;
    f.release("k", 1).await;
    assert_eq!(f.value("k").await.as_deref(), Some("v"));
}
