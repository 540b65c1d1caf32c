//! Adding recipients to a store that is slow, or fails. These tests run on a paused clock.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use notification::{
    BoxFuture, Category, RecipientId, Recipients,
    backend::{RecipientRecord, RecipientStore},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const WRITE_TIME: Duration = Duration::from_millis(10);

#[tokio::test(start_paused = true)]
async fn concurrent_additions_share_their_writes_and_a_name_gets_one_number() {
    let store = Arc::new(Store::default());
    let recipients = open(&store).await;
    let started = Instant::now();

    let names: Vec<_> = (0..600)
        .map(|index| format!("{}@example.com", index / 2))
        .collect();
    let ids = add_at_once(&recipients, &names).await;
    assert!(started.elapsed() <= 4 * WRITE_TIME, "{:?}", started.elapsed());

    let reopened = open(&store).await;
    assert_eq!(store.records.lock().unwrap().len(), 300);
    for (name, id) in names.iter().zip(ids) {
        assert_eq!(reopened.find(name), Some(id.unwrap()));
    }
}

#[tokio::test(start_paused = true)]
async fn the_numbers_of_a_failed_write_go_to_nobody_else() {
    let store = Arc::new(Store::default());
    let recipients = open(&store).await;

    // The first name is written alone, and the others together.
    *store.failure.lock().unwrap() = Some((1, ErrorKind::Timeout));
    let ids = add_at_once(&recipients, &["ada", "ben", "cid", "dan"]).await;
    assert!(ids[0].is_ok() && ids[1..].iter().all(Result::is_err));
    assert_eq!(recipients.find("cid"), None);

    // Nothing piles up during the outage.
    recipients.find_or_add("eve").await.unwrap_err();
    *store.failure.lock().unwrap() = None;

    assert_eq!(recipients.find_or_add("cid").await.unwrap(), RecipientId(2));
    assert_eq!(store.names(), ["ada", "ben", "cid", "dan"]);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_the_store_refuses_does_not_fail_later_additions() {
    let store = Arc::new(Store::default());
    let recipients = open(&store).await;

    *store.failure.lock().unwrap() = Some((0, ErrorKind::Invalid));
    recipients.find_or_add("ada").await.unwrap_err();
    *store.failure.lock().unwrap() = None;

    recipients.find_or_add("ben").await.unwrap();
    assert_eq!(store.names(), ["ben"]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_is_dropped_in_a_shared_write_fails_no_other() {
    let store = Arc::new(Store::default());
    let recipients = open(&store).await;

    // Once Ada is stored, Ben's call writes Cid as well.
    let (ada, ben, cid) = tokio::join!(
        recipients.find_or_add("ada"),
        timeout(WRITE_TIME * 3 / 2, recipients.find_or_add("ben")),
        recipients.find_or_add("cid"),
    );
    assert!(ben.is_err());
    assert_eq!((ada.unwrap(), cid.unwrap()), (RecipientId(0), RecipientId(2)));
    assert_eq!(store.names(), ["ada", "ben", "cid"]);
}

#[tokio::test(start_paused = true)]
async fn callers_that_give_up_on_a_slow_store_do_not_pile_up() {
    let store = Arc::new(Store::default());
    let recipients = open(&store).await;

    // Only the first of them gets as far as a number.
    for name in ["ada", "ben", "cid"] {
        let added = timeout(WRITE_TIME / 2, recipients.find_or_add(name)).await;
        assert!(added.is_err());
    }

    recipients.find_or_add("dan").await.unwrap();
    assert_eq!(store.names(), ["ada", "dan"]);
}

/// Applies a write at once, and replies after [`WRITE_TIME`].
#[derive(Debug, Default)]
struct Store {
    records: Mutex<BTreeMap<u32, RecipientRecord>>,
    /// Writes fail with this kind once the store has so many records. Only an invalid one is not applied.
    failure: Mutex<Option<(usize, ErrorKind)>>,
}

impl Store {
    fn names(&self) -> Vec<String> {
        let records = self.records.lock().unwrap();
        records.values().map(|record| record.name.to_string()).collect()
    }
}

impl RecipientStore for Store {
    fn load(&self, from: RecipientId, max: usize) -> BoxFuture<'_, Result<Vec<RecipientRecord>>> {
        let records = self.records.lock().unwrap();
        let page = records
            .range(from.0..)
            .take(max)
            .map(|(_, record)| record.clone());
        Box::pin(std::future::ready(Ok(page.collect())))
    }

    fn save(&self, new: Vec<RecipientRecord>) -> BoxFuture<'_, Result<()>> {
        let mut records = self.records.lock().unwrap();
        let failure = *self.failure.lock().unwrap();
        let failure = failure.and_then(|(from, kind)| (records.len() >= from).then_some(kind));
        if failure != Some(ErrorKind::Invalid) {
            records.extend(new.into_iter().map(|record| (record.person.0, record)));
        }

        Box::pin(async move {
            sleep(WRITE_TIME).await;
            failure.map_or(Ok(()), |kind| Err(Error::new(kind, "test", "save", "failed")))
        })
    }

    fn load_category_names(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async { Ok(None) })
    }

    fn save_category_names(&self, _: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

async fn open(store: &Arc<Store>) -> Arc<Recipients> {
    Arc::new(
        Recipients::open([Category::new("news")], store.clone())
            .await
            .unwrap(),
    )
}

/// Adds each name in a task of its own. The tasks start in the order of the names.
async fn add_at_once(recipients: &Arc<Recipients>, names: &[impl ToString]) -> Vec<Result<RecipientId>> {
    let mut tasks = JoinSet::new();
    for (index, name) in names.iter().enumerate() {
        let (recipients, name) = (Arc::clone(recipients), name.to_string());
        tasks.spawn(async move { (index, recipients.find_or_add(&name).await) });
    }

    let mut results = tasks.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, id)| id).collect()
}
