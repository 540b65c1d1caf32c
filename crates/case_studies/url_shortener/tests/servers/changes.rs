//! What owners change about their links, and how they find them, in every store.

use std::sync::Arc;

use testkit::Trials;
use url_shortener::{
    Code, Created, Details, DynStore, Referrer, Target,
    backend::{Batch, Change, Click, NewLink},
};

use super::{
    store::new,
    stores::{at, on_every_store},
};

const NOW: u64 = 1_800_000_000;

pub(crate) fn trials() -> Trials {
    let suite = on_every_store![
        a_link_leads_to_its_new_url_and_both_urls_get_other_codes,
        details_change_one_by_one_and_go_with_the_link,
        a_name_is_available_again_when_its_owner_asks_and_a_code_never,
        links_are_found_by_any_part_page_by_page,
        links_are_found_by_words_without_their_accents,
        links_go_to_another_owner_and_back_with_their_order,
    ];

    #[cfg(feature = "http")]
    let suite = suite.and(on_every_store![an_export_is_imported_in_its_order]);

    #[cfg(feature = "disk")]
    let suite = suite.and(
        testkit::tests![|test, _| testkit::block_on(test());
            links_of_the_first_release_are_found_and_changed,
            a_search_in_memory_finds_what_the_store_has,
        ]
        .on(testkit::Backend::Disk, testkit::Test::setup()),
    );

    suite.into()
}

async fn make(store: &Arc<dyn DynStore>, new: &NewLink<'_>) -> Created {
    store.create(new, at(NOW)).await.unwrap()
}

async fn url(store: &Arc<dyn DynStore>, code: &Code) -> String {
    let detailed = store.find_detailed(code).await.unwrap().unwrap();
    assert_eq!(detailed.link, store.find(code).await.unwrap().unwrap());
    detailed.link.url.to_string()
}

async fn a_link_leads_to_its_new_url_and_both_urls_get_other_codes(store: Arc<dyn DynStore>) {
    let [one, two, three] = [
        "https://example.com/1",
        "https://example.com/2",
        "https://example.com/3",
    ]
    .map(|url| Target::new(url).unwrap());

    let to = |target| Change {
        target: Some(target),
        ..Change::default()
    };

    let code = make(&store, &new("ann", &one)).await.code().unwrap();
    let named = NewLink {
        alias: Code::new("sale"),
        ..new("ann", &one)
    };
    let sale = make(&store, &named).await.code().unwrap();

    assert_eq!(url(&store, &code).await, one.as_str());

    for code in [&code, &sale] {
        assert!(
            !store.change(code, "ben", &to(&two)).await.unwrap(),
            "the link has another owner"
        );
        assert_eq!(url(&store, code).await, one.as_str());
        assert!(store.change(code, "ann", &to(&two)).await.unwrap());
        assert_eq!(url(&store, code).await, two.as_str());
        assert!(store.change(code, "ann", &to(&three)).await.unwrap());
        assert_eq!(url(&store, code).await, three.as_str());
    }

    let mut codes = vec![code];
    for target in [&one, &two, &three] {
        let Created::New(other) = make(&store, &new("ann", target)).await else {
            panic!("{target:?}")
        };
        assert!(!codes.contains(&other));
        codes.push(other);
    }

    assert_eq!(make(&store, &named).await, Created::AliasTaken);
    let changed = NewLink {
        alias: Code::new("sale"),
        ..new("ann", &three)
    };

    assert_eq!(make(&store, &changed).await, Created::Same(sale));

    // A change to the same URL is none.
    assert!(store.change(&codes[1], "ann", &to(&one)).await.unwrap());
    assert_eq!(make(&store, &new("ann", &one)).await, Created::Same(codes[1]));
    assert!(store.remove(&code, "ann").await.unwrap());
    assert!(
        !store.change(&code, "ann", &to(&one)).await.unwrap(),
        "it was removed"
    );

    assert!(
        !store
            .change(&Code::new("nothing").unwrap(), "ann", &to(&one))
            .await
            .unwrap()
    );
}

async fn details_change_one_by_one_and_go_with_the_link(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/").unwrap();
    let code = make(&store, &new("ann", &target)).await.code().unwrap();
    let details = async || store.find_detailed(&code).await.unwrap().unwrap().details.clone();
    assert_eq!(details().await, Details::default());

    let title = Change {
        title: Some("Äpfel"),
        ..Change::default()
    };
    assert!(store.change(&code, "ann", &title).await.unwrap());

    let query = Change {
        passes_query: Some(true),
        ..Change::default()
    };
    assert!(store.change(&code, "ann", &query).await.unwrap());

    assert_eq!(
        details().await,
        Details {
            title: "Äpfel".into(),
            passes_query: true
        }
    );

    assert_eq!(
        make(&store, &new("ann", &target)).await,
        Created::Same(code),
        "its URL is the same"
    );

    let neither = Change {
        title: Some(""),
        passes_query: Some(false),
        target: None,
    };

    assert!(store.change(&code, "ann", &neither).await.unwrap());
    assert_eq!(details().await, Details::default());
    assert!(store.change(&code, "ann", &title).await.unwrap());
    assert!(store.remove(&code, "ann").await.unwrap());
    assert_eq!(details().await, Details::default());
}

async fn a_name_is_available_again_when_its_owner_asks_and_a_code_never(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/1").unwrap();
    let other = Target::new("https://example.com/2").unwrap();
    let sale = Code::new("sale").unwrap();

    let named = |owner, target| NewLink {
        alias: Some(sale),
        ..new(owner, target)
    };

    let click = async |writer, number| {
        let click = Click {
            code: sale,
            hour: 7,
            referrer: Referrer::direct(),
        };

        let batch = Batch {
            writer,
            number,
            is_last: false,
            offered: 1,
            dropped: 0,
            clicks: vec![(click, 1)],
        };

        store.add(&batch).await.unwrap();
    };

    let clicks = async || {
        store
            .clicks(&sale, 0)
            .await
            .unwrap()
            .iter()
            .map(|row| row.clicks)
            .sum::<u64>()
    };

    assert!(!store.free(&sale, "ann").await.unwrap(), "there is none");
    let _ = make(&store, &named("ann", &target)).await;

    assert!(
        store
            .change(
                &sale,
                "ann",
                &Change {
                    title: Some("Sale"),
                    ..Change::default()
                }
            )
            .await
            .unwrap()
    );

    click(1, 0).await;
    click(1, 1).await;
    assert_eq!(clicks().await, 2);
    assert!(!store.free(&sale, "ann").await.unwrap(), "it is in use");
    assert!(store.remove(&sale, "ann").await.unwrap());
    assert!(
        !store.free(&sale, "ben").await.unwrap(),
        "the link had another owner"
    );
    assert_eq!(make(&store, &named("ben", &other)).await, Created::AliasTaken);
    assert!(store.free(&sale, "ann").await.unwrap());
    assert!(!store.free(&sale, "ann").await.unwrap());
    assert_eq!(store.find(&sale).await.unwrap(), None);

    assert_eq!(make(&store, &named("ben", &other)).await, Created::New(sale));
    let found = store.find_detailed(&sale).await.unwrap().unwrap();
    assert_eq!((&*found.link.owner, &*found.link.url), ("ben", other.as_str()));
    assert_eq!(found.details, Details::default());
    assert_eq!(clicks().await, 0);

    // The same process and a later one go on counting, in the same hour.
    click(1, 2).await;
    click(2, 0).await;
    assert_eq!(clicks().await, 2);
    assert!(store.list("ann", None, 10).await.unwrap().is_empty());
    assert_eq!(store.list("ben", None, 10).await.unwrap().len(), 1);

    let code = make(&store, &new("ann", &target)).await.code().unwrap();
    assert!(store.remove(&code, "ann").await.unwrap());
    assert!(!store.free(&code, "ann").await.unwrap(), "it is no name");
    assert!(store.find(&code).await.unwrap().unwrap().is_removed);
}

async fn links_are_found_by_any_part_page_by_page(store: Arc<dyn DynStore>) {
    let mut codes = Vec::new();
    for number in 0..25 {
        let text = format!("https://example.com/Page-{number}?x={}", number % 2);
        let target = Target::new(&text).unwrap();
        let alias = (number == 4).then(|| Code::new("Summer-Sale").unwrap());

        let code = make(
            &store,
            &NewLink {
                alias,
                ..new("ann", &target)
            },
        )
        .await
        .code()
        .unwrap();

        let _ = make(&store, &new("ben", &target)).await;
        codes.insert(0, code);
    }

    let title = Change {
        title: Some("Menü for Sunday"),
        ..Change::default()
    };
    assert!(store.change(&codes[10], "ann", &title).await.unwrap());

    let all = async |text: &str, most| {
        let mut found: Vec<Code> = Vec::new();
        loop {
            let page = store.search("ann", text, found.last(), most).await.unwrap();
            assert!(page.len() <= most);
            if page.is_empty() {
                return found;
            }
            found.extend(page.iter().map(|one| one.link.code));
        }
    };

    assert_eq!(all("", 10).await, codes);
    assert_eq!(
        all("page-1", 4).await,
        [5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 23].map(|index| codes[index])
    );
    assert_eq!(all("X=1", 30).await.len(), 12);
    assert_eq!(all("summer-s", 30).await, [codes[20]]);
    assert_eq!(all("MENÜ", 30).await, [codes[10]]);
    assert!(all(&codes[3].as_str()[1..], 30).await.contains(&codes[3]));
    assert!(all("nothing like that", 30).await.is_empty());
    assert!(store.remove(&codes[20], "ann").await.unwrap());
    assert!(all("summer-s", 30).await.is_empty());
}

async fn links_are_found_by_words_without_their_accents(store: Arc<dyn DynStore>) {
    let mut codes = Vec::new();
    for (url, title) in [
        ("https://example.com/", "Café Zürich"),
        ("https://example.org/", "Łukasz Strauß"),
        ("https://bücher.example/Äpfel", ""),
    ] {
        let code = make(&store, &new("ann", &Target::new(url).unwrap()))
            .await
            .code()
            .unwrap();
        let change = Change {
            title: Some(title),
            ..Change::default()
        };
        assert!(store.change(&code, "ann", &change).await.unwrap());
        codes.push(code);
    }

    for (text, index) in [
        ("zurich  cafe", Some(0)),
        ("lukasz strauss", Some(1)),
        (&format!("{} .org STRAUß", codes[1]), Some(1)),
        ("bücher.example/äpfel", Some(2)),
        ("xn--bcher %C3%84pfel", Some(2)),
        ("cafe strauss", None),
    ] {
        let found = store.search("ann", text, None, 9).await.unwrap();
        let found: Vec<_> = found.iter().map(|one| one.link.code).collect();
        assert_eq!(found, index.map(|index| codes[index]).as_slice(), "{text}");
    }
}

/// A directory of the first release, whose links have no details.
#[cfg(feature = "disk")]
async fn links_of_the_first_release_are_found_and_changed() {
    use backends::__private::disk::rusqlite::params;
    use url_shortener::DiskStore;

    const FORMAT: &str = include_str!("changes/format1.sql");

    let scratch = testkit::Scratch::new().unwrap();
    let disk = backends::Disk::open(scratch.path()).await.unwrap();
    disk.migrate("url_shortener", &[FORMAT]).await.unwrap();

    let fill = disk.write("fill", |connection| {
        connection.execute("INSERT INTO short_key VALUES (1, ?1)", [[7_u8; 16]])?;
        let row = params!["sale", "ann", "https://example.com/"];
        connection.execute(
            "INSERT INTO short_links VALUES (0, ?1, ?2, ?3, 1800000000, NULL, 0, 0)",
            row,
        )
    });

    fill.await.unwrap();
    let store = DiskStore::open(disk).await.unwrap();
    let sale = Code::new("sale").unwrap();
    let found = store.find_detailed(&sale).await.unwrap().unwrap();
    assert_eq!(
        (&*found.link.url, &found.details),
        ("https://example.com/", &Details::default())
    );

    let title = Change {
        title: Some("Sale"),
        ..Change::default()
    };
    assert!(store.change(&sale, "ann", &title).await.unwrap());

    assert_eq!(
        &*store.search("ann", "sal", None, 9).await.unwrap()[0]
            .details
            .title,
        "Sale"
    );
}

/// The cache has the texts of links, which another process changes meanwhile.
#[cfg(feature = "disk")]
async fn a_search_in_memory_finds_what_the_store_has() {
    use url_shortener::{Cached, DiskStore};

    let scratch = testkit::Scratch::new().unwrap();
    let open = async || {
        DiskStore::open(backends::Disk::open(scratch.path()).await.unwrap())
            .await
            .unwrap()
    };

    let store: Arc<dyn DynStore> = Arc::new(Cached::new(open().await, 10).unwrap());
    let other: Arc<dyn DynStore> = Arc::new(open().await);
    let make = async |store: &Arc<dyn DynStore>, number: usize| {
        let url = format!("https://example.com/page-{number}");
        let target = Target::new(&url).unwrap();
        make(store, &new("ann", &target)).await.code().unwrap()
    };

    let mut codes = Vec::new();
    for number in 0..300 {
        codes.push(make(&store, number).await);
    }

    // The store reads this many links in several pages.
    let all = other.search("ann", "page", None, 400).await.unwrap();
    assert!(all.iter().rev().map(|one| &one.link.code).eq(&codes));

    let found = async |text: &str| -> Vec<Code> {
        let links = store.search("ann", text, None, 9).await.unwrap();
        links.iter().map(|one| one.link.code).collect()
    };

    // The first search reads all links in the background; it and all later ones find the same.
    for round in 0..50 {
        assert_eq!(
            found("page-29").await,
            [299, 298, 297, 296, 295, 294, 293, 292, 291].map(|number| codes[number])
        );

        let title = format!("Title-{round}");
        let change = Change {
            title: Some(&title),
            ..Change::default()
        };

        assert!(store.change(&codes[round], "ann", &change).await.unwrap());
        assert_eq!(found(&title).await, [codes[round]]);

        let new = make(if round % 2 == 0 { &store } else { &other }, 1_000 + round).await;
        assert_eq!(found(&format!("page-{}", 1_000 + round)).await, [new]);
        assert!(other.remove(&new, "ann").await.unwrap());
    }

    assert_eq!(found("page-1000").await, []);
}

async fn links_go_to_another_owner_and_back_with_their_order(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/").unwrap();
    let named = |owner, alias| NewLink {
        alias: Code::new(alias),
        ..new(owner, &target)
    };
    let listed = async |owner| -> Vec<Code> {
        let links = store.search(owner, "example", None, 10).await.unwrap();
        links.iter().map(|found| found.link.code).collect()
    };

    let own = make(&store, &named("ann", "own")).await.code().unwrap();
    let shared = make(&store, &new("", &target)).await.code().unwrap();
    let gone = make(&store, &named("", "gone")).await.code().unwrap();
    let sale = make(&store, &named("", "sale")).await.code().unwrap();
    store.remove(&gone, "").await.unwrap();
    assert_eq!(listed("").await, [sale, shared]);

    let owners = store.owners().await.unwrap();
    assert!(
        owners.contains(&"".into()) && owners.contains(&"ann".into()),
        "{owners:?}"
    );

    assert_eq!(store.reassign("", "ann").await.unwrap(), 2);
    assert_eq!(store.reassign("", "ann").await.unwrap(), 0);
    assert_eq!(
        (listed("").await, listed("ann").await),
        (vec![], vec![sale, shared, own])
    );
    assert_eq!(&*store.find(&sale).await.unwrap().unwrap().owner, "ann");
    assert!(!store.remove(&sale, "").await.unwrap());

    // The former owner must not get the code of a link that is no longer its own.
    let Created::New(other) = make(&store, &new("", &target)).await else {
        panic!("the URL is still claimed")
    };
    store.remove(&other, "").await.unwrap();

    assert_eq!(store.reassign("ann", "").await.unwrap(), 3);
    assert_eq!(listed("").await, [sale, shared, own]);
    assert!(store.remove(&sale, "").await.unwrap());
}

/// The file has more links than one batch of an import, except on the slowest store.
#[cfg(feature = "http")]
async fn an_export_is_imported_in_its_order(store: Arc<dyn DynStore>) {
    use service::{Access, PublicUrl};
    use url_shortener::{
        Shortener,
        http::{COOKIE, ImportOptions, Service},
    };

    let is_slow = store.capability().backend == "scylla";
    let names: Vec<String> = (0..if is_slow { 20 } else { 1_100 })
        .map(|number| format!("n{number}"))
        .collect();
    let rows: String = names
        .iter()
        .map(|name| format!("{name},https://example.com/,false,0\n"))
        .collect();

    let access = Access::new(PublicUrl::parse("https://sho.rt").unwrap(), COOKIE);
    let service = Service::new(Shortener::builder(Arc::clone(&store)).build(), access);
    let file = format!("code,url,passes_query,bots\n{rows}");
    let report = service
        .import(file.as_bytes(), &ImportOptions::new("ann"))
        .await
        .unwrap();
    assert!(!report.refused, "{report}");

    let listed = store.list("ann", None, 2_000).await.unwrap();
    assert_eq!(
        listed.iter().map(|link| link.code.as_str()).collect::<Vec<_>>(),
        names
    );
}
