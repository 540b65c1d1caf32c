//! An import says what it did, and drops nothing without a word.

use serde_json::{Value, json};
use url_shortener::{CreateRequest, http::Service};

use super::Site;

fn site() -> Site {
    Site::with(
        |builder| builder,
        |service: Service| service.creates("10000/s".parse().unwrap()).unwrap(),
    )
}

async fn import(site: &Site, query: &str, file: &str) -> (u16, Value) {
    let response = site
        .ask(
            &format!("POST /api/import{query}"),
            &["content-type: text/csv"],
            file,
        )
        .await;
    (response.status, response.json())
}

/// These columns of the export, with a row for each link.
async fn exported(site: &Site, columns: &[usize]) -> Vec<String> {
    let table = site.get("/api/export").await.text;
    let select = |line: &str| {
        let cells: Vec<&str> = line.split(',').collect();
        columns
            .iter()
            .map(|column| cells[*column])
            .collect::<Vec<_>>()
            .join(" ")
    };
    table.lines().skip(1).map(select).collect()
}

const CODE: usize = 0;
const TITLE: usize = 3;
const CREATED: usize = 4;
const EXPIRES: usize = 5;
const CLICKS: usize = 7;

fn lines(messages: &Value) -> Vec<u64> {
    messages
        .as_array()
        .unwrap()
        .iter()
        .map(|message| message["line"].as_u64().unwrap())
        .collect()
}

#[tokio::test]
async fn a_comma_in_a_url_does_not_cut_it() {
    const NONE: &[u64] = &[];

    for (file, errors) in [
        (
            "https://x.example/a\nhttps://x.example/@52.5,13.4,15z\n",
            &[2][..],
        ),
        ("a,https://x.example/a\nb,https://x.example/Bath,_Maine\n", &[2]),
        ("https://x.example/a,a\nhttps://x.example/?ids=1,2,b\n", &[2]),
        (
            "https://x.example/@52.5,13.4\nhttps://x.example/@48.1,11.5\n",
            &[1, 2],
        ),
        (
            "code,url,\na,https://x.example/?ids=1,2\nb,https://x.example/b,\n",
            &[2],
        ),
        ("https://x.example/a\n\"https://x.example/@52.5,13.4\"\n", NONE),
        (
            "https://x.example/a,\nhttps://x.example/b,\nhttps://x.example/c,c\n",
            NONE,
        ),
        ("https://x.example/a,a\nhttps://x.example/b,b,Our jobs\n", NONE),
        ("code,url,rating\na,https://x.example/a,2\n", NONE),
        ("a;https://x.example/a;2\n", NONE),
    ] {
        let (_, report) = import(&site(), "?skip_invalid=true", file).await;
        assert_eq!(lines(&report["errors"]), errors, "{file}");
        assert_eq!(report["warning_count"], 0, "{file}");
    }

    let chosen = import(&site(), "?columns=code:1,target:2", "a,https://x.example/a,2\n").await;
    assert_eq!(chosen.1["created"], 1);
}

#[tokio::test]
async fn names_are_kept_in_every_layout() {
    for (file, expected) in [
        (
            "https://x.example/a,sale,Sale\nhttps://x.example/b,jobs,Our jobs\n",
            &["jobs Our jobs", "sale Sale"][..],
        ),
        ("sale,https://x.example/a,Sale\n", &["sale Sale"]),
        ("slashtag,destination\nsale,https://x.example/a\n", &["sale "]),
        ("Name,URL,Title\nsale,https://x.example/a,Sale\n", &["sale Sale"]),
        ("code,url,tags\n301,https://x.example/a,\n", &["301 "]),
        ("code,url,source\nsale,https://x.example/a,mail\n", &["sale "]),
        (
            "code,url,image\nsale,https://x.example/a,https://x.example/a.png\n",
            &["sale "],
        ),
        (
            "code,url,copy\nsale,https://x.example/a,https://x.example/a\n",
            &["sale "],
        ),
        ("code,redirect.to\nsale,https://x.example/a\n", &["sale "]),
        ("bit.ly/sale,https://x.example/a\n", &["sale "]),
        ("short_url,url\nsale,https://x.example/a\n", &["sale "]),
        (
            "Bitlink,Long URL,Custom back-half\nbit.ly/3abcDEF,https://x.example/a,\nbit.ly/4abcDEF,https://x.example/b,jobs\n",
            &["4abcDEF ", "jobs ", "3abcDEF "],
        ),
    ] {
        let site = site();
        let (status, report) = import(&site, "", file).await;
        assert_eq!(
            (status, &report["new_codes"]),
            (200, &json!(0)),
            "{file}: {report}"
        );
        assert_eq!(exported(&site, &[CODE, TITLE]).await, expected, "{file}");
    }
}

#[tokio::test]
async fn a_column_in_doubt_is_refused_until_it_is_chosen() {
    for (file, cause, choice, expected) in [
        (
            "Name,URL\nSale,https://x.example/\n",
            "\"Name\" may or may not",
            "code:name",
            "Sale ",
        ),
        (
            "Team,Website\nred,https://x.example/\n",
            "\"Team\" may or may not",
            "code:1",
            "red ",
        ),
        (
            "source,url\nmail,https://x.example/\n",
            "\"source\" may or may not",
            "code:source",
            "mail ",
        ),
        (
            "keyword,alias,url\na,b,https://x.example/\n",
            "\"keyword\" or \"alias\"",
            "code:alias,title:keyword",
            "b a",
        ),
        (
            "url,destination\nhttps://s.example/a,https://x.example/\n",
            "short_url:url",
            "short_url:url",
            "a ",
        ),
        (
            "source,target,regex,code,type\n/spring,https://x.example/,0,301,url\n",
            "\"code\" or \"source\"",
            "code:source",
            "spring ",
        ),
        (
            "from,to,status\nspring,https://x.example/,301\n",
            "code:from",
            "code:from",
            "spring ",
        ),
        (
            "Old,URL\n/spring,https://x.example/\n",
            "code:Old",
            "code:Old",
            "spring ",
        ),
        (
            "code,URL,Redirect to\na,https://old.example/,https://x.example/\n",
            "target:Redirect to",
            "target:3",
            "a ",
        ),
        (
            "code,target,long_url\na,https://old.example/,https://x.example/\n",
            "target:long_url",
            "target:long_url",
            "a ",
        ),
    ] {
        let site = site();
        let (status, report) = import(&site, "?skip_invalid=true", file).await;
        assert!(
            status == 422 && report["detail"].as_str().unwrap().contains(cause),
            "{report}"
        );

        assert_eq!(import(&site, &format!("?columns={choice}"), file).await.0, 200);
        assert_eq!(exported(&site, &[CODE, TITLE]).await, [expected], "{file}");
    }

    for choice in ["code:", "title:Team"] {
        let (_, report) = import(
            &site(),
            &format!("?columns={choice}"),
            "Team,Website\nred,https://x.example/\n",
        )
        .await;
        assert_eq!(report["new_codes"], 1, "{report}");
    }
}

#[tokio::test]
async fn an_unknown_column_without_short_paths_is_ignored() {
    for file in [
        "Team,URL\nred,https://x.example/\n",
        "url,image\nhttps://x.example/,/images/a.png\n",
        "url,from\nhttps://x.example/,Ann Lee\n",
    ] {
        let (_, report) = import(&site(), "", file).await;
        assert_eq!(report["new_codes"], 1, "{report}");
    }
}

/// The values of `columns` that a rejected import offers.
async fn offered(query: &str, file: &str) -> Vec<String> {
    let (status, report) = import(&site(), query, file).await;
    assert_eq!(status, 422, "{file}: {report}");

    let options = report["detail"].as_str().unwrap().split("\n  columns=").skip(1);
    options
        .map(|option| option.trim_matches('\'').to_owned())
        .collect()
}

#[tokio::test]
async fn old_codes_are_replaced_only_if_the_user_says_so() {
    for (file, given, keep) in [
        ("id,short,url\n1,spring,*", "", "code:short"),
        ("hash_code,long_url\nspring,*", "", "code:hash_code"),
        ("Promo code,URL\nspring,*", "", "code:Promo code"),
        (
            "Original URL,Shortened URL\n*,https://t.example/spring",
            "",
            "short_url:Shortened URL",
        ),
        ("long_url,Tiny\n*,t.example/spring", "", "short_url:Tiny"),
        ("Token,Long URL\nspring,*\naB3xZ,*2", "", "code:Token"),
        ("Token,Long URL\nspring,*\nSale,*2", "", "code:Token"),
        ("Ref,Long URL\nspring,*\nsale,*2", "", "code:Ref"),
        ("1,spring,*", "", "code:2"),
        ("https://t.example/spring,*", "target:2,", "short_url:1"),
        ("spring,*,12", "target:2,", "code:1"),
    ] {
        let file = file.replace('*', "https://x.example/a/b");
        let keep = format!("{given}{keep}");
        let replace = format!("{given}code:");
        assert_eq!(
            offered(&format!("?columns={given}"), &file).await,
            [&*keep, &*replace]
        );

        let kept = site();
        import(&kept, &format!("?columns={}", keep.replace(' ', "+")), &file).await;
        let codes = exported(&kept, &[CODE]).await;
        assert_eq!(codes.last().unwrap(), "spring", "{file}");

        let (_, report) = import(&site(), &format!("?columns={replace}"), &file).await;
        assert_eq!(report["new_codes"], codes.len(), "{file}: {report}");
    }
}

#[tokio::test]
async fn numbers_may_be_old_codes() {
    for (label, first, second) in [("Ref", 4711, 815), ("Token", 1, 2)] {
        let file = format!("{label},Long URL\n{first},https://x.example/1\n{second},https://x.example/2\n");
        assert_eq!(offered("", &file).await, [&format!("code:{label}"), "code:"]);
    }
}

#[tokio::test]
async fn a_file_in_another_encoding_creates_no_link() {
    // Москва in Windows-1251.
    let file = b"code,url\na,https://x.example/1\nb,https://x.example/\xcc\xee\xf1\xea\xe2\xe0\n";

    for query in ["", "?skip_invalid=true"] {
        let site = site();
        let request = format!("POST /api/import{query}");
        let response = site
            .send(&request, &["content-type: text/csv"], file.to_vec().into())
            .await;

        let report = response.json();
        assert_eq!(response.status, 422, "{report}");
        assert!(
            report
                .to_string()
                .contains("line 3: this line is not text in UTF-8"),
            "{report}"
        );
        assert!(exported(&site, &[CODE]).await.is_empty());
    }
}

#[tokio::test]
async fn a_word_with_a_second_capital_may_be_a_code() {
    for [first, second] in [["BlackFriday", "Jobs"], ["SUMMER", "VIP"], ["Menu", "DealDay"]] {
        let file = format!("Link name,Long URL\n{first},https://x.example/1\n{second},https://x.example/2\n");
        assert_eq!(offered("", &file).await, ["code:Link name", "code:"], "{file}");
    }
}

#[tokio::test]
async fn names_row_numbers_dates_and_repeated_values_are_not_taken_for_codes() {
    for [first, second] in [
        ["Berlin", "Paris"],
        ["Berlin", "McAllen"],
        ["DeKalb", "Denver"],
        ["New York", "McAllen"],
        ["DE", "DE"],
        ["17", "18"],
        ["2026-03-01", "2026-03-07"],
        ["Q1", "Q1"],
        ["B12", "Room 7"],
    ] {
        let file = format!("Place,Long URL\n{first},https://x.example/1\n{second},https://x.example/2\n");
        let (_, report) = import(&site(), "", &file).await;
        assert_eq!(report["new_codes"], 2, "{file}: {report}");
    }
}

#[tokio::test]
async fn null_is_a_name_unless_the_link_has_another() {
    let site = site();
    let file = "keyword,short_url,url\n\
                null,,https://x.example/1\n\
                NULL,,https://x.example/2\n\
                NULL,t.example/sale,https://x.example/3\n";
    assert_eq!(import(&site, "", file).await.1["new_codes"], 0);
    assert_eq!(exported(&site, &[CODE]).await, ["sale", "NULL", "null"]);

    let (_, report) = import(&site, "", "keyword,url\n\\N,https://x.example/4\n").await;
    assert_eq!(report["new_codes"], 1);
}

#[tokio::test]
async fn null_is_no_name_if_several_links_have_it() {
    let site = site();
    let dump = "keyword,url\n\
                NULL,https://x.example/1\n\
                NULL,https://x.example/2\n\
                null,https://x.example/3\n\
                null,https://x.example/3\n";

    let (_, report) = import(&site, "", dump).await;
    assert_eq!(report["new_codes"], 2, "{report}");
    let codes = exported(&site, &[CODE]).await;
    assert_eq!((codes.len(), &*codes[0]), (3, "null"));

    assert_eq!(import(&site, "", dump).await.1["created"], 0);
}

#[tokio::test]
async fn missing_values_do_not_hide_a_column_of_codes() {
    let dump = "Token,Long URL\n\
                aB3xZ,https://x.example/1\n\
                NULL,https://x.example/2\n\
                NULL,https://x.example/3\n\
                \\N,https://x.example/4\n";

    let (status, report) = import(&site(), "", dump).await;
    assert_eq!(status, 422, "{report}");
    assert!(report.to_string().contains("code:Token"), "{report}");
}

#[tokio::test]
async fn an_expiry_date_without_a_time_includes_that_day() {
    const END_OF_DAY: &str = "2031-02-01T00:00:00Z";
    const START_OF_DAY: &str = "2031-01-31T00:00:00Z";

    for (cell, expires) in [
        ("2031-01-31", END_OF_DAY),
        ("31.1.2031", END_OF_DAY),
        ("31 January 2031", END_OF_DAY),
        ("20310131", END_OF_DAY),
        // Serial days of a spreadsheet, and Unix time.
        ("47879", END_OF_DAY),
        ("47879.5", "2031-01-31T12:00:00Z"),
        ("1927584000", START_OF_DAY),
        ("31.1.31 0:00", START_OF_DAY),
        (START_OF_DAY, START_OF_DAY),
    ] {
        let site = site();
        import(
            &site,
            "",
            &format!("keyword,url,valid until\na,https://x.example/,{cell}\n"),
        )
        .await;
        assert_eq!(exported(&site, &[EXPIRES]).await, [expires], "{cell}");
    }
}

#[tokio::test]
async fn a_label_that_contains_a_known_word_is_not_that_column() {
    for label in ["Zip Code", "Short description"] {
        assert_eq!(
            offered("", &format!("{label},Website\nab1,https://x.example/")).await,
            [
                format!("code:{label}"),
                format!("title:{label}"),
                "code:".to_owned()
            ]
        );
    }

    // These values cannot be old codes.
    for file in [
        "id,Zip Code,URL\n1,10115,https://x.example/",
        "Short description,URL\nOur jobs,https://x.example/",
        "long_url,referrer\nhttps://x.example/,https://y.example/news/1.html",
    ] {
        let (_, report) = import(&site(), "", file).await;
        assert_eq!(report["new_codes"], 1, "{report}");
    }
}

#[tokio::test]
async fn a_file_without_a_header_is_told_how_to_choose_its_targets() {
    let two_urls = "https://t.example/spring,https://x.example/";
    assert_eq!(offered("", two_urls).await, ["target:1", "target:2"]);

    let (_, report) = import(&site(), "", "spring,https://x.example/,12").await;
    assert!(
        report["detail"].as_str().unwrap().ends_with("columns target:2"),
        "{report}"
    );
}

#[tokio::test]
async fn no_part_of_a_row_is_dropped_without_a_word() {
    let site = site();
    let file = "Our links\n\
                code,url,note,title,disabled,deleted\n\
                a,https://x.example/,Ask Ann,Sale,no,no\n\
                b,https://x.example/,,,no,yes\n";
    let (_, report) = import(&site, "?skip_invalid=true&source=shop", file).await;

    assert_eq!(
        (lines(&report["warnings"]), lines(&report["errors"])),
        (vec![3], vec![4])
    );
    assert_eq!(report["title_lines"], 1);
    assert_eq!(exported(&site, &[CODE, TITLE]).await, ["a Sale"]);

    assert_eq!(
        import(&site, "", "x.example/1\nhttps://x.example/2\n").await.0,
        422
    );
}

#[tokio::test]
async fn shortening_a_url_again_keeps_its_details() {
    let site = site();
    let url = "https://x.example/";
    site.make(&json!({"url": url, "title": "Newsletter", "passes_query": true}))
        .await;
    let details = async || {
        let link = site.get("/api/links").await.json()["links"][0].take();
        json!([link["title"], link["passes_query"]])
    };

    for body in [
        json!({"url": url, "title": "Poster"}),
        json!({"url": url, "passes_query": true}),
    ] {
        site.ask(
            "POST /api/links",
            &["content-type: application/json"],
            &body.to_string(),
        )
        .await;
        assert_eq!(details().await, json!(["Newsletter", true]), "{body}");
    }

    site.ask("POST /", &[], &format!("url={url}&title=Flyer")).await;
    assert_eq!(details().await, json!(["Newsletter", true]));
}

#[tokio::test]
async fn names_that_no_route_needs_lead_to_their_urls() {
    let site = site();
    let names = [
        "help", "docs", "about", "status", "admin", "stats", "links", "Login",
    ];
    let file = names
        .map(|name| format!("{name},https://x.example/{name}\n"))
        .concat();
    assert_eq!(import(&site, "", &file).await.0, 200);

    for name in names {
        for path in [format!("/{name}"), format!("/{name}/")] {
            assert_eq!(
                site.get(&path).await.header("location"),
                format!("https://x.example/{name}")
            );
        }
    }
}

#[tokio::test]
async fn all_wrong_lines_are_reported_at_once_and_can_be_skipped() {
    let site = site();
    site.make(&json!({"url": "https://x.example/", "alias": "taken"}))
        .await;
    let file = "code,url,tags,enabled,max_visits\n\
                taken,https://x.example/1,,,\n\
                good,https://x.example/2,news,yes,\n\
                v1.2,https://x.example/3,,,\n\
                off,https://x.example/4,,no,\n\
                once,https://x.example/5,,,1\n\
                ,https://x.example/6,,,\n";

    let (status, report) = import(&site, "", file).await;
    assert_eq!(
        (status, lines(&report["errors"])),
        (422, vec![2, 4, 5, 6]),
        "{report}"
    );
    assert_eq!(report["ignored_columns"], json!(["tags"]));
    assert_eq!(
        report["used_columns"][1],
        json!({"column": "url", "holds": "target"})
    );

    let (status, mut planned) = import(&site, "?skip_invalid=true&dry_run=true", file).await;
    assert_eq!(
        (status, &planned["created"], &planned["new_codes"]),
        (200, &json!(2), &json!(1))
    );
    assert_eq!(exported(&site, &[CODE]).await, ["taken"]);

    planned["dry_run"] = json!(false);
    assert_eq!(import(&site, "?skip_invalid=true", file).await, (200, planned));
    assert_eq!(exported(&site, &[CODE]).await[1..], ["good", "taken"]);
}

#[tokio::test]
async fn a_report_on_many_wrong_lines_is_short() {
    let file = format!(
        "code,url\n{}",
        format!("{},https://x.example/\n", "x".repeat(500)).repeat(1_500)
    );
    let (status, report) = import(&site(), "", &file).await;

    assert_eq!(
        (status, &report["error_count"], lines(&report["errors"]).len()),
        (422, &json!(1_500), 1_000)
    );
    assert!(report["detail"].as_str().unwrap().len() < 2_500 && report.to_string().len() < 250_000);
}

#[tokio::test]
async fn an_ambiguous_date_is_a_warning_unless_its_order_is_given() {
    let file = "code,url,created\na,https://x.example/,03/04/2024\n";
    for (query, warnings, created) in [
        ("", vec![2], "2027-01-15T08:00:00Z"),
        ("?dates=day-first", vec![], "2024-04-03T00:00:00Z"),
        ("?dates=month-first", vec![], "2024-03-04T00:00:00Z"),
    ] {
        let site = site();
        assert_eq!(lines(&import(&site, query, file).await.1["warnings"]), warnings);
        assert_eq!(exported(&site, &[CREATED]).await, [created]);
    }
}

#[tokio::test]
async fn the_next_import_completes_an_interrupted_one_and_adds_nothing_twice() {
    let site = site();
    let file = "code,url,title,clicks,expires\n\
                a,https://x.example/a,One,10,\n\
                ,https://x.example/b,Two,20,\n\
                ,https://x.example/c,Three,30,2030-01-01\n\
                ,https://x.example/b,Two,5,\n";

    // The first import has created these links, and neither their titles nor their clicks.
    for (alias, url) in [(Some("a"), "https://x.example/a"), (None, "https://x.example/b")] {
        let _ = site
            .shortener
            .create(CreateRequest {
                url,
                alias,
                ..CreateRequest::default()
            })
            .await
            .unwrap();
    }
    site.get("/a").await;
    site.shortener.flush().await.unwrap();

    for created in [1, 0] {
        let (_, report) = import(&site, "", file).await;
        assert_eq!(
            (&report["created"], lines(&report["warnings"])),
            (&json!(created), vec![5])
        );
        assert_eq!(
            exported(&site, &[TITLE, CLICKS]).await,
            ["Three 30", "Two 25", "One 11"]
        );
    }
}

#[tokio::test]
async fn an_export_comes_back_byte_for_byte_also_into_its_own_store() {
    let one = site();
    for (alias, title) in [
        ("first", "=1+1"),
        ("null", "NULL"),
        ("0812", "Grüße, \"du\""),
        ("-x", "'+49 line"),
        ("help-", "3-4"),
    ] {
        one.make(&json!({"url": "https://x.example/", "alias": alias, "title": title}))
            .await;
    }
    one.make(&json!({"url": "https://x.example/?a=1,2#f", "passes_query": true, "expires_in": 1}))
        .await;
    one.get("/first").await;
    one.ask("GET /first", &["user-agent: Googlebot/2.1"], "").await;
    one.shortener.flush().await.unwrap();

    let table = one.get("/api/export").await.text;
    for site in [site(), one] {
        assert_eq!(import(&site, "", &table).await.0, 200);
        assert_eq!(site.get("/api/export").await.text, table);
    }
}

#[tokio::test]
async fn a_write_refuses_what_it_does_not_know_and_takes_back_what_get_returned() {
    let site = site();
    site.make(&json!({"url": "https://x.example/", "alias": "sale"}))
        .await;
    let json = ["content-type: application/json"];

    assert_eq!(
        site.ask("DELETE /api/links/sale?dry_run=true", &[], "")
            .await
            .status,
        400
    );
    assert_eq!(import(&site, "?dryrun=true", "https://x.example/1").await.0, 400);
    assert_eq!(
        site.ask("POST /", &[], "url=x.example&name=mine").await.status,
        400
    );
    assert_eq!(
        site.ask("POST /", &[], "url=x.example&lifetime=5").await.status,
        400
    );
    assert_eq!(exported(&site, &[CODE]).await, ["sale"]);

    let mut link = site.get("/api/links/sale").await.json();
    link["title"] = json!("Summer");
    assert_eq!(
        site.ask("PATCH /api/links/sale", &json, &link.to_string())
            .await
            .json(),
        link
    );

    link["expires_at"] = json!("2030-01-01T00:00:00Z");
    assert_eq!(
        site.ask("PATCH /api/links/sale", &json, &link.to_string())
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn the_list_shows_the_clicks_of_people() {
    let site = site();
    import(&site, "", "code,url,clicks\nsale,https://x.example/,1203\n").await;
    for agent in [
        "Mozilla/5.0 Firefox/133.0",
        "http.rb/5.1.0 (Mastodon/4.0.2; +https://m.example/)",
        "",
    ] {
        site.ask("GET /sale", &[&format!("user-agent: {agent}")], "")
            .await;
    }
    site.shortener.flush().await.unwrap();

    assert!(site.get("/").await.text.contains(">1,204 clicks<"));
}
