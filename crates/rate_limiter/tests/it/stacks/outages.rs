//! A `Fallback` with a tenth of the quota, during and after an outage.

use std::time::Duration;

use rate_limiter::{Decision, ErrorKind};

use super::{Stack, stacks};

/// Longer than a lease, and than the pause between two probes.
const RECOVERY: Duration = Duration::from_secs(2);

fn stacks_in_an_outage() -> impl Iterator<Item = Stack> {
    stacks()
        .filter(|stack| stack.shape.fallback == Some(0.1))
        .inspect(|stack| stack.server.fail_with(Some(ErrorKind::Unavailable)))
}

#[tokio::test]
async fn an_outage_counts_in_its_own_month_only() {
    for stack in stacks_in_an_outage() {
        let (shape, limiter) = (stack.shape, stack.limiter("100/month"));
        stack.set_day(30);
        assert_eq!(stack.allowed(&limiter, None, 7).await, 7, "{shape:?}");

        stack.server.fail_with(None);
        stack.set_day(31);
        assert_eq!(stack.allowed(&limiter, None, 110).await, 30, "{shape:?}");
        assert_eq!(stack.denial(&limiter, None).await, Some(23 * 3_600), "{shape:?}");

        stack.set_day(32);
        assert_eq!(stack.allowed(&limiter, None, 110).await, 100, "{shape:?}");
    }
}

#[tokio::test]
async fn an_outage_counts_only_against_the_limit_of_a_plan_that_was_used() {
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
        assert_eq!(stack.allowed_as_pro("20/month", 9).await, 0, "{shape:?}");
        assert_eq!(stack.allowed_as_pro("300/month", 310).await, 300, "{shape:?}");
    }
}

#[tokio::test]
async fn a_cost_above_the_local_share_is_denied_only_for_now() {
    for stack in stacks_in_an_outage() {
        let (shape, limiter) = (stack.shape, stack.limiter("10/s"));
        let decision = limiter.acquire("ann", 5).await.unwrap();
        assert!(
            matches!(decision, Decision::Denied { .. }),
            "{shape:?}: {decision:?}"
        );

        let too_large = limiter.acquire("ann", 11).await.unwrap();
        assert_eq!(too_large, Decision::NeverFits { burst: 10 }, "{shape:?}");

        stack.server.fail_with(None);
        stack.clock.advance(decision.retry_after().unwrap());
        assert!(limiter.acquire("ann", 5).await.unwrap().is_allowed(), "{shape:?}");
    }
}
