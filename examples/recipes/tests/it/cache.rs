//! The recipes for the cache.

use std::{collections::HashMap, io, time::Duration};

use cache::SimpleCache;
use tokio::time::timeout;

use self::list_page::prices;
use crate::process::run;

#[expect(dead_code, reason = "its `main` runs as a process")]
#[path = "../../src/bin/list_page.rs"]
mod list_page;

#[test]
fn an_error_is_shared_but_not_cached_and_a_missing_row_is_cached_until_it_is_written() {
    let expected = [
        "query for user 7",
        "outage: (Err(DatabaseDown), Err(DatabaseDown))",
        "query for user 7",
        "no row: Ok(None)",
        "again: Ok(None)",
        "query for user 7",
        r#"new row: Ok(Some("ann@example.org"))"#,
    ];
    assert_eq!(run(env!("CARGO_BIN_EXE_cache_loader"), ""), expected);
}

#[test]
fn only_one_tenant_loses_its_entries_including_one_that_was_being_loaded() {
    let expected = [
        "tenant 1, /home: new",
        "tenant 1, /about: new",
        "tenant 2, /home: old",
    ];
    assert_eq!(run(env!("CARGO_BIN_EXE_tenant_cache"), ""), expected);
}

#[test]
fn a_page_queries_only_its_misses_and_all_of_them_at_once() {
    let expected = [
        "query for [1, 2, 3]",
        "page [1, 2, 3]: [Some(100), Some(200), Some(300)]",
        "query for [4, 5]",
        "page [3, 4, 5]: [Some(300), Some(400), None]",
        "page [5, 1, 4]: [None, Some(100), Some(400)]",
    ];
    assert_eq!(run(env!("CARGO_BIN_EXE_list_page"), ""), expected);
}

/// A writer changes product 2 and invalidates it, while the query's response is on its way.
#[tokio::test(start_paused = true)]
async fn a_page_does_not_cache_a_row_that_changed_during_its_query() {
    let cache = &SimpleCache::builder().build();
    let overtaken = |products| async move {
        cache.invalidate(&2).await.unwrap();
        Ok(rows(products, 100))
    };
    prices(cache, &[1, 2], overtaken).await.unwrap();

    let page = prices(cache, &[1, 2], async |products| Ok(rows(products, 200))).await;
    assert_eq!(page.unwrap(), [Some(100), Some(200)]);
}

/// After a failed query, several tasks show pages that are empty, overlap, or list a product twice.
#[tokio::test(start_paused = true)]
async fn concurrent_pages_are_complete_after_an_outage() {
    let cache = SimpleCache::builder().build();
    let failed = prices(&cache, &[1, 2], async |_| Err(io::ErrorKind::TimedOut.into())).await;
    assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::TimedOut);

    let pages = [
        vec![],
        vec![1, 2, 1],
        (0..300).collect(),
        (0..300).rev().collect(),
    ];
    let tasks = pages.map(|products| {
        let cache = cache.clone();
        tokio::spawn(async move {
            let page = prices(&cache, &products, async |products| Ok(rows(products, 100))).await;
            assert_eq!(page.unwrap(), vec![Some(100); products.len()]);
        })
    });
    for task in tasks {
        timeout(Duration::from_millis(100), task).await.unwrap().unwrap();
    }
}

fn rows(products: Vec<u64>, cents: u64) -> HashMap<u64, u64> {
    products.into_iter().map(|product| (product, cents)).collect()
}
