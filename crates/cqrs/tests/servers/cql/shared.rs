//! Several processes, several stores, and many events.

use std::{sync::Arc, time::Duration};

use cqrs::{
    Aggregates, Checkpoint, CqlStore, ErrorKind, EventStore as _, Feed as _, NewEvents, Polling, StreamId,
    View,
    backend::{Capability, CheckpointStore as _},
};
use testkit::{Direction, Failed, FaultProxy, SplitMix64, unique};
use tokio::{select, task::JoinSet, try_join};

use crate::{
    count::{Counted, Counter, Counts, SOON, Up, Zeros},
    keyspace::connect,
};

/// Opens two independent handles on one store.
async fn two(url: &str, shards: u32) -> Result<[CqlStore; 2], Failed> {
    let name = unique("cqrs");
    let cql = connect(url).await?;
    Ok([
        CqlStore::open_with_shards(cql.clone(), &name, shards).await?,
        CqlStore::open(cql, &name).await?,
    ])
}

pub(crate) async fn processes_that_write_together_lose_nothing(url: &str) -> Result<(), Failed> {
    const CLIENTS: u64 = 8;
    const EACH: usize = 25;

    let stores = two(url, 2).await?;
    let views = stores
        .each_ref()
        .map(|store| View::follow(store, Counts::default()));

    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let store = &stores[client as usize % 2];
        let counters = Aggregates::<Counter, _>::builder(store).retries(10_000).build();

        clients.spawn(async move {
            let mut token = Checkpoint::default();
            let mut random = SplitMix64(client);
            for _ in 0..EACH {
                let done = counters.execute(&(random.below(5)).to_string(), Up).await;
                token.advance(done.unwrap_or_else(|error| panic!("{error:?}")).position);
            }

            token
        });
    }

    let mut token = Checkpoint::default();
    clients.join_all().await.iter().for_each(|seen| token.merge(seen));
    assert_eq!(token.total(), CLIENTS * EACH as u64);

    for view in &views {
        view.wait(token.clone(), SOON).await?;
        assert_eq!(view.read(|counts| counts.0.values().sum::<u64>()), token.total());
        assert!(view.parked().is_empty(), "{:?}", view.parked());
    }

    Ok(())
}

/// The busy writer needs fewer round trips for a batch than the other needs to catch up with it, and so wins every race.
pub(crate) async fn a_busy_process_lets_another_one_append(url: &str) -> Result<(), Failed> {
    let node = url.split('/').nth(2).ok_or("no node")?;
    let proxy = FaultProxy::start(node.parse()?)?;
    let (url, name) = (url.replace(node, &proxy.addr().to_string()), unique("turns"));
    let busy = CqlStore::open(connect(&url).await?, &name).await?;
    let other = CqlStore::open(connect(&url).await?, &name).await?;
    proxy.delay(Direction::ToClient, Duration::from_millis(50));

    let append = async |store: &CqlStore, key: &str, count: u64| {
        let stream = StreamId::new("counter", key)?;
        for version in 0..count {
            let mut events = NewEvents::new();
            events.add(&[Counted(version + 1)], None)?;
            store.append(&stream, version, &events).await?;
        }
        Ok::<_, Failed>(())
    };
    let append_later = async {
        busy.wait_for_events(&Checkpoint::default(), Polling::default())
            .await?;
        append(&other, "other", 3).await
    };

    // Two clients that are a round trip apart keep the writer's queue from ever being empty.
    let second_client = async {
        busy.health().await?;
        append(&busy, "second", 70).await
    };
    let append_all_the_time = async { try_join!(append(&busy, "first", 70), second_client) };

    select! {
        result = append_later => result,
        result = append_all_the_time => result.and(Err("the other process is still waiting".into())),
    }
}

/// More events than fit into a partition, and larger ones than fit into a row.
pub(crate) async fn long_streams_and_large_events_are_found_again(url: &str) -> Result<(), Failed> {
    const MOST: usize = NewEvents::MAX_BYTES;

    let name = unique("cqrs");
    let cql = connect(url).await?;
    let stream = StreamId::new("zeros", "a")?;

    let sizes = [
        vec![10; 100],
        vec![MOST; 10],
        vec![1; 4_500],
        vec![MOST, 1, 1],
        vec![2; 4_500],
    ];

    let mut all = Vec::new();
    for sizes in sizes {
        let mut events = NewEvents::new();
        events.add(&sizes.iter().map(|size| Zeros(*size)).collect::<Vec<_>>(), None)?;

        // A new handle has to find the end of the stream.
        let fresh = CqlStore::open_with_shards(cql.clone(), &name, 1).await?;
        let appended = fresh.append(&stream, all.len() as u64, &events).await?;
        all.extend(sizes);
        assert_eq!(
            (appended.version, appended.position.number),
            (all.len() as u64, all.len() as u64)
        );
    }

    let reader = CqlStore::open(cql, &name).await?;
    for is_log in [true, false] {
        let mut read = Vec::new();
        let mut batches = 0;
        loop {
            let after = read.len() as u64;
            let batch = match is_log {
                true => reader.read_shard(0, after, 2_000).await?,
                false => reader.read(&stream, after, 2_000).await?,
            };

            let sizes: Vec<_> = batch.iter().map(|event| event.payload().len()).collect();
            assert!(sizes.iter().sum::<usize>() < 10 * MOST, "{sizes:?}");
            read.extend(sizes);
            batches += 1;

            if batch.is_end() {
                break;
            }
        }

        assert!(
            read == all && batches < 15,
            "{} events in {batches} batches",
            read.len()
        );
    }

    Ok(())
}

pub(crate) async fn stores_of_other_names_have_events_of_their_own(url: &str) -> Result<(), Failed> {
    let [one, again] = two(url, 3).await?;
    let [two, _] = two(url, 1).await?;
    for (store, ups) in [(&one, 1), (&two, 3)] {
        let counters = Aggregates::<Counter, _>::new(store);
        for _ in 0..ups {
            counters
                .execute("a", Up)
                .await
                .map_err(|error| format!("{error:?}"))?;
        }

        store.save("progress", 0, vec![ups]).await?;
    }

    // An existing store keeps its number of shards.
    let Capability { shards, .. } = again.capability();
    assert_eq!((shards, two.capability().shards), (3, 1));

    let stream = StreamId::new("counter", "a")?;
    for (store, ups) in [(&again, 1), (&two, 3)] {
        assert_eq!(store.read(&stream, 0, 10).await?.len(), usize::from(ups));
        assert_eq!(
            store.load("progress").await?.map(|register| register.value),
            Some(Arc::from([ups]))
        );
    }

    Ok(())
}

pub(crate) async fn bad_names_are_refused(url: &str) -> Result<(), Failed> {
    let cql = connect(url).await?;
    for (name, shards) in [
        ("", 1),
        ("a b", 1),
        ("{a}", 1),
        (&*"x".repeat(201), 1),
        ("bank", 0),
        ("bank", 1_025),
    ] {
        let refused = CqlStore::open_with_shards(cql.clone(), name, shards).await;
        assert_eq!(
            refused.err().map(|error| error.kind()),
            Some(ErrorKind::Invalid),
            "{name:?}"
        );
    }

    Ok(())
}
