//! Leases.

use super::{Case, Fixture, MINUTE, SECOND, row};
use crate::{Capability, Filled, Floor, Leased, Refusal};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_miss_grants_a_lease,
        a_second_request_returns_the_remaining_lease_time,
        a_lease_is_granted_once_even_to_its_holder,
        a_lease_is_no_content,
        a_lease_that_ran_out_is_granted_to_the_next,
        a_lease_of_one_key_does_not_hold_another,
        a_read_after_the_fill_returns_the_entry,
        a_read_without_a_seen_version_returns_a_stale_entry,
        a_reader_that_has_seen_a_stale_entry_may_replace_it,
        a_reader_that_has_seen_a_fresh_entry_may_replace_it,
        an_entry_that_replaced_the_one_seen_is_news,
        an_expired_entry_is_no_news,
        an_entry_is_served_while_it_is_being_replaced,
        a_refresh_is_granted_to_one_at_a_time,
        of_64_wishes_at_once_one_is_granted,
        a_renewed_lease_holds_for_longer.needs(renews),
        a_renewed_lease_never_ends_sooner.needs(renews),
        a_lease_that_was_revoked_or_ran_out_is_not_renewed.needs(renews),
        a_released_lease_is_granted_to_the_next,
        releasing_with_another_token_changes_nothing,
        releasing_what_is_not_held_is_no_error,
        releasing_a_refresh_keeps_the_entry,
        releasing_after_the_fill_keeps_the_entry,
    ]
}

fn renews(capability: &Capability) -> Result<(), &'static str> {
    if capability.renews {
        Ok(())
    } else {
        Err("leases that can be renewed")
    }
}

async fn a_renewed_lease_holds_for_longer(f: Fixture) {
    f.wish("k", 1, 20 * SECOND, None).await;
    f.advance(15 * SECOND).await;
    assert!(f.renew("k", 1, 20 * SECOND).await);
    f.advance(15 * SECOND).await;
    assert_eq!(f.lease("k", 2).await, Leased::Held { for_ms: 5_000 });
    assert_eq!(f.fill("k", 1, row("v", 1)).await, Filled::Stored);
    f.load("stale", row("v", 1)).await;

    let seen = f.entry("stale").await.fresh_until;
    f.wish("stale", 1, 20 * SECOND, Some(seen)).await;
    assert!(f.renew("stale", 1, 2 * MINUTE).await);
    f.advance(MINUTE).await;

    assert_eq!(
        f.lease("stale", 2).await,
        Leased::Held { for_ms: 60_000 },
        "it outlives the entry"
    );
}

async fn a_renewed_lease_never_ends_sooner(f: Fixture) {
    f.lease("k", 1).await;
    assert!(f.renew("k", 1, SECOND).await);
    assert_eq!(f.lease("k", 2).await, Leased::Held { for_ms: 60_000 });
}

async fn a_lease_that_was_revoked_or_ran_out_is_not_renewed(f: Fixture) {
    assert!(!f.renew("k", 1, MINUTE).await);
    f.lease("k", 1).await;
    assert!(!f.renew("k", 2, MINUTE).await, "it is another's");
    f.invalidate("k", Floor::UNKNOWN, SECOND).await;
    assert!(!f.renew("k", 1, MINUTE).await);
    assert_eq!(
        f.fill("k", 1, row("old", 1)).await,
        Filled::Refused(Refusal::Revoked)
    );
    f.wish("late", 1, 20 * SECOND, None).await;
    f.advance(20 * SECOND).await;
    assert!(!f.renew("late", 1, MINUTE).await);
    assert_eq!(f.lease("late", 2).await, Leased::Granted);
}

async fn a_miss_grants_a_lease(f: Fixture) {
    assert_eq!(f.lease("k", 1).await, Leased::Granted);
}

async fn a_second_request_returns_the_remaining_lease_time(f: Fixture) {
    assert_eq!(f.wish("k", 1, 20 * SECOND, None).await, Leased::Granted);
    assert_eq!(f.lease("k", 2).await, Leased::Held { for_ms: 20_000 });
    f.advance(7 * SECOND).await;
    assert_eq!(f.lease("k", 3).await, Leased::Held { for_ms: 13_000 });
}

/// If the answer was lost, the caller cannot ask for it again.
async fn a_lease_is_granted_once_even_to_its_holder(f: Fixture) {
    assert_eq!(f.lease("k", 1).await, Leased::Granted);
    assert_eq!(f.lease("k", 1).await, Leased::Held { for_ms: 60_000 });
    assert_eq!(f.fill("k", 1, row("v", 1)).await, Filled::Stored);
}

async fn a_lease_is_no_content(f: Fixture) {
    f.lease("k", 1).await;
    assert_eq!(f.get("k").await, None);
}

async fn a_lease_that_ran_out_is_granted_to_the_next(f: Fixture) {
    assert_eq!(f.wish("k", 1, 20 * SECOND, None).await, Leased::Granted);
    f.advance(20 * SECOND).await;
    assert_eq!(f.lease("k", 2).await, Leased::Granted);
    assert_eq!(f.fill("k", 2, row("v", 1)).await, Filled::Stored);
}

async fn a_lease_of_one_key_does_not_hold_another(f: Fixture) {
    assert_eq!(f.lease("a", 1).await, Leased::Granted);
    assert_eq!(f.lease("b", 1).await, Leased::Granted);
    assert_eq!(f.fill("a", 1, row("a", 1)).await, Filled::Stored);
    assert_eq!(f.fill("b", 1, row("b", 1)).await, Filled::Stored);
}

async fn a_read_after_the_fill_returns_the_entry(f: Fixture) {
    f.lease("k", 1).await;
    f.fill("k", 1, row("v", 1)).await;
    assert_eq!(f.lease("k", 2).await, Leased::Filled(f.entry("k").await));
}

async fn a_read_without_a_seen_version_returns_a_stale_entry(f: Fixture) {
    f.load("k", row("v", 1)).await;
    f.advance(40 * SECOND).await;
    assert_eq!(f.lease("k", 1).await, Leased::Filled(f.entry("k").await));
}

async fn a_reader_that_has_seen_a_stale_entry_may_replace_it(f: Fixture) {
    f.load("k", row("old", 1)).await;
    f.advance(40 * SECOND).await;
    let seen = f.entry("k").await.fresh_until;
    assert_eq!(f.wish("k", 1, MINUTE, Some(seen)).await, Leased::Granted);
    assert_eq!(f.fill("k", 1, row("new", 2)).await, Filled::Stored);
    assert_eq!(f.value("k").await.as_deref(), Some("new"));
}

async fn a_reader_that_has_seen_a_fresh_entry_may_replace_it(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let seen = f.entry("k").await.fresh_until;
    assert_eq!(f.wish("k", 1, MINUTE, Some(seen)).await, Leased::Granted);
    assert_eq!(f.fill("k", 1, row("new", 2)).await, Filled::Stored);
    assert_eq!(f.value("k").await.as_deref(), Some("new"));
}

async fn an_entry_that_replaced_the_one_seen_is_news(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let seen = f.entry("k").await.fresh_until;
    f.advance(SECOND).await;
    f.load("k", row("new", 2)).await;
    assert_eq!(
        f.wish("k", 1, MINUTE, Some(seen)).await,
        Leased::Filled(f.entry("k").await)
    );
}

async fn an_expired_entry_is_no_news(f: Fixture) {
    f.load("k", row("v", 1)).await;
    let seen = f.entry("k").await.fresh_until;
    f.advance(MINUTE).await;
    assert_eq!(f.lease("k", 1).await, Leased::Granted);
    f.load("other", row("v", 1)).await;
    f.advance(MINUTE).await;
    assert_eq!(f.wish("other", 1, MINUTE, Some(seen)).await, Leased::Granted);
}

async fn an_entry_is_served_while_it_is_being_replaced(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let entry = f.entry("k").await;
    f.wish("k", 1, MINUTE, Some(entry.fresh_until)).await;
    assert_eq!(f.entry("k").await, entry);

    assert_eq!(
        f.lease("k", 2).await,
        Leased::Filled(entry),
        "a caller without an entry gets it"
    );
}

async fn a_refresh_is_granted_to_one_at_a_time(f: Fixture) {
    f.load("k", row("old", 1)).await;
    let seen = Some(f.entry("k").await.fresh_until);
    assert_eq!(f.wish("k", 1, 20 * SECOND, seen).await, Leased::Granted);
    assert_eq!(
        f.wish("k", 2, 20 * SECOND, seen).await,
        Leased::Held { for_ms: 20_000 }
    );
    f.advance(20 * SECOND).await;
    assert_eq!(f.wish("k", 2, 20 * SECOND, seen).await, Leased::Granted);
}

async fn of_64_wishes_at_once_one_is_granted(f: Fixture) {
    for round in 0..5 {
        let wishes = (1..=64).map(|number| {
            let f = f.clone();
            tokio::spawn(async move { f.lease(&format!("k{round}"), number).await })
        });

        let mut granted = 0;
        for wish in wishes.collect::<Vec<_>>() {
            match wish.await {
                Ok(Leased::Granted) => granted += 1,
                Ok(Leased::Held { for_ms: 60_000 }) => (),
                other => panic!("{other:?}"),
            }
        }

        assert_eq!(granted, 1);
    }
}

async fn a_released_lease_is_granted_to_the_next(f: Fixture) {
    f.lease("k", 1).await;
    f.release("k", 1).await;
    assert_eq!(f.lease("k", 2).await, Leased::Granted);
}

async fn releasing_with_another_token_changes_nothing(f: Fixture) {
    f.lease("k", 1).await;
    f.release("k", 2).await;
    assert_eq!(f.lease("k", 3).await, Leased::Held { for_ms: 60_000 });
    assert_eq!(f.fill("k", 1, row("v", 1)).await, Filled::Stored);
}

async fn releasing_what_is_not_held_is_no_error(f: Fixture) {
    f.release("never", 1).await;
    f.lease("k", 1).await;
    f.release("k", 1).await;
    f.release("k", 1).await;
    f.wish("k", 2, 10 * SECOND, None).await;
    f.advance(10 * SECOND).await;
    f.release("k", 2).await;
    assert_eq!(f.get("k").await, None);
}

async fn releasing_a_refresh_keeps_the_entry(f: Fixture) {
    f.load("k", row("v", 1)).await;
    let entry = f.entry("k").await;
    f.wish("k", 1, MINUTE, Some(entry.fresh_until)).await;
    f.release("k", 1).await;
    assert_eq!(f.entry("k").await, entry);
    assert_eq!(
        f.wish("k", 2, MINUTE, Some(entry.fresh_until)).await,
        Leased::Granted
    );
}

async fn releasing_after_the_fill_keeps_the_entry(f: Fixture) {
    f.lease("k", 1).await;
    f.fill("k", 1, row("v", 1)).await;
    f.release("k", 1).await;
    assert_eq!(f.value("k").await.as_deref(), Some("v"));
}
