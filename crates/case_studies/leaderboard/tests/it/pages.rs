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
    assert!(page.contains("there are more"), "{page}");
}

#[tokio::test]
async fn a_reader_sees_only_the_ids_of_equal_names() {
    const WRITER: &str = "authorization: Bearer 0123456789abcdef";
    const READER: &str = "authorization: Bearer fedcba9876543210";

    let site = Site::new(Some("ann 0123456789abcdef\neve fedcba9876543210 read"));
    site.send("PUT /boards/game", &[WRITER], "").await;
    let points = [("a1", "Ann"), ("a2", "Ann"), ("b1", "Ben")]
        .map(|(id, name)| json!({"id": id, "points": 1, "name": name}));
    site.send("POST /boards/game/points", &[WRITER], &json!(points).to_string())
        .await;

    for (viewer, sees_all) in [(WRITER, true), (READER, false)] {
        let page = site.send("GET /boards/game", &[viewer, PAGE[0]], "").await.text;
        assert!(page.contains("(a1)") && page.contains("(a2)"), "{page}");
        assert_eq!(page.contains("(b1)"), sees_all, "{page}");
    }
}

#[tokio::test]
async fn only_the_page_questions_an_id_that_is_a_name() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({})).await;
    site.json(
        "POST /boards/game/points",
        &json!({"id": "u42", "points": 1, "name": "Ann"}),
    )
    .await;
    site.send("POST /boards/game/seasons/1/end", &[], "").await;

    for (headers, fields, status) in [
        (PAGE, "id=Ann", 422),
        (PAGE, "id=ann&name=Ann", 422),
        (PAGE, "id=U42", 422),
        (PAGE, "id=u42", 303),
        (PAGE, "id=An", 303),
        (PAGE, "id=ann&name=Ann+B.", 303),
        (PAGE, "id=ann", 303),
        (&[], "id=Ann", 200),
    ] {
        let reply = site
            .send("POST /boards/game/points", headers, &format!("{fields}&points=5"))
            .await;
        assert_eq!(reply.status, status, "{fields}: {}", reply.text);
    }
}

#[tokio::test]
async fn spaces_around_an_id_matter_only_if_it_is_stored_with_them() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({"scoring": "sum"})).await;
    site.store_points("game", "ben ").await;

    let leaders = async || {
        let board = site.send("GET /boards/game", &[], "").await.json();
        let rows = board["leaders"].as_array().unwrap().iter();
        json!(Vec::from_iter(rows.map(|row| json!([row["id"], row["points"]]))))
    };
    let points = ["ben ", "ben", " ben", "ann ", "ann"].map(|id| json!({"id": id, "points": 10}));

    site.json("POST /boards/game/points", &json!(points)).await;
    site.send("POST /boards/game/points", &[], "id=ben+&points=100")
        .await;
    site.send("POST /boards/game/points", &[], "id=ann%0A&points=1")
        .await;
    assert_eq!(leaders().await, json!([["ben ", 111], ["ann", 21], ["ben", 20]]));

    for (typed, meant) in [("ben%20", "ben "), ("%20ben", "ben"), ("ann%20", "ann")] {
        let path = format!("GET /boards/game/participants/{typed}");
        assert_eq!(site.send(&path, &[], "").await.json()["id"], meant);
    }

    // The next season knows the participant too.
    site.send("POST /boards/game/seasons/1/end", &[], "").await;
    site.json("POST /boards/game/points", &json!(points)).await;
    assert_eq!(leaders().await, json!([["ann", 20], ["ben", 20], ["ben ", 10]]));

    // A 404 would tell a client that has reported "ben " for "ben" that nothing is left.
    for status in [204, 400] {
        let reply = site
            .send("DELETE /boards/game/participants/ben%20", &[], "")
            .await;
        assert_eq!(reply.status, status);
    }
    assert_eq!(leaders().await, json!([["ann", 20], ["ben", 20]]));
    assert_eq!(
        site.send("POST /boards/game/points", &[], "id=+&points=1")
            .await
            .status,
        400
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
