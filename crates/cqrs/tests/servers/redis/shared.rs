//! Stores on shared servers.

use std::sync::Arc;

use backends::{Config, Redis};
use cqrs::{
    Aggregates, Checkpoint, EventStore as _, Feed as _, NewEvents, RedisStore, StreamId, View,
    backend::CheckpointStore as _,
};
use testkit::Failed;
use tokio::task::JoinSet;

use crate::count::{Counter, Counts, SOON, Up, Zeros};

pub(crate) async fn connect(url: &str) -> Result<Arc<Redis>, Failed> {
    Ok(Arc::new(
        Redis::connect(&Config::parse(url)?.request_timeout(SOON)).await?,
    ))
}

/// The second store has the name that the first one uses for a shard.
pub(crate) async fn stores_of_other_names_have_events_of_their_own(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    let name = testkit::unique("cqrs");
    let one = RedisStore::open_with_shards(Arc::clone(&redis), &name, 3).await?;

    let two = RedisStore::open_with_shards(Arc::clone(&redis), &format!("{name}:1"), 1).await?;
    for (store, ups) in [(&one, 2), (&two, 5)] {
        let counters = Aggregates::<Counter, _>::new(store);
        for _ in 0..ups {
            for key in 0..9 {
                counters
                    .execute(&key.to_string(), Up)
                    .await
                    .map_err(|error| format!("{error:?}"))?;
            }
        }

        store.save("progress", 0, vec![ups]).await?;
    }

    // An existing store keeps its number of shards.
    let again = RedisStore::open(Arc::clone(&redis), &name).await?;
    assert_eq!((again.capability().shards, two.capability().shards), (3, 1));
    assert_eq!(events(&again).await?, 18);
    one.remove().await?;
    assert_eq!((events(&one).await?, one.load("progress").await?), (0, None));
    assert_eq!(events(&two).await?, 45);
    assert_eq!(two.read(&StreamId::new("counter", "7")?, 0, 100).await?.len(), 5);
    assert_eq!(
        two.load("progress").await?.map(|register| register.value[0]),
        Some(5)
    );
    two.remove().await?;
    Ok(())
}

pub(crate) async fn events(store: &RedisStore) -> Result<u64, Failed> {
    let mut seen = Checkpoint::default();
    for shard in 0..store.capability().shards {
        while let Some(last) = store.read_shard(shard, seen.at(shard), 1_000).await?.last() {
            seen.advance(last.position());
        }
    }

    Ok(seen.total())
}

pub(crate) async fn a_view_has_what_another_handle_writes_meanwhile(url: &str) -> Result<(), Failed> {
    const EACH: u64 = 200;

    let name = testkit::unique("cqrs");
    let reader = RedisStore::open(connect(url).await?, &name).await?;
    let writer = RedisStore::open(connect(url).await?, &name).await?;
    let view = View::follow(&reader, Counts::default());
    let counters = Aggregates::<Counter, _>::new(&writer);

    let mut clients = JoinSet::new();
    for client in 0..20 {
        let counters = counters.clone();
        clients.spawn(async move {
            let mut token = Checkpoint::default();
            for _ in 0..EACH {
                let done = counters.execute(&client.to_string(), Up).await;
                token.advance(done.unwrap_or_else(|error| panic!("{error:?}")).position);
            }
            token
        });
    }

    for token in clients.join_all().await {
        view.wait(token, SOON).await?;
    }

    view.read(|counts| {
        assert_eq!(counts.0.len(), 20);
        assert!(counts.0.values().all(|count| *count == EACH), "{counts:?}");
    });
    assert!(view.parked().is_empty());
    writer.remove().await?;
    Ok(())
}

/// A batch of large events contains few of them, so that no reply is too long.
pub(crate) async fn a_log_with_large_events_is_read_in_parts(url: &str) -> Result<(), Failed> {
    const MOST: usize = NewEvents::MAX_BYTES;

    let name = testkit::unique("cqrs");
    let store = RedisStore::open_with_shards(connect(url).await?, &name, 1).await?;
    let sizes = [vec![10; 100], vec![MOST; 20], vec![10; 5_000]].concat();

    // The last append has thousands of events.
    let (some, many) = sizes.split_at(120);
    for (key, sizes) in some.chunks(10).chain([many]).enumerate() {
        let mut events = NewEvents::new();
        let zeros: Vec<_> = sizes.iter().map(|size| Zeros(*size)).collect();
        events.add(&zeros, None)?;
        store
            .append(&StreamId::new("zeros", &key.to_string())?, 0, &events)
            .await?;
    }

    // A new handle does not know the sizes yet. The second read does.
    let fresh = RedisStore::open(connect(url).await?, &name).await?;
    for _ in 0..2 {
        let mut read = Vec::new();
        let mut batches = 0;
        loop {
            let batch = fresh.read_shard(0, read.len() as u64, 2_000).await?;
            let bytes: Vec<_> = batch.iter().map(|event| event.payload().len()).collect();
            assert!(bytes.iter().sum::<usize>() < 10 * MOST, "{bytes:?}");
            read.extend(bytes);
            batches += 1;

            if batch.is_end() {
                break;
            }
        }

        assert!(
            read == sizes && batches < 12,
            "{} events in {batches} batches",
            read.len()
        );
    }

    store.remove().await?;
    Ok(())
}
