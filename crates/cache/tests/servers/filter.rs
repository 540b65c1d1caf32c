//! Which caches accept a filter that only one process has.

use std::sync::Arc;

use backends::Backend;
use cache::{Builder, Cache, ErrorKind, Key, ReadOnly, Reads, Row, Source, Store, Version};
use filters::{Local, Xxh3};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

pub(crate) fn trials() -> Trials {
    let storages = [(Server::Memory, true), (Server::Redis, cfg!(feature = "redis"))];
    on_storages(
        "only_a_shared_store_refuses_a_local_filter",
        &storages,
        async |url: &str| stores(url).await,
    )
    .into()
}

async fn stores(url: &str) -> Result<(), Failed> {
    let store = cache::open::<u64, String>(&Backend::open(url).await?, &unique("filter")).await?;
    let source = ReadOnly::new(Reads::Latest, async |id: u64| {
        Ok(Row::new(format!("user {id}"), Version::MAX))
    });

    let is_refused = refuses_a_local_filter(|| Cache::builder(source, Arc::clone(&store)))?;
    assert_eq!(is_refused, url.starts_with("redis"));
    Ok(())
}

/// Returns whether the cache refuses a `Local` filter. With `sees_all_writes`, it has to accept one.
pub(crate) fn refuses_a_local_filter<K, V, S, T>(builder: impl Fn() -> Builder<S, T>) -> Result<bool, Failed>
where
    K: Key,
    V: Clone + Send + Sync + 'static,
    S: Source<K, V>,
    T: Store<K, V>,
{
    let filter = Arc::new(Local::builder().build()?);
    let filtered = || builder().filter(Arc::clone(&filter) as _, Xxh3::default());
    filtered().sees_all_writes().build()?;

    let Err(error) = filtered().build() else {
        return Ok(false);
    };
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
    for remedy in ["HostedBloom", "sees_all_writes"] {
        assert!(error.to_string().contains(remedy), "{error}");
    }
    Ok(true)
}
