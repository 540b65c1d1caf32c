//! What customers have used of their plans.
//!
//! Up to 0.1.12, a plan did not have to say what it counts, and then kept its usage under its own name, with a
//! slot for each quota. Only `migrate_usage` reads that form, and nothing writes it. It leaves a *receipt* in the
//! state of the new plan, so that another call does not add the same usage again.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    task::{Context, Poll},
};

use http::{Request, Response};
use rate_limiter::{Limit, Plan, SharedLimiter, tower::RateLimitLayer};
use tower_layer::Layer;
use tower_service::Service;

use super::limits::{self, MONTHS, SLOW_BUCKET, assert_left, write_in_next_century};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

/// The limits of the plans `free` and `pro`, which have 200 and 400 tokens.
const BUCKETS: [&str; 2] = [SLOW_BUCKET, "2/365day burst 400"];
const WINDOWS: [&str; 2] = ["200/month", "400/month"];

/// What is counted, and how much of it the customer has used under `free`.
const USED: [(&str, u32); 2] = [("searches", 150), ("exports", 100)];

pub(super) fn kinds() -> Vec<Kind> {
    let servers = Medium::SERVERS;
    vec![
        Kind::new("plan_in_the_middleware", "fb6b33f9", servers, check_middleware)
            .written_by(write_middleware),
        Kind::new(
            "plan_migration_with_one_limit",
            "fb6b33f9",
            servers,
            check_one_limit,
        )
        .last_written_by("a1853131"),
        Kind::new(
            "plan_migration_with_several_limits",
            "fd2aaba8",
            servers,
            check_several_limits,
        )
        .last_written_by("a1853131"),
        Kind::new("counted_plans", "dc2530bf", servers, check_counted).written_by(write_counted),
        Kind::new("plan_migration_receipts", "de6869ea", servers, check_receipts).written_by(write_receipts),
    ]
}

/// Adds a quota to a limit, as a user may have done since. The usage then has to be found by the plan.
fn edited(limit: &str) -> Result<Limit> {
    Ok(format!("100000/s and {limit}").parse()?)
}

/// Sends requests through the middleware, and returns how many it admits. The plan counts under the name that
/// the plan `pro` had for its only limit, so it finds that usage without a migration.
async fn admitted(location: &Location, limit: Limit, requests: u64) -> Result<u64> {
    let plan = Plan::counting("plan:pro", "pro", limit)?;
    let limiter = limits::open(location, "plans").await?;
    let mut service = RateLimitLayer::builder(limiter, |_: &Request<()>| Some("ann"))
        .plan_by(move |_: &Request<()>| Some(plan.clone()))
        .build()?
        .layer(EmptyResponses);

    let mut admitted = 0;
    for _ in 0..requests {
        admitted += u64::from(service.call(Request::new(())).await?.status().is_success());
    }
    Ok(admitted)
}

async fn write_middleware(location: &Location) -> Result {
    assert_eq!(admitted(location, SLOW_BUCKET.parse()?, 100).await?, 100);
    Ok(())
}

async fn check_middleware(location: &Location) -> Result {
    assert_left(admitted(location, edited(SLOW_BUCKET)?, 200).await?, 100, 1);
    Ok(())
}

/// Moves a customer's usage of `limit` from the plan `pro` to one that counts `counted`, and takes all tokens
/// that are left. Returns their number.
async fn migrate(
    limiter: &SharedLimiter,
    customer: &str,
    counted: &str,
    former: &Limit,
    limit: &str,
) -> Result<u32> {
    let plan = Plan::counting(counted, "pro", edited(limit)?)?;
    limiter
        .under(&plan)
        .migrate_usage(customer, "pro", former)
        .await?;
    Ok(limiter.under(&plan).acquire_up_to(customer, 200).await?.taken)
}

async fn check_one_limit(location: &Location) -> Result {
    let limiter = limits::open(location, "plans").await?;
    for (counted, former) in [
        ("unchanged", SLOW_BUCKET.parse()?),
        ("edited", edited(SLOW_BUCKET)?),
    ] {
        assert_left(
            migrate(&limiter, "ann", counted, &former, SLOW_BUCKET).await?,
            100,
            1,
        );
    }
    Ok(())
}

async fn check_several_limits(location: &Location) -> Result {
    for (store, counted, limit, left, yearly_refill) in [
        ("slots", "searches", SLOW_BUCKET, 100, 1),
        ("slots", "exports", "1/365day burst 10", 7, 1),
        (MONTHS, "searches", "100/month", 40, 0),
        (MONTHS, "exports", "5/month", 3, 0),
    ] {
        let limiter = limits::open(location, store).await?;
        let tokens = migrate(&limiter, "bob", counted, &edited(limit)?, limit).await?;
        assert_left(tokens, left, yearly_refill);
    }

    // A limit with a name of its own kept its usage under that name.
    let limiter = limits::open(location, "slots").await?;
    let named = edited(SLOW_BUCKET)?.named("calls");
    assert_left(
        migrate(&limiter, "bob", "calls", &named, SLOW_BUCKET).await?,
        50,
        1,
    );
    Ok(())
}

async fn write_counted(location: &Location) -> Result {
    use_free_plan(&limits::open(location, "counted").await?, BUCKETS[0]).await?;
    write_in_next_century(location, async |limiter| use_free_plan(limiter, WINDOWS[0]).await).await
}

async fn use_free_plan(limiter: &SharedLimiter, limit: &str) -> Result {
    for (counted, used) in USED {
        let free = Plan::counting(counted, "free", limit.parse()?)?;
        assert!(limiter.under(&free).acquire("cora", used).await?.is_allowed());
    }
    Ok(())
}

/// The usage counts under the same plan, and after an upgrade to a larger one.
async fn check_counted(location: &Location) -> Result {
    for (store, [free, pro], yearly_refill) in [("counted", BUCKETS, 2), (MONTHS, WINDOWS, 0)] {
        let limiter = limits::open(location, store).await?;
        for (counted, used) in USED {
            let free = Plan::counting(counted, "free", free.parse()?)?;
            let tokens = limiter.under(&free).remaining("cora").await?.tokens;
            assert_left(tokens, (200 - used).into(), yearly_refill);

            let pro = Plan::counting(counted, "pro", pro.parse()?)?;
            let tokens = limiter.under(&pro).acquire_up_to("cora", 400).await?.taken;
            assert_left(tokens, (400 - used).into(), yearly_refill);
        }
    }
    Ok(())
}

/// A customer whose usage was migrated to the plan that counts `calls`.
struct Migrated {
    /// Adds to the usage that a migration reads, in place of the plan of 0.1.12.
    source: Plan,
    former: Limit,
    plan: Plan,
}

impl Migrated {
    const CUSTOMER: &str = "dora";

    /// The receipt of a bucket lasts until the usage has refilled.
    fn with_bucket() -> Result<Self> {
        Self::new("plan:pro", BUCKETS[0].parse()?, BUCKETS[0])
    }

    /// The receipt of a window ends with it. Only a named limit reads a window of the next century.
    fn with_window() -> Result<Self> {
        Self::new("former", WINDOWS[0].parse::<Limit>()?.named("former"), WINDOWS[0])
    }

    fn new(source: &str, former: Limit, limit: &str) -> Result<Self> {
        Ok(Self {
            source: Plan::counting(source, "pro", limit.parse()?)?,
            former,
            plan: Plan::counting("calls", "pro", limit.parse()?)?,
        })
    }

    async fn take_formerly(&self, limiter: &SharedLimiter, tokens: u32) -> Result {
        let decision = limiter
            .under(&self.source)
            .acquire(Self::CUSTOMER, tokens)
            .await?;
        assert!(decision.is_allowed());
        Ok(())
    }

    async fn migrate(&self, limiter: &SharedLimiter) -> Result {
        let under = limiter.under(&self.plan);
        Ok(under.migrate_usage(Self::CUSTOMER, "pro", &self.former).await?)
    }

    async fn left(&self, limiter: &SharedLimiter) -> Result<u64> {
        Ok(limiter.under(&self.plan).remaining(Self::CUSTOMER).await?.tokens)
    }

    async fn write(&self, limiter: &SharedLimiter) -> Result {
        self.take_formerly(limiter, 90).await?;
        self.migrate(limiter).await
    }
}

async fn write_receipts(location: &Location) -> Result {
    let limiter = limits::open(location, "receipts").await?;
    Migrated::with_bucket()?.write(&limiter).await?;
    write_in_next_century(location, async |limiter| {
        Migrated::with_window()?.write(limiter).await
    })
    .await
}

/// Another migration adds only what the former plan has counted since.
async fn check_receipts(location: &Location) -> Result {
    for (store, customer, yearly_refill) in [
        ("receipts", Migrated::with_bucket()?, 1),
        (MONTHS, Migrated::with_window()?, 0),
    ] {
        let limiter = limits::open(location, store).await?;
        assert_left(customer.left(&limiter).await?, 110, yearly_refill);
        customer.migrate(&limiter).await?;
        assert_left(customer.left(&limiter).await?, 110, yearly_refill);

        // What has refilled counts twice: the plan has it back, and the former usage has grown by less.
        customer.take_formerly(&limiter, 60).await?;
        customer.migrate(&limiter).await?;
        assert_left(customer.left(&limiter).await?, 50, 2 * yearly_refill);
    }
    Ok(())
}

#[derive(Clone)]
struct EmptyResponses;

impl Service<Request<()>> for EmptyResponses {
    type Response = Response<String>;
    type Error = Infallible;
    type Future = Ready<std::result::Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::result::Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        ready(Ok(Response::default()))
    }
}
