//! One cache on every storage, which is chosen by a string alone.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Backend, Storage, conformance::names_separate};
use cache::{Cache, ErrorKind, Raw, ReadOnly, Reads, Row, SimpleCache, Version};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        // Another crate may have enabled directories.
        (Server::Disk, Storage::COMPILED.contains(&"disk")),
        (Server::Redis, cfg!(feature = "redis")),
    ];

    on_storages(
        "entries_are_where_the_text_says",
        &storages,
        async |text: &str| caches(text).await,
    )
    .and(on_storages(
        "a_name_is_for_one_source",
        &storages,
        async |text: &str| one_source(text).await,
    ))
    .and(on_storages("names_separate", &storages, async |text: &str| {
        names(text).await
    }))
    .into()
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let visit = async |name: &str| {
        let source = ReadOnly::new(Reads::Latest, async |_: u64| {
            Ok(Row::new(String::new(), Version::MAX))
        });
        let cache = Cache::builder(source, cache::open::<u64, String>(&backend, name).await?).build()?;
        cache.get(&7).await?;
        Ok(cache.stats().hits)
    };

    names_separate(&backend, &unique("names"), visit).await;

    // The key `0:key` of one name must not be the key `key` of that name with `:0`.
    let backend = Backend::open(text).await?;
    let visit = async |name: &str| {
        let builder = SimpleCache::<String, String>::builder().time_to_live(Duration::from_secs(600));
        let cache = builder.open_with(&backend, name, Raw).await?;
        let traces = u64::from(cache.get("key").await.is_some());
        cache.insert("key".to_owned(), String::new()).await?;
        cache.insert("0:key".to_owned(), String::new()).await?;
        Ok(traces)
    };

    names_separate(&backend, &unique("names"), visit).await;
    Ok(())
}

async fn one_source(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let store = async || cache::open::<u64, String>(&backend, &name).await;
    let users = ReadOnly::new(Reads::Latest, async |id: u64| {
        Ok(Row::new(format!("user {id}"), Version::MAX))
    });
    let orders = ReadOnly::new(Reads::Latest, async |id: u64| {
        Ok(Row::new(format!("order {id}"), Version::MAX))
    });

    let first = Cache::builder(users, store().await?).table("users").build()?;
    Cache::builder(users, store().await?).build()?;

    let refused = Cache::builder(orders, store().await?).build();
    assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::Config));

    // The user may know that another source has the same rows.
    Cache::builder(orders, store().await?).table("users").build()?;

    drop(first);
    Cache::builder(orders, store().await?).build()?;

    // On Redis, the key `eu:7` of one would be the key `7` of the other.
    let echo = ReadOnly::new(Reads::Latest, async |key: String| Ok(Row::new(key, Version::MAX)));
    let _outer = Cache::builder(echo, cache::open::<String, String>(&backend, &name).await?).build()?;

    let inner = Cache::builder(
        users,
        cache::open::<u64, String>(&backend, &format!("{name}:eu")).await?,
    )
    .build();

    assert_eq!(
        inner.err().map(|error| error.kind()),
        text.starts_with("redis").then_some(ErrorKind::Config)
    );
    Ok(())
}

async fn caches(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let count = Arc::<AtomicU64>::default();

    let read = async |name: &str| {
        let backend = backend.clone();
        let name = name.to_owned();
        let loads = Arc::clone(&count);

        let read = tokio::spawn(async move {
            let load = move |user: u64| {
                loads.fetch_add(1, Ordering::Relaxed);
                async move { Ok(Row::new(format!("user {user}"), Version::MAX)) }
            };

            let store = cache::open::<u64, String>(&backend, &name).await?;
            let cache = Cache::builder(ReadOnly::new(Reads::Latest, load), store)
                .early_refresh(0.0)
                .build()?;
            cache.get(&7).await
        });

        assert_eq!(read.await??.as_deref(), Some("user 7"));
        Ok::<_, Failed>(count.load(Ordering::Relaxed))
    };

    assert_eq!(read(&name).await?, 1);
    assert_eq!(read(&name).await?, 1, "the same name has the same entries");

    let other = format!("{name}.other");
    assert_eq!(read(&other).await?, 2, "another name has entries of its own");

    #[cfg(feature = "redis")]
    if let Storage::Redis(redis) = &backend.storages()[0] {
        for name in [&name, &other] {
            let store = cache::RedisStore::<u64, String>::builder()
                .prefix(name)
                .build::<u64, String>(redis.clone());
            store.clear().await?;
        }
    }

    Ok(())
}
