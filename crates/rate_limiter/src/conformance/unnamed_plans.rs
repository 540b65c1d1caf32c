//! Cases for the plans of the deprecated constructors. Most hold for a plan whose limit has a name, and for one
//! without.

use std::time::Duration;

use super::{Case, Fixture, done, releases::rolling_updates, retry_after};
use crate::{Limit, Request, plans};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        an_edited_plan_keeps_what_a_customer_has_used,
        a_raised_quota_is_granted_at_once_and_only_once,
        a_plan_has_one_quota_beside_an_earlier_release.needs(rolling_updates),
        an_edit_takes_over_the_highest_count_of_a_window,
        a_day_does_not_take_over_the_count_of_a_month,
        two_limits_of_a_plan_have_separate_states,
        the_slots_of_an_earlier_release_carry_over.needs(rolling_updates),
    ]
}

/// A customer of the plan `pro`.
struct Customer<'a> {
    fixture: &'a Fixture,
    is_named: bool,
}

impl<'a> Customer<'a> {
    fn both(fixture: &'a Fixture) -> [Self; 2] {
        [false, true].map(|is_named| Self { fixture, is_named })
    }

    fn key(&self) -> &'static str {
        if self.is_named { "named" } else { "unnamed" }
    }

    /// The limit as version 0.1.1 passes it to a store.
    fn limit(&self, text: &str) -> Limit {
        let limit: Limit = done(text.parse());
        if self.is_named {
            limit.named("quota")
        } else {
            limit.or_named_as(None)
        }
    }

    /// Makes up to `requests` requests under the limit `text`, and returns how many were allowed.
    async fn call(&self, text: &str, requests: u32) -> u32 {
        self.call_under(self.limit(text), requests).await
    }

    async fn call_under(&self, limit: Limit, requests: u32) -> u32 {
        let key = format!("{}{}", self.fixture.prefix, self.key());
        let limit = limit.for_plan("pro");

        for allowed in 0..requests {
            let response = done(
                plans::ask(
                    &self.fixture.store,
                    key.as_bytes(),
                    &limit,
                    Request::Take(1),
                    None,
                )
                .await,
            );
            if !response.decision.is_allowed() {
                return allowed;
            }
        }
        requests
    }
}

async fn an_edited_plan_keeps_what_a_customer_has_used(f: Fixture) {
    for customer in Customer::both(&f) {
        let key = customer.key();
        assert_eq!(customer.call("1000/s and 6/day", 3).await, 3, "{key}");
        assert_eq!(
            customer.call("6/day and 2000/s and 50/h", 9).await,
            3,
            "{key}: other parts"
        );
        assert_eq!(customer.call("2000/s and 4/day", 9).await, 0, "{key}: lowered");
        assert_eq!(customer.call("6/day", 9).await, 0, "{key}: the edit is undone");

        f.advance(Duration::from_secs(12 * 3_600)).await;
        assert_eq!(customer.call("4/day", 9).await, 2, "{key}: half a day later");
    }
}

async fn a_raised_quota_is_granted_at_once_and_only_once(f: Fixture) {
    for customer in Customer::both(&f) {
        let key = customer.key();
        assert_eq!(customer.call("2/day", 9).await, 2, "{key}");
        assert_eq!(customer.call("8/day", 3).await, 3, "{key}: raised");

        // Some processes still have the former plan.
        assert_eq!(customer.call("2/day", 9).await, 0, "{key}");
        assert_eq!(customer.call("8/day", 9).await, 5, "{key}: the rest");
        assert_eq!(customer.call("5/day", 9).await, 0, "{key}: between the two");

        // The customer pays less for a while, and then more again.
        f.advance(Duration::from_secs(18 * 3_600)).await;
        assert_eq!(customer.call("2/day", 9).await, 1, "{key}");
        f.advance(Duration::from_secs(12 * 3_600)).await;
        assert_eq!(customer.call("2/day", 9).await, 1, "{key}");
        assert_eq!(customer.call("8/day", 9).await, 8, "{key}: raised again");
    }
}

async fn a_plan_has_one_quota_beside_an_earlier_release(f: Fixture) {
    for customer in Customer::both(&f) {
        let key = customer.key();
        let earlier = customer.limit("1000/s and 8/day");

        assert_eq!(customer.call("1000/s and 8/day", 2).await, 2, "{key}");
        assert!(f.allows(key, &earlier, 3).await, "{key}");
        assert_eq!(customer.call("1000/s and 8/day", 9).await, 3, "{key}");
        assert_eq!(f.drain(key, &earlier).await, 0, "{key}");
    }
}

async fn an_edit_takes_over_the_highest_count_of_a_window(f: Fixture) {
    for customer in Customer::both(&f) {
        for algorithm in ["fixed-window", "sliding-window-counter"] {
            for (tokens, expected) in [(2, 2), (5, 3), (4, 0), (7, 2), (6, 0)] {
                let text = format!("{tokens}/day {algorithm}");
                assert_eq!(
                    customer.call(&text, 9).await,
                    expected,
                    "{}: {text}",
                    customer.key()
                );
            }
        }
    }
}

async fn a_day_does_not_take_over_the_count_of_a_month(f: Fixture) {
    const DAY: Duration = Duration::from_secs(86_400);

    for customer in Customer::both(&f) {
        // Go to the last two days of a month, whose end is as near as that of a day can be.
        let month = customer.limit("1/month");
        assert!(f.allows("calendar", &month, 1).await);
        f.advance(retry_after(f.take("calendar", &month, 1).await)).await;
        assert!(f.allows("calendar", &month, 1).await);
        let length = retry_after(f.take("calendar", &month, 1).await);
        f.advance(length - DAY * 3 / 2).await;

        assert_eq!(customer.call("5/month", 4).await, 4);
        for _ in 0..2 {
            assert_eq!(
                customer.call("2/day fixed-window", 9).await,
                2,
                "{}",
                customer.key()
            );
            f.advance(DAY).await;
        }
    }
}

async fn two_limits_of_a_plan_have_separate_states(f: Fixture) {
    let [customer, _] = Customer::both(&f);

    // The tokens of a quota, the number of requests, and how many of them are allowed.
    let similar = [(30, 1, 1), (3, 9, 2), (30, 40, 29)];
    let very_different = [(21, 30, 21), (2, 9, 2), (21, 1, 0)];

    for algorithm in ["gcra", "fixed-window", "sliding-window-log"] {
        for history in [similar, very_different] {
            for (tokens, requests, expected) in history {
                let text = format!("{tokens}/day {algorithm}");
                assert_eq!(customer.call(&text, requests).await, expected, "{text}");
            }
            f.advance(Duration::from_secs(2 * 86_400)).await;
        }
    }
}

async fn the_slots_of_an_earlier_release_carry_over(f: Fixture) {
    let [customer, _] = Customer::both(&f);

    for algorithm in ["gcra", "fixed-window", "sliding-window-log"] {
        // Version 0.1.2 has the same slots for a limit without a name as for one with this name.
        let text = format!("8/day {algorithm}");
        let earlier = customer.limit(&text).named("plan:pro");

        assert_eq!(customer.call_under(earlier, 3).await, 3, "{text}");
        assert_eq!(customer.call(&text, 9).await, 5, "{text}");
    }
}
