//! Cases for [`migrate_usage`](crate::Under::migrate_usage). A *former* plan is one of version 0.1, which did not
//! say what it counted.

use std::{sync::Arc, time::Duration};

use super::{Case, Fixture, done, kind_of, plans::ALGORITHMS, releases::rolling_updates, retry_after};
use crate::{ErrorKind, Limit, Plan, RateLimiter, Request, Result, SharedLimiter, Store};

const DAY: Duration = Duration::from_hours(24);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        migrated_usage_is_added_to_that_of_the_plan_once,
        concurrent_migrations_add_the_usage_once,
        migrated_usage_stays_within_the_quota,
        two_limits_of_a_former_plan_migrate_separately,
        a_migration_follows_the_edits_of_a_former_plan,
        each_quota_migrates_its_own_usage.needs(rolling_updates),
        a_later_migration_adds_what_a_window_has_counted_since,
        usage_that_has_expired_does_not_migrate,
        an_upgrade_keeps_the_migrated_tokens_of_a_bucket,
        more_tokens_than_one_request_can_take_migrate,
        the_usage_of_the_first_releases_migrates.needs(rolling_updates),
        a_former_limit_with_a_name_migrates_only_to_another_name,
        a_migration_that_cannot_be_right_is_refused,
    ]
}

/// A customer of the former plan `pro`.
#[derive(Clone)]
struct Customer {
    limiter: SharedLimiter,
    key: String,
}

impl Customer {
    fn new(f: &Fixture, name: &str) -> Self {
        Self {
            limiter: RateLimiter::new(Arc::clone(&f.store), limit("1/h")),
            key: format!("{}{name}", f.prefix),
        }
    }

    /// Takes `cost` tokens as `Plan::new("pro", limit)` did.
    async fn take_formerly(&self, limit: &Limit, cost: u32) {
        let (store, former) = (self.limiter.store(), limit.for_former_plan("pro"));

        for stored in former.former_states_in(store) {
            let response = store.decide(self.key.as_bytes(), stored, Request::Take(cost), None);
            assert_eq!(done(response.await).taken, cost, "{limit:?}");
        }
    }

    async fn take(&self, plan: &Plan, cost: u32) {
        assert!(done(self.limiter.under(plan).acquire(&self.key, cost).await).is_allowed());
    }

    async fn try_migrate(&self, former: &Limit, plan: &Plan) -> Result<()> {
        self.limiter
            .under(plan)
            .migrate_usage(&self.key, "pro", former)
            .await
    }

    /// Returns the tokens that each quota of `plan` has left afterwards.
    async fn migrate(&self, former: &Limit, plan: &Plan) -> Vec<u64> {
        done(self.try_migrate(former, plan).await);
        self.remaining(plan).await
    }

    async fn remaining(&self, plan: &Plan) -> Vec<u64> {
        done(self.limiter.under(plan).remaining(&self.key).await).by_part
    }
}

fn limit(text: &str) -> Limit {
    done(text.parse())
}

fn counting(counted: &str, limit: &Limit) -> Plan {
    done(Plan::counting(counted, "pro", limit.clone()))
}

/// A limit of `tokens` a day for each kind of state.
fn daily(tokens: u32) -> [Limit; 4] {
    ALGORITHMS.map(|algorithm| limit(&format!("{tokens}/day {algorithm}")))
}

fn customers(f: &Fixture) -> [Customer; 4] {
    ALGORITHMS.map(|algorithm| Customer::new(f, algorithm))
}

async fn migrated_usage_is_added_to_that_of_the_plan_once(f: Fixture) {
    for (customer, limit) in customers(&f).iter().zip(&daily(100)) {
        let plan = counting("calls", limit);
        assert_eq!(customer.migrate(limit, &plan).await, [100], "{limit:?}");

        customer.take_formerly(limit, 60).await;
        customer.take(&plan, 10).await;
        assert_eq!(customer.migrate(limit, &plan).await, [30], "{limit:?}");

        customer.take(&plan, 5).await;
        assert_eq!(customer.migrate(limit, &plan).await, [25], "{limit:?}");
    }
}

async fn concurrent_migrations_add_the_usage_once(f: Fixture) {
    for (customer, limit) in customers(&f).iter().zip(&daily(100)) {
        let plan = counting("calls", limit);
        customer.take_formerly(limit, 20).await;

        let callers = (0..8).map(|_| {
            let (customer, limit, plan) = (customer.clone(), limit.clone(), plan.clone());
            tokio::spawn(async move {
                done(customer.try_migrate(&limit, &plan).await);
                customer.take(&plan, 1).await;
            })
        });
        for caller in callers.collect::<Vec<_>>() {
            done(caller.await);
        }

        assert_eq!(customer.remaining(&plan).await, [72], "{limit:?}");
    }
}

async fn migrated_usage_stays_within_the_quota(f: Fixture) {
    let (customer, former) = (Customer::new(&f, "ann"), limit("100/month"));
    customer.take_formerly(&former, 100).await;

    let small = counting("calls", &limit("70/month"));
    assert_eq!(customer.migrate(&former, &small).await, [0]);

    // The rest has room after an upgrade.
    let large = counting("calls", &limit("500/month"));
    assert_eq!(customer.migrate(&former, &large).await, [400]);
}

async fn two_limits_of_a_former_plan_migrate_separately(f: Fixture) {
    for (index, customer) in customers(&f).iter().enumerate() {
        let (searches, exports) = (&daily(100)[index], &daily(5)[index]);
        customer.take_formerly(searches, 60).await;
        customer.take_formerly(exports, 2).await;

        // The limit of the new plan can stand for the former one.
        for (counted, former, expected) in [("exports", exports, 3), ("searches", searches, 40)] {
            let plan = counting(counted, former);
            assert_eq!(
                customer.migrate(plan.limit(), &plan).await,
                [expected],
                "{former:?}"
            );
        }

        let unused = &daily(5_000)[index];
        let plan = counting("imports", unused);
        assert_eq!(customer.migrate(unused, &plan).await, [5_000], "{unused:?}");
    }
}

async fn a_migration_follows_the_edits_of_a_former_plan(f: Fixture) {
    let customer = Customer::new(&f, "ann");
    customer.take_formerly(&limit("50/month"), 20).await;
    customer.take_formerly(&limit("100/month"), 40).await;

    // The customer has made no request under the last edit.
    let plan = counting("calls", &limit("150/month"));
    for former in ["150/month", "100/month"] {
        assert_eq!(customer.migrate(&limit(former), &plan).await, [90], "{former}");
    }
}

async fn each_quota_migrates_its_own_usage(f: Fixture) {
    // Start at midnight, so that the hours below are in one day.
    let day = limit("1/day fixed-window");
    assert!(f.allows("calendar", &day, 1).await);
    f.advance(retry_after(f.take("calendar", &day, 1).await)).await;

    for algorithm in ALGORITHMS {
        let customer = Customer::new(&f, algorithm);
        let former = limit(&format!("80/h {algorithm} and 100/day {algorithm} and 900/month"));
        customer.take_formerly(&former, 48).await;
        f.advance(Duration::from_hours(2)).await;
        customer.take_formerly(&former, 10).await;

        let plan = counting(
            "calls",
            &limit(&format!("5/s and 200/day {algorithm} and 900/month")),
        );
        let same = counting("same", &former);
        let refilled = if algorithm == "gcra" { 8 } else { 0 };
        for _ in 0..2 {
            let left = customer.migrate(&former, &plan).await;
            assert_eq!(left, [5, 142 + refilled, 842], "{algorithm}");

            let left = customer.migrate(&former, &same).await;
            assert_eq!(left, [70, 42 + refilled, 842], "{algorithm}");
        }
    }
}

async fn a_later_migration_adds_what_a_window_has_counted_since(f: Fixture) {
    let (customer, former) = (Customer::new(&f, "ann"), limit("100/month"));
    let plan = counting("calls", &former);

    customer.take_formerly(&former, 60).await;
    assert_eq!(customer.migrate(&former, &plan).await, [40]);
    customer.take_formerly(&former, 7).await;
    assert_eq!(customer.migrate(&former, &plan).await, [33]);

    f.advance(31 * DAY).await;
    customer.take_formerly(&former, 9).await;
    assert_eq!(customer.migrate(&former, &plan).await, [91]);
}

async fn usage_that_has_expired_does_not_migrate(f: Fixture) {
    for (customer, limit) in customers(&f).iter().zip(&daily(100)) {
        let plan = counting("calls", limit);
        customer.take_formerly(limit, 90).await;
        assert_eq!(customer.migrate(limit, &plan).await, [10], "{limit:?}");

        for _ in 0..9 {
            f.advance(DAY / 4).await;
            let before = customer.remaining(&plan).await;
            assert_eq!(customer.migrate(limit, &plan).await, before, "{limit:?}");
        }
        assert_eq!(customer.remaining(&plan).await, [100], "{limit:?}");
    }
}

async fn an_upgrade_keeps_the_migrated_tokens_of_a_bucket(f: Fixture) {
    let (customer, former) = (Customer::new(&f, "ann"), limit("100/day token-bucket"));
    customer.take_formerly(&former, 60).await;
    assert_eq!(customer.migrate(&former, &counting("calls", &former)).await, [40]);

    let larger = counting("calls", &limit("500/day token-bucket"));
    assert_eq!(customer.migrate(&former, &larger).await, [440]);
}

async fn more_tokens_than_one_request_can_take_migrate(f: Fixture) {
    let (customer, former) = (Customer::new(&f, "ann"), limit("10000000000/month"));
    for _ in 0..3 {
        customer.take_formerly(&former, 3_000_000_000).await;
    }

    let plan = counting("bytes", &former);
    assert_eq!(customer.migrate(&former, &plan).await, [1_000_000_000]);
}

async fn the_usage_of_the_first_releases_migrates(f: Fixture) {
    for (index, limit) in daily(8).into_iter().enumerate() {
        let plan = counting("calls", &limit);

        // Version 0.1.1 has counted under the quotas, and 0.1.2 in the slots of a limit with this name.
        for (version, stored) in [
            ("0.1.1", limit.clone().or_named_as(None)),
            ("0.1.2", limit.clone().named("plan:pro")),
        ] {
            let key = format!("{version} {index}");
            assert!(f.allows(&key, &stored, 3).await);

            let left = Customer::new(&f, &key).migrate(&limit, &plan).await;
            assert_eq!(left, [5], "{version}: {limit:?}");
        }
    }
}

async fn a_former_limit_with_a_name_migrates_only_to_another_name(f: Fixture) {
    for (customer, limit) in customers(&f).iter().zip(daily(100)) {
        let former = limit.named("calls");
        customer.take_formerly(&former, 30).await;

        let same = counting("calls", &former);
        assert_eq!(customer.remaining(&same).await, [70], "{former:?}");
        assert_eq!(customer.migrate(&former, &same).await, [70], "{former:?}");

        let other = counting("requests", &former);
        assert_eq!(customer.migrate(&former, &other).await, [70], "{former:?}");
    }
}

async fn a_migration_that_cannot_be_right_is_refused(f: Fixture) {
    let (customer, month) = (Customer::new(&f, "ann"), limit("100/month"));
    customer.take_formerly(&month, 60).await;

    for (former, plan) in [
        (month.clone(), counting("plan:pro", &month)),
        (month.clone(), counting("calls", &limit("100/day token-bucket"))),
        (
            limit("10/s and 100/month"),
            counting("calls", &limit("10/s and 100/30day token-bucket")),
        ),
        (month.clone().named(""), counting("calls", &month)),
    ] {
        let result = customer.try_migrate(&former, &plan).await;
        assert_eq!(kind_of(result), ErrorKind::Config, "{plan:?}");
    }
}
