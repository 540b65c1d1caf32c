//! Lists that are longer than a page.

use serde_json::{Value, json};

use super::{Site, TOKENS, order};

/// Follows `next` to the end of a list, and returns one `member` of the items of each page.
async fn pages(site: &Site, trader: &str, path: &str, member: &str) -> Value {
    let list = path[1..].split(['/', '?']).next().unwrap();
    let mut pages = Vec::new();
    let mut after = String::new();

    loop {
        let page = site.get(trader, &format!("{path}&after={after}")).await;
        let items = page[list].as_array().unwrap();
        pages.push(items.iter().map(|item| item[member].clone()).collect());

        if page["next"].is_null() {
            return Value::Array(pages);
        }
        after = page["next"].to_string();
    }
}

#[tokio::test]
async fn orders_trades_and_accounts_are_paged_and_filtered() {
    let site = Site::open(TOKENS);
    for id in ["day-1", "night-1", "day-2", "day-3"] {
        site.place("ann", &order(id, "sell", 1_000, 1)).await;
    }
    site.place("ben", &order("a", "buy", 1_000, 3)).await;

    for (path, expected) in [
        (
            "/orders?status=all&limit=2",
            json!([["day-3", "day-2"], ["night-1", "day-1"]]),
        ),
        (
            "/orders?status=all&limit=2&q=DAY",
            json!([["day-3", "day-2"], ["day-1"]]),
        ),
        (
            "/orders?status=finished&limit=2",
            json!([["day-2", "night-1"], ["day-1"]]),
        ),
        ("/orders?status=all&before=2", json!([["day-1"]])),
        ("/orders?q=oak", json!([["day-3"]])),
        ("/orders?q=elm", json!([[]])),
    ] {
        assert_eq!(pages(&site, "ann", path, "id").await, expected, "{path}");
    }

    let trades = pages(&site, "ann", "/trades/OAK?limit=2", "number").await;
    assert_eq!(trades, json!([[3, 2], [1]]));

    let accounts = pages(&site, "ops", "/accounts?limit=1", "trader").await;
    assert_eq!(accounts, json!([["ann"], ["ben"]]));
    let found = site.get("ops", "/accounts?q=BE").await;
    assert_eq!(
        (&found["accounts"][0]["trader"], &found["total"]),
        (&json!("ben"), &json!(1))
    );
}

#[tokio::test]
async fn a_cursor_beyond_the_end_finds_nothing_and_a_malformed_one_is_refused() {
    let site = Site::open(TOKENS);
    site.place("ann", &order("a", "sell", 1_000, 1)).await;

    let beyond = site.get("ops", &format!("/accounts?after={}", usize::MAX)).await;
    assert_eq!(beyond, json!({"accounts": [], "next": null, "total": 1}));
    let malformed = site.request("ann", "GET /orders?after=x", &Value::Null).await;
    assert_eq!(malformed.status, 400);
}

#[tokio::test]
async fn spaces_around_a_name_open_no_second_account() {
    let site = Site::open("");
    for (trader, status) in [
        ("ben", 201),
        ("ben%20", 200),
        ("%C2%A0ben", 200),
        ("b%20en", 201),
        ("%20", 400),
    ] {
        let path = format!("POST /orders?trader={trader}");
        let response = site.request("", &path, &order("a", "sell", 1_000, 1)).await;
        assert_eq!(response.status, status, "{trader}: {}", response.text);
    }

    let accounts = pages(&site, "", "/accounts?limit=9", "trader").await;
    assert_eq!(accounts, json!([["ben", "b en"]]));
}
