//! Plans that are edited, and plans with several limits.

use super::{Stack, shapes, stacks};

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
        &[(10, "20/day", 10, 10), (10, "10/day", 9, 5)],
        &[(10, "20/day fixed-window", 30, 20), (10, "30/month", 30, 10)],
        &[(10, "40/day", 50, 40), (10, "1/h burst 24", 30, 0)],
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
            (10, "20/day", 25, 20),
            (10, "50/day", 60, 50),
            (10, "20/day", 5, 0),
            (10, "50/day", 5, 0),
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
async fn two_limits_of_one_plan_keep_separate_states() {
    check(&[
        &[
            (10, "200/day", 1, 1),
            (10, "10/day", 9, 9),
            (10, "200/day", 210, 199),
            (10, "10/day", 9, 1),
        ],
        // The larger quota is used up before the first request under the smaller one.
        &[(10, "60/day", 70, 60), (10, "5/day", 9, 5)],
        &[
            (10, "60/day fixed-window", 20, 20),
            (10, "5/day fixed-window", 9, 5),
            (10, "60/day fixed-window", 50, 40),
            (11, "5/day fixed-window", 9, 5),
            (11, "60/day fixed-window", 70, 60),
        ],
        // Similar quotas look like an edit at first, and are separate from then on.
        &[
            (10, "20/month", 1, 1),
            (10, "10/month", 20, 9),
            (10, "20/month", 30, 19),
        ],
        // One of the two is edited.
        &[
            (10, "200/month", 50, 50),
            (10, "5/month", 3, 3),
            (10, "8/month", 9, 5),
            (10, "200/month", 160, 150),
        ],
    ])
    .await;
}

#[tokio::test]
async fn the_denial_of_one_limit_does_not_delay_the_other() {
    for stack in stacks() {
        assert_eq!(stack.allowed_as_pro("2/day", 3).await, 2, "{:?}", stack.shape);
        assert_eq!(stack.allowed_as_pro("90/day", 3).await, 3, "{:?}", stack.shape);
    }
}

#[tokio::test]
async fn processes_with_the_same_plan_share_one_quota() {
    for stack in stacks().filter(|stack| !stack.shape.is_down) {
        assert_eq!(stack.allowed_as_pro("10/month", 4).await, 4, "{:?}", stack.shape);
        let allowed = stack.other_process().allowed_as_pro("10/month", 9).await;
        assert_eq!(allowed, 6, "{:?}", stack.shape);
    }
}
