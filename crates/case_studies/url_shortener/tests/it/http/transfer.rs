//! CSV files of other services are imported whole, or refused with their wrong lines.

use std::assert_matches;

use serde_json::{Value, json};
use url_shortener::http::Service;

use super::{Answer, Site};

const CSV: &str = "content-type: text/csv";

async fn import(site: &Site, file: &[u8]) -> Answer {
    site.send("POST /api/import", &[CSV], file.to_vec().into()).await
}

/// The numbers of new and of existing links in a report.
fn counts(report: &Value) -> Value {
    json!({"created": report["created"], "existing": report["existing"]})
}

fn site() -> Site {
    Site::with(
        |builder| builder,
        |service: Service| service.creates("1000/s".parse().unwrap()).unwrap(),
    )
}

/// Each link as its name, URL, title, creation time and number of imported clicks, the oldest first.
async fn links(site: &Site) -> Vec<(String, String, String, String, u64)> {
    let listed = site.get("/api/links").await.json();
    let mut links = Vec::new();
    for link in listed["links"].as_array().unwrap().iter().rev() {
        let text = |name: &str| link[name].as_str().unwrap().to_owned();
        let clicks = site
            .get(&format!("/api/links/{}/clicks", text("code")))
            .await
            .json();

        links.push((
            text("code"),
            text("url"),
            text("title"),
            text("created_at"),
            clicks["imported"].as_u64().unwrap(),
        ));
    }

    links
}

/// The code, URL, title, time and clicks of a link.
type Expected = (&'static str, &'static str, &'static str, &'static str, u64);

#[tokio::test]
async fn files_of_other_services_are_imported_whole_and_once() {
    const NOW: &str = "2027-01-15T08:00:00Z";

    // A name in parentheses is a new code.
    let files: [(&[u8], &[Expected]); 10] = [
        (
            include_bytes!("files/yourls-plugin.csv"),
            &[
                ("sale", "https://example.com/summer", "", NOW, 1_204),
                ("q", "https://example.com/search?q=a,b", "", NOW, 0),
                ("old-menu", "http://example.com/menu.pdf", "", NOW, 0),
            ],
        ),
        (
            include_bytes!("files/yourls-table.csv"),
            &[
                (
                    "menu",
                    "https://example.com/men%C3%BC",
                    "Menü – \"Der Löwe\"",
                    "2013-04-06T12:33:22Z",
                    31,
                ),
                ("5", "https://example.com/five", "", "2021-12-31T23:59:59Z", 0),
            ],
        ),
        (
            include_bytes!("files/shlink-web.csv"),
            &[
                (
                    "jobs",
                    "https://example.com/careers",
                    "Jobs, at all places",
                    "2023-05-12T07:30:00Z",
                    77,
                ),
                (
                    "aB3xZ",
                    "https://example.com/?a=1&b=2",
                    "Two lines",
                    "2024-01-02T03:04:05Z",
                    0,
                ),
            ],
        ),
        (
            include_bytes!("files/shlink-import.csv"),
            &[
                ("a", "https://example.com/a", "Ä and Ö", NOW, 0),
                ("b-2", "https://example.com/b", "", NOW, 0),
            ],
        ),
        (
            include_bytes!("files/kutt-table.csv"),
            &[
                (
                    "launch",
                    "https://example.com/launch",
                    "",
                    "2024-03-01T10:11:12Z",
                    3_051,
                ),
                (
                    "x9Pq2z",
                    "https://example.com/until-2030",
                    "A \"quoted\" word",
                    "2024-03-01T23:00:00Z",
                    9,
                ),
            ],
        ),
        (
            include_bytes!("files/bitly.csv"),
            &[
                (
                    "3PqZ9ab",
                    "https://example.com/fair?utm_source=bitly",
                    "Autumn fair",
                    "2023-10-05T14:21:34Z",
                    1_482,
                ),
                (
                    "fair",
                    "https://example.com/fair?utm_source=bitly",
                    "Autumn fair",
                    "2023-10-05T14:21:34Z",
                    0,
                ),
                (
                    "4XyZ0cd",
                    "https://example.com/advent",
                    "",
                    "2023-11-20T08:00:00Z",
                    0,
                ),
            ],
        ),
        (
            include_bytes!("files/bitly-api.csv"),
            &[
                (
                    "31abcde",
                    "https://example.com/video",
                    "A film",
                    "2020-10-26T17:20:40Z",
                    0,
                ),
                (
                    "video",
                    "https://example.com/video",
                    "A film",
                    "2020-10-26T17:20:40Z",
                    0,
                ),
                (
                    "film",
                    "https://example.com/video",
                    "A film",
                    "2020-10-26T17:20:40Z",
                    0,
                ),
            ],
        ),
        (
            include_bytes!("files/spreadsheet.txt"),
            &[
                ("plan", "https://example.com/plan", "", NOW, 0),
                ("team", "https://example.com/team", "", NOW, 0),
            ],
        ),
        (
            include_bytes!("files/list.csv"),
            &[
                ("(1)", "https://example.com/1", "", NOW, 0),
                ("(2)", "https://example.com/2", "", NOW, 0),
                ("(3)", "https://example.com/caf%C3%A9", "", NOW, 0),
            ],
        ),
        (
            include_bytes!("files/semicolons.csv"),
            &[
                ("(1)", "https://example.com/first", "First", NOW, 0),
                (
                    "(2)",
                    "https://example.com/second",
                    "Second; or not",
                    "2024-04-03T00:00:00Z",
                    0,
                ),
            ],
        ),
    ];

    for (file, expected) in files {
        let site = site();
        let imported = import(&site, file).await;
        assert_eq!(imported.status, 200, "{}", imported.text);
        assert_eq!(
            counts(&imported.json()),
            json!({"created": expected.len(), "existing": 0})
        );

        let links = links(&site).await;
        assert_eq!(links.len(), expected.len());

        for ((code, url, title, created, clicks), expected) in links.iter().zip(expected) {
            assert_eq!(
                (&**url, &**title, &**created, *clicks),
                (expected.1, expected.2, expected.3, expected.4)
            );
            assert!(
                code == expected.0 || expected.0.starts_with('(') && code.len() == 7,
                "{code}"
            );
            assert_eq!(site.get(&format!("/{code}")).await.header("location"), url);
        }

        let again = counts(&import(&site, file).await.json());
        assert_eq!(
            again,
            json!({"created": 0, "existing": expected.len()}),
            "nothing is there twice"
        );
    }
}

#[tokio::test]
async fn what_cannot_be_imported_is_refused_with_its_line_and_nothing_is_created() {
    let site = site();
    site.make(&json!({"url": "https://example.com/", "alias": "taken"}))
        .await;

    let long = format!("url,code\nhttps://example.com/,{}\n", "a".repeat(32));
    for (file, why) in [
        ("", "line 1: the file is empty"),
        ("name,text\na,b\n", "line 1: no column has a URL in every row"),
        (
            "https://a.example/,https://b.example/\n",
            "line 1: several columns have URLs",
        ),
        (
            "url\nhttps://example.com/\n\njavascript:alert(1)\n",
            "line 4: a link leads to http or https",
        ),
        (
            "url,title\nhttps://example.com/,\"never\nclosed\nhttps://example.com/2,x\n",
            "line 2: a quotation mark opens a cell here",
        ),
        (
            "keyword,url\na,https://example.com/?q=1,2\n",
            "line 2: this row has more cells",
        ),
        (
            "keyword,url\na,https://example.com/\nb,\n",
            "line 3: there is no URL",
        ),
        (
            "keyword,url\na,https://example.com/1\na,https://example.com/2\n",
            "line 3: line 2 has the name a, too",
        ),
        (
            "keyword,url\na,https://example.com/1\ntaken,https://example.com/2\n",
            "line 3: the name taken is taken",
        ),
        (
            "keyword,url\nlogin,https://example.com/1\n",
            "line 2: the name login is the path of a page here",
        ),
        (
            "keyword,url\na.b,https://example.com/1\n",
            "line 2: the name \"a.b\" has more than 31 characters, or characters other than",
        ),
        (&long, "line 2: the name \"aaaa"),
        ("url\nhttps://bit.ly/abc\n", "line 2: links to bit.ly are refused"),
        ("url\nhttps://sho.rt/abc\n", "line 2: links to sho.rt are refused"),
        (
            "address,target,password\na,https://example.com/,$2a$12$x\n",
            "line 2: the link has a password",
        ),
        (
            "address,target,banned\na,https://example.com/,t\n",
            "line 2: the link is banned",
        ),
        (
            "url,expires_at\nhttps://example.com/,soon\n",
            "line 2: expires_at: \"soon\" is not a time",
        ),
        (
            "url,clicks\nhttps://example.com/,1.5\n",
            "line 2: clicks: \"1.5\" is not a whole number",
        ),
        ("PK\u{3}\u{4} any Excel file", "line 1: this is a spreadsheet"),
    ] {
        let refused = import(&site, file.as_bytes()).await;
        assert_eq!(refused.status, 422, "{file}");
        let detail = refused.json()["detail"].as_str().unwrap().to_owned();
        assert!(detail.starts_with(why), "{file}: {detail}");
    }

    assert_eq!(links(&site).await.len(), 1);
}

#[tokio::test]
async fn titles_above_the_names_and_numbers_of_spreadsheets_are_understood() {
    for file in [
        "Our links, by Ann,\n,,\nkeyword,url,clicks\nsale,https://example.com/,\"1,204\"\n",
        "# Exported: 3,5 days ago\nkeyword;url;clicks\nsale;https://example.com/;1204,0\n",
        "Links\t\t\nkeyword\turl\tclicks\nsale\thttps://example.com/\t1.204\n",
    ] {
        let site = site();
        let imported = import(&site, file.as_bytes()).await;
        assert_eq!(imported.status, 200, "{file}: {}", imported.text);

        let [(code, url, _, _, clicks)] = &links(&site).await[..] else {
            panic!("{file}")
        };

        assert_eq!(
            (&**code, &**url, *clicks),
            ("sale", "https://example.com/", 1_204),
            "{file}"
        );
    }
}

/// The time is one of a spreadsheet, and its last column is empty.
#[tokio::test]
async fn a_table_without_names_keeps_its_short_urls() {
    for (time, created) in [
        ("6.4.2013 12:33", "2013-04-06T12:33:00Z"),
        ("2013/04/06", "2013-04-06T00:00:00Z"),
    ] {
        let site = site();
        let file = format!("menu,https://example.com/,Menu,{time},192.0.2.7,31,\n");
        assert_eq!(import(&site, file.as_bytes()).await.status, 200);
        let expected = ["menu", "https://example.com/", "Menu", created].map(str::to_owned);
        let [code, url, title, created] = expected;
        assert_eq!(links(&site).await, [(code, url, title, created, 31)]);
    }
}

#[tokio::test]
async fn an_export_is_imported_elsewhere_as_it_was() {
    let one = site();
    one.make(&json!({"url": "https://example.com/1", "title": "=1+1, \"quoted\"", "passes_query": true}))
        .await;
    one.make(&json!({"url": "https://example.com/2", "alias": "-x", "expires_in": 60}))
        .await;
    one.get("/-x").await;
    one.ask("GET /-x", &["user-agent: Slackbot 1.0"], "").await;
    one.shortener.flush().await.unwrap();

    let table = one.get("/api/export").await;
    assert_eq!(table.header("content-type"), "text/csv; charset=utf-8");

    let lines: Vec<_> = table.text.split("\r\n").collect();
    assert_eq!(
        lines[0],
        "code,short_url,url,title,created_at,expires_at,passes_query,clicks,bots"
    );
    assert_eq!(
        lines[1],
        "'-x,https://sho.rt/-x,https://example.com/2,,2027-01-15T08:00:00Z,2027-01-15T08:01:00Z,false,1,1"
    );

    let other = site();
    assert_eq!(
        counts(&import(&other, table.text.as_bytes()).await.json()),
        json!({"created": 2, "existing": 0})
    );

    let listed = async |site: &Site| -> Vec<Value> {
        let mut links = site.get("/api/links").await.json()["links"]
            .as_array()
            .unwrap()
            .clone();
        links.sort_by_key(|link| link["url"].to_string());
        links
    };

    assert_eq!(listed(&one).await, listed(&other).await);
    assert_eq!(links(&other).await.iter().map(|link| link.4).sum::<u64>(), 1);
}

#[tokio::test]
async fn without_tokens_a_file_is_no_way_around_the_quota() {
    let site = Site::with(
        |builder| builder,
        |service: Service| service.creates("5/h".parse().unwrap()).unwrap(),
    );
    let file = |name: &str, links: u32| -> String {
        (0..links)
            .map(|number| format!("https://example.com/{name}{number}\n"))
            .collect()
    };

    // A dry run predicts each result, and takes nothing of the quota.
    for (file, status, stored) in [
        (file("a", 9), 413, 0),
        (file("b", 4), 200, 4),
        (file("c", 2), 429, 4),
        (file("b", 5), 200, 5),
    ] {
        let checked = site.ask("POST /api/import?dry_run=true", &[CSV], &file).await;
        let imported = import(&site, file.as_bytes()).await;

        for answer in [checked, imported] {
            assert_eq!(answer.status, status, "{}", answer.text);
            let names_remedies =
                answer.text.contains("url-shortener import") && answer.text.contains("--create-quota");
            assert_eq!(names_remedies, status != 200, "{}", answer.text);
        }
        assert_eq!(links(&site).await.len(), stored);
    }
}

/// Release 0.1.5 stored a `^` in a path as it was, and the parser now writes `%5E`.
#[cfg(feature = "disk")]
#[tokio::test]
async fn urls_in_an_earlier_normal_form_are_recognized() {
    use url_shortener::{CreateError, CreateRequest, Created, DiskStore, Shortener, http::ImportOptions};

    const FILE: &str = "keyword,url\nindex,https://example.com/^IDX\n,https://example.com/^ABC\n";

    let scratch = testkit::Scratch::new().unwrap();
    let disk = backends::Disk::open(scratch.path()).await.unwrap();
    let open = async || Shortener::builder(DiskStore::open(disk.clone()).await.unwrap()).build();
    let import_for = async |owner: &str, file: &str| {
        let service = Service::new(open().await, super::access(super::BASE));
        json!(
            service
                .import(file.as_bytes(), &ImportOptions::new(owner))
                .await
                .unwrap()
        )
    };

    assert_eq!(
        counts(&import_for("", FILE).await),
        json!({"created": 2, "existing": 0})
    );
    let downgrade = disk.write("downgrade", |connection| {
        connection.execute("UPDATE short_links SET url = replace(url, '%5E', '^')", [])
    });
    downgrade.await.unwrap();

    assert_eq!(
        counts(&import_for("", FILE).await),
        json!({"created": 0, "existing": 2})
    );

    let other_owner = import_for("ann", FILE).await.to_string();
    assert!(other_owner.contains("exists without an owner"), "{other_owner}");
    let other_url = import_for("", &FILE.replace("IDX", "XYZ")).await.to_string();
    assert!(other_url.contains("is taken"), "{other_url}");

    // A request for the alias may be repeated too, but only unchanged.
    let links = open().await;
    let same = CreateRequest {
        url: "https://example.com/^IDX",
        alias: Some("index"),
        ..CreateRequest::default()
    };
    let lifetime = Some(std::time::Duration::from_secs(60));
    for other in [
        CreateRequest { owner: "ann", ..same },
        CreateRequest {
            url: "https://example.com/^XYZ",
            ..same
        },
        CreateRequest { lifetime, ..same },
    ] {
        assert_matches!(links.create(other).await, Err(CreateError::AliasTaken));
    }
    assert_matches!(links.create(same).await, Ok(Created::Same(_)));
}
