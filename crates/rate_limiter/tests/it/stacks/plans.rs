//! Plans that are edited, plans that count different things, and the migration of former plans.

use std::{assert_matches, sync::Arc, time::Duration};

use rate_limiter::{ErrorKind, Limit, RateLimiter};

use super::{Stack, plan, shapes, stacks};

/// The day of the year, the limit of the plan, the number of requests, and how many of them are allowed.
type Step = (u32, &'static str, u32, u32);

async fn check(histories: &[&[Step]]) {
    for shape in shapes() {
        for steps in histories {
            let stack = Stack::new(shape);
            let mut today = 0;

            for &(day, limit, requests, expected) in *steps {
                if day != today {
                    stack.set_day(day);
                    today = day;
                }
                stack.catch_up();

                let allowed = stack.allowed_as_pro(limit, requests).await;
                assert_eq!(allowed, expected, "{limit} in {steps:?} on {shape:?}");
            }
        }
    }
}

#[tokio::test]
async fn an_edit_refills_nothing() {
    check(&[
        &[
            (10, "20/month", 30, 20),
            (10, "30/month", 30, 10),
            (10, "25/month", 5, 0),
            (10, "1000/s and 40/month", 30, 10),
        ],
        &[
            (10, "1000/s and 20/month", 15, 15),
            (10, "20/month and 2000/s", 9, 5),
            (10, "20/month", 5, 0),
            (32, "20/month", 30, 20),
        ],
        &[(10, "100/month", 8, 8), (10, "10/month", 9, 2)],
        &[
            (10, "20/day token-bucket", 10, 10),
            (10, "10/day token-bucket", 9, 5),
        ],
        &[(10, "20/day fixed-window", 30, 20), (10, "30/month", 30, 10)],
        &[
            (10, "20/day sliding-window-log", 30, 20),
            (10, "30/day sliding-window-log", 30, 10),
            (10, "10/day sliding-window-log", 5, 0),
        ],
        &[
            (10, "20/day sliding-window-counter", 30, 20),
            (10, "30/day sliding-window-counter", 30, 10),
            (10, "25/day sliding-window-counter", 9, 0),
        ],
    ])
    .await;
}

#[tokio::test]
async fn an_upgrade_is_granted_without_waiting_for_the_period_to_end() {
    check(&[
        &[(10, "20/month", 25, 20), (10, "1000/month", 25, 25)],
        &[
            (10, "20/day token-bucket", 25, 20),
            (10, "50/day token-bucket", 60, 30),
            (10, "20/day token-bucket", 5, 0),
            (10, "50/day token-bucket", 5, 0),
        ],
    ])
    .await;
}

#[tokio::test]
async fn a_day_does_not_take_over_the_count_of_a_month() {
    for day in [10, 30] {
        check(&[&[
            (day - 1, "50/month", 40, 40),
            (day, "10/day fixed-window", 20, 10),
            (day + 1, "10/day fixed-window", 20, 10),
        ]])
        .await;
    }
}

#[tokio::test]
async fn plans_that_count_different_things_keep_separate_states() {
    let (exports, searches) = (
        plan("exports", "pro", "2/day token-bucket"),
        plan("searches", "pro", "9/day token-bucket"),
    );

    for stack in stacks() {
        let limiter = stack.limiter("1/s");
        for (plan, requests, expected) in [(&searches, 3, 3), (&exports, 3, 2), (&searches, 9, 6)] {
            let allowed = stack.allowed(&limiter, Some(plan), requests).await;
            assert_eq!(allowed, expected, "{:?}", stack.shape);
        }
    }
}

#[tokio::test]
async fn a_migration_is_decided_by_the_store_itself() {
    // At this rate, a batch would have all the tokens that are migrated.
    const LIMIT: &str = "100000/s fixed-window";
    // A former plan whose limit has a name shares its state with a plan that counts that name.
    let former = LIMIT.parse::<Limit>().unwrap().named("old");
    let (old, new) = (plan("old", "pro", LIMIT), plan("calls", "pro", LIMIT));

    for stack in stacks() {
        let (shape, limiter) = (stack.shape, stack.limiter("1/s"));
        let direct = RateLimiter::new(Arc::clone(&stack.server.memory), former.clone());
        assert!(direct.under(&old).acquire("ann", 60).await.unwrap().is_allowed());
        let migrate = || limiter.under(&new).migrate_usage("ann", "pro", &former);

        if shape.is_down {
            assert_eq!(
                migrate().await.unwrap_err().kind(),
                ErrorKind::Unavailable,
                "{shape:?}"
            );
            stack.server.fail_with(None);
        }
        for _ in 0..2 {
            migrate().await.unwrap();
            let left = direct.under(&new).remaining("ann").await.unwrap().tokens;
            assert_eq!(left, 99_940, "{shape:?}");
        }
    }
}

#[tokio::test]
async fn a_migration_does_not_carry_usage_into_the_next_window() {
    const LIMIT: &str = "100/min fixed-window";
    let former = LIMIT.parse::<Limit>().unwrap().named("old");
    let (old, new) = (plan("old", "pro", LIMIT), plan("calls", "pro", LIMIT));

    // The migration reads a second after its start, and writes after another.
    for (start, expected) in [(57, 40), (58, 100)] {
        let mut stack = stacks().next().unwrap();
        let direct = stack.limiter("1/s");
        assert!(direct.under(&old).acquire("ann", 60).await.unwrap().is_allowed());

        stack.clock.advance(Duration::from_secs(start));
        stack.server.slow_clock = Some(stack.clock);
        let slow = RateLimiter::new(stack.server, former.clone());
        slow.under(&new)
            .migrate_usage("ann", "pro", &former)
            .await
            .unwrap();

        let left = direct.under(&new).remaining("ann").await.unwrap().tokens;
        assert_eq!(left, expected, "from second {start}");
    }
}

#[tokio::test]
async fn a_migration_of_several_quotas_needs_a_store_that_reports_them() {
    let mut server = stacks().next().unwrap().server;
    server.reports_parts = false;
    let limiter = RateLimiter::new(server, "1/s".parse().unwrap());

    let one = plan("calls", "pro", "100/month");
    limiter
        .under(&one)
        .migrate_usage("ann", "pro", one.limit())
        .await
        .unwrap();

    let two = plan("calls", "pro", "10/s and 100/month");
    let result = limiter.under(&two).migrate_usage("ann", "pro", two.limit()).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unsupported);
}

#[tokio::test]
async fn processes_with_the_same_plan_share_one_quota() {
    for stack in stacks().filter(|stack| !stack.shape.is_down) {
        assert_eq!(stack.allowed_as_pro("10/month", 4).await, 4, "{:?}", stack.shape);
        let allowed = stack.other_process().allowed_as_pro("10/month", 9).await;
        assert_eq!(allowed, 6, "{:?}", stack.shape);
    }
}

#[tokio::test]
async fn work_above_its_estimate_is_charged_beyond_a_lease_and_in_an_outage() {
    let pro = plan("tokens", "pro", "1000/month");

    for stack in stacks() {
        let limiter = stack.limiter("1/s");
        let meter = |estimate, used| {
            let work = async move { Ok::<_, rate_limiter::Refusal>(((), used)) };
            limiter.under(&pro).meter("ann", estimate, work)
        };

        meter(10, 5_000).await.unwrap();
        let next = meter(10, 10).await;
        assert_matches!(next, Err(rate_limiter::Refusal::Denied(_)), "{:?}", stack.shape);
    }
}
