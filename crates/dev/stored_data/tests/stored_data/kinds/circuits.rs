//! The circuits that a fleet shares on Redis: an open one, and one that lacks a second vote to open.

use circuit_breaker::{
    FleetRules, RedisStore, State,
    backend::{SharedState, Store, SyncRequest},
};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Place,
    time::CENTURY,
};

const OPEN: SyncRequest = SyncRequest::Open { epoch: 0 };

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("circuits", "fb60be5", &[Medium::Redis], check).written_by(write)]
}

async fn sync(place: &Place, circuit: &str, process: u64, request: SyncRequest) -> Result<SharedState> {
    let store = RedisStore::new(place.redis(), "shop")?;
    let rules = FleetRules::new(2, CENTURY);
    Ok(store.ask(circuit, &rules, process, request).await?)
}

async fn write(place: &Place) -> Result {
    for (circuit, process) in [("payments", 1), ("payments", 2), ("mails", 1)] {
        sync(place, circuit, process, OPEN).await?;
    }
    Ok(())
}

async fn check(place: &Place) -> Result {
    let open = sync(place, "payments", 3, SyncRequest::Look).await?;
    assert_eq!(open.state, State::Open);
    assert!(open.rest > 0);

    assert!(!sync(place, "payments", 3, SyncRequest::Probe).await?.is_probe);
    assert_eq!(
        sync(place, "payments", 3, SyncRequest::Look).await?.epoch,
        open.epoch
    );

    let state = sync(place, "mails", 2, OPEN).await?.state;
    assert_eq!(state, State::Open, "the stored vote was not counted");
    Ok(())
}
