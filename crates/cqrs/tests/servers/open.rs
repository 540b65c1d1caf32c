//! One read model on every storage, which is chosen by a string alone.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use backends::{Backend, Storage, conformance::names_separate};
use bank::{Account, BankCommand, SOON};
use cqrs::{
    Aggregates, CommandIds, ErrorKind, EventError, EventHandler, EventStore, Feed, HandlerResult, Projection,
    Reactor, Recorded, StreamId, View,
};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

#[expect(dead_code, reason = "others use the rest")]
#[path = "../it/bank.rs"]
pub(crate) mod bank;

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Scylla, cfg!(feature = "scylla")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];

    let suite = on_storages("events_are_where_the_text_says", &storages, async |text: &str| {
        #[cfg(feature = "scylla")]
        if text.starts_with("scylla") {
            return records(&crate::keyspace::shared(text).await?).await;
        }
        records(text).await
    });
    suite.into()
}

#[derive(Default)]
struct Count(u64);

impl Projection for Count {
    fn apply(&mut self, _: &Recorded<'_>) -> Result<(), EventError> {
        self.0 += 1;
        Ok(())
    }
}

#[derive(Clone, Default)]
struct Mails(Arc<AtomicU64>);

impl EventHandler for Mails {
    async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let ann = StreamId::new("account", "ann")?;

    let visit = async |name: &str| {
        let events = cqrs::open(&backend, name).await?;
        let traces = events.read(&ann, 0, 10).await?.iter().count();

        assert!(
            Aggregates::<Account, _>::new(&events)
                .execute("ann", BankCommand::Deposit(5))
                .await
                .is_ok()
        );

        Ok(traces as u64)
    };

    names_separate(&backend, &unique("names"), visit).await;

    #[cfg(feature = "disk")]
    if let Storage::Disk(disk) = &Backend::open(text).await?.storages()[0] {
        let backend = Backend::from(disk.clone());
        let events = cqrs::DiskStore::open(disk, "").await?;

        assert!(
            Aggregates::<Account, _>::new(&events)
                .execute("ann", BankCommand::Deposit(5))
                .await
                .is_ok()
        );

        let found = events_of_ann(&cqrs::open(&backend, "").await?).await?;
        assert_eq!(found, 1, "a name that only earlier releases accept");
    }

    Ok(())
}

/// Collects the key of each event.
#[derive(Default)]
struct Keys(Vec<String>);

impl Projection for Keys {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        self.0.push(event.key().to_owned());
        Ok(())
    }
}

/// A view that starts late gets the events of a new store in one order, and an existing store keeps its shards.
async fn order(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let events = cqrs::open(&backend, &unique("order")).await?;
    let accounts = Aggregates::<Account, _>::new(&events);

    let keys: Vec<_> = (0..40).map(|key| key.to_string()).collect();
    for key in &keys {
        assert!(accounts.execute(key, BankCommand::Deposit(5)).await.is_ok());
    }
    let view = View::follow(&events, Keys::default());
    view.ready(SOON).await?;
    assert_eq!(view.read(|seen| seen.0.clone()), keys);

    let name = unique("sharded");
    let shards = if backend.storages()[0].name() == "disk" {
        1
    } else {
        16
    };
    let sharded = cqrs::open_with_shards(&backend, &name, 16).await?;
    assert_eq!(sharded.capability().shards, shards);
    assert_eq!(cqrs::open(&backend, &name).await?.capability().shards, shards);

    let refused = cqrs::open_with_shards(&backend, &name, 0).await.err();
    assert_eq!(refused.map(|error| error.kind()), Some(ErrorKind::Invalid));
    Ok(())
}

async fn records(text: &str) -> Result<(), Failed> {
    names(text).await?;
    order(text).await?;

    let backend = Backend::open(text).await?;
    let name = unique("open");
    let mails = Mails::default();

    let counted = tokio::spawn({
        let backend = backend.clone();
        let name = name.clone();
        let mails = mails.clone();

        async move {
            let events = cqrs::open(&backend, &name).await?;
            let accounts = Aggregates::<Account, _>::builder(&events)
                .snapshots(&events, 100)
                .build();
            let view = View::follow(&events, Count::default());
            let reactor = Reactor::builder("mails").start(&events, &events, mails).await?;

            let Ok(done) = accounts.execute("ann", BankCommand::Deposit(5)).await else {
                return Ok(0);
            };

            reactor.wait(done.position, SOON).await?;
            view.read_after(done.position, SOON, |count| count.0).await
        }
    });

    assert_eq!(counted.await??, 1);
    assert_eq!(mails.0.load(Ordering::Relaxed), 1);

    let other = format!("{name}.other");
    assert_eq!(
        events_of_ann(&cqrs::open(&backend, &name).await?).await?,
        1,
        "the same name is the same store"
    );

    assert_eq!(
        events_of_ann(&cqrs::open(&backend, &other).await?).await?,
        0,
        "another name is another store"
    );

    match &backend.storages()[0] {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => {
            assert_eq!(
                events_of_ann(&cqrs::DiskStore::open(disk, &name).await?).await?,
                1
            );
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let store = cqrs::RedisStore::open(redis.clone(), &name).await?;
            assert_eq!(events_of_ann(&store).await?, 1);
            store.remove().await?;
            cqrs::RedisStore::open(redis.clone(), &other)
                .await?
                .remove()
                .await?;
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => {
            assert_eq!(
                events_of_ann(&cqrs::CqlStore::open(cql.clone(), &name).await?).await?,
                1
            );
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => {
            let store = cqrs::PostgresStore::open(postgres.clone(), &name).await?;
            assert_eq!(events_of_ann(&store).await?, 1);
            store.remove().await?;
            cqrs::PostgresStore::open(postgres.clone(), &other)
                .await?
                .remove()
                .await?;
        }
        _ => {}
    }

    Ok(())
}

async fn events_of_ann(store: &impl EventStore) -> Result<usize, Failed> {
    Ok(store
        .read(&StreamId::new("account", "ann")?, 0, 10)
        .await?
        .iter()
        .count())
}
