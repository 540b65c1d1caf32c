//! The limits for one client.

use serde_json::{Value, json};
use testkit::Scratch;

use super::{Site, TOKENS, order};

#[tokio::test]
async fn open_orders_are_limited_and_a_journal_above_the_limit_replays_whole() {
    let directory = Scratch::new().unwrap();
    let path = directory.path().join("x.journal");
    let sell = |id| order(id, "sell", 1_000, 1);

    let site = Site::with_journal(&path);
    for id in ["a", "b", "c", "d"] {
        assert_eq!(site.place("ann", &sell(id)).await, 201);
    }
    let state = site.get("ops", "/state").await;
    site.service.close().await;

    let site = Site::with_journal(&path);
    site.service.set_max_open_orders(3);
    assert_eq!(site.get("ops", "/state").await, state);

    let refused = site.request("ann", "POST /orders", &sell("e")).await;
    assert_eq!(refused.status, 422);
    assert!(
        refused.text.contains("may have 3 open orders"),
        "{}",
        refused.text
    );
    assert_eq!(site.place("ann", &sell("a")).await, 200, "a repetition");

    let market = json!({"symbol": "ELM", "side": "buy", "type": "market", "quantity": 1});
    assert_eq!(site.place("ann", &market).await, 201, "it cannot rest");

    // A trade and a cancellation each free a slot.
    assert_eq!(site.place("ben", &order("x", "buy", 1_000, 1)).await, 201);
    assert_eq!(site.place("ann", &sell("e")).await, 422);
    site.request("ann", "DELETE /orders/b", &Value::Null).await;
    assert_eq!(site.place("ann", &sell("e")).await, 201);
    assert_eq!(site.place("ann", &sell("f")).await, 422);

    // What was refused does not come back under a higher limit.
    let state = site.get("ops", "/state").await;
    site.service.close().await;
    assert_eq!(Site::with_journal(&path).get("ops", "/state").await, state);
}

#[tokio::test]
async fn errors_are_short_whatever_the_input() {
    let site = Site::open(TOKENS);
    let long = "a b".repeat(5_000);

    let mut requests = vec![
        (format!("GET /book/{}", "x".repeat(15_000)), Value::Null),
        (format!("DELETE /orders/a?{}=1", "x".repeat(15_000)), Value::Null),
        ("POST /orders".to_owned(), json!({&long: 1})),
        ("POST /orders".to_owned(), json!({"id": long.repeat(2)})),
    ];
    for member in ["id", "symbol", "side", "price"] {
        let mut order = order("a", "sell", 1_000, 1);
        order[member] = json!(long);
        requests.push(("POST /orders".to_owned(), order));
    }

    for (request, body) in requests {
        let response = site.request("ann", &request, &body).await;
        assert!(
            response.status >= 400 && response.text.len() < 600,
            "{}",
            response.text
        );
    }
}
