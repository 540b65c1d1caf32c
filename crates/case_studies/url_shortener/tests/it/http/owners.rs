//! A service whose owners have tokens.

use serde_json::json;
use url_shortener::http::Owners;

use super::Site;

const ANN: &str = "authorization: Bearer 0123456789abcdef-ann";
const BEN: &str = "authorization: Bearer 0123456789abcdef-ben";

fn site() -> Site {
    let owners = "ann 0123456789abcdef-ann # on her phone\n\nben 0123456789abcdef-ben\n";
    Site::with(
        |builder| builder,
        |service| service.owners(Owners::parse(owners).unwrap()),
    )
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
    assert_eq!(
        cookie,
        "short-token=0123456789abcdef-ann; Path=/; Max-Age=2592000; HttpOnly; SameSite=Strict; Secure"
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
        let error = Owners::parse(text).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("0123456789"), "{error}");
    }
}
