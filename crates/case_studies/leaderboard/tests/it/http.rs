//! The leaderboard service as browsers and programs use it.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{HeaderMap, Request, StatusCode},
};
use backends::ErrorKind;
use clock::{ManualClock, Time};
use leaderboard::{MemoryStore, Store, http::Service};
use serde_json::{Value, json};
use service::{Access, PublicUrl, Tokens};
use tower_service::Service as _;

/// A service without sockets.
struct Site {
    router: Router,
    clock: ManualClock,
}

#[derive(Debug)]
struct Answer {
    status: u16,
    headers: HeaderMap,
    text: String,
}

impl Site {
    fn new(tokens: Option<&str>) -> Self {
        let clock = ManualClock::at(Time::from_nanos(1_800_000_000_000_000_000));
        let mut access = Access::new(
            PublicUrl::parse("https://example.com/play").unwrap(),
            "boards-token",
        );

        if let Some(tokens) = tokens {
            access = access.tokens(Tokens::parse(tokens).unwrap());
        }

        let service = Service::new(std::sync::Arc::new(MemoryStore::default()), access).clock(clock.clone());
        Self {
            router: service.router(),
            clock,
        }
    }

    /// Sends a request such as `GET /boards`, with headers as `name: value`.
    async fn ask(&self, what: &str, headers: &[&str], body: &str) -> Answer {
        let (method, path) = what.split_once(' ').unwrap();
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

        Answer {
            status: parts.status.as_u16(),
            headers: parts.headers,
            text,
        }
    }

    /// Sends JSON, and expects a success.
    async fn json(&self, what: &str, body: &Value) -> Value {
        let answer = self
            .ask(what, &["content-type: application/json"], &body.to_string())
            .await;
        assert!(answer.status < 300, "{what}: {}", answer.text);
        answer.json()
    }
}

impl Answer {
    fn json(&self) -> Value {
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
        let answer = site
            .ask(
                "POST /boards/game/points",
                &[&format!("idempotency-key: {key}")],
                body,
            )
            .await;

        assert_eq!(answer.status, status, "{}", answer.text);
        let ann = site.json("GET /boards/game/participants/ann", &json!(null)).await;
        assert_eq!(ann["points"], points, "{key} {body}");
    }
}

#[tokio::test]
async fn each_change_needs_its_role() {
    let tokens = "ann 0123456789abcdef read\nben 0123456789abcdeg write\ncem 0123456789abcdeh operate";
    let site = Site::new(Some(tokens));

    // In the order of the roles read, write and operate.
    for (what, statuses) in [
        ("PUT /boards/game", [403, 403, 201]),
        ("POST /boards/game/points", [403, 200, 403]),
        ("GET /boards/game", [200, 403, 403]),
        ("GET /boards/game/participants/ann", [200, 403, 403]),
        ("DELETE /boards/game/participants/ann", [403, 403, 204]),
        ("DELETE /boards/game", [403, 403, 204]),
    ] {
        let body = if what.starts_with("POST") {
            "id=ann&points=3"
        } else {
            ""
        };

        for (last, status) in ["f", "g", "h"].into_iter().zip(statuses) {
            let token = format!("authorization: Bearer 0123456789abcde{last}");
            let answer = site.ask(what, &[&token], body).await;
            assert_eq!(answer.status, status, "{what}: {}", answer.text);
        }

        assert_eq!(site.ask(what, &[], body).await.status, 401);
    }

    let page = site.ask("GET /boards/game", &["accept: text/html"], "").await;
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
        .ask(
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
        .ask("POST /boards/game/points", &html, "id=%3Ci%3E&points=12345&name=")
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
        let page = site.ask(&format!("GET {path}"), &html, "").await;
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

    let taken = site.ask("POST /", &html, "name=game").await;
    assert!(
        taken.status == 409 && taken.text.contains("There is a board game already"),
        "{}",
        taken.text
    );
}

/// Checks that `operation` describes the status and the body of the answer.
fn check(description: &Value, operation: &Value, answer: &Answer) {
    let response = &operation["responses"][answer.status.to_string()];
    assert!(
        response.is_object(),
        "{} is not described: {}",
        answer.status,
        answer.text
    );

    let Some(content) = response.get("content") else {
        return assert_eq!(answer.text, "");
    };

    let mut schema = content[answer.header("content-type")]["schema"].clone();
    assert!(
        schema.is_object(),
        "{} is not described",
        answer.header("content-type")
    );

    schema["components"] = description["components"].clone();
    let body = answer.json();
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
        let own = path.replace("{board}", "game").replace("{id}", "ann");
        // The refusal of an unknown method lists the supported ones.
        let refused = site.ask(&format!("PATCH {own}"), &[], "").await;
        assert_eq!(refused.status, 405, "{path}");

        let allowed = refused
            .header("allow")
            .split(',')
            .filter(|method| *method != "HEAD");
        let allowed: BTreeSet<String> = allowed.map(str::to_lowercase).collect();
        let described: BTreeSet<String> = methods.as_object().unwrap().keys().cloned().collect();
        assert_eq!(allowed, described, "{path}");

        // Removals come last.
        for method in ["get", "put", "post", "delete"]
            .into_iter()
            .filter(|method| described.contains(*method))
        {
            let operation = &methods[method];
            operations.insert(operation["operationId"].as_str().unwrap().to_owned());

            let bodies: &[Value] = match method {
                "put" => &[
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
                    let what = format!("{} {path}", method.to_uppercase());
                    let answer = site
                        .ask(&what, &["content-type: application/json"], &body.to_string())
                        .await;
                    check(&description, operation, &answer);
                }
            }
        }
    }

    assert_eq!(operations.len(), 7, "{operations:?}");
}

#[tokio::test]
async fn what_is_not_there_is_a_problem_in_json() {
    let site = Site::new(None);
    for (what, status) in [
        ("GET /nothing", StatusCode::NOT_FOUND),
        ("POST /openapi.json", StatusCode::METHOD_NOT_ALLOWED),
        ("GET /boards/%FF", StatusCode::BAD_REQUEST),
        ("PUT /boards/a%2Fb", StatusCode::BAD_REQUEST),
    ] {
        let answer = site.ask(what, &[], "").await;
        let kind = answer.header("content-type");

        assert_eq!(
            (answer.status, kind),
            (status.as_u16(), "application/problem+json"),
            "{what}: {}",
            answer.text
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
