//! The recipes for the cache.

use crate::process::run;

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
