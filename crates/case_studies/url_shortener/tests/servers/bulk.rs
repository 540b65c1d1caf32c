//! The calls on many links at once, in every store.

use std::sync::Arc;

use testkit::Trials;
use url_shortener::{
    Code, Created, DynStore, Referrer, Target,
    backend::{Batch, Click, ClickCounts, ImportedLink},
};

use super::{
    store::{cut_off, new},
    stores::{DAY, at, on_every_store},
};

const NOW: u64 = 1_800_000_000;

pub(crate) fn trials() -> Trials {
    let suite = on_every_store![
        imported_links_keep_their_order_dates_and_details,
        an_import_leaves_existing_links_as_they_are,
        an_import_that_was_cut_off_anywhere_is_completed_by_the_next,
        clicks_are_summed_for_each_code,
        every_owner_with_links_is_named,
    ];

    #[cfg(feature = "disk")]
    let suite = suite.and(
        testkit::tests![|test, _| testkit::block_on(test()); the_code_of_a_skipped_number_can_be_an_alias]
            .on(testkit::Backend::Disk, testkit::Test::setup()),
    );

    #[cfg(all(feature = "redis", feature = "http"))]
    let suite = suite.and(
        testkit::tests![|test, url| testkit::block_on(test(url)); a_repeated_import_lists_what_a_killed_one_has_stored]
            .on(testkit::Backend::Redis, testkit::Test::setup()),
    );
    suite.into()
}

/// A link without details. It has no alias if `alias` is empty.
pub(crate) fn link<'a>(owner: &'a str, alias: &str, url: &'a str) -> ImportedLink<'a> {
    ImportedLink {
        owner,
        target: Target::new(url).unwrap(),
        alias: Code::new(alias),
        created: at(NOW),
        expires: None,
        title: "",
        passes_query: false,
    }
}

fn code(text: &str) -> Code {
    Code::new(text).unwrap()
}

/// The codes of an owner, the oldest first.
async fn listed(store: &Arc<dyn DynStore>, owner: &str) -> Vec<Code> {
    let links = store.list(owner, None, 1_000).await.unwrap();
    links.iter().rev().map(|link| link.code).collect()
}

async fn imported_links_keep_their_order_dates_and_details(store: Arc<dyn DynStore>) {
    let count = if store.capability().backend == "scylla" {
        24
    } else {
        300
    };
    let texts: Vec<_> = (0..count)
        .map(|number| (format!("name-{number}"), format!("https://example.com/{number}")))
        .collect();

    // Every mix of alias, expiry, title and flag occurs, and the dates do not follow the order.
    let mut links = Vec::new();
    for (number, (name, url)) in (0..).zip(&texts) {
        links.push(ImportedLink {
            created: at(NOW - number % 7 * DAY),
            expires: (number % 3 == 0).then(|| at(NOW + DAY)),
            title: if number % 4 < 2 { name } else { "" },
            passes_query: number % 5 == 0,
            ..link("ann", if number % 2 == 0 { name } else { "" }, url)
        });
    }

    let outcomes = store.import(&links).await.unwrap();
    let codes = listed(&store, "ann").await;
    assert_eq!(
        outcomes,
        codes.iter().copied().map(Created::New).collect::<Vec<_>>()
    );

    let found = store.find_many(&codes).await.unwrap();
    assert_eq!(found.len(), links.len());
    for (link, found) in links.iter().zip(found) {
        let found = found.unwrap();
        assert!(link.alias.is_none_or(|alias| alias == found.link.code));
        assert_eq!(
            (&*found.link.url, found.link.created, found.link.expires),
            (link.target.as_str(), link.created, link.expires)
        );
        assert_eq!(
            (&*found.details.title, found.details.passes_query),
            (link.title, link.passes_query)
        );
    }

    // An imported link without an alias and an expiry is the owner's link for its URL.
    let again = store.create(&new("ann", &links[1].target), at(NOW)).await;
    assert_eq!(again.unwrap(), Created::Same(codes[1]));
    assert_eq!(store.import(&[]).await.unwrap(), []);
}

async fn an_import_leaves_existing_links_as_they_are(store: Arc<dyn DynStore>) {
    const URL: &str = "https://example.com/";

    let mut existing = Vec::new();
    for (owner, alias) in [
        ("ann", ""),
        ("ann", "same"),
        ("ben", "his"),
        ("ann", "moved"),
        ("ann", "gone"),
    ] {
        let created = store.create(&link(owner, alias, URL).as_new(), at(NOW)).await;
        existing.push(created.unwrap().code().unwrap());
    }
    assert!(store.remove(&code("gone"), "ann").await.unwrap());

    let mut before = Vec::new();
    for code in &existing {
        before.push(store.find_detailed(code).await.unwrap());
    }

    let links = [
        ("", URL),
        ("same", URL),
        ("his", URL),
        ("fresh", URL),
        ("moved", "https://example.com/other"),
        ("gone", URL),
    ];
    let links = links.map(|(alias, url)| ImportedLink {
        title: "Imported",
        ..link("ann", alias, url)
    });
    let expected = [
        Created::Same(existing[0]),
        Created::Same(code("same")),
        Created::AliasTaken,
        Created::New(code("fresh")),
        Created::AliasTaken,
        Created::AliasTaken,
    ];
    assert_eq!(store.import(&links).await.unwrap(), expected);
    assert_eq!(
        listed(&store, "ann").await,
        [existing[0], code("same"), code("moved"), code("fresh")]
    );

    // An unknown code keeps its place in the result.
    existing.insert(1, code("unknown"));
    before.insert(1, None);
    assert_eq!(store.find_many(&existing).await.unwrap(), before);
}

async fn an_import_that_was_cut_off_anywhere_is_completed_by_the_next(store: Arc<dyn DynStore>) {
    for waits in 0.. {
        let owner = format!("owner-{waits}");
        let links = [
            link(&owner, "", "https://example.com/shared"),
            link(&owner, &format!("named-{waits}"), "https://example.com/named"),
            ImportedLink {
                expires: Some(at(NOW + DAY)),
                ..link(&owner, &format!("ending-{waits}"), "https://example.com/ending")
            },
        ];

        let first = cut_off(store.import(&links), waits).await;
        store.import(&links).await.unwrap();

        let stored = store.list(&owner, None, 10).await.unwrap();
        let mut urls: Vec<_> = stored.iter().map(|link| &*link.url).collect();
        urls.sort_unstable();
        assert!(
            urls.iter()
                .eq(&[2, 1, 0].map(|index| links[index].target.as_str())),
            "{waits}: {urls:?}"
        );

        if first.is_some() {
            break;
        }
    }
}

async fn clicks_are_summed_for_each_code(store: Arc<dyn DynStore>) {
    let rows = [
        ("a", 7, Referrer::direct(), 1),
        ("a", 9_000, Referrer::direct(), 2),
        ("a", 7, Referrer::imported(), 40),
        ("a", 8, Referrer::bot(), 500),
        ("b", 7, Referrer::from_header("https://news.example/"), 6_000),
    ];
    let clicks = rows.map(|(name, hour, referrer, count)| {
        let code = code(name);
        (Click { code, hour, referrer }, count)
    });
    let batch = Batch {
        writer: 1,
        number: 0,
        is_last: true,
        offered: 6_543,
        dropped: 0,
        clicks: clicks.into(),
    };
    store.add(&batch).await.unwrap();

    let expected = [(6_000, 0, 0), (0, 0, 0), (43, 40, 500)].map(|(people, imported, bots)| ClickCounts {
        people,
        imported,
        bots,
    });
    let counts = store.click_counts(&["b", "unclicked", "a"].map(code)).await;
    assert_eq!(counts.unwrap(), expected);
    assert_eq!(store.click_counts(&[]).await.unwrap(), []);
}

async fn every_owner_with_links_is_named(store: Arc<dyn DynStore>) {
    // A store may name owners without links, as `Memory` does for the empty name.
    assert!(store.owners().await.unwrap().iter().all(|owner| owner.is_empty()));

    let owners = ["", "Zoe", "ann", "anna", "éva"];
    let links = owners
        .map(|owner| ["https://example.com/1", "https://example.com/2"].map(|url| link(owner, "", url)));
    store.import(links.as_flattened()).await.unwrap();

    let mut found = store.owners().await.unwrap();
    found.sort_unstable();
    found.dedup();
    assert_eq!(found, owners.map(Box::from));
}

/// Numbers follow the clock, so about one in a hundred of all codes belongs to a skipped number, and more each year.
#[cfg(feature = "disk")]
async fn the_code_of_a_skipped_number_can_be_an_alias() {
    let scratch = testkit::Scratch::new().unwrap();
    let disk = backends::Disk::open(scratch.path()).await.unwrap();
    let store = url_shortener::DiskStore::open(disk).await.unwrap();

    let links: Vec<_> = (0..2_000)
        .map(|number| link("ann", &format!("3aB{number:04}"), "https://example.com/"))
        .collect();
    let outcomes = store.import(&links).await.unwrap();
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Created::New(_))));
}

/// Redis stores a link and its entry in the owner's list in two steps.
#[cfg(all(feature = "redis", feature = "http"))]
async fn a_repeated_import_lists_what_a_killed_one_has_stored(url: &str) {
    use backends::{Config, Redis};
    use service::{Access, PublicUrl};
    use url_shortener::{
        RedisStore, Shortener,
        http::{COOKIE, ImportOptions, Service},
    };

    const FILE: &str = "code,url,expires\n\
                        named,https://example.com/1,\n\
                        ending,https://example.com/2,2099-01-01\n\
                        ,https://example.com/3,\n";

    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    let name = testkit::unique("links");
    let store: Arc<dyn DynStore> = Arc::new(RedisStore::open(redis.clone(), &name).await.unwrap());
    let access = Access::new(PublicUrl::parse("https://sho.rt").unwrap(), COOKIE);
    let service = Service::new(Shortener::builder(Arc::clone(&store)).build(), access);
    let options = ImportOptions::new("ann");

    assert_eq!(service.import(FILE, &options).await.unwrap().created, 3);
    let codes = listed(&store, "ann").await;

    let mut lose_list = redis::cmd("DEL");
    lose_list.arg(format!("{name}:links1:o:ann"));
    lose_list
        .exec_async(&mut redis.connection().unwrap())
        .await
        .unwrap();
    assert_eq!(listed(&store, "ann").await, []);

    assert!(!service.import(FILE, &options).await.unwrap().refused);
    assert_eq!(listed(&store, "ann").await, codes);
}
