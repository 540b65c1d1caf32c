//! Attacks on the service, and its responses.

use std::{
    io::ErrorKind,
    net::{IpAddr, TcpListener},
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::json;

use super::{BASE, Site, access};

#[tokio::test]
async fn a_link_leads_to_no_script_file_or_disguise() {
    let site = Site::new();
    for url in [
        "javascript:alert(1)",
        "java\tscript:alert(1)",
        "\u{1} JavaScript:alert(1)",
        "data:text/html,<script>alert(1)</script>",
        "vbscript:msgbox(1)",
        "file:///etc/passwd",
        "https://bank.example@evil.example/",
        "//evil.example/",
        "",
        &format!("https://example.com/{}", "a".repeat(8_192)),
    ] {
        let refused = site.post(&[], &json!({"url": url})).await;
        assert_eq!(refused.status, 422, "{url:?}: {}", refused.text);
    }
}

#[tokio::test]
async fn a_link_leads_to_no_shortener() {
    let site = Site::new();
    for url in [
        "https://sho.rt/abcdefg",
        "http://SHO.RT./",
        "sho.rt:80/abcdefg",
        "https://bit.ly/x",
        "https://m.tinyurl.com/x",
    ] {
        let refused = site.post(&[], &json!({"url": url})).await;
        assert!(
            refused.status == 422 && refused.text.contains("cannot lead to another one"),
            "{url}: {}",
            refused.text
        );
    }

    // These hosts and ports are not the service itself.
    for url in [
        "https://notbit.ly/x",
        "https://docs.sho.rt/guide",
        "https://sho.rt:8443/",
    ] {
        site.make(&json!({"url": url})).await;
    }
}

#[tokio::test]
async fn no_line_feed_reaches_a_header() {
    let site = Site::new();
    let code = site
        .make(&json!({"url": "https://example.com/a\r\nSet-Cookie: owned=1\r\n\r\n<script>"}))
        .await;
    let visit = site.get(&format!("/{code}")).await;

    assert_eq!(
        visit.header("location"),
        "https://example.com/aSet-Cookie:%20owned=1%3Cscript%3E"
    );
    assert_eq!(visit.header("set-cookie"), "");
}

#[tokio::test]
async fn a_preview_shows_which_host_it_really_is() {
    let site = Site::new();
    // The first letter is a Cyrillic а.
    let code = site.make(&json!({"url": "https://аpple.com/"})).await;
    let preview = site.get(&format!("/{code}+")).await.text;
    assert!(
        preview.contains(">xn--pple-43d.com<") && !preview.contains('а'),
        "{preview}"
    );
}

#[tokio::test]
async fn what_users_wrote_stays_text() {
    let site = Site::new();
    let attack = "https://example.com/?\"'><script>alert(1)</script>&amp;";
    let code = site.make(&json!({"url": attack})).await;

    for header in [
        "referer: https://<script>alert(1)</script>/",
        "referer: https://-2.example/",
        "referer: =cmd|' /C calc'!A0",
    ] {
        assert_eq!(site.ask(&format!("GET /{code}"), &[header], "").await.status, 302);
    }

    site.shortener.flush().await.unwrap();
    let form =
        "url=%22%3E%3Cscript%3Ealert(1)%3C%2Fscript%3E&alias=%22%3E%3Cscript%3Ealert(1)%3C%2Fscript%3E";

    for page in [
        site.get("/").await,
        site.get(&format!("/{code}+")).await,
        site.get(&format!("/stats/{code}")).await,
        site.ask("POST /", &[], form).await,
        site.get("/%3Cscript%3Ealert(1)%3C/script%3E").await,
    ] {
        assert!(
            !page.text.contains("<script>alert") && !page.text.contains("'><"),
            "{}",
            page.text
        );

        let policy = page.header("content-security-policy");
        // An error page runs no script at all.
        let scripts = policy.split("; ").find(|rule| rule.starts_with("script-src"));
        assert!(
            policy.starts_with("default-src 'none'")
                && scripts.is_none_or(|rule| rule == "script-src 'self'"),
            "{policy}"
        );

        // The icon is inline.
        assert!(
            page.text.contains("href=\"data:,\"") && policy.contains("img-src data:"),
            "{policy}"
        );
        assert_eq!(page.header("x-content-type-options"), "nosniff");
    }

    let table = site.get(&format!("/api/links/{code}/clicks.csv")).await;
    assert!(
        table.text.contains(",'-2.example,1\r\n") && table.text.contains(",(other),2\r\n"),
        "{}",
        table.text
    );
}

/// Fetching URLs would let attackers reach hosts that only the service can reach.
#[tokio::test]
async fn nothing_is_fetched_from_where_a_link_leads() {
    let site = Site::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();

    let url = format!("http://{}/", listener.local_addr().unwrap());
    let code = site.make(&json!({"url": url})).await;
    site.get(&format!("/{code}+")).await;
    site.get(&format!("/{code}")).await;
    site.get(&format!("/stats/{code}")).await;
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_request_with_a_key_is_made_once() {
    let site = Site::new();
    let key = ["idempotency-key: 8e03978e-40d5-43e8-bc93-6894a57f9324"];
    let link = json!({"url": "https://example.com/", "unique": true, "expires_in": 60});
    let first = site.post(&key, &link).await;
    site.clock.advance(Duration::from_secs(2));

    let again = site.post(&key, &link).await;
    assert_eq!((first.status, again.status, &first.text), (201, 201, &again.text));

    assert_eq!(
        site.post(&key, &json!({"url": "https://example.com/other"}))
            .await
            .status,
        422
    );

    assert_eq!(site.post(&["idempotency-key: "], &link).await.status, 400);
    let code = again.json()["code"].as_str().unwrap().to_owned();

    assert_eq!(
        site.ask(&format!("DELETE /api/links/{code}"), &[], "")
            .await
            .status,
        204
    );

    assert_eq!(site.post(&key, &link).await.status, 410);
}

#[tokio::test]
async fn new_links_have_a_quota() {
    let site = Site::with(
        |builder| builder,
        |service| service.creates("3/h".parse().unwrap()).unwrap(),
    );
    let link = json!({"url": "https://example.com/"});

    for _ in 0..3 {
        assert!(site.post(&[], &link).await.status < 300);
    }

    let refused = site.post(&[], &link).await;
    let wait: u64 = refused.header("retry-after").parse().unwrap();

    // The wait is shorter by the time that the test has taken.
    assert!(
        refused.status == 429 && (1_000..=1_200).contains(&wait),
        "{} {wait}",
        refused.status
    );

    assert_eq!(
        site.post(&["peer: 192.0.2.2"], &link).await.status,
        200,
        "another address has its own"
    );
}

#[tokio::test]
async fn a_client_that_guesses_too_often_cannot_tell_whether_a_link_exists() {
    let access = access(BASE).guesses("5/h".parse().unwrap()).unwrap();
    let site = Site::with_access(access.proxies(["192.0.2.9"]).unwrap());
    let code = site.make(&json!({"url": "https://example.com/"})).await;

    // Requests for icons and by robots are not guesses.
    for _ in 0..10 {
        assert_eq!(site.get("/favicon.ico").await.status, 404);
    }

    let guess = async |number: u32, headers: &[&str]| {
        site.ask(&format!("GET /guess{number:02}"), headers, "")
            .await
            .status
    };

    for number in 0..5 {
        // Headers of an unlisted client are ignored.
        assert_eq!(
            guess(number, &[&format!("x-forwarded-for: 198.51.100.{number}")]).await,
            404
        );
    }

    assert_eq!(guess(5, &["x-forwarded-for: 198.51.100.9"]).await, 429);
    assert_eq!(site.get(&format!("/{code}")).await.status, 429);
    assert_eq!(site.get(&format!("/{code}+")).await.status, 429);

    // Headers of a listed proxy are trusted.
    let through = |client: &str| ["peer: 192.0.2.9".to_owned(), format!("x-forwarded-for: {client}")];
    for number in 0..6 {
        let [peer, client] = through("198.51.100.1");
        assert_eq!(
            guess(number, &[&peer, &client]).await,
            if number < 5 { 404 } else { 429 }
        );
    }

    let [peer, client] = through("198.51.100.2");
    assert_eq!(
        site.ask(&format!("GET /{code}"), &[&peer, &client], "")
            .await
            .status,
        302
    );
}

/// The operator must learn why all visitors share one quota.
#[tokio::test]
async fn a_proxy_that_is_not_trusted_is_told_once() {
    let told = Arc::new(Mutex::new(Vec::new()));
    let tell = {
        let told = Arc::clone(&told);
        move |address: IpAddr| told.lock().unwrap().push(address.to_string())
    };
    let site = Site::with_access(
        access(BASE)
            .proxies(["192.0.2.9"])
            .unwrap()
            .on_unlisted_proxy(tell),
    );

    site.get("/").await;

    for peer in ["192.0.2.9", "192.0.2.7", "192.0.2.7", "192.0.2.8"] {
        for path in ["/", "/unknown"] {
            let headers = [&*format!("peer: {peer}"), "x-forwarded-for: 198.51.100.1"];
            site.ask(&format!("GET {path}"), &headers, "").await;
        }
    }

    assert_eq!(*told.lock().unwrap(), ["192.0.2.7", "192.0.2.8"]);
}

/// The form works under every name that the page is opened by. A browser reports its origin in
/// `sec-fetch-site` on a secure page, and in `origin` on others.
#[tokio::test]
async fn a_page_accepts_its_own_forms() {
    let site = Site::new();
    for (host, origin) in [
        ("192.168.1.20:8090", "http://192.168.1.20:8090"),
        ("[2001:db8::1]:8090", "http://[2001:db8::1]:8090"),
        ("office-pc:8090", "http://office-pc:8090"),
        ("office-pc.local", "http://office-pc.local"),
        // Proxies may name the default port, or their own name for this service.
        ("sho.rt:443", "https://sho.rt"),
        ("127.0.0.1:8090", "https://sho.rt"),
    ] {
        let [host, own] = [format!("host: {host}"), format!("origin: {origin}")];
        assert_eq!(site.ask("GET /", &[&host], "").await.status, 200, "{host}");

        let form = "url=https%3A%2F%2Fexample.com%2F";
        assert_eq!(
            site.ask("POST /", &[&host, &own], form).await.status,
            303,
            "{host} {own}"
        );

        for other in [
            "http://192.168.1.20",
            "http://192.168.1.20:81",
            "https://evil.example",
            "null",
        ] {
            let other = format!("origin: {other}");
            assert_eq!(
                site.ask("POST /", &[&host, &other], form).await.status,
                403,
                "{host} {other}"
            );
        }
    }
}

#[tokio::test]
async fn the_page_of_another_site_can_do_nothing_here() {
    let site = Site::new();
    let code = site.make(&json!({"url": "https://example.com/"})).await;
    let remove = format!("code={code}");

    for (headers, status) in [
        (&["origin: https://evil.example"][..], 403),
        (&["origin: null"], 403),
        (&["sec-fetch-site: cross-site", "origin: https://sho.rt"], 403),
        // This name resolves to this machine.
        (
            &[
                "host: evil.example",
                "origin: http://evil.example",
                "sec-fetch-site: same-origin",
            ],
            421,
        ),
    ] {
        assert_eq!(
            site.ask("POST /remove", headers, &remove).await.status,
            status,
            "{headers:?}"
        );
    }

    assert_eq!(
        site.ask("GET /api/links", &["host: evil.example"], "")
            .await
            .status,
        421
    );

    assert_eq!(
        site.ask("GET /api/links", &["host: 127.0.0.1:8090"], "")
            .await
            .status,
        200
    );

    let form = site
        .ask(
            "POST /api/links",
            &["content-type: text/plain"],
            "{\"url\":\"https://example.com/\"}",
        )
        .await;

    assert_eq!(form.status, 415);
    assert_eq!(site.get(&format!("/{code}")).await.status, 302);
}

#[tokio::test]
async fn bodies_are_bounded_and_fields_known() {
    let site = Site::new();
    let long = json!({"url": "https://example.com/", "alias": "a".repeat(70_000)});

    for (link, status) in [
        (long, 413),
        (json!({"url": "https://example.com/", "redirect": 301}), 400),
        (json!([]), 400),
        (json!({"url": "https://example.com/", "expires_in": 0}), 422),
        (
            json!({"url": "https://example.com/", "expires_in": u64::MAX}),
            422,
        ),
    ] {
        assert_eq!(site.post(&[], &link).await.status, status, "{link:.80}");
    }
}

#[tokio::test]
async fn without_tokens_the_visitors_of_a_proxy_get_only_redirects_and_previews() {
    const LOCAL: &[&str] = &["peer: 127.0.0.1", "host: 127.0.0.1:8090"];
    const VISITOR: &[&str] = &[LOCAL[0], LOCAL[1], "x-forwarded-for: 203.0.113.9"];

    let public_url = service::PublicUrl::parse("http://127.0.0.1:8090").unwrap();
    let site = Site::with_access(service::Access::new(public_url, "token"));
    let link = url_shortener::CreateRequest {
        url: "https://example.org/sale",
        alias: Some("sale"),
        ..Default::default()
    };
    assert!(site.shortener.create(link).await.unwrap().code().is_some());

    for request in ["GET /", "GET /api/links", "DELETE /api/links/sale"] {
        assert_eq!(site.ask(request, VISITOR, "").await.status, 403, "{request}");
    }
    assert_eq!(site.ask("GET /sale", VISITOR, "").await.status / 100, 3);

    // Only the owner's preview has the form that changes the link.
    for (sender, has_form) in [(VISITOR, false), (LOCAL, true)] {
        let preview = site.ask("GET /sale+", sender, "").await;
        assert_eq!((preview.status, preview.text.contains("<form")), (200, has_form));
    }
}
