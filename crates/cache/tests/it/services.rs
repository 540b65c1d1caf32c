//! Uses stores and sources that are chosen at run time as services do: in a spawned task and in the handler
//! of a web server. The main purpose is that this compiles.

use std::sync::Arc;

use cache::{Cache, DynSource, DynStore, Memory};
use testkit::answered;

use crate::rows::Rows;

type Shared = Cache<u64, String, Arc<dyn DynSource<u64, String>>, Arc<dyn DynStore<u64, String>>>;

async fn hello(cache: Shared) -> String {
    let names = cache.get_many(&[1]).await;
    assert_eq!(names.len(), 1);
    cache.write(&1, "Bea".to_owned()).await.unwrap();
    cache.get(&1).await.unwrap().unwrap_or_default()
}

#[tokio::test]
async fn a_cache_whose_parts_are_chosen_at_run_time_serves_requests() {
    let rows: Arc<dyn DynSource<u64, String>> = Arc::new(Rows::new().with(1, "Ann"));
    let store: Arc<dyn DynStore<u64, String>> = Arc::new(Memory::builder().build().unwrap());
    let cache: Shared = Cache::builder(rows, store).build().unwrap();
    let reader = cache.clone();
    let name = tokio::spawn(async move { reader.get(&1).await.unwrap() });
    assert_eq!(name.await.unwrap().as_deref(), Some("Ann"));
    assert_eq!(answered(hello, cache).await, "Bea");
}
