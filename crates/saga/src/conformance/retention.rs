//! An id runs again only after a retention that the user has chosen.
//!
//! These are conformance cases.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use super::{Case, Fixture, scenario::without_hanging};
use crate::{
    Call, DynSagaLog, Engine, EngineBuilder, ErrorKind, HandlerResult, ManualClock, Saga, SagaLog, Step,
    Time,
    backend::{Capability, DefaultRetention},
};

const DAY: Duration = Duration::from_hours(24);

type Charges = Arc<AtomicU32>;
type Builder = EngineBuilder<u32, Charges, Arc<dyn DynSagaLog>>;

/// What the processes of a service share.
struct Shop {
    fixture: Fixture,
    clock: ManualClock,
    charges: Charges,
}

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        an_engine_without_a_retention_removes_nothing.needs(durable),
        a_chosen_retention_removes_only_older_sagas,
    ]
}

fn durable(capability: &Capability) -> Result<(), &'static str> {
    capability.durable.then_some(()).ok_or("a durable log")
}

async fn an_engine_without_a_retention_removes_nothing(fixture: Fixture) {
    let default = SagaLog::capability(&fixture.log).default_retention;
    let shop = Shop::with_order(fixture).await;
    shop.clock.advance(3_650 * DAY);

    if default == DefaultRetention::MustBeChosen {
        let error = shop.builder().build().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("Duration::MAX"), "{error}");
    } else {
        assert_eq!(shop.charges_after_upkeep(shop.builder()).await, 1);
    }

    assert_eq!(
        shop.charges_after_upkeep(shop.builder().manual_recovery()).await,
        1
    );
}

async fn a_chosen_retention_removes_only_older_sagas(fixture: Fixture) {
    let shop = Shop::with_order(fixture).await;
    shop.clock.advance(30 * DAY);

    for (retention, charges) in [(Duration::MAX, 1), (31 * DAY, 1), (29 * DAY, 2)] {
        let builder = shop.builder().retention(retention);
        assert_eq!(shop.charges_after_upkeep(builder).await, charges, "{retention:?}");
    }
}

impl Shop {
    async fn with_order(fixture: Fixture) -> Self {
        let shop = Self {
            fixture,
            clock: ManualClock::at(Time::ZERO + 20_000 * DAY),
            charges: Charges::default(),
        };
        shop.order().await;
        shop
    }

    fn builder(&self) -> Builder {
        let saga = Saga::new([Step::new("charge", charge)]);
        Engine::builder(saga, Arc::clone(&self.charges), Arc::clone(&self.fixture.log))
            .clock(self.clock.clone())
    }

    /// Sends the same order each time.
    async fn order(&self) {
        let engine = self.builder().manual_recovery().build().unwrap();
        let outcome = without_hanging(engine.execute("order-17", 500)).await;
        assert!(outcome.unwrap().is_completed());
    }

    /// Lets an engine look after the log, repeats the order, and returns how often it has been charged in all.
    async fn charges_after_upkeep(&self, builder: Builder) -> u32 {
        // After `close`, `watch` runs exactly one round.
        let engine = builder.build().unwrap();
        engine.close().await.unwrap();
        without_hanging(engine.watch(DAY)).await;

        self.order().await;
        self.charges.load(Ordering::Relaxed)
    }
}

async fn charge(_: &mut u32, charges: &Call<Charges>) -> HandlerResult {
    charges.fetch_add(1, Ordering::Relaxed);
    Ok(())
}
