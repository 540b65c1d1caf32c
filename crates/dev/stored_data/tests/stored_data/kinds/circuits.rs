//! The circuits that a fleet shares on Redis: an open one, and one that lacks a second vote to open.

use circuit_breaker::{
    FleetRules, RedisStore, State,
    backend::{SharedState, Store, SyncRequest},
};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::CENTURY,
};

const OPEN: SyncRequest = SyncRequest::Open { epoch: 0 };

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("circuits", "fb60be5", &[Medium::Redis], check).written_by(write)]
}

async fn sync(location: &Location, circuit: &str, process: u64, request: SyncRequest) -> Result<SharedState> {
    let store = RedisStore::new(location.redis(), "shop")?;
    let rules = FleetRules::new(2, CENTURY);
    Ok(store.sync(circuit, &rules, process, request).await?)
}

async fn write(location: &Location) -> Result {
    for (circuit, process) in [("payments", 1), ("payments", 2), ("mails", 1)] {
        sync(location, circuit, process, OPEN).await?;
    }
    Ok(())
}

async fn check(location: &Location) -> Result {
    let open = sync(location, "payments", 3, SyncRequest::Read).await?;
    assert_eq!(open.state, State::Open);
    assert!(open.remaining > 0);

    assert!(!sync(location, "payments", 3, SyncRequest::Probe).await?.is_probe);
    assert_eq!(
        sync(location, "payments", 3, SyncRequest::Read).await?.epoch,
        open.epoch
    );

    let state = sync(location, "mails", 2, OPEN).await?.state;
    assert_eq!(state, State::Open, "the stored vote was not counted");
    Ok(())
}
