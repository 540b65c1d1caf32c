//! A `Fallback` with a tenth of the quota, during and after an outage.

use std::{assert_matches, time::Duration};

use rate_limiter::{Decision, ErrorKind, Plan, SharedLimiter};

use super::{Lease, Server, Stack, plan, stacks};
use crate::tower::remaining;

/// Longer than a lease, and than the pause between two probes.
const RECOVERY: Duration = Duration::from_secs(2);

fn stacks_in_an_outage() -> impl Iterator<Item = Stack> {
    stacks()
        .filter(|stack| stack.shape.fallback == Some(0.1))
        .inspect(|stack| stack.server.fail_with(Some(ErrorKind::Unavailable)))
}

impl Stack {
    fn end_outage(&self) {
        self.server.fail_with(None);
        self.clock.advance(RECOVERY);
    }

    /// How many requests are allowed in these seconds, if each has this many.
    async fn allowed_over(
        &self,
        limiter: &SharedLimiter,
        plan: Option<&Plan>,
        seconds: u32,
        requests: u32,
    ) -> u32 {
        let mut allowed = 0;
        for _ in 0..seconds {
            allowed += self.allowed(limiter, plan, requests).await;
            self.clock.advance(Duration::from_secs(1));
        }
        allowed
    }
}

#[tokio::test]
async fn a_month_loses_only_what_was_granted_during_the_outage() {
    for during in [1, 10] {
        for stack in stacks_in_an_outage() {
            let (shape, limiter) = (stack.shape, stack.limiter("100/month"));
            assert_eq!(stack.allowed(&limiter, None, during).await, during, "{shape:?}");

            stack.end_outage();
            assert_eq!(
                stack.allowed(&limiter, None, 110).await,
                100 - during,
                "{shape:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_rate_loses_only_what_was_granted_during_the_outage() {
    for limit in [
        "100/day token-bucket",
        "100/day sliding-window-log",
        "100/day token-bucket and 5000/month",
    ] {
        for stack in stacks_in_an_outage() {
            let (shape, limiter) = (stack.shape, stack.limiter(limit));
            assert_eq!(stack.allowed(&limiter, None, 7).await, 7, "{limit} on {shape:?}");

            stack.end_outage();
            assert_eq!(
                stack.allowed(&limiter, None, 110).await,
                93,
                "{limit} on {shape:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_outage_counts_against_a_month_next_to_a_rate() {
    const LIMIT: &str = "20/s and 100/month";

    for plan in [None, Some(&plan("calls", "pro", LIMIT))] {
        for stack in stacks_in_an_outage() {
            let (shape, limiter) = (stack.shape, stack.limiter(LIMIT));
            assert_eq!(stack.allowed_over(&limiter, plan, 3, 5).await, 6, "{shape:?}");

            stack.end_outage();
            assert_eq!(stack.allowed_over(&limiter, plan, 1, 25).await, 20, "{shape:?}");
            assert_eq!(stack.allowed_over(&limiter, plan, 5, 25).await, 74, "{shape:?}");
            assert_eq!(
                stack.denial(&limiter, plan).await,
                Some(31 * 86_400 - 11),
                "{shape:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_denial_after_an_outage_waits_only_for_the_part_that_is_short() {
    for stack in stacks_in_an_outage() {
        let (shape, limiter) = (stack.shape, stack.limiter("50/min and 450/month"));
        assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");

        stack.end_outage();
        assert_eq!(stack.allowed(&limiter, None, 50).await, 45, "{shape:?}");

        // The store refills a token in 1.2 s, and the local share only in 12 s.
        assert_eq!(stack.denial(&limiter, None).await, Some(2), "{shape:?}");
        let balance = limiter.remaining("ann").await.unwrap();
        assert_eq!(balance.by_part, [0, 400], "{shape:?}");

        // A lease behind the fallback has kept one of the refunded tokens until it expired.
        let seconds = if shape.lease == Some(Lease::Inside) { 3 } else { 2 };
        stack.clock.advance(Duration::from_secs(seconds));
        assert_eq!(stack.denial(&limiter, None).await, None, "{shape:?}");
    }
}

#[tokio::test]
async fn the_fields_and_a_peek_count_what_was_granted_during_the_outage() {
    let cases = [
        ("100/month", r#""default";r=97;t=2678398;a=97;w=2678398"#),
        (
            "20/s and 100/month",
            r#""default-20/s";r=19;t=1;a=19;w=1, "default-100/31day";r=97;t=2678398;a=97;w=2678398"#,
        ),
    ];

    for (limit, expected) in cases {
        for stack in stacks_in_an_outage() {
            let (shape, limiter) = (stack.shape, stack.limiter(limit));
            assert_eq!(stack.allowed(&limiter, None, 2).await, 2, "{shape:?}");

            stack.end_outage();
            assert_eq!(
                remaining(&stack.respond(&limiter, None).await),
                expected,
                "{shape:?}"
            );

            assert_eq!(stack.allowed_over(&limiter, None, 9, 10).await, 90, "{shape:?}");
            assert!(limiter.peek("ann", 7).await.unwrap().is_allowed(), "{shape:?}");
            assert!(!limiter.peek("ann", 8).await.unwrap().is_allowed(), "{shape:?}");
        }
    }
}

#[tokio::test]
async fn a_store_that_reports_no_parts_counts_an_outage_against_the_smallest() {
    for (limit, during, after) in [("10/s and 200/month", 20, 200), ("500/s and 100/month", 10, 90)] {
        for stack in stacks_in_an_outage() {
            let server = Server {
                reports_parts: false,
                ..stack.server
            };
            let stack = Stack::on(stack.shape, stack.clock, server);
            let (shape, limiter) = (stack.shape, stack.limiter(limit));
            assert_eq!(
                stack.allowed_over(&limiter, None, 21, 1).await,
                during,
                "{shape:?}"
            );

            stack.end_outage();
            assert_eq!(
                stack.allowed_over(&limiter, None, 21, 10).await,
                after,
                "{shape:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_outage_counts_in_its_own_month_only() {
    for stack in stacks_in_an_outage() {
        let (shape, limiter) = (stack.shape, stack.limiter("100/month"));
        stack.set_day(30);
        assert_eq!(stack.allowed(&limiter, None, 7).await, 7, "{shape:?}");

        stack.server.fail_with(None);
        stack.set_day(31);
        assert_eq!(stack.allowed(&limiter, None, 110).await, 93, "{shape:?}");
        assert_eq!(stack.denial(&limiter, None).await, Some(23 * 3_600), "{shape:?}");

        stack.set_day(32);
        assert_eq!(stack.allowed(&limiter, None, 110).await, 100, "{shape:?}");
    }
}

#[tokio::test]
async fn an_outage_counts_only_against_what_the_plan_counts() {
    for stack in stacks_in_an_outage() {
        let shape = stack.shape;
        assert_eq!(stack.allowed_as_pro("20/month", 9).await, 2, "{shape:?}");
        assert_eq!(
            stack.allowed_as_pro("900/s and 20/month", 9).await,
            0,
            "{shape:?}"
        );

        stack.server.fail_with(None);
        stack.clock.advance(RECOVERY);
        assert_eq!(stack.allowed_as_pro("20/month", 30).await, 18, "{shape:?}");

        let searches = plan("searches", "pro", "300/month");
        let allowed = stack.allowed(&stack.limiter("1/s"), Some(&searches), 310).await;
        assert_eq!(allowed, 300, "{shape:?}");
    }
}

#[tokio::test]
async fn a_cost_above_the_local_share_is_denied_only_for_now() {
    for stack in stacks_in_an_outage() {
        let (shape, limiter) = (stack.shape, stack.limiter("10/s"));
        let decision = limiter.acquire("ann", 5).await.unwrap();
        assert_matches!(decision, Decision::Denied { .. }, "{shape:?}: {decision:?}");

        let too_large = limiter.acquire("ann", 11).await.unwrap();
        assert_eq!(too_large, Decision::NeverFits { burst: 10 }, "{shape:?}");

        stack.server.fail_with(None);
        stack.clock.advance(decision.retry_after().unwrap());
        assert!(limiter.acquire("ann", 5).await.unwrap().is_allowed(), "{shape:?}");
    }
}
