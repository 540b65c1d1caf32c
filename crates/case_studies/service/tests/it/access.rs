//! Who may send what: tokens, the login, other sites, and unknown parameters.

use std::net::SocketAddr;

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
    http::{HeaderMap, Request, Response},
    routing::{delete, get},
};
use futures_util::{FutureExt, StreamExt};
use service::{
    Access, Problem, PublicUrl, Role, Tokens, openapi::refuse_misleading_parameters, page::Live, request,
};
use tower_service::Service;

const ANN: &str = "authorization: Bearer ann-0123456789abcdef";
const LOCAL: &str = "http://127.0.0.1:8090";
const FORWARDED: &str = "x-forwarded-for: 203.0.113.9";
const BROWSER: &str = "accept: text/html,application/xhtml+xml,*/*;q=0.8";
const DESCRIPTION: &str = r##"{
    "paths": {
        "/boards/{board}": {"parameters": [{"$ref": "#/components/parameters/Season"}], "delete": {}},
        "/boards/any": {"delete": {"x-ignores-unknown-parameters": true}},
        "/public": {"post": {"x-refuses-unknown-parameters": true}}
    },
    "components": {"parameters": {"Season": {"name": "season", "in": "query"}}}
}"##;

fn router() -> Router {
    let tokens = "ann ann-0123456789abcdef\nben ben-0123456789abcdef read\nsam sam-0123456789abcdef write";
    let tokens = Tokens::parse(tokens).unwrap();
    router_with(&without_tokens("https://example.com/play").tokens(tokens))
}

fn without_tokens(public_url: &str) -> Access {
    Access::new(PublicUrl::parse(public_url).unwrap(), "token")
}

fn router_with(access: &Access) -> Router {
    let viewer = access.clone();
    let may_write = get(async move |headers: HeaderMap| viewer.may(&headers, Role::Write).to_string());
    let private = Router::new().route("/boards/{board}", may_write.clone().merge(delete(async || "")));
    let public = Router::new().route("/public", may_write.post(async || ""));

    let router = access
        .guard(private, Role::Read, Role::Write)
        .merge(
            access
                .clone()
                .public_reading()
                .guard(public, Role::Read, Role::Write),
        )
        .merge(access.login("Boards"));
    refuse_misleading_parameters(router, DESCRIPTION)
}

/// Sends a request such as `GET /path`, with headers such as `name: value`.
async fn send(router: &Router, line: &str, headers: &[&str], body: &str) -> Response<String> {
    let (method, uri) = line.split_once(' ').unwrap();
    let peer = ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 1)));
    let mut request = Request::builder().method(method).uri(uri).extension(peer);
    for header in headers {
        let (name, value) = header.split_once(": ").unwrap();
        request = request.header(name, value.as_bytes());
    }

    let request = request.body(Body::from(body.to_owned())).unwrap();
    let (parts, body) = router.clone().call(request).await.unwrap().into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    Response::from_parts(parts, String::from_utf8(body.into()).unwrap())
}

#[tokio::test]
async fn without_tokens_a_request_through_a_proxy_has_no_role() {
    let router = router_with(&without_tokens(LOCAL));

    for line in [
        "GET /boards/a",
        "DELETE /boards/a",
        "POST /public",
        "GET /login/check",
    ] {
        assert!(send(&router, line, &[], "").await.status().is_success(), "{line}");

        for headers in [
            &[FORWARDED][..],
            &["forwarded: for=203.0.113.9"],
            &["x-real-ip: 203.0.113.9"],
            &["x-forwarded-for: 127.0.0.1"],
            &[FORWARDED, "host: example.com"],
            &[FORWARDED, "upgrade: websocket"],
            &[FORWARDED, BROWSER],
            &[FORWARDED, ANN],
        ] {
            let response = send(&router, line, headers, "").await;
            assert_eq!(response.status(), 403, "{line} {headers:?}");
            assert!(response.body().contains("--tokens FILE") && response.body().contains("--tokens none"));
        }
    }
}

#[test]
fn without_tokens_only_this_machine_has_a_role() {
    for (public_url, peer, is_permitted) in [
        (LOCAL, "127.0.0.1:1", true),
        (LOCAL, "[::1]:1", true),
        (LOCAL, "[::ffff:127.0.0.1]:1", true),
        ("http://localhost/go", "127.0.0.1:1", true),
        (LOCAL, "192.0.2.1:1", false),
        (LOCAL, "[2001:db8::1]:1", false),
        // A proxy that adds no header.
        ("https://example.com", "127.0.0.1:1", false),
    ] {
        let connection = ConnectInfo(peer.parse::<SocketAddr>().unwrap());
        let request = Request::get("/").extension(connection).body(()).unwrap();
        let permits = |access: Access| access.permit(&request, Role::Read).is_ok();

        let access = || without_tokens(public_url);
        assert_eq!(permits(access()), is_permitted, "{public_url} {peer}");
        assert_eq!(permits(access().tokens(Tokens::default())), is_permitted);
        assert!(permits(access().open_to_everyone()), "{public_url} {peer}");
    }
}

#[tokio::test]
async fn without_tokens_public_routes_stay_public_and_offer_a_visitor_no_forms() {
    let router = router_with(&without_tokens(LOCAL));

    assert_eq!(
        send(&router, "GET /public", &[FORWARDED], "").await.body(),
        "false"
    );
    assert_eq!(send(&router, "GET /public", &[], "").await.body(), "true");
}

#[tokio::test]
async fn a_service_is_open_to_everyone_only_while_it_has_no_tokens() {
    let open = without_tokens(LOCAL).open_to_everyone();
    assert_eq!(
        send(&router_with(&open), "GET /boards/a", &[FORWARDED], "")
            .await
            .body(),
        "true"
    );

    let router = router_with(&open.tokens(Tokens::parse("ann ann-0123456789abcdef").unwrap()));
    assert_eq!(
        send(&router, "GET /boards/a", &[FORWARDED], "").await.status(),
        401
    );
    assert_eq!(
        send(&router, "GET /boards/a", &[FORWARDED, ANN], "")
            .await
            .status(),
        200
    );
}

#[tokio::test]
async fn a_write_refuses_parameters_that_its_description_lacks() {
    let router = router();
    for (line, status, detail) in [
        ("DELETE /boards/a?season=1", 200, ""),
        ("DELETE /boards/a?", 200, ""),
        ("DELETE /boards/any?x=1", 200, ""),
        ("GET /boards/a?x=1", 200, ""),
        ("DELETE /boards/a?saeson=1", 400, "takes season"),
        ("DELETE /boards/a?season=1&season=2", 400, "twice"),
        ("POST /public?season=1", 400, "takes none"),
        ("POST /nothing?x=1", 404, ""),
    ] {
        let response = send(&router, line, &[ANN], "").await;
        assert!(
            response.status() == status && response.body().contains(detail),
            "{line}: {response:?}"
        );
    }
}

#[tokio::test]
async fn a_parameter_that_cannot_mislead_is_ignored_except_in_a_removal() {
    let description = r##"{
        "paths": {
            "/boards/{board}": {"get": {"parameters": [{"name": "season", "in": "query"}]}},
            "/boards/{board}/points": {"post": {
                "parameters": [{"name": "dry_run", "in": "query"}],
                "requestBody": {"content": {"application/json": {"schema": {"items": {"$ref": "#/Entry"}}}}}
            }},
            "/people": {"get": {"parameters": [{"name": "limit", "in": "query"}]}}
        },
        "Entry": {"properties": {"points": {}}}
    }"##;
    let routes = Router::new().route("/boards/{board}/points", delete(async || "").post(async || ""));
    let router = refuse_misleading_parameters(routes, description);

    for (method, query, status) in [
        ("POST", "source=shop&source=app&limit=1", 200),
        ("POST", "dry_run=true&dry_run=true", 200),
        ("POST", "dry_run=true&dry_run=false", 400),
        ("POST", "dryRun=true", 400),
        ("POST", "points=3", 400),
        ("POST", "season=1", 400),
        ("DELETE", "source=shop", 400),
    ] {
        let response = send(&router, &format!("{method} /boards/a/points?{query}"), &[], "").await;
        assert_eq!(response.status(), status, "{method} {query}");
    }
}

#[tokio::test]
async fn the_login_returns_to_the_page_and_never_to_another_site() {
    let router = router();
    let response = send(&router, "GET /boards/a?season=2", &[BROWSER], "").await;
    assert_eq!(
        response.headers()["location"],
        "/play/login?next=%2Fplay%2Fboards%2Fa%3Fseason%3D2"
    );

    let form = send(&router, "GET /login?next=/play/boards/a", &[BROWSER], "").await;
    assert!(form.body().contains("name=\"next\" value=\"/play/boards/a\""));

    for (next, expected) in [
        ("/play/boards/a%3Fseason%3D2", "/play/boards/a?season=2"),
        ("https://other.example/play/", "/play/"),
        ("//other.example/play/x", "/play/"),
        ("/%5Cother.example/play/x", "/play/"),
        ("/play/../admin", "/play/"),
    ] {
        let form = format!("token=ann-0123456789abcdef&next={next}");
        let response = send(&router, "POST /login", &[], &form).await;
        assert_eq!(response.headers()["location"], expected, "{next}");
    }

    assert_eq!(send(&router, "GET /login/check", &[], "").await.status(), 401);
    assert_eq!(send(&router, "GET /login/check", &[ANN], "").await.status(), 204);
}

#[tokio::test]
async fn the_cookie_holds_beside_the_password_of_a_proxy_and_the_cookies_of_other_sites() {
    let router = router();
    let cookie = &*log_in(&router, "ann", &[]).await;
    let beside_other = cookie.replace("cookie: ", "cookie: city=Köln; ");

    for (headers, status) in [
        (&["authorization: Basic YW5uOnB3", cookie][..], 200),
        (&[&*beside_other], 200),
        (&["authorization: Basic YW5uOnB3"], 401),
        (&["authorization: Bearer wrong", cookie], 401),
        (&["authorization: Bearer", cookie], 401),
    ] {
        let response = send(&router, "GET /boards/a", headers, "").await;
        assert_eq!(response.status(), status, "{headers:?}");
    }
}

#[tokio::test]
async fn another_site_cannot_log_a_user_in_or_out() {
    let router = router();
    for line in ["POST /login", "POST /logout"] {
        for (header, status) in [
            ("sec-fetch-site: cross-site", 403),
            ("origin: https://other.example", 403),
            ("origin: https://example.com", 303),
        ] {
            let response = send(&router, line, &[header], "token=ann-0123456789abcdef").await;
            assert_eq!(response.status(), status, "{line} {header}");
            assert_eq!(response.headers().contains_key("set-cookie"), status == 303);
        }
    }
}

#[tokio::test]
async fn a_browser_whose_token_lacks_the_role_can_log_out() {
    let router = router();
    let cookie = &*log_in(&router, "sam", &[]).await;

    let page = send(&router, "GET /boards/a", &[cookie, BROWSER], "").await;
    assert_eq!(page.status(), 403);
    assert!(page.body().contains("the role read") && page.body().contains("Log out"));

    let for_program = send(&router, "GET /boards/a", &[cookie], "").await;
    assert_eq!(for_program.headers()["content-type"], "application/problem+json");
}

/// Logs in, and returns the header with the cookies.
async fn log_in(router: &Router, name: &str, headers: &[&str]) -> String {
    let response = send(
        router,
        "POST /login",
        headers,
        &format!("token={name}-0123456789abcdef"),
    )
    .await;
    let cookies = response.headers().get_all("set-cookie").iter().take(2);
    let pairs: Vec<_> = cookies
        .filter_map(|cookie| cookie.to_str().ok()?.split(';').next())
        .collect();
    format!("cookie: {}", pairs.join("; "))
}

#[tokio::test]
async fn logging_out_or_in_again_ends_the_streams_of_that_browser_only() {
    let tokens = Tokens::parse("ann ann-0123456789abcdef").unwrap();
    let access = Access::new(PublicUrl::parse("https://example.com").unwrap(), "token").tokens(tokens);
    let live = Live::new();
    let events = Router::new().route("/events", get(async move || live.events()));
    let router = access
        .guard(events, Role::Read, Role::Write)
        .merge(access.login("Boards"));

    let (laptop, phone) = (
        log_in(&router, "ann", &[]).await,
        log_in(&router, "ann", &[]).await,
    );
    let mut streams = Vec::new();
    for header in [&laptop, &laptop, &phone, ANN] {
        let (name, value) = header.split_once(": ").unwrap();
        let request = Request::get("/events").header(name, value).body(Body::empty());
        let response = router.clone().call(request.unwrap()).await.unwrap();
        assert_eq!(response.headers()["x-accel-buffering"], "no");
        streams.push(response.into_body().into_data_stream().fuse());
    }
    let mut ended = || -> Vec<bool> {
        let streams = streams.iter_mut();
        streams
            .map(|stream| matches!(stream.next().now_or_never(), Some(None)))
            .collect()
    };

    assert_eq!(ended(), [false; 4]);
    send(&router, "POST /logout", &[&laptop], "").await;
    assert_eq!(ended(), [true, true, false, false]);
    log_in(&router, "ann", &[&phone]).await;
    assert_eq!(ended(), [true, true, true, false]);
}

#[tokio::test]
async fn programs_get_401_and_not_the_login_page() {
    for accept in [
        "accept: text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",
        "accept: text/html, image/gif, image/jpeg, */*; q=0.2",
        "accept: application/json, text/html",
        "accept: */*",
    ] {
        assert_eq!(
            send(&router(), "GET /boards/a", &[accept], "").await.status(),
            401,
            "{accept}"
        );
    }
}

#[tokio::test]
async fn a_copy_of_a_cookie_ends_with_its_login() {
    let router = router();
    let (laptop, phone) = (
        log_in(&router, "ann", &[]).await,
        log_in(&router, "ann", &[]).await,
    );
    let status = async |cookie: &str| send(&router, "GET /boards/a", &[cookie], "").await.status();
    assert!(!laptop.contains("ann-0123456789abcdef"));
    assert_eq!([status(&laptop).await, status(&phone).await], [200, 200]);

    send(&router, "POST /logout", &[&laptop], "").await;
    assert_eq!([status(&laptop).await, status(&phone).await], [401, 200]);

    let replacement = log_in(&router, "ann", &[&phone]).await;
    assert_eq!([status(&phone).await, status(&replacement).await], [401, 200]);
}

#[tokio::test]
async fn removing_a_token_ends_its_logins_only() {
    let access = without_tokens(LOCAL);
    let with = |tokens| router_with(&access.clone().tokens(Tokens::parse(tokens).unwrap()));
    let before = with("ann ann-0123456789abcdef\nann old-0123456789abcdef");
    let after = with("ann ann-0123456789abcdef");

    // All browsers that had the token are one guess, or they would lock out their address.
    for _ in 0..70 {
        let cookie = log_in(&before, "old", &[]).await;
        assert_eq!(send(&after, "GET /boards/a", &[&cookie], "").await.status(), 401);
    }
    let kept = log_in(&before, "ann", &[]).await;
    assert_eq!(send(&after, "GET /boards/a", &[&kept], "").await.status(), 200);
}

#[tokio::test]
async fn a_cookie_with_a_bare_token_leads_to_the_login_and_is_no_guess() {
    let router = router_with(
        &without_tokens(LOCAL)
            .tokens(Tokens::parse("ann ann-0123456789abcdef").unwrap())
            .guesses("1/h".parse().unwrap())
            .unwrap(),
    );

    for cookie in ["cookie: token=ann-0123456789abcdef", "cookie: token=old"] {
        let response = send(&router, "GET /boards/a", &[cookie, BROWSER], "").await;
        assert_eq!(response.headers()["location"], "/login?next=%2Fboards%2Fa");
    }
    assert_eq!(send(&router, "GET /boards/a", &[ANN], "").await.status(), 200);
}

#[tokio::test]
async fn a_wrong_token_is_one_guess_but_different_ones_are_many() {
    for header in [
        "authorization: Bearer GUESS",
        "cookie: token=login1.GUESS.0.0.0.0",
    ] {
        let router = router();
        let guess = async |number: u32| {
            let header = header.replace("GUESS", &number.to_string());
            send(&router, "GET /boards/a", &[&header], "").await.status()
        };

        for _ in 0..200 {
            assert_eq!(guess(0).await, 401);
        }
        assert_eq!(send(&router, "GET /boards/a", &[ANN], "").await.status(), 200);

        let mut refused = 0;
        for number in 0..200 {
            refused += u32::from(guess(number).await == 429);
        }
        assert!(refused > 0, "{header}");
    }
}

#[tokio::test]
async fn people_get_pages_for_errors_and_programs_get_json() {
    let routes = Router::new().route("/busy", get(async || Problem::unavailable("it is <busy>")));
    let router = without_tokens(LOCAL).show_problems(routes);

    for (line, status, text, header) in [
        ("GET /busy", 503, "it is &lt;busy&gt;", "retry-after"),
        ("POST /busy", 405, "cannot be opened", "allow"),
        ("GET /bu", 404, "no such page", "content-security-policy"),
    ] {
        let page = send(&router, line, &[BROWSER], "").await;
        assert!(page.status() == status && page.body().contains(text), "{page:?}");
        assert!(page.headers().contains_key(header), "{page:?}");
        assert_eq!(page.headers()["content-type"], "text/html; charset=utf-8");
    }

    let for_program = send(&router, "GET /busy", &[], "").await;
    assert_eq!(for_program.headers()["content-type"], "application/problem+json");
}

#[tokio::test]
async fn public_routes_are_read_by_anyone_and_pages_know_the_role_of_their_viewer() {
    let router = router();
    let response = send(&router, "GET /public", &[], "").await;
    assert_eq!(response.headers()["access-control-allow-origin"], "*");
    assert_eq!(response.body(), "false");
    assert_eq!(send(&router, "POST /public", &[], "").await.status(), 401);

    let ben = log_in(&router, "ben", &[]).await;
    for (header, may_write) in [(ANN, "true"), (&ben, "false")] {
        let response = send(&router, "GET /boards/a", &[header], "").await;
        assert_eq!(response.body(), may_write);
        assert!(!response.headers().contains_key("access-control-allow-origin"));
    }
}

#[test]
fn bodies_are_understood_or_refused_in_few_words() {
    assert_eq!(request::json::<u8>(b"\xef\xbb\xbf7").unwrap(), 7);
    let long = format!("\"{}\"", "é ".repeat(10_000));
    assert!(request::json::<u8>(long.as_bytes()).unwrap_err().detail().len() <= 400);
    assert!(Problem::bad_request(long).detail().len() <= 4096);
    assert!(Problem::bad_request("x".repeat(1000)).detail().len() < 210);

    assert_eq!(request::form(b"id=J%C3%BCrg", &["id"]).unwrap()["id"], "Jürg");
    for (form, reason) in [
        ("id=a&id=b", "twice"),
        ("id=J%FCrg", "UTF-8"),
        ("ib=a", "unknown"),
    ] {
        assert!(
            request::form(form.as_bytes(), &["id"])
                .unwrap_err()
                .detail()
                .contains(reason)
        );
    }
}
