//! Which values count as a retry of the saga that already has their id. The conformance suite has the rest.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
};

use saga::{Call, Engine, ErrorKind, HandlerResult, Saga, Step, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::server::Server;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Order {
    #[serde(alias = "article")]
    item: String,
    #[serde(default)]
    currency: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    coupon: Option<String>,
}

#[tokio::test]
async fn the_order_in_maps_and_sets_does_not_matter() {
    let map = || (0..50).map(|n| (n, n)).collect::<HashMap<u32, u32>>();
    let set = || (0..50).collect::<HashSet<u32>>();

    assert!(is_retry(map(), map()).await);
    assert!(is_retry(set(), set()).await);
    assert!(is_retry([3, 1, 2], BTreeSet::from([1, 2, 3])).await);

    let nested = || (vec![set(), set()], BTreeMap::from([(1, set())]), [1, 2]);
    assert!(is_retry(nested(), nested()).await);
    assert!(is_retry((u128::MAX, set()), (u128::MAX, set())).await);
}

#[tokio::test]
async fn the_order_in_lists_and_tuples_matters() {
    let set = || (0..50).collect::<HashSet<u32>>();

    assert!(!is_retry(vec![1, 2], vec![2, 1]).await);
    assert!(!is_retry((1, 2), (2, 1)).await);
    assert!(!is_retry((set(), vec![vec![1, 2]]), (set(), vec![vec![2, 1]])).await);
}

#[tokio::test]
async fn the_order_is_compared_in_up_to_eight_nested_lists() {
    let nested = |depth, list| (1..depth).fold(json!(list), |inner, _| json!([inner]));

    assert!(!is_retry(nested(8, [1, 2]), nested(8, [2, 1])).await);
    assert!(is_retry(nested(100, [1, 2]), nested(100, [2, 1])).await);
    assert!(!is_retry(nested(100, [1, 2]), nested(100, [1, 3])).await);
}

#[tokio::test]
async fn another_element_or_entry_is_another_value() {
    assert!(!is_retry(HashSet::from([1, 2]), HashSet::from([1, 3])).await);
    assert!(!is_retry(vec![1, 1, 2], vec![1, 2, 2]).await);

    let one = || HashMap::from([(1, 1)]);
    let two = || HashMap::from([(1, 1), (2, 1)]);
    assert!(!is_retry(one(), two()).await);
    assert!(!is_retry(two(), one()).await);
    assert!(!is_retry(two(), HashMap::from([(1, 1), (2, 2)])).await);
}

#[tokio::test]
async fn numbers_are_compared_as_the_type_reads_them() {
    assert!(is_retry(0.1 + 0.2, 0.1 + 0.2).await);
    assert!(is_retry(0.0, -0.0).await);
    assert!(is_retry(5, 5.0).await);
    assert!(is_retry(f64::from(0.1_f32), 0.1_f32).await);

    assert!(!is_retry(0.1 + 0.2, 0.3).await);
    assert!(!is_retry(u64::MAX, u64::MAX - 1).await);
}

#[tokio::test]
async fn a_retry_is_recognized_after_a_release_has_changed_the_type() {
    let order = |item: &str| Order {
        item: item.to_owned(),
        currency: "EUR".to_owned(),
        coupon: None,
    };

    assert!(is_retry(json!({"item": "lamp"}), order("lamp")).await);
    assert!(is_retry(json!([{"item": "lamp"}]), vec![order("lamp")]).await);
    assert!(is_retry(json!({"article": "lamp", "dropped": 1}), order("lamp")).await);
    assert!(is_retry("unreadable".to_owned(), order("lamp")).await);

    assert!(!is_retry(json!({"item": "lamp"}), order("sofa")).await);
    assert!(!is_retry(json!({"item": "lamp", "currency": "USD"}), order("lamp")).await);
}

#[tokio::test]
async fn a_field_that_is_left_out_while_it_is_empty_is_compared() {
    let with_coupon = || Order {
        coupon: Some("spring".to_owned()),
        ..Order::default()
    };

    assert!(!is_retry(Order::default(), with_coupon()).await);
    assert!(!is_retry(with_coupon(), Order::default()).await);
}

/// Runs a saga with `first`, and returns whether another release accepts `second` for the same id.
async fn is_retry<A: Value, B: Value>(first: A, second: B) -> bool {
    async fn ship<T>(_: &mut T, _: &Call) -> HandlerResult {
        Ok(())
    }

    let log = Server::default();
    let old = Engine::new(Saga::new([Step::new("ship", ship::<A>)]), (), log.clone()).unwrap();
    assert!(old.execute("x", first).await.unwrap().is_completed());

    let new = Engine::new(Saga::new([Step::new("ship", ship::<B>)]), (), log).unwrap();
    let result = new.start("x", second).await.map_err(|error| error.kind());
    assert_matches!(result, Ok(false) | Err(ErrorKind::Invalid));
    result.is_ok()
}
