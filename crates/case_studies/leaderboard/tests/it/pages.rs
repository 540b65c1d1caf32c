//! What the pages and their forms do without a script.

use serde_json::json;

use crate::http::Site;

const PAGE: &[&str] = &["accept: text/html"];

#[tokio::test]
async fn a_form_that_is_sent_twice_counts_once() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({"scoring": "sum"})).await;

    for (key, points) in [("one", 100), ("one", 100), ("two", 200), ("", 300), ("", 400)] {
        let form = format!("id=ann&points=100&idempotency_key={key}");
        assert_eq!(
            site.send("POST /boards/game/points", PAGE, &form).await.status,
            303
        );

        let board = site.send("GET /boards/game", &[], "").await.json();
        assert_eq!(board["leaders"][0]["points"], points, "{key}");
    }
}

#[tokio::test]
async fn ending_a_season_twice_ends_no_other() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({"title": "Cup", "season_length": 60}))
        .await;
    site.json("POST /boards/game/points", &json!({"id": "ann", "points": 3}))
        .await;

    for (season, status) in [(2, 404), (1, 204), (1, 204)] {
        let reply = site
            .send(&format!("POST /boards/game/seasons/{season}/end"), &[], "")
            .await;
        assert_eq!(reply.status, status, "{}", reply.text);
    }

    let present = site.send("GET /boards/game", &[], "").await.json();
    assert_eq!((&present["season"], &present["leaders"]), (&json!(2), &json!([])));
    assert_eq!(present["board"]["title"], "Cup");
    assert_eq!(present["board"]["season"]["ends"], "2027-01-15T08:01:00Z");

    let ended = site.send("GET /boards/game?season=1", &[], "").await.json();
    assert_eq!(ended["leaders"][0]["id"], "ann");
}

#[tokio::test]
async fn a_search_begins_with_exact_names_and_tells_equal_ones_apart() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({})).await;

    let annas =
        (0..60).map(|id| json!({"id": format!("p{id}"), "points": 100, "name": format!("Anna {id}")}));
    let anns = ["first", "second"].map(|id| json!({"id": id, "points": 1, "name": "Ann"}));
    site.json("POST /boards/game/points", &annas.chain(anns).collect())
        .await;

    let page = site.send("GET /boards/game?q=ann", PAGE, "").await.text;
    let position = |text| page.find(text).unwrap();
    assert!(position("(first)") < position("(second)") && position("(second)") < position("Anna 0"));
    assert!(
        !page.contains("(p0)") && page.contains("there are more"),
        "{page}"
    );
}

#[tokio::test]
async fn boards_can_be_filtered_and_paged() {
    let site = Site::new(None);
    for number in 0..600 {
        let title = if number % 250 == 50 {
            "Summer cup"
        } else {
            "League"
        };
        site.json(&format!("PUT /boards/b{number:03}"), &json!({"title": title}))
            .await;
    }

    let first = site.send("GET /boards?q=CUP&limit=2", &[], "").await.json();
    assert_eq!(
        (&first["boards"][0]["name"], &first["next"]),
        (&json!("b050"), &json!("b300"))
    );

    let last = site
        .send("GET /boards?q=CUP&limit=2&after=b300", &[], "")
        .await
        .json();
    assert_eq!(
        (&last["boards"][0]["name"], &last["next"]),
        (&json!("b550"), &json!(null))
    );
}
