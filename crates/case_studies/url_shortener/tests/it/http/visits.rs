//! Links are created, followed, previewed and removed.

use serde_json::json;
use url_shortener::{
    Memory, Numbering, Shortener,
    http::{Redirect, Service},
};

use super::{Site, access};

#[tokio::test]
async fn a_link_is_made_followed_counted_and_removed() {
    let site = Site::new();
    let made = site
        .post(&[], &json!({"url": "https://Example.com/long?a=1#b"}))
        .await;
    assert_eq!(made.status, 201);

    let link = made.json();
    let code = link["code"].as_str().unwrap();

    assert_eq!(
        (link["short_url"].as_str().unwrap(), &link["url"]),
        (
            &*format!("https://sho.rt/{code}"),
            &json!("https://example.com/long?a=1#b")
        )
    );

    assert_eq!(
        (&link["created_at"], &link["expires_at"]),
        (&json!("2027-01-15T08:00:00Z"), &json!(null))
    );

    let again = site
        .post(&[], &json!({"url": "https://example.com/long?a=1#b"}))
        .await;
    assert_eq!((again.status, again.json()), (200, link.clone()));

    for headers in [
        &["referer: https://news.example/today?reader=ann"][..],
        &[],
        &["dnt: 1"],
        &["sec-gpc: 1"],
        &["sec-purpose: prefetch"],
    ] {
        let visit = site.ask(&format!("GET /{code}"), headers, "").await;
        assert_eq!(
            (visit.status, visit.header("location")),
            (302, "https://example.com/long?a=1#b")
        );
        assert_eq!(visit.header("cache-control"), "private, max-age=0");
    }

    assert_eq!(site.ask(&format!("HEAD /{code}"), &[], "").await.status, 302);
    assert_eq!(site.get(&format!("/{code}?notrack")).await.status, 302);
    site.shortener.flush().await.unwrap();

    let clicks = site.get(&format!("/api/links/{code}/clicks")).await.json();
    assert_eq!(
        clicks["by_hour"],
        json!([{"hour": "2027-01-15T08:00:00Z", "clicks": 2}])
    );
    assert_eq!(
        clicks["by_referrer"],
        json!([{"referrer": "(direct)", "clicks": 1}, {"referrer": "news.example", "clicks": 1}])
    );

    let table = site.get(&format!("/api/links/{code}/clicks.csv")).await;
    assert_eq!(
        table.text,
        "hour,referrer,clicks\r\n2027-01-15T08:00:00Z,(direct),1\r\n2027-01-15T08:00:00Z,news.example,1\r\n"
    );

    let totals = site.get("/api/clicks").await.json();
    assert_eq!((&totals["offered"], &totals["counted"]), (&json!(2), &json!(2)));

    assert_eq!(
        site.ask(&format!("DELETE /api/links/{code}"), &[], "")
            .await
            .status,
        204
    );

    assert_eq!(
        site.ask(&format!("DELETE /api/links/{code}"), &[], "")
            .await
            .status,
        404
    );

    assert_eq!(site.get(&format!("/{code}")).await.status, 410);

    assert_ne!(
        site.make(&json!({"url": "https://example.com/long?a=1#b"})).await,
        code,
        "a code is never given out twice"
    );
}

#[tokio::test]
async fn a_link_with_a_name_and_an_end() {
    let site = Site::new();
    let code = site
        .make(&json!({"url": "https://example.com/", "alias": "summer-sale", "expires_in": 60}))
        .await;
    assert_eq!(code, "summer-sale");
    assert_eq!(site.get("/summer-sale").await.status, 302);

    assert!(
        site.get("/summer-sale+")
            .await
            .text
            .contains("until 2027-01-15 08:01 UTC")
    );

    site.clock.advance(std::time::Duration::from_secs(60));
    assert_eq!(site.get("/summer-sale").await.status, 410);

    assert_eq!(
        site.get("/Summer-Sale").await.status,
        404,
        "upper and lower case differ"
    );

    for (alias, status) in [
        ("a", 201),
        ("", 422),
        ("a b c", 422),
        ("API", 422),
        ("metrics", 422),
        ("summer-sale", 409),
        ("careers", 201),
    ] {
        let made = site
            .post(&[], &json!({"url": "https://example.com/", "alias": alias}))
            .await;
        assert_eq!(made.status, status, "{alias}: {}", made.text);
    }
}

#[tokio::test]
async fn a_page_makes_links_without_a_script() {
    let site = Site::new();
    let form = "url=+example%2Fa%3Cb%3E+&alias=&lifetime=";

    let refused = site
        .ask(
            "POST /",
            &["content-type: application/x-www-form-urlencoded"],
            form,
        )
        .await;

    assert_eq!(refused.status, 422);

    assert!(
        refused.text.contains("value=\"example/a&lt;b&gt;\""),
        "what was typed is still there: {}",
        refused.text
    );

    let form = "url=example.com%2Fa&alias=spring&lifetime=3600&unique=on";
    let made = site.ask("POST /", &["origin: https://sho.rt"], form).await;
    assert_eq!((made.status, made.header("location")), (303, "/spring+"));

    let preview = site.get("/spring+").await.text;
    for part in [
        "sho.rt/spring",
        "<strong>example.com</strong>",
        "Remove it",
        "href=\"stats/spring\"",
    ] {
        assert!(preview.contains(part), "{part}: {preview}");
    }

    // A trailing slash is accepted.
    for path in ["/spring?notrack", "/spring/?notrack"] {
        assert_eq!(
            site.get(path).await.header("location"),
            "https://example.com/a",
            "{path}"
        );
    }

    for path in ["/spring+/", "/stats/spring/"] {
        assert_eq!(site.get(path).await.status, 200, "{path}");
    }

    assert!(site.get("/").await.text.contains("sho.rt/spring"));
    site.shortener
        .clicked(&"spring".parse_code(), Some("https://news.example/"));
    site.shortener.flush().await.unwrap();

    for last in ["day", "week", "month", "year"] {
        let page = site.get(&format!("/stats/spring?last={last}")).await.text;
        assert!(
            page.contains("news.example") && page.contains("UTC: 1</title>"),
            "{page}"
        );
    }

    assert_eq!(site.ask("POST /remove", &[], "code=spring").await.status, 303);
    assert_eq!(site.get("/spring").await.status, 410);
    assert_eq!(site.get("/stats/spring").await.status, 404);
}

#[tokio::test]
async fn names_in_other_scripts_work_on_both_sides() {
    let shortener = Shortener::builder(Memory::new(Numbering::Sequential))
        .refuse("Bücher.example")
        .build();
    let base = "https://grüße.example";
    let site = Site::of(Service::new(shortener.clone(), access(base)), shortener);
    let own = [
        "host: xn--gre-6ka8l.example",
        "origin: https://xn--gre-6ka8l.example",
    ];

    let made = site
        .ask("POST /", &own, "url=m%C3%BCnchen.example&alias=abc")
        .await;
    assert_eq!((made.status, made.header("location")), (303, "/abc+"));
    assert_eq!(
        site.ask("GET /abc", &own, "").await.header("location"),
        "https://xn--mnchen-3ya.example/"
    );

    assert!(
        site.ask("GET /abc+", &own, "")
            .await
            .text
            .contains("https://xn--gre-6ka8l.example/abc")
    );

    for refused in ["https://grüße.example/abc", "https://www.bücher.example/"] {
        let headers = [own[0], "content-type: application/json"];
        let link = json!({"url": refused}).to_string();

        assert_eq!(
            site.ask("POST /api/links", &headers, &link).await.status,
            422,
            "{refused}"
        );
    }
}

#[tokio::test]
async fn a_link_is_changed_and_its_name_given_again() {
    let site = Site::new();
    let long = format!("https://example.com/{}", "a".repeat(8_172));
    let code = site
        .make(&json!({"url": "https://example.com/1#part", "alias": "s", "title": "One"}))
        .await;

    let change = async |changes: serde_json::Value| {
        let path = format!("PATCH /api/links/{code}");
        site.ask(&path, &["content-type: application/json"], &changes.to_string())
            .await
    };

    assert_eq!(
        site.get("/s?utm_source=mail").await.header("location"),
        "https://example.com/1#part"
    );

    let changed = change(json!({"passes_query": true})).await.json();
    assert_eq!(
        (&changed["title"], &changed["passes_query"]),
        (&json!("One"), &json!(true))
    );

    for (query, location) in [
        ("", "https://example.com/1#part"),
        ("?notrack", "https://example.com/1#part"),
        (
            "?utm_source=mail&notrack&b=%20",
            "https://example.com/1?utm_source=mail&b=%20#part",
        ),
    ] {
        assert_eq!(site.get(&format!("/s{query}")).await.header("location"), location);
    }

    assert_eq!(
        change(json!({"url": "https://example.com/?a=1"})).await.status,
        200
    );
    assert_eq!(
        site.get("/s?b=2").await.header("location"),
        "https://example.com/?a=1&b=2"
    );
    assert_eq!(change(json!({"url": "https://sho.rt/x"})).await.status, 422);
    assert_eq!(
        change(json!({"url": long, "passes_query": false})).await.json()["url"],
        json!(long)
    );
    assert_eq!(site.get("/s").await.header("location"), long);

    assert_eq!(site.ask("DELETE /api/links/s", &[], "").await.status, 204);
    let link = json!({"url": "https://example.com/2", "alias": "s"});
    assert_eq!(site.post(&[], &link).await.status, 409);
    assert_eq!(
        site.ask("DELETE /api/links/s?free=true", &[], "").await.status,
        204
    );
    assert_eq!(site.get("/s").await.status, 404);
    assert_eq!(site.post(&[], &link).await.status, 201);
    assert_eq!(site.get("/s").await.header("location"), "https://example.com/2");
}

#[tokio::test]
async fn the_preview_can_free_an_alias_that_looks_like_a_generated_code() {
    let site = Site::new();
    let link = json!({"url": "https://example.com/", "alias": "summer1"});
    site.make(&link).await;
    let generated = site.make(&json!({"url": "https://example.com/"})).await;

    assert!(site.get("/summer1+").await.text.contains("name=\"free\""));

    let form = ["content-type: application/x-www-form-urlencoded"];
    for code in ["summer1", &generated] {
        let fields = format!("code={code}&free=on");
        assert_eq!(site.ask("POST /remove", &form, &fields).await.status, 303);
    }

    assert_eq!(site.post(&[], &link).await.status, 201);
    assert_eq!(site.get(&format!("/{generated}")).await.status, 410);
}

#[tokio::test]
async fn bots_count_apart_from_people() {
    let site = Site::new();
    site.make(&json!({"url": "https://example.com/", "alias": "s"}))
        .await;

    for agent in [
        "WhatsApp/2.23.20.0",
        "Slackbot-LinkExpanding 1.0",
        "Mozilla/5.0 (X11; Linux x86_64) Firefox/133.0",
    ] {
        let headers = [&*format!("user-agent: {agent}"), "referer: https://news.example/"];
        assert_eq!(site.ask("GET /s", &headers, "").await.status, 302);
    }

    site.shortener.flush().await.unwrap();
    let clicks = site.get("/api/links/s/clicks").await.json();
    assert_eq!((&clicks["clicks"], &clicks["bots"]), (&json!(1), &json!(2)));
    assert_eq!(
        clicks["by_referrer"],
        json!([{"referrer": "news.example", "clicks": 1}])
    );

    assert!(
        site.get("/stats/s")
            .await
            .text
            .contains("<dt>Bots and previews</dt><dd>2</dd>")
    );
}

#[tokio::test]
async fn links_are_found_by_part_of_a_title() {
    let site = Site::new();
    for number in 0..45 {
        let title = format!("Offer-{number}");
        site.make(&json!({"url": format!("https://example.com/{number}"), "title": title}))
            .await;
    }

    let found = site.get("/api/links?q=offer-4&limit=4").await.json();
    let titles: Vec<_> = found["links"]
        .as_array()
        .unwrap()
        .iter()
        .map(|link| link["title"].as_str().unwrap())
        .collect();

    assert_eq!(titles, ["Offer-44", "Offer-43", "Offer-42", "Offer-41"]);
    let next = found["next"].as_str().unwrap();
    let rest = site
        .get(&format!("/api/links?q=offer-4&limit=4&after={next}"))
        .await
        .json();

    assert_eq!(rest["links"].as_array().unwrap().len(), 2);
    let page = site.get("/?q=offer").await.text;
    assert!(page.contains("Offer-25") && !page.contains("Offer-24"), "{page}");

    let more = page
        .split("class=\"next\" href=\"./?")
        .nth(1)
        .unwrap()
        .split('"')
        .next()
        .unwrap()
        .replace("&amp;", "&");

    let page = site.get(&format!("/?{more}")).await.text;
    assert!(
        page.contains("Offer-24") && page.contains("Offer-5") && !page.contains("Offer-4<"),
        "{page}"
    );
}

/// A proxy removes the path from requests, and the service adds it to everything that a browser follows.
#[tokio::test]
async fn a_service_below_a_path_links_to_itself() {
    let shortener = Shortener::builder(Memory::new(Numbering::Sequential)).build();
    let site = Site::of(
        Service::new(shortener.clone(), access("https://example.com/go/")),
        shortener,
    );

    let own = [
        "host: example.com",
        "origin: https://example.com",
        "content-type: application/json",
    ];

    let made = site
        .ask("POST /", &own, "url=example.com%2Fabout&alias=about-us")
        .await;
    assert_eq!((made.status, made.header("location")), (303, "/go/about-us+"));

    let link = site.ask("GET /api/links/about-us", &own, "").await.json();
    assert_eq!(link["short_url"], "https://example.com/go/about-us");

    for page in ["/", "/about-us+", "/stats/about-us", "/nothing"] {
        let page = site.ask(&format!("GET {page}"), &own, "").await.text;
        assert!(page.contains("<base href=\"/go/\">"), "{page}");

        assert!(
            !["href=\"/", "src=\"/", "action=\"/"]
                .iter()
                .any(|absolute| { page.replace("<base href=\"/go/\">", "").contains(absolute) })
        );
    }

    let description = site.ask("GET /openapi.json", &own, "").await.json();
    assert_eq!(description["servers"][0]["url"], "https://example.com/go");

    for (url, status) in [
        ("https://example.com/go/about-us", 422),
        ("https://example.com/gone", 201),
    ] {
        let link = json!({"url": url}).to_string();
        assert_eq!(
            site.ask("POST /api/links", &own, &link).await.status,
            status,
            "{url}"
        );
    }
}

#[tokio::test]
async fn the_operator_chooses_how_browsers_are_sent_on() {
    for (redirect, status, caching) in [
        (Redirect::Moved, 301, "private, max-age=90"),
        (Redirect::Temporary, 307, "private, max-age=0"),
        (Redirect::Permanent, 308, "private, max-age=90"),
    ] {
        let site = Site::with(|builder| builder, |service| service.redirect(redirect));
        let code = site.make(&json!({"url": "https://example.com/"})).await;
        let visit = site.get(&format!("/{code}")).await;
        assert_eq!((visit.status, visit.header("cache-control")), (status, caching));
    }
}

trait ParseCode {
    fn parse_code(&self) -> url_shortener::Code;
}

impl ParseCode for str {
    fn parse_code(&self) -> url_shortener::Code {
        url_shortener::Code::new(self).unwrap()
    }
}
