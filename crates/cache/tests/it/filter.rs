//! A membership filter in front of a cache.

use std::{assert_matches, sync::Arc};

use cache::{Cache, ErrorKind, Floor, Memory, WriteError};
use filters::{Answer, KeyHasher, Local, Membership, Plan, Xxh3};

use crate::rows::Rows;

type Client = Cache<u64, String, Rows, Memory<u64, String>>;

const HASHER: Xxh3 = Xxh3::seeded(7);

fn hash(key: u64) -> u64 {
    HASHER.hash(key.to_string().as_bytes())
}

fn client(rows: &Rows, filter: &Local) -> Client {
    let store = Memory::builder().max_capacity(1_000).build().unwrap();
    Cache::builder(rows.clone(), store)
        .filter(Arc::new(filter.clone()), HASHER)
        .build()
        .unwrap()
}

#[tokio::test]
async fn a_stored_filter_is_not_asked_with_another_hasher() {
    let directory = testkit::Scratch::new().unwrap();
    let stored = || Local::builder().directory(directory.path());

    let cache = |filter: &Local, hasher: Xxh3| {
        let store = Memory::builder().build::<u64, String>().unwrap();
        let built = Cache::builder(Rows::new(), store)
            .filter(Arc::new(filter.clone()), hasher)
            .build();
        built.map(|_: Client| ()).map_err(|error| error.kind())
    };

    let filter = stored().build().unwrap();
    assert_eq!((cache(&filter, HASHER), cache(&filter, HASHER)), (Ok(()), Ok(())));
    drop(filter);

    // This simulates a restart of the service with a new secret.
    let filter = stored().build().unwrap();
    assert_eq!(cache(&filter, Xxh3::seeded(8)), Err(ErrorKind::Config));
    assert_eq!(cache(&filter, HASHER), Ok(()));
    drop(filter);

    let named = stored()
        .hasher(filters::fingerprint(&Xxh3::seeded(8)))
        .build()
        .unwrap();
    assert_eq!(cache(&named, Xxh3::seeded(8)), Ok(()));
}

/// Creates a filter with the keys 0 to 9.
async fn filter() -> Local {
    let filter = Local::builder().build().unwrap();
    let keys: Vec<u64> = (0..10).map(hash).collect();
    filter
        .rebuild(
            Plan::for_bits(100, 20.0).unwrap(),
            &mut filters::scan(async || Ok(keys)),
        )
        .await
        .unwrap();
    filter
}

#[tokio::test]
async fn keys_that_the_filter_denies_reach_no_database() {
    let rows = Rows::new().with(1, "one").with(50, "past the filter");
    let filter = filter().await;
    let cache = client(&rows, &filter);
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    assert_eq!(cache.get(&2).await.unwrap(), None, "may be there, and is not");
    assert_eq!(rows.loads(), 2);
    assert_eq!(cache.get(&50).await.unwrap(), None);

    let values = cache.get_many(&[50, 1, 51, 2]).await;
    let values: Vec<_> = values.into_iter().map(Result::unwrap).collect();
    assert_eq!(values, [None, Some("one".to_owned()), None, None]);
    assert_eq!(rows.loads(), 2);
    assert_eq!((cache.stats().filtered, cache.stats().misses), (3, 2));
}

#[tokio::test]
async fn a_row_is_found_as_soon_as_it_is_written() {
    let rows = Rows::new();
    let filter = filter().await;
    let cache = client(&rows, &filter);
    assert_eq!(cache.get(&70).await.unwrap(), None);
    rows.hold_writes();

    let write = {
        let cache = cache.clone();
        tokio::spawn(async move { cache.write(&70, "new".to_owned()).await })
    };

    while filter.answer(hash(70)) == Answer::Absent {
        tokio::task::yield_now().await;
    }

    assert_eq!(filter.state().await.unwrap().unsettled, 1);
    rows.let_writes_through();
    write.await.unwrap().unwrap();
    assert_eq!(cache.get(&70).await.unwrap().as_deref(), Some("new"));
    assert_eq!(filter.state().await.unwrap().unsettled, 0);
    cache.delete(&70).await.unwrap();
    assert_eq!(cache.get(&70).await.unwrap(), None);
    assert_eq!(filter.answer(hash(70)), Answer::Maybe, "until it is rebuilt");
}

#[tokio::test]
async fn a_row_that_the_filter_does_not_take_is_not_written() {
    let rows = Rows::new().with(1, "one");
    let filter = filter().await;
    let cache = client(&rows, &filter);
    let writes = rows.writes();
    filter.close().await.unwrap();

    match cache.write(&80, "new".to_owned()).await {
        Err(WriteError::NotAnnounced(error)) => assert_eq!(error.kind(), ErrorKind::Closed),
        other => panic!("{other:?}"),
    }

    assert_eq!(rows.writes(), writes);
    // A filter that fails denies nothing.
    let values = cache.get_many(&[1, 80]).await;
    assert_eq!(values[0].as_ref().unwrap().as_deref(), Some("one"));
    assert_eq!(cache.stats().filter_errors, 1);
}

#[tokio::test]
async fn a_row_of_another_program_is_found_after_its_invalidation() {
    let rows = Rows::new().with(70, "new");
    let filter = filter().await;
    let cache = client(&rows, &filter);
    assert_eq!(cache.get(&70).await.unwrap(), None);

    cache.invalidate(&70, Floor::UNKNOWN).await.unwrap();
    assert_eq!(cache.get(&70).await.unwrap().as_deref(), Some("new"));
    assert_eq!(filter.state().await.unwrap().unsettled, 0);
    assert_eq!(filter.answer(hash(71)), Answer::Absent);
}

#[tokio::test]
async fn an_entry_is_invalidated_even_if_the_filter_fails() {
    let rows = Rows::new().with(1, "old");
    let filter = filter().await;
    let cache = client(&rows, &filter);
    cache.get(&1).await.unwrap();
    filter.close().await.unwrap();

    rows.set(1, Some("new"));
    let result = cache.invalidate(&1, Floor::UNKNOWN).await;
    assert_matches!(result, Err(WriteError::NotInFilter(_)));
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("new"));
}
