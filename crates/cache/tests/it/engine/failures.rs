//! A cache in one process whose store fails or is closed, or whose callers are dropped.

use std::assert_matches;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_write_whose_caller_is_dropped_invalidates_nevertheless() {
    let rows = Rows::new().with(1, "old");
    let (_clock, cache) = client(&rows);
    cache.get(&1).await.unwrap();
    rows.hold_writes();

    let write = tokio::spawn({
        let cache = cache.clone();
        async move { cache.write(&1, "new".to_owned()).await }
    });
    settle().await;
    write.abort();
    settle().await;
    rows.let_writes_through();
    settle().await;
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("new"));
}

#[tokio::test(start_paused = true)]
async fn an_invalidation_that_could_not_be_delivered_is_tried_again_and_not_served_here_meanwhile() {
    let rows = Rows::new().with(1, "old").with(2, "old");
    let store = Arc::new(Unreliable::new(local().1));
    let cache: Client<_> = Cache::builder(rows.clone(), Arc::clone(&store))
        .max_pending(1)
        .build()
        .unwrap();

    cache.get(&1).await.unwrap();
    cache.get(&2).await.unwrap();
    store.fail_invalidations(true);

    let failed = cache.write(&1, "new".to_owned()).await.unwrap_err();
    assert_matches!(
        failed,
        WriteError::NotInvalidated { queued: true, .. },
        "{failed}"
    );

    let failed = cache.write(&2, "new".to_owned()).await.unwrap_err();
    assert_matches!(
        failed,
        WriteError::NotInvalidated { queued: false, .. },
        "{failed}"
    );
    assert_eq!((cache.pending(), cache.stats().invalidations_dropped), (1, 1));

    assert_eq!(
        cache.get(&1).await.unwrap().as_deref(),
        Some("new"),
        "past the entry, which is old"
    );

    assert_eq!(
        store.get(&1).await.unwrap().unwrap().value.as_deref(),
        Some("old")
    );
    store.fail_invalidations(false);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(cache.pending(), 0);
    assert!(store.get(&1).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn while_the_store_fails_reads_are_loads() {
    let rows = Rows::new().with(1, "one");
    let store = Arc::new(Unreliable::new(local().1));
    let cache: Client<_> = Cache::builder(rows.clone(), Arc::clone(&store)).build().unwrap();
    store.fail_everything(true);
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));

    let values = cache.get_many(&[1]).await;
    assert_eq!(
        values.into_iter().map(Result::unwrap).collect::<Vec<_>>(),
        [Some("one".to_owned())]
    );
    assert_eq!(rows.loads(), 2);
    assert!(cache.stats().store_errors >= 2);
}

#[tokio::test(start_paused = true)]
async fn a_fill_that_fails_gives_its_lease_back() {
    let rows = Rows::new().with(1, "one");
    let store = Arc::new(Unreliable::new(local().1));
    let cache: Client<_> = Cache::builder(rows.clone(), Arc::clone(&store)).build().unwrap();
    store.fail_fills(true);
    cache.get(&1).await.unwrap();
    settle().await;
    store.fail_fills(false);

    let before = tokio::time::Instant::now();
    cache.get(&1).await.unwrap();
    assert!(
        before.elapsed() < ms(100),
        "calls do not wait for an unused lease"
    );
    cache.get(&1).await.unwrap();
    assert_eq!((rows.loads(), cache.stats().hits), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_floor_of_doubt_keeps_a_row_out_for_its_time() {
    let rows = Rows::new();
    let version = rows.set(1, Some("one"));
    let (clock, store) = local();
    let cache = exact(&rows, &store).floor(ms(500)).build().unwrap();
    cache.invalidate(&1, Floor::at(version)).await.unwrap();

    for _ in 0..3 {
        assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("one"));
    }

    assert_eq!((cache.stats().refused_tie, cache.stats().hits), (3, 0));
    clock.advance(ms(501));
    cache.get(&1).await.unwrap();
    cache.get(&1).await.unwrap();
    assert_eq!(cache.stats().hits, 1);
}

#[tokio::test]
async fn what_cannot_work_is_refused_when_it_is_built() {
    type Set = Builder<Rows, Arc<Local>>;

    let kind = |change: fn(Set) -> Set| {
        let built = change(exact(&Rows::new(), &local().1)).build::<u64, String>();
        built.map(|_| ()).unwrap_err().kind()
    };

    assert_eq!(
        kind(|builder| builder.time_to_live(Duration::ZERO)),
        ErrorKind::Config
    );
    assert_eq!(
        kind(|builder| builder.negative_ttl(Some(Duration::ZERO))),
        ErrorKind::Config
    );
    assert_eq!(kind(|builder| builder.jitter(1.0)), ErrorKind::Config);
    assert_eq!(kind(|builder| builder.jitter(f64::NAN)), ErrorKind::Config);
    assert_eq!(kind(|builder| builder.early_refresh(-1.0)), ErrorKind::Config);
    assert_eq!(kind(|builder| builder.lease(Duration::ZERO)), ErrorKind::Config);
    assert_eq!(kind(|builder| builder.lease(Duration::MAX)), ErrorKind::Config);
    assert_eq!(kind(|builder| builder.max_batch_loads(0)), ErrorKind::Config);
    assert_eq!(
        kind(|builder| builder.ack(Ack::Replicas(1))),
        ErrorKind::Unsupported
    );
}

#[tokio::test]
async fn a_closed_cache_says_so_and_leaves_the_database_alone() {
    let rows = Rows::new().with(1, "one");
    let (_clock, cache) = client(&rows);
    cache.get(&1).await.unwrap();
    cache.close().await.unwrap();

    let loads = rows.loads();
    let writes = rows.writes();
    assert_eq!(cache.get(&1).await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(cache.get(&2).await.unwrap_err().kind(), ErrorKind::Closed);

    let many = cache
        .get_many(&[1, 2])
        .await
        .into_iter()
        .map(|value| value.unwrap_err().kind());

    assert_eq!(many.collect::<Vec<_>>(), [ErrorKind::Closed; 2]);
    assert_eq!(cache.health().await.unwrap_err().kind(), ErrorKind::Closed);

    let refused = [
        cache.write(&1, "new".to_owned()).await,
        cache.delete(&1).await,
        cache.invalidate(&1, Floor::UNKNOWN).await,
    ];

    for refused in refused {
        match refused {
            Err(WriteError::Closed(error)) => assert_eq!(error.kind(), ErrorKind::Closed),
            other => panic!("{other:?}"),
        }
    }

    assert_eq!((rows.loads(), rows.writes(), cache.pending()), (loads, writes, 0));
    cache.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_key_whose_invalidation_waits_is_not_loaded_after_close() {
    let rows = Rows::new().with(1, "old");
    let store = Arc::new(Unreliable::new(local().1));
    let cache: Client<_> = Cache::builder(rows.clone(), Arc::clone(&store)).build().unwrap();
    store.fail_invalidations(true);
    cache.write(&1, "new".to_owned()).await.unwrap_err();

    assert_eq!(
        cache.close().await.unwrap_err().kind(),
        ErrorKind::Conflict,
        "it was not delivered"
    );

    let loads = rows.loads();
    assert_eq!(cache.get(&1).await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(
        cache.get_many(&[1]).await.remove(0).unwrap_err().kind(),
        ErrorKind::Closed
    );
    assert_eq!(rows.loads(), loads);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_end_overtakes_does_not_claim_that_someone_invalidates() {
    let rows = Rows::new().with(1, "old");
    let (_clock, cache) = client(&rows);
    rows.hold_writes();

    let write = tokio::spawn({
        let cache = cache.clone();
        async move { cache.write(&1, "new".to_owned()).await }
    });
    settle().await;
    cache.close().await.unwrap();
    rows.let_writes_through();

    let failed = write.await.unwrap().unwrap_err();
    assert_matches!(
        failed,
        WriteError::NotInvalidated { queued: false, .. },
        "{failed}"
    );
    assert_eq!(cache.pending(), 0);
}

#[tokio::test]
async fn a_store_that_was_closed_past_the_cache_is_noticed_once() {
    let rows = Rows::new().with(1, "old");
    let (_clock, store) = local();
    let cache = exact(&rows, &store).build::<u64, String>().unwrap();
    Store::close(&store).await.unwrap();

    let failed = cache.write(&1, "new".to_owned()).await.unwrap_err();
    assert_matches!(
        failed,
        WriteError::NotInvalidated { queued: false, .. },
        "{failed}"
    );

    let writes = rows.writes();
    let refused = cache.write(&1, "newer".to_owned()).await.unwrap_err();
    assert_matches!(refused, WriteError::Closed(_), "{refused}");
    assert_eq!((rows.writes(), cache.pending()), (writes, 0));
}
