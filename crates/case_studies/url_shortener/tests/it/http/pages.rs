//! The forms and lists of the pages, as a browser without a script uses them.

use std::time::Duration;

use serde_json::{Value, json};
use service::Tokens;
use url_shortener::{Code, CreateRequest};

use super::{Answer, BASE, Site, access};

const ANN: &str = "authorization: Bearer 0123456789abcdef-ann";
const BEN: &str = "authorization: Bearer 0123456789abcdef-ben";
const OPERATOR: &str = "authorization: Bearer 0123456789abcdef-ops";
const WRITER: &str = "authorization: Bearer 0123456789abcdef-add";

/// A site where `ann` has the link `sale`, which works for a minute.
async fn site_with_owners() -> Site {
    let tokens = "ann 0123456789abcdef-ann read write\nann 0123456789abcdef-add write\n\
                  ben 0123456789abcdef-ben read write\nops 0123456789abcdef-ops";
    let site = Site::with_access(access(BASE).tokens(Tokens::parse(tokens).unwrap()));

    let request = CreateRequest {
        owner: "ann",
        url: "https://example.com/secret",
        alias: Some("sale"),
        lifetime: Some(Duration::from_secs(60)),
        ..CreateRequest::default()
    };
    let _ = site.shortener.create(request).await.unwrap();
    site
}

async fn links(site: &Site) -> Vec<Value> {
    serde_json::from_value(site.get("/api/links").await.json()["links"].take()).unwrap()
}

/// The target of the form in the element with this id.
fn action<'a>(page: &'a Answer, id: &str) -> &'a str {
    let (_, rest) = page.text.split_once(&format!("id=\"{id}\"")).expect(id);
    let (_, rest) = rest.split_once("action=\"").unwrap();
    rest.split_once('"').unwrap().0
}

#[tokio::test]
async fn a_form_that_is_sent_twice_makes_one_link() {
    let site = Site::new();
    assert!(site.get("/").await.text.contains("name=\"idempotency_key\""));

    let form = "url=example.com&unique=on&idempotency_key=1";
    let first = site.ask("POST /", &[], form).await;
    let second = site.ask("POST /", &[], form).await;
    assert_eq!(first.header("location"), second.header("location"));
    assert_eq!(links(&site).await.len(), 1);

    // Another key is another request, and so is other input after the button Back.
    for form in [
        "url=example.com&unique=on&idempotency_key=2",
        "url=example.org&unique=on&idempotency_key=1",
    ] {
        assert_eq!(site.ask("POST /", &[], form).await.status, 303);
    }
    assert_eq!(links(&site).await.len(), 3);
}

#[tokio::test]
async fn shortening_a_url_again_says_so_and_keeps_its_title() {
    let site = Site::new();
    let shorten = async |fields: &str| {
        let made = site
            .ask("POST /", &[], &format!("url=example.com&{fields}"))
            .await;
        site.get(made.header("location")).await.text
    };

    assert!(!shorten("idempotency_key=1").await.contains("You had this link"));
    assert!(
        shorten("title=Flyer&idempotency_key=2")
            .await
            .contains("<h2>Flyer</h2>")
    );

    for fields in ["title=Poster&idempotency_key=3", "title=Poster"] {
        let page = shorten(fields).await;
        assert!(
            page.contains("You had this link already") && page.contains("<h2>Flyer</h2>"),
            "{page}"
        );
    }
}

#[tokio::test]
async fn a_refused_change_keeps_all_input() {
    let site = Site::new();
    site.make(&json!({"url": "https://example.com/", "alias": "a", "title": "Old"}))
        .await;

    let form = "code=a&url=nowhere&title=%22New%22&passes_query=on";
    let page = site.ask("POST /links/change", &[], form).await;
    assert_eq!(page.status, 422);
    for part in [
        "id=\"problem\"",
        "value=\"nowhere\"",
        "value=\"&quot;New&quot;\"",
        "name=\"passes_query\" checked",
    ] {
        assert!(page.text.contains(part), "{part}: {}", page.text);
    }
    assert_eq!(links(&site).await[0]["title"], "Old");
}

#[tokio::test]
async fn a_long_alias_or_title_is_refused_instead_of_cut() {
    let site = Site::new();
    assert!(!site.get("/").await.text.contains("maxlength"));

    for (field, limit) in [("alias", 31), ("title", 500)] {
        let text = "a".repeat(limit);
        let refused = site
            .ask("POST /", &[], &format!("url=example.com&{field}={text}a"))
            .await;
        assert_eq!(refused.status, 422, "{field}");
        assert!(refused.text.contains(&format!("value=\"{text}a\"")));

        let made = site
            .ask("POST /", &[], &format!("url=example.com&{field}={text}"))
            .await;
        assert_eq!(made.status, 303, "{field}");
    }
}

#[tokio::test]
async fn the_owner_changes_and_removes_an_expired_link_and_uses_its_name_again() {
    let site = site_with_owners().await;
    assert!(
        !site
            .ask("GET /sale+", &[ANN], "")
            .await
            .text
            .contains("has expired")
    );
    site.clock.advance(Duration::from_secs(60));

    for (request, headers) in [
        ("GET /sale+", &[][..]),
        ("GET /sale+", &[BEN]),
        ("GET /sale", &[ANN]),
    ] {
        let page = site.ask(request, headers, "").await;
        assert!(
            page.status == 410 && !page.text.contains("secret"),
            "{request} {headers:?}"
        );
    }

    site.ask(
        "POST /links/change",
        &[ANN],
        "code=sale&url=example.com&title=Over",
    )
    .await;
    let page = site.ask("GET /sale+", &[ANN], "").await;
    assert_eq!(page.status, 200);
    assert!(page.text.contains("has expired") && page.text.contains("<h2>Over</h2>"));

    site.ask(
        &format!("POST /{}", action(&page, "remove")),
        &[ANN],
        "code=sale&free=on",
    )
    .await;
    let made = site.ask("POST /", &[ANN], "url=example.org&alias=sale").await;
    assert_eq!(made.header("location"), "/sale+");
}

#[tokio::test]
async fn an_operator_changes_and_removes_the_link_of_another_owner() {
    let site = site_with_owners().await;
    let page = site.ask("GET /sale+", &[OPERATOR], "").await;
    assert!(page.text.contains("belongs to ann"), "{}", page.text);
    let change = format!("POST /{}", action(&page, "change"));
    let remove = format!("POST /{}", action(&page, "remove"));

    let visitors = site.ask("GET /sale+", &[BEN], "").await.text;
    assert!(!visitors.contains("belongs to") && !visitors.contains("Change it"));
    assert_eq!(
        site.ask(&change, &[BEN], "code=sale&url=example.org")
            .await
            .status,
        403
    );
    assert_eq!(site.ask(&remove, &[BEN], "code=sale").await.status, 403);

    site.ask(&change, &[OPERATOR], "code=sale&url=example.org").await;
    assert_eq!(site.get("/sale").await.header("location"), "https://example.org/");

    let removed = site.ask(&remove, &[OPERATOR], "code=sale").await;
    assert_eq!(removed.header("location"), "/?owner=ann");
    assert_eq!(site.ask("GET /sale+", &[OPERATOR], "").await.status, 410);
}

#[tokio::test]
async fn a_removal_may_be_repeated_but_not_for_the_link_of_another_owner() {
    let site = site_with_owners().await;

    for (token, form, status) in [
        (BEN, "code=sale", 404),
        (ANN, "code=sale", 303),
        (ANN, "code=sale", 303),
        (BEN, "code=sale", 404),
        (ANN, "code=sale&free=on", 303),
        (ANN, "code=sale&free=on", 303),
    ] {
        assert_eq!(
            site.ask("POST /remove", &[token], form).await.status,
            status,
            "{token} {form}"
        );
    }

    let form = "code=sale&list=q%3Da%250Ab%26next%3D//other.example";
    assert_eq!(
        site.ask("POST /remove", &[ANN], form).await.header("location"),
        "/?q=a%0Ab"
    );
}

#[tokio::test]
async fn a_pasted_short_url_finds_its_link_for_those_who_may_see_it() {
    let site = site_with_owners().await;

    for (token, query, is_found) in [
        (ANN, "q=https://sho.rt/sale", true),
        (ANN, "q=+sho.rt/sale%2B+", true),
        (ANN, "q=http://SHO.RT/sale/%3Futm_source=mail", true),
        (OPERATOR, "q=sho.rt/sale&all=true", true),
        (OPERATOR, "q=sho.rt/sale", false),
        (BEN, "q=sho.rt/sale", false),
        (ANN, "q=https://other.example/sale", false),
        (ANN, "q=sho.rt:8443/sale", false),
        (ANN, "q=sho.rt/sale&after=sale", false),
    ] {
        for path in ["/", "/api/links"] {
            let list = site.ask(&format!("GET {path}?{query}"), &[token], "").await;
            assert_eq!(
                (list.status, list.text.contains("secret")),
                (200, is_found),
                "{path}?{query}"
            );
        }
    }
}

#[tokio::test]
async fn a_list_says_whether_it_is_cut() {
    let site = Site::new();
    let make = async |number: u32| {
        site.make(&json!({"url": "https://example.com/", "alias": format!("n{number}")}))
            .await
    };

    for number in 0..20 {
        make(number).await;
    }
    assert!(!site.get("/").await.text.contains("there are more"));
    assert_eq!(site.get("/api/links?limit=20").await.json()["next"], Value::Null);

    make(20).await;
    let page = site.get("/").await.text;
    assert!(
        page.contains("Showing 20; there are more.") && page.contains("href=\"./?after=n1&amp;back=\""),
        "{page}"
    );
    assert_eq!(site.get("/api/links?limit=20").await.json()["next"], "n1");

    let page = site.get("/?after=n1").await.text;
    assert!(page.contains("sho.rt/n0") && !page.contains("there are more"));
    assert!(site.get("/?q=nothing").await.text.contains("Nothing found."));
}

#[tokio::test]
async fn a_cut_table_of_referrers_says_so() {
    let site = Site::new();
    let code = Code::new(&site.make(&json!({"url": "https://example.com/"})).await).unwrap();
    for number in 0..21 {
        site.shortener
            .clicked(&code, Some(&format!("https://n{number}.example/")));
    }
    site.shortener.flush().await.unwrap();

    assert!(
        site.get(&format!("/stats/{code}"))
            .await
            .text
            .contains("Showing 20 of 21.")
    );
}

#[tokio::test]
async fn every_page_has_a_way_to_log_out() {
    let site = site_with_owners().await;

    for (token, path, status) in [
        (ANN, "/", 200),
        (ANN, "/sale+", 200),
        (ANN, "/stats/sale", 200),
        (ANN, "/nothing", 404),
        (WRITER, "/", 403),
    ] {
        let page = site.ask(&format!("GET {path}"), &[token], "").await;
        assert!(
            page.status == status && page.text.contains("Log out"),
            "{path}: {page:?}"
        );
    }
}

#[tokio::test]
async fn a_refused_form_shows_no_links_to_a_token_that_may_not_read() {
    let site = site_with_owners().await;

    for (token, is_shown) in [(ANN, true), (WRITER, false)] {
        let page = site.ask("POST /", &[token], "url=nowhere").await;
        assert_eq!((page.status, page.text.contains("secret")), (422, is_shown));
    }
}
