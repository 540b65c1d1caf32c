//! A service whose owners have tokens.

use serde_json::json;
use service::Tokens;
use url_shortener::CreateRequest;

use super::{BASE, Site, access};

const ANN: &str = "authorization: Bearer 0123456789abcdef-ann";
const BEN: &str = "authorization: Bearer 0123456789abcdef-ben";

fn site() -> Site {
    let owners = "ann 0123456789abcdef-ann # on her phone\n\nben 0123456789abcdef-ben\n";
    Site::with_access(access(BASE).tokens(Tokens::parse(owners).unwrap()))
}

#[tokio::test]
async fn owners_see_their_own_links_and_no_others() {
    let site = site();
    let link = json!({"url": "https://example.com/", "title": "Our note"});

    let of = async |owner: &str| {
        site.post(&[owner], &link).await.json()["code"]
            .as_str()
            .unwrap()
            .to_owned()
    };

    let anns = of(ANN).await;
    let bens = of(BEN).await;
    assert_ne!(
        anns, bens,
        "a code for both would tell each of the other's clicks"
    );

    for (what, own, other) in [("GET", 200, 404), ("DELETE", 204, 404)] {
        assert_eq!(
            site.ask(&format!("{what} /api/links/{anns}"), &[BEN], "")
                .await
                .status,
            other
        );

        assert_eq!(
            site.ask(&format!("{what} /api/links/{anns}"), &[ANN], "")
                .await
                .status,
            own
        );
    }

    assert_eq!(
        site.ask(&format!("GET /api/links/{bens}/clicks"), &[ANN], "")
            .await
            .status,
        404
    );

    let listed = site.ask("GET /api/links", &[BEN], "").await.json();
    assert_eq!(listed["links"].as_array().unwrap().len(), 1);

    assert_eq!(
        site.get(&format!("/{bens}")).await.status,
        302,
        "anybody may follow a link"
    );

    let preview = site.get(&format!("/{bens}+")).await.text;
    assert!(!preview.contains("Remove it") && !preview.contains("Our note"));

    assert!(
        site.ask(&format!("GET /{bens}+"), &[BEN], "")
            .await
            .text
            .contains("Our note")
    );
}

#[tokio::test]
async fn without_a_token_nothing_is_made_and_a_page_asks_for_it() {
    let site = site();
    for headers in [
        &[][..],
        &["authorization: Bearer wrong"],
        &["authorization: Basic x"],
        &["cookie: short-token=wrong"],
    ] {
        let refused = site.post(headers, &json!({"url": "https://example.com/"})).await;
        assert_eq!(
            (refused.status, refused.header("www-authenticate")),
            (401, "Bearer")
        );
    }

    let home = site.get("/").await;
    assert_eq!((home.status, home.header("location")), (303, "/login"));
    assert_eq!(site.ask("POST /login", &[], "token=wrong").await.status, 403);

    let login = site.ask("POST /login", &[], "token=0123456789abcdef-ann").await;
    let cookie = login.header("set-cookie");
    assert!(
        cookie.starts_with("short-token=")
            && cookie.ends_with("; Path=/; Max-Age=2592000; HttpOnly; SameSite=Lax; Secure")
            && !cookie.contains("0123456789abcdef-ann"),
        "{cookie}"
    );

    let cookie = format!("cookie: a=b; {}", cookie.split(';').next().unwrap());
    assert!(site.ask("GET /", &[&cookie], "").await.text.contains("ann"));

    let logout = site.ask("POST /logout", &[&cookie], "").await;
    assert!(
        logout
            .header("set-cookie")
            .starts_with("short-token=; Path=/; Max-Age=0;")
    );
}

#[test]
fn a_list_of_owners_is_refused_with_the_line_and_without_the_token() {
    for (text, why) in [
        ("ann 0123456789abcdef\nben short", "line 2"),
        ("ann", "line 1: not two words"),
        (
            "ann 0123456789abcdef\nben 0123456789abcdef",
            "line 2: the token is listed twice",
        ),
        ("ann 0123456789abcde;", "line 1"),
        ("# nobody", "there is no owner"),
    ] {
        let error = Tokens::parse(text).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("0123456789"), "{error}");
    }
}

const OPERATOR: &str = "authorization: Bearer 0123456789abcdef-ops";
const READER: &str = "authorization: Bearer 0123456789abcdef-see";

/// A site where `ann` has the link `a`, `ben` has `b`, and `old` has no owner. Only `ops` is an operator.
async fn site_with_roles() -> Site {
    let tokens =
        "ann 0123456789abcdef-ann read write\nann 0123456789abcdef-see read\nops 0123456789abcdef-ops";
    let site = Site::with_access(access(BASE).tokens(Tokens::parse(tokens).unwrap()));

    for (owner, alias) in [("ann", "a"), ("ben", "b"), ("", "old")] {
        let request = CreateRequest {
            owner,
            url: "https://example.com/",
            alias: Some(alias),
            ..CreateRequest::default()
        };
        let _ = site.shortener.create(request).await.unwrap();
    }
    site
}

async fn codes(site: &Site, token: &str, query: &str) -> Vec<String> {
    let page = site
        .ask(&format!("GET /api/links{query}"), &[token], "")
        .await
        .json();
    page["links"]
        .as_array()
        .unwrap()
        .iter()
        .map(|link| link["code"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn an_operator_sees_exports_and_reassigns_all_links() {
    let site = site_with_roles().await;
    assert_eq!(codes(&site, OPERATOR, "?all=true").await, ["old", "a", "b"]);
    assert_eq!(codes(&site, OPERATOR, "?all=true&after=old&limit=1").await, ["a"]);
    assert_eq!(codes(&site, OPERATOR, "?owner=").await, ["old"]);
    assert_eq!(
        site.ask("GET /api/links/b/clicks?owner=ben", &[OPERATOR], "")
            .await
            .status,
        200
    );

    let reassign = r#"{"from": "", "to": "ann"}"#;
    let headers = [OPERATOR, "content-type: application/json"];
    assert_eq!(
        site.ask("POST /api/reassign", &headers, reassign).await.json(),
        json!({"reassigned": 1})
    );
    assert_eq!(
        site.ask("POST /api/reassign", &headers, reassign).await.status,
        404
    );
    assert_eq!(codes(&site, ANN, "").await, ["old", "a"]);

    let table = site.ask("GET /api/export?all=true", &[OPERATOR], "").await.text;
    let other = self::site();
    other
        .ask(
            "POST /api/import?all=true",
            &[BEN, "content-type: text/csv"],
            &table,
        )
        .await;
    assert_eq!(codes(&other, ANN, "").await, ["old", "a"]);
    assert_eq!(codes(&other, BEN, "").await, ["b"]);
}

#[tokio::test]
async fn the_links_of_others_need_the_role_operate() {
    let site = site_with_roles().await;
    for request in [
        "GET /api/links?all=true",
        "GET /api/export?owner=ben",
        "GET /api/links/b?owner=ben",
        "DELETE /api/links/b?owner=ben",
        "POST /api/import?all=true",
        "POST /api/reassign",
        "POST /links/reassign",
        "GET /?all=true",
        "GET /stats/b?owner=ben",
    ] {
        assert_eq!(site.ask(request, &[ANN], "").await.status, 403, "{request}");
    }

    // Without `all`, a column of owners gives no link to anyone else.
    let file = "code,url,passes_query,bots,owner\nc,https://example.com/,false,0,ben\n";
    let report = site
        .ask("POST /api/import", &[ANN, "content-type: text/csv"], file)
        .await
        .json();
    assert_eq!(report["ignored_columns"], json!(["owner"]));
    assert_eq!(codes(&site, ANN, "").await, ["c", "a"]);
}

#[tokio::test]
async fn forms_show_only_to_roles_that_may_use_them() {
    let site = site_with_roles().await;
    for (path, text, is_shown) in [
        ("/", "Make it short", [false, true, true]),
        ("/", "id=\"import\"", [false, true, true]),
        ("/", "All owners", [false, false, true]),
        ("/a+", "QR code", [true, true, true]),
        ("/a+", "Change it", [false, true, true]),
        ("/a+", "Remove it", [false, true, true]),
    ] {
        for (token, is_shown) in [READER, ANN, OPERATOR].into_iter().zip(is_shown) {
            let page = site.ask(&format!("GET {path}"), &[token], "").await;
            assert_eq!(page.text.contains(text), is_shown, "{path}: {text} for {token}");
        }
    }

    assert_eq!(
        site.get("/stats/a?last=day").await.header("location"),
        "/login?next=%2Fstats%2Fa%3Flast%3Dday"
    );
}
