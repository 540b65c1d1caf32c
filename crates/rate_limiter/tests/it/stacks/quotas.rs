//! Months, refunds, resets, header fields and health.

use std::time::Duration;

use rate_limiter::ErrorKind;

use super::{DAY, LEASE, Stack, plan, stacks};
use crate::tower::remaining;

#[tokio::test]
async fn a_month_ends_with_the_calendar() {
    for stack in stacks() {
        let (shape, limiter) = (stack.shape, stack.limiter("5/month"));

        // The last days of January, February and March.
        for day in [31, 59, 90] {
            stack.set_day(day);
            assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");
            assert_eq!(stack.denial(&limiter, None).await, Some(23 * 3_600), "{shape:?}");
        }

        stack.clock.advance(Duration::from_secs(23 * 3_600 - 10));
        assert_eq!(stack.denial(&limiter, None).await, Some(10), "{shape:?}");
        stack.clock.advance(Duration::from_secs(10));
        assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");
    }
}

#[tokio::test]
async fn one_request_too_many_waits_only_for_the_rate() {
    for stack in stacks() {
        let (shape, limiter) = (stack.shape, stack.limiter("10/s and 20k/month"));
        assert_eq!(stack.allowed(&limiter, None, 11).await, 10, "{shape:?}");
        assert_eq!(stack.denial(&limiter, None).await, Some(1), "{shape:?}");

        stack.clock.advance(Duration::from_millis(100));
        assert_eq!(stack.allowed(&limiter, None, 2).await, 1, "{shape:?}");
    }
}

#[tokio::test]
async fn a_reset_applies_at_once_here_and_within_a_lease_elsewhere() {
    for stack in stacks() {
        let (shape, limiter) = (stack.shape, stack.limiter("100/s and 5/month"));
        assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");

        // During an outage, only the local share is reset, which the error reports.
        assert_eq!(limiter.reset("ann").await.is_err(), shape.is_down, "{shape:?}");
        assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");

        if !shape.is_down {
            let other = stack.other_process().limiter("100/s and 5/month");
            other.reset("ann").await.unwrap();
            stack.catch_up();
            assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");
        }
    }
}

#[tokio::test]
async fn refunded_tokens_can_be_taken_again() {
    for stack in stacks() {
        let (shape, limiter) = (stack.shape, stack.limiter("5/month"));
        let first = limiter.acquire_up_to("ann", 1).await.unwrap();
        stack.clock.advance(LEASE / 10);
        assert_eq!(stack.allowed(&limiter, None, 9).await, 4, "{shape:?}");

        limiter.refund("ann", 3, first.at).await.unwrap();

        assert!(limiter.acquire("ann", 2).await.unwrap().is_allowed(), "{shape:?}");
        assert_eq!(stack.allowed(&limiter, None, 9).await, 1, "{shape:?}");
    }
}

#[tokio::test]
async fn a_refund_never_gives_more_than_the_quota() {
    for stack in stacks().filter(|stack| !stack.shape.is_down) {
        let (shape, limiter) = (stack.shape, stack.limiter("5/month"));

        let before_reset = limiter.acquire_up_to("ann", 1).await.unwrap();
        limiter.reset("ann").await.unwrap();
        limiter.refund("ann", 1, before_reset.at).await.unwrap();
        assert_eq!(stack.allowed(&limiter, None, 9).await, 5, "{shape:?}");

        stack.clock.advance(31 * DAY);
        assert_eq!(stack.allowed(&limiter, None, 1).await, 1, "{shape:?}");
        limiter.refund("ann", 1, before_reset.at).await.unwrap();
        assert_eq!(stack.allowed(&limiter, None, 9).await, 4, "{shape:?}");
    }
}

#[tokio::test]
async fn the_fields_tell_what_remains_of_each_part() {
    let cases = [
        ("3100/month", r#""default";r=3099;t=2678400;a=3099;w=2678400"#),
        (
            "10/s and 3100/month",
            r#""default-10/s";r=9;t=1;a=9;w=1, "default-3100/31day";r=3099;t=2678400;a=3099;w=2678400"#,
        ),
        (
            "9/s and 31/month and 5/day fixed-window",
            r#""default-5/day";r=4;t=86400;a=4;w=86400, "default-9/s";r=8;t=1;a=8;w=1, "default-31/31day";r=30;t=2678400;a=30;w=2678400"#,
        ),
    ];

    for stack in stacks().filter(|stack| stack.shape.has_layer) {
        for (limit, expected) in cases {
            let plan = plan("calls", "default", limit);
            let stack = Stack::new(stack.shape);

            for plan in [None, Some(&plan)] {
                let response = stack.respond(&stack.limiter(limit), plan).await;
                assert_eq!(remaining(&response), expected, "{:?}", stack.shape);
            }
        }
    }
}

#[tokio::test]
async fn health_fails_while_the_store_refuses_decisions() {
    for kind in [ErrorKind::Config, ErrorKind::Invalid] {
        for stack in stacks().filter(|stack| !stack.shape.is_down) {
            let (shape, limiter) = (stack.shape, stack.limiter("5/month"));

            limiter.acquire("ann", 0).await.unwrap_err();
            limiter.health().await.expect("one invalid request is no failure");

            // The layer decides with a clone of the limiter, and then by itself.
            stack.server.fail_with(Some(kind));
            if shape.has_layer {
                assert_eq!(stack.respond(&limiter, None).await.status(), 201);
            } else {
                limiter.allow::<bool>("ann").await.unwrap_err();
            }
            assert_eq!(limiter.health().await.unwrap_err().kind(), kind, "{shape:?}");

            stack.server.fail_with(None);
            assert_eq!(stack.allowed(&limiter, None, 1).await, 1, "{shape:?}");
            limiter.health().await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_upgrade_keeps_the_usage_and_tells_what_remains() {
    let (free, pro) = (
        plan("calls", "free", "5/month"),
        plan("calls", "pro", "20/day token-bucket and 12/month"),
    );

    for stack in stacks() {
        let (shape, limiter) = (stack.shape, stack.limiter("1/s"));
        assert_eq!(stack.allowed(&limiter, Some(&free), 9).await, 5, "{shape:?}");

        stack.catch_up();
        let balance = limiter.under(&pro).remaining("ann").await.unwrap();
        assert_eq!(balance.by_part, [20, 7], "{shape:?}");
        assert_eq!(stack.allowed(&limiter, Some(&pro), 9).await, 7, "{shape:?}");
    }
}

#[tokio::test]
async fn a_denial_names_the_part_that_denied() {
    for stack in stacks().filter(|stack| stack.shape.has_layer) {
        // The wait for the bucket is shorter than the window, which has plenty of room.
        let (shape, limiter) = (stack.shape, stack.limiter("60/day fixed-window and 2/h"));
        assert_eq!(stack.allowed(&limiter, None, 2).await, 2, "{shape:?}");
        stack.clock.advance(LEASE);

        let response = stack.respond(&limiter, None).await;
        assert_eq!(
            remaining(&response),
            r#""default-2/h";r=0;t=1799;a=0;w=1799"#,
            "{shape:?}"
        );
    }
}

#[tokio::test]
async fn a_queue_gives_each_request_its_own_delay() {
    for stack in stacks() {
        for limit in [
            "1000/s leaky-bucket-queue",
            "9000/s and 1000/s leaky-bucket-queue",
        ] {
            let limiter = stack.limiter(limit);
            for position in 0..20 {
                let delay = limiter.acquire("ann", 1).await.unwrap().delay();
                assert_eq!(delay.as_millis(), position, "{limit}, {:?}", stack.shape);
            }
        }
    }
}
