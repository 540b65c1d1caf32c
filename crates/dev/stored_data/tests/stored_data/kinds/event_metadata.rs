//! What is stored with an event besides its payload: its metadata and its stamp.

use cqrs::{
    EventStore, Metadata, NewEvents, StreamId,
    backend::{Batch, CheckpointStore},
};
use serde::{Deserialize, Serialize};

use super::event_stores::Store;
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

/// The names of the stores.
pub(super) const DOORS: &str = "doors";
pub(super) const BELLS: &str = "bells";

/// A parser of JSON that is not exact loses the last digit.
const PITCH: f64 = 0.300_000_000_000_000_04;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Door {
    Opened { number: u8 },
}

cqrs::json_event!(Door { Opened = "opened" 1 });

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Bell {
    Rang { pitch: f64 },
}

cqrs::json_event!(Bell { Rang = "rang" 1 });

/// The same event after the user has renamed its variant.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum RenamedBell {
    Sounded { pitch: f64 },
}

cqrs::json_event!(RenamedBell { Sounded = "rang" 1 });

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("event_metadata", "f462ecbf", Medium::BACKENDS, check_metadata).written_by(write_metadata),
        Kind::new("event_stamps", "fb6b33f9", Medium::BACKENDS, check_stamp).written_by(write_stamp),
    ]
}

/// The metadata of each event in turn.
fn metadata() -> [Metadata; 3] {
    let several = Metadata::new()
        .with("user", "Çora")
        .with("empty", "")
        .with("correlation_id", "request-17");
    let large = Metadata::new().with("large", "x".repeat(1_000));
    [several, Metadata::new(), large]
}

async fn write_metadata(location: &Location) -> Result {
    let mut events = NewEvents::new();
    for (number, metadata) in (0..).zip(metadata()) {
        events.add_with_metadata(&[Door::Opened { number }], None, &metadata)?;
    }

    let store = cqrs::open(&location.backend, DOORS).await?;
    store.append(&StreamId::new("door", "front")?, 0, &events).await?;
    Ok(())
}

async fn check_metadata(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, DOORS).await?;
    let by_stream = store.read(&StreamId::new("door", "front")?, 0, 10).await?;
    let shard = by_stream.get(0).ok_or("the stream is empty")?.position().shard;
    let by_shard = store.read_shard(shard, 0, 10).await?;

    for events in [by_stream, by_shard] {
        assert_eq!(events.len(), 3);
        for ((number, metadata), event) in (0..).zip(metadata()).zip(events.iter()) {
            assert_eq!(event.decode::<Door>()?, Door::Opened { number });
            assert_eq!(event.metadata()?, metadata);
        }
    }
    Ok(())
}

/// Begins a stream of the store [`BELLS`] with one event.
pub(super) async fn ring(store: &Store, key: &str) -> Result {
    let mut events = NewEvents::new();
    events.add(&[Bell::Rang { pitch: PITCH }], None)?;
    store.append(&StreamId::new("bell", key)?, 0, &events).await?;
    Ok(())
}

async fn stamped_events(store: &Store) -> Result<Batch> {
    Ok(store.read(&StreamId::new("bell", "before")?, 0, 1).await?)
}

/// Also saves the stamp in a register, from which the check learns it.
async fn write_stamp(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, BELLS).await?;
    ring(&store, "before").await?;

    let stamp = stamped_events(&store).await?.get(0).unwrap().stamp().unwrap();
    store.save("stamp", 0, stamp.to_le_bytes().to_vec()).await?;
    Ok(())
}

async fn check_stamp(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, BELLS).await?;
    let events = stamped_events(&store).await?;
    let event = events.get(0).ok_or("the stream is empty")?;
    assert_eq!(
        event.decode::<RenamedBell>()?,
        RenamedBell::Sounded { pitch: PITCH }
    );

    let stamp = event.stamp().ok_or("the event has no stamp")?;
    let register = store.load("stamp").await?.ok_or("the register is missing")?;
    assert_ne!(stamp, 0);
    assert_eq!(register.value[..], stamp.to_le_bytes());
    Ok(())
}
