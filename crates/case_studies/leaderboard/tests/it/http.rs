//! The leaderboard service as browsers and programs use it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{HeaderMap, Request, StatusCode},
};
use backends::ErrorKind;
use clock::{Clock, ManualClock, Time};
use leaderboard::{Batch, Entry, MemoryStore, Reported, backend::Store, http::Service};
use serde_json::{Value, json};
use service::{Access, PublicUrl, Tokens};
use tower_service::Service as _;

/// A service without sockets.
pub(crate) struct Site {
    router: Router,
    clock: ManualClock,
    store: Arc<MemoryStore>,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    headers: HeaderMap,
    pub(crate) text: String,
}

impl Site {
    pub(crate) fn new(tokens: Option<&str>) -> Self {
        Self::with(tokens, |access| access)
    }

    fn with(tokens: Option<&str>, configure: fn(Access) -> Access) -> Self {
        let clock = ManualClock::at(Time::from_nanos(1_800_000_000_000_000_000));
        let mut access = Access::new(
            PublicUrl::parse("https://example.com/play").unwrap(),
            "boards-token",
        )
        .open_to_everyone();

        if let Some(tokens) = tokens {
            access = access.tokens(Tokens::parse(tokens).unwrap());
        }

        let store = Arc::new(MemoryStore::default());
        let service = Service::new(Arc::clone(&store) as _, configure(access)).clock(clock.clone());
        Self {
            router: service.router(),
            clock,
            store,
        }
    }

    /// Gives a participant a point in the first season, past the rules of the service.
    pub(crate) async fn store_points(&self, board: &str, id: &str) {
        let mut batch = Batch::default();
        batch
            .push(Entry {
                id,
                points: 1,
                name: None,
            })
            .unwrap();

        let reported = self.store.report(board, &batch, None, self.clock.now()).await;
        assert_eq!(reported.unwrap(), Reported::Counted(1));
    }

    /// Sends a request such as `GET /boards`, with headers as `name: value`.
    pub(crate) async fn send(&self, line: &str, headers: &[&str], body: &str) -> Reply {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "example.com");

        for header in headers {
            let (name, value) = header.split_once(": ").unwrap();
            request = request.header(name, value);
        }

        let request = request.body(Body::from(body.to_owned())).unwrap();
        let (parts, body) = self.router.clone().call(request).await.unwrap().into_parts();
        let text = String::from_utf8(to_bytes(body, 1 << 20).await.unwrap().to_vec()).unwrap();

        Reply {
            status: parts.status.as_u16(),
            headers: parts.headers,
            text,
        }
    }

    /// Sends JSON, and expects a success.
    pub(crate) async fn json(&self, line: &str, body: &Value) -> Value {
        let reply = self
            .send(line, &["content-type: application/json"], &body.to_string())
            .await;
        assert!(reply.status < 300, "{line}: {}", reply.text);
        reply.json()
    }
}

impl Reply {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

#[tokio::test]
async fn a_season_ends_and_its_table_stays() {
    let site = Site::new(None);
    let board = site
        .json("PUT /boards/game", &json!({"season_length": 60, "title": "Cup"}))
        .await;
    assert_eq!(
        board["season"],
        json!({"number": 1, "began": "2027-01-15T08:00:00Z", "ends": "2027-01-15T08:01:00Z"})
    );

    let points = json!([{"id": "ann", "points": 3}, {"id": "ben", "points": 4, "name": "Ben"}]);
    let counted = site.json("POST /boards/game/points", &points).await;
    assert_eq!(counted, json!({"counted": 2, "repeated": false}));
    site.clock.advance(Duration::from_secs(61));

    let now = site.json("GET /boards/game", &json!(null)).await;
    assert_eq!(
        (&now["season"], &now["leaders"], &now["board"]["participants"]),
        (&json!(2), &json!([]), &json!(0))
    );

    let last = site.json("GET /boards/game?season=1&limit=1", &json!(null)).await;
    let ben = json!({"place": 1, "rank": 1, "id": "ben", "name": "Ben", "points": 4});
    assert_eq!((&last["leaders"], &last["next"]), (&json!([ben]), &json!(1)));

    let ann = site
        .json("GET /boards/game/participants/ann?season=1", &json!(null))
        .await;
    assert_eq!((&ann["rank"], &ann["neighbours"]), (&json!(2), &json!([ben])));
}

#[tokio::test]
async fn a_change_keeps_the_other_settings() {
    let site = Site::new(None);
    let settings = json!({"scoring": "sum", "season_ends": "2027-02-01T00:00:00Z", "season_length": 60.0});
    let mut expected = site.json("PUT /boards/game", &settings).await;
    let returned = site.json("GET /boards/game", &json!(null)).await;

    assert_eq!(site.send("PUT /boards/game", &[], "").await.json(), expected);
    assert_eq!(site.json("PUT /boards/game", &returned).await, expected);
    assert_eq!(
        site.json("PUT /boards/game", &json!({"season_length": 60})).await,
        expected
    );

    expected["title"] = json!("Cup");
    assert_eq!(
        site.json("PATCH /boards/game", &json!({"title": "Cup"})).await,
        expected
    );
    expected["season"]["ends"] = json!("2027-03-01T00:00:00Z");
    assert_eq!(site.json("PUT /boards/game", &expected).await, expected);

    for (change, ends) in [
        (json!({"season_period": "month"}), json!("2027-02-01T00:00:00Z")),
        (
            json!({"time_zone": "Europe/Berlin"}),
            json!("2027-01-31T23:00:00Z"),
        ),
        (json!({"season_period": null}), json!(null)),
    ] {
        assert_eq!(
            site.json("PATCH /boards/game", &change).await["season"]["ends"],
            ends,
            "{change}"
        );
    }
}

#[tokio::test]
async fn what_is_not_understood_changes_nothing() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({})).await;
    site.json("POST /boards/game/points", &json!({"id": "ann", "points": 3}))
        .await;
    let before = site.json("GET /boards/game", &json!(null)).await;

    for (line, body, status) in [
        ("DELETE /boards/game?season=1", "", 400),
        ("DELETE /boards/game", "season=1", 400),
        ("DELETE /boards/game/seasons/2", "", 404),
        ("DELETE /boards/game/participants/ann?season=", "", 400),
        ("DELETE /participants/ann?board=cup", "", 400),
        ("POST /boards/game/points?season=1", "id=ben&points=1", 400),
        ("PATCH /boards/cup", "{}", 404),
        ("PATCH /boards/game", r#"{"titel": "Cup"}"#, 400),
        ("PATCH /boards/game", r#"{"name": "cup"}"#, 400),
        ("PATCH /boards/game", r#"{"time_zone": "UTC"}"#, 400),
        (
            "PATCH /boards/game",
            r#"{"season_period": "day", "time_zone": "Mars"}"#,
            400,
        ),
        (
            "PATCH /boards/game",
            r#"{"season_period": "day", "season_length": 60}"#,
            400,
        ),
        ("PATCH /boards/game", r#"{"scoring": "lowest"}"#, 409),
        ("POST /", "name=cup&scoring=most", 400),
    ] {
        let reply = site.send(line, &[], body).await;
        assert_eq!(reply.status, status, "{line} {body}: {}", reply.text);
        assert_eq!(site.json("GET /boards/game", &json!(null)).await, before);
    }
}

#[tokio::test]
async fn a_table_of_times_is_counted_and_a_participant_removed_everywhere() {
    let site = Site::new(None);
    for board in ["race", "relay"] {
        let settings = json!({"scoring": "lowest", "decimals": 2, "season_length": 60});
        site.json(&format!("PUT /boards/{board}"), &settings).await;

        let file = "Club;Player;Score\nA;ann;10,5\nB;ben;9,58\n";
        let reply = site
            .send(
                &format!("POST /boards/{board}/points"),
                &["content-type: text/csv"],
                file,
            )
            .await
            .json();
        assert_eq!(reply["columns"], json!({"id": "Player", "points": "Score"}));
        assert_eq!(reply["ignored_columns"], json!(["Club"]));
    }

    // A whole number is not taken for hundredths.
    site.json("POST /boards/race/points", &json!({"id": "cem", "points": 11}))
        .await;
    let cem = site.json("GET /boards/race/participants/cem", &json!(null)).await;
    assert_eq!((&cem["rank"], &cem["points"]), (&json!(3), &json!(11.0)));
    let found = site.json("GET /boards/race?q=AN", &json!(null)).await;
    assert_eq!(found["leaders"][0]["points"], 10.5);

    site.clock.advance(Duration::from_secs(60));
    assert_eq!(site.send("DELETE /participants/ann", &[], "").await.status, 204);
    assert_eq!(
        site.send("DELETE /boards/race/participants/cem?season=1", &[], "")
            .await
            .status,
        204
    );

    for board in ["race", "relay"] {
        let page = site
            .json(&format!("GET /boards/{board}?season=1&limit=1"), &json!(null))
            .await;
        assert_eq!(
            (&page["leaders"][0]["points"], &page["next"]),
            (&json!(9.58), &json!(null))
        );
    }
}

#[tokio::test]
async fn a_table_without_a_header_gets_a_warning_if_its_columns_seem_to_be_in_another_order() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({})).await;

    for (file, query, offer) in [
        ("Ann,3000,2026-03-01\nBen,2500,", "", Some("id:1,points:2")),
        ("Ann;3000;1 Mar 2026\nBen;2500;3/14/26", "", Some("id:1,points:2")),
        ("Ann,3000,1:23.45\nBen,2500,9:30 PM", "", Some("id:1,points:2")),
        ("Ann,3000,2026-03-01T10:00:00Z", "", Some("id:1,points:2")),
        ("Ann,7,3000\nBen,9,-2.5", "", Some("id:1,points:3")),
        (
            "2026-03-01,3000,Ann\n14.03.2026,2500,Ben",
            "",
            Some("id:3,points:2"),
        ),
        ("u7,3000,Ann\nu4,900,1984", "", None),
        ("u7,3000,Player 1\nu4,900,50 Cent", "", None),
        ("u7,3000,Pam\nu4,900,???", "", None),
        ("u7,3000,\nu9,2500,\nu4,900,1984", "", None),
        ("46095,3000,Ann\n1773482400,2500,Ben", "", None),
        ("2026-03-01;3000\n2026-03-02;2500", "", None),
        ("id,points,name\nu4,900,1984", "", None),
        ("u4,900,1984", "?columns=id:1,points:2,name:3", None),
    ] {
        let line = format!("POST /boards/game/points{query}");
        let reply = site.send(&line, &["content-type: text/csv"], file).await;
        assert_eq!(reply.status, 200, "{file}: {}", reply.text);

        match offer {
            Some(offer) => {
                let warning = reply.json()["warning"].to_string();
                assert!(
                    warning.contains(&format!("?columns={offer}")),
                    "{file}: {warning}"
                );
                assert_eq!(reply.json()["columns"]["name"], "column 3");
            }
            None => assert_eq!(reply.json().get("warning"), None, "{file}"),
        }
    }
}

#[tokio::test]
async fn the_response_counts_skipped_rows_if_there_are_any() {
    let site = Site::new(None);
    site.send("PUT /boards/game", &[], "").await;

    for (file, skipped) in [
        ("id,points,note\nann,3,\n,,late\n,,\n,,away", Some(json!(2))),
        ("id,points,note\nann,3,late", None),
    ] {
        let table = ["content-type: text/csv"];
        let reply = site.send("POST /boards/game/points", &table, file).await.json();
        assert_eq!(reply["counted"], 1, "{reply}");
        assert_eq!(reply.get("skipped_rows"), skipped.as_ref());
    }
}

#[tokio::test]
async fn the_page_warns_a_writer_of_wrong_columns_until_the_table_is_replaced() {
    const WRITER: &str = "authorization: Bearer 0123456789abcdef";
    const FILE: &str = "Ann,7,3000\nBen,9,2500";

    let site = Site::with(Some("ann 0123456789abcdef"), Access::public_reading);
    let table = [WRITER, "content-type: text/csv"];
    let page = async |headers: &[&str]| site.send("GET /boards/game", headers, "").await.text;
    site.send("PUT /boards/game", &[WRITER], "").await;

    site.send("POST /boards/game/points", &table, FILE).await;
    assert!(page(&[WRITER, "accept: text/html"]).await.contains("?columns="));
    assert!(!page(&["accept: text/html"]).await.contains("?columns="));

    for id in ["Ann", "Ben"] {
        site.send(&format!("DELETE /boards/game/participants/{id}"), &[WRITER], "")
            .await;
    }
    site.send("POST /boards/game/points?columns=id:1,points:3", &table, FILE)
        .await;
    let corrected = page(&[WRITER, "accept: text/html"]).await;
    assert!(
        corrected.contains(">Ann<") && !corrected.contains("?columns="),
        "{corrected}"
    );
}

#[tokio::test]
async fn public_boards_are_read_by_all_and_show_forms_by_role() {
    let tokens = "ben 0123456789abcdeg write\ncem 0123456789abcdeh operate";
    let site = Site::with(Some(tokens), Access::public_reading);
    let writer = "authorization: Bearer 0123456789abcdeg";
    let operator = "authorization: Bearer 0123456789abcdeh";
    assert_eq!(site.send("PUT /boards/game", &[], "").await.status, 401);
    assert_eq!(site.send("PUT /boards/game", &[operator], "").await.status, 201);

    let read = site
        .send("GET /boards/game", &["origin: https://other.example"], "")
        .await;
    assert_eq!(
        (read.status, read.header("access-control-allow-origin")),
        (200, "*")
    );

    for (viewer, may_create, may_report) in [
        ("dnt: 1", false, false),
        (writer, false, true),
        (operator, true, false),
    ] {
        let home = site.send("GET /", &["accept: text/html", viewer], "").await;
        let board = site
            .send("GET /boards/game", &["accept: text/html", viewer], "")
            .await;
        assert_eq!(home.text.contains("New board"), may_create);
        assert_eq!(board.text.contains("Report points"), may_report);
    }
}

#[tokio::test]
async fn a_repeated_request_counts_once() {
    let site = Site::new(None);
    site.json("PUT /boards/game", &json!({"scoring": "sum"})).await;

    for (key, body, status, points) in [
        ("one", "id=ann&points=3", 200, 3),
        ("one", "id=ann&points=3", 200, 3),
        ("one", "id=ann&points=4", 422, 3),
        ("two", "id=ann&points=4", 200, 7),
        ("", "id=ann&points=4", 400, 7),
    ] {
        let reply = site
            .send(
                "POST /boards/game/points",
                &[&format!("idempotency-key: {key}")],
                body,
            )
            .await;

        assert_eq!(reply.status, status, "{}", reply.text);
        let ann = site.json("GET /boards/game/participants/ann", &json!(null)).await;
        assert_eq!(ann["points"], points, "{key} {body}");
    }
}

#[tokio::test]
async fn each_change_needs_its_role() {
    let tokens = "ann 0123456789abcdef read\nben 0123456789abcdeg write\ncem 0123456789abcdeh operate";
    let site = Site::new(Some(tokens));

    // In the order of the roles read, write and operate.
    for (line, statuses) in [
        ("PUT /boards/game", [403, 403, 201]),
        ("POST /boards/game/points", [403, 200, 403]),
        ("GET /boards/game", [200, 403, 403]),
        ("GET /boards/game/participants/ann", [200, 403, 403]),
        ("DELETE /boards/game/participants/ann", [403, 403, 204]),
        ("PATCH /boards/game", [403, 403, 200]),
        ("DELETE /participants/ann", [403, 403, 404]),
        ("DELETE /boards/game/seasons/1", [403, 403, 204]),
        ("DELETE /boards/game", [403, 403, 204]),
    ] {
        let body = if line.starts_with("POST") {
            "id=ann&points=3"
        } else {
            ""
        };

        for (last, status) in ["f", "g", "h"].into_iter().zip(statuses) {
            let token = format!("authorization: Bearer 0123456789abcde{last}");
            let reply = site.send(line, &[&token], body).await;
            assert_eq!(reply.status, status, "{line}: {}", reply.text);
        }

        assert_eq!(site.send(line, &[], body).await.status, 401);
    }

    let page = site.send("GET /boards/game", &["accept: text/html"], "").await;
    assert_eq!(
        (page.status, page.header("location")),
        (303, "/play/login?next=%2Fplay%2Fboards%2Fgame")
    );
}

#[tokio::test]
async fn pages_are_for_browsers_and_show_text_as_text() {
    let site = Site::new(None);
    let html = [
        "accept: text/html,*/*",
        "content-type: application/x-www-form-urlencoded",
    ];

    let created = site
        .send(
            "POST /",
            &html,
            "name=game&title=%3Cb%3ECup&scoring=sum&length=604800",
        )
        .await;

    assert_eq!(
        (created.status, created.header("location")),
        (303, "/play/boards/game"),
        "{}",
        created.text
    );

    let reported = site
        .send("POST /boards/game/points", &html, "id=%3Ci%3E&points=12345&name=")
        .await;

    assert_eq!(
        (reported.status, reported.header("location")),
        (303, "/play/boards/game"),
        "{}",
        reported.text
    );

    for (path, status, text) in [
        ("/", 200, "&lt;b&gt;Cup"),
        ("/boards", 200, "&lt;b&gt;Cup"),
        ("/boards/game", 200, "&lt;i&gt;"),
        ("/boards/game", 200, "12,345"),
        (
            "/boards/game?participant=%3Ci%3E",
            200,
            "<strong>&lt;i&gt;</strong>",
        ),
        (
            "/boards/game/participants/%3Cu%3E",
            200,
            "&lt;u&gt; has no points",
        ),
        ("/boards/game?season=7", 400, "season takes a number from 1 to 1"),
        ("/boards/none", 404, "there is no board"),
    ] {
        let page = site.send(&format!("GET {path}"), &html, "").await;
        assert_eq!(page.status, status, "{path}");

        assert!(
            page.text.contains(text) && !page.text.contains("<i>"),
            "{path}: {}",
            page.text
        );

        assert!(
            page.text.contains("<base href=\"/play/\">") && !page.text.contains("=\"/boards"),
            "{path}"
        );
    }

    let taken = site.send("POST /", &html, "name=game").await;
    assert!(
        taken.status == 409 && taken.text.contains("There is a board game already"),
        "{}",
        taken.text
    );
}

/// Checks that `operation` describes the status and the body of the reply.
fn check(description: &Value, operation: &Value, reply: &Reply) {
    let mut response = &operation["responses"][reply.status.to_string()];
    if let Some(reference) = response["$ref"].as_str() {
        response = description.pointer(&reference[1..]).unwrap();
    }
    assert!(
        response.is_object(),
        "{} is not described: {}",
        reply.status,
        reply.text
    );

    let Some(content) = response.get("content") else {
        return assert_eq!(reply.text, "");
    };

    let mut schema = content[reply.header("content-type")]["schema"].clone();
    assert!(
        schema.is_object(),
        "{} is not described",
        reply.header("content-type")
    );

    schema["components"] = description["components"].clone();
    let body = reply.json();
    let validator = jsonschema::validator_for(&schema).unwrap();
    let errors: Vec<_> = validator
        .iter_errors(&body)
        .map(|error| error.to_string())
        .collect();

    assert!(errors.is_empty(), "{errors:?}: {body:#}");
}

#[tokio::test]
async fn every_operation_answers_as_it_is_described() {
    let site = Site::new(None);
    let description = site.json("GET /openapi.json", &json!(null)).await;
    site.json("PUT /boards/game", &json!({"season_length": 60})).await;

    site.json(
        "POST /boards/game/points",
        &json!([{"id": "ann", "points": 3}, {"id": "ben", "points": 4}]),
    )
    .await;

    let mut operations = BTreeSet::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        let path = &path.replace("{season}", "1");
        let own = path.replace("{board}", "game").replace("{id}", "ann");
        // The refusal of an unknown method lists the supported ones.
        let refused = site.send(&format!("TRACE {own}"), &[], "").await;
        assert_eq!(refused.status, 405, "{path}");

        let allowed = refused
            .header("allow")
            .split(',')
            .filter(|method| *method != "HEAD");
        let allowed: BTreeSet<String> = allowed.map(str::to_lowercase).collect();
        let described: BTreeSet<String> = methods.as_object().unwrap().keys().cloned().collect();
        assert_eq!(allowed, described, "{path}");

        // Removals come last.
        for method in ["get", "patch", "put", "post", "delete"]
            .into_iter()
            .filter(|method| described.contains(*method))
        {
            let operation = &methods[method];
            operations.insert(operation["operationId"].as_str().unwrap().to_owned());

            let bodies: &[Value] = match method {
                "put" | "patch" => &[
                    json!({"season_period": "week", "time_zone": "Asia/Tokyo"}),
                    json!({"decimals": 2}),
                    json!({}),
                    json!({"scoring": "sum", "season_ends": "2030-01-01T00:00:00Z"}),
                    json!(7),
                ],
                "post" => &[json!({"id": "ann", "points": 1}), json!([])],
                _ => &[Value::Null],
            };

            let strange = path.replace("{board}", "none").replace("{id}", "x");
            let new = path.replace("{board}", "new").replace("{id}", "ann");

            let paths = if method == "delete" && path.ends_with("{board}") {
                vec![strange.clone(), new]
            } else {
                vec![
                    strange.clone(),
                    new,
                    own.clone(),
                    format!("{own}?limit=0&season=9&neighbours=x"),
                ]
            };

            for path in paths {
                for body in bodies {
                    let line = format!("{} {path}", method.to_uppercase());
                    let reply = site
                        .send(&line, &["content-type: application/json"], &body.to_string())
                        .await;
                    check(&description, operation, &reply);
                }
            }
        }
    }

    assert_eq!(operations.len(), 11, "{operations:?}");
}

#[tokio::test]
async fn what_is_not_there_is_a_problem_in_json() {
    let site = Site::new(None);
    for (line, status) in [
        ("GET /nothing", StatusCode::NOT_FOUND),
        ("POST /openapi.json", StatusCode::METHOD_NOT_ALLOWED),
        ("GET /boards/%FF", StatusCode::BAD_REQUEST),
        ("PUT /boards/a%2Fb", StatusCode::BAD_REQUEST),
    ] {
        let reply = site.send(line, &[], "").await;
        let kind = reply.header("content-type");

        assert_eq!(
            (reply.status, kind),
            (status.as_u16(), "application/problem+json"),
            "{line}: {}",
            reply.text
        );
    }
}

#[tokio::test]
async fn closed_boards_in_memory_refuse_calls() {
    let store = MemoryStore::default();
    Store::close(&store.clone()).await.unwrap();
    assert_eq!(Store::health(&store).await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(
        Store::rows(&store, "game", 1, 0, 10).await.unwrap_err().kind(),
        ErrorKind::Closed
    );
}
