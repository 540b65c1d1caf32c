//! What the role `operate` can do.

use serde_json::{Value, json};
use testkit::Scratch;

use super::{Site, TOKENS, order};

#[tokio::test]
async fn accounts_are_listed_by_their_worth() {
    let site = Site::open(TOKENS);
    // Ann sells ten shares for 10.00, and then the price rises to 12.00.
    site.place("ann", &order("a", "sell", 1_000, 10)).await;
    site.place("ann", &order("b", "sell", 1_200, 5)).await;
    site.place("ben", &order("a", "buy", 1_200, 11)).await;

    let ben =
        json!({"trader": "ben", "worth": 1_602_000, "cash": {"free": 988_800, "held": 0}, "open_orders": 0});
    let ann = json!({"trader": "ann", "worth": 1_598_000, "cash": {"free": 1_011_200, "held": 0}, "open_orders": 1});
    assert_eq!(
        site.get("ops", "/accounts").await,
        json!({"accounts": [ben, ann], "next": null, "total": 2})
    );
    assert_eq!(
        site.get("ops", "/accounts?offset=1&limit=1").await["accounts"],
        json!([ann])
    );

    assert_eq!(
        site.request("ann", "GET /accounts", &Value::Null).await.status,
        403
    );
}

#[tokio::test]
async fn a_pause_survives_a_restart_and_allows_only_cancellations() {
    let directory = Scratch::new().unwrap();
    let path = directory.path().join("x.journal");
    let pause = json!({"paused": true});
    let sell = order("a", "sell", 1_000, 10);
    let buy = order("b", "buy", 1_000, 1);

    let site = Site::with_journal(&path);
    site.place("ann", &sell).await;
    assert_eq!(site.request("ann", "PATCH /trading", &pause).await.status, 403);
    assert_eq!(site.request("ops", "PATCH /trading", &pause).await.status, 200);
    assert_eq!(site.place("ben", &buy).await, 409);
    site.service.close().await;

    let site = Site::with_journal(&path);
    assert_eq!(site.get("eve", "/trading").await, pause);
    assert_eq!(site.place("ben", &buy).await, 409);
    assert_eq!(site.place("ann", &sell).await, 200, "a repetition");

    let change = json!({"price": 999, "quantity": 10});
    assert_eq!(site.request("ann", "PATCH /orders/a", &change).await.status, 409);
    assert_eq!(
        site.request("ann", "DELETE /orders/a", &Value::Null).await.json()["status"],
        "cancelled"
    );

    site.request("ops", "PATCH /trading", &json!({"paused": false}))
        .await;
    site.service.close().await;
    assert_eq!(Site::with_journal(&path).place("ben", &buy).await, 201);
}
