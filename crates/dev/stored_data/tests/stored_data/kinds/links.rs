//! The links of the URL shortener, with their clicks.

use std::{assert_matches, sync::Arc};

use clock::{Clock, Time};
use url_shortener::{
    ClickTotals, Code, CreateError, CreateRequest, Created, DiskStore, IdempotencyKey, Key, Numbering,
    PostgresStore, RedisStore, Referrer, Shortener,
    backend::{Batch, Click, ClickStore, Store},
};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{DAY, HOUR, START, manual_clock},
};

const ALIAS: &str = "spring-sale";
const REMOVED_ALIAS: &str = "taken-back";

/// The writers of clicks. Only the first one has sent its last batch.
const ENDED_WRITER: u64 = 7;
const OPEN_WRITER: u64 = 8;

/// A counter that no clock reaches. A lower one could be lost unnoticed, because new numbers follow the clock.
const AHEAD: u64 = Numbering::CODES / 4 * 3;
/// Turns the numbers of the store with that counter into codes.
const KEY: [u8; 16] = [7; 16];

/// The name of the store whose links have spare codes.
const SPARE: &str = "spare";

type Links = Arc<dyn url_shortener::DynStore>;

pub(super) fn kinds() -> Vec<Kind> {
    // Redis forgets a request after two days, and a batch after a month.
    let lasting = &[Medium::Disk, Medium::Postgres];
    vec![
        Kind::new("links", "fb60be5", Medium::BACKENDS, check).written_by(write),
        Kind::new("link_idempotency", "fb60be5", lasting, check_idempotency),
        Kind::new("link_counter", "de6869ea", Medium::SERVERS, check_counter).written_by(write_counter),
        Kind::new(
            "spare_link_codes",
            "20bfd517",
            Medium::BACKENDS,
            async |location| location.apart(SPARE, check_spare_codes).await,
        )
        .written_by(async |location| location.apart(SPARE, write_spare_codes).await),
    ]
}

async fn open(location: &Location) -> Result<Links> {
    open_named(location, "short").await
}

/// A directory has only one store, whatever the name.
async fn open_named(location: &Location, name: &str) -> Result<Links> {
    Ok(match location.medium {
        Medium::Redis => Arc::new(RedisStore::open(location.redis(), name).await?),
        Medium::Postgres => Arc::new(PostgresStore::open(location.postgres(), name).await?),
        _ => Arc::new(DiskStore::open(location.disk()).await?),
    })
}

fn shortener(store: &Links) -> Shortener {
    Shortener::builder(Arc::clone(store))
        .clock(manual_clock())
        .build()
}

fn code(alias: &str) -> Code {
    Code::new(alias).unwrap()
}

fn plain(owner: &str) -> CreateRequest<'_> {
    CreateRequest {
        owner,
        url: "https://example.com/a/long/path?with=everything#here",
        ..CreateRequest::default()
    }
}

fn aliased<'a>(owner: &'a str, alias: &'a str) -> CreateRequest<'a> {
    CreateRequest {
        alias: Some(alias),
        ..plain(owner)
    }
}

fn unique() -> CreateRequest<'static> {
    CreateRequest {
        unique: true,
        ..plain("ann")
    }
}

fn idempotent(digest: u64) -> CreateRequest<'static> {
    let key = "request-1";
    CreateRequest {
        request: Some(IdempotencyKey { key, digest }),
        ..unique()
    }
}

/// The first batch of a writer, with nine clicks.
fn first_batch(writer: u64) -> Batch {
    let click = |hours_later, referrer| Click {
        code: code(ALIAS),
        hour: u32::try_from(START / HOUR.as_secs() + hours_later).unwrap(),
        referrer,
    };
    let news = Referrer::from_header("https://www.news.example/today");

    Batch {
        writer,
        number: 0,
        is_last: writer == ENDED_WRITER,
        offered: 10,
        dropped: 1,
        clicks: vec![
            (click(0, Referrer::direct()), 2),
            (click(0, news.clone()), 3),
            (click(30, news), 4),
        ],
    }
}

async fn write(location: &Location) -> Result {
    let store = open(location).await?;
    let shortener = shortener(&store);
    let expiring = CreateRequest {
        lifetime: Some(30 * DAY),
        ..plain("ann")
    };

    for request in [
        plain("ann"),
        plain("bob"),
        aliased("ann", ALIAS),
        aliased("ann", REMOVED_ALIAS),
        expiring,
        unique(),
        idempotent(u64::MAX),
    ] {
        assert_matches!(shortener.create(request).await?, Created::New(_));
    }
    assert!(shortener.remove(&code(REMOVED_ALIAS), "ann").await?);

    for writer in [ENDED_WRITER, OPEN_WRITER] {
        store.add(&first_batch(writer)).await?;
    }
    Ok(())
}

async fn check(location: &Location) -> Result {
    let store = open(location).await?;
    location.assert_recorded("links", &describe(&store).await?)?;

    let stored = store.list("ann", None, 100).await?;
    assert_eq!(stored.len(), 5);
    let expiring = stored
        .iter()
        .find(|link| link.expires.is_some())
        .ok_or("no link expires")?;
    let start = manual_clock().now();
    assert!(expiring.is_live(start) && !expiring.is_live(start + 31 * DAY));

    let shortener = shortener(&store);
    for request in [plain("ann"), plain("bob"), aliased("ann", ALIAS)] {
        let created = shortener.create(request).await?;
        assert_matches!(created, Created::Same(_));
    }
    for alias in [ALIAS, REMOVED_ALIAS] {
        let result = shortener.create(aliased("bob", alias)).await;
        assert_matches!(result, Err(CreateError::AliasTaken));
    }
    for _ in 0..20 {
        let new = shortener.create(unique()).await?.code().unwrap();
        assert!(
            stored.iter().all(|link| link.code != new),
            "{new} was given out twice"
        );
    }

    let counted = store.totals().await?.counted;
    let last_batch = Batch {
        number: 1,
        is_last: true,
        ..first_batch(OPEN_WRITER)
    };
    store.add(&last_batch).await?;
    let totals = store.totals().await?;
    assert_eq!((totals.counted, totals.open_writers), (counted + 9, 0));
    Ok(())
}

/// A request or a batch that [`write`] has sent has no effect if it is sent again.
async fn check_idempotency(location: &Location) -> Result {
    let store = open(location).await?;
    let shortener = shortener(&store);

    let repeated = shortener.create(idempotent(u64::MAX)).await?;
    assert_matches!(repeated, Created::New(_));
    let changed = shortener.create(idempotent(1)).await;
    assert_matches!(changed, Err(CreateError::RequestDiffers));
    assert_eq!(
        store.list("ann", None, 100).await?.len(),
        5,
        "a link was created twice"
    );

    for writer in [ENDED_WRITER, OPEN_WRITER] {
        store.add(&first_batch(writer)).await?;
    }
    assert_eq!(store.totals().await?.counted, 18, "clicks were counted twice");
    Ok(())
}

/// No call sets the counter or the key, so this does it in the storage. A directory counts on from its links, so it needs
/// one, and keeps its key.
async fn set_counter_ahead(location: &Location, name: &str) -> Result {
    match location.medium {
        Medium::Redis => {
            let mut set = redis::cmd("HSET");
            set.arg(format!("{{{name}}}:links1"))
                .arg(("key", &KEY[..]))
                .arg(("next", AHEAD));
            set.exec_async(&mut location.redis().connection()?).await?;
        }
        Medium::Postgres => {
            let update = "UPDATE patterns.short_stores1 SET key = $1, next = $2 WHERE name = $3";
            let connection = location.postgres().connection().await?;
            connection
                .execute(update, &[&&KEY[..], &AHEAD.cast_signed(), &name])
                .await?;
        }
        _ => {
            let disk = location.disk();
            let update = disk.write("set the counter", |connection| {
                connection.execute("UPDATE short_links SET number = ?1", [AHEAD.cast_signed()])
            });
            assert_eq!(update.await?, 1);
        }
    }
    Ok(())
}

async fn write_counter(location: &Location) -> Result {
    open_named(location, "ahead").await?;
    set_counter_ahead(location, "ahead").await?;

    let store = open_named(location, "ahead").await?;
    assert_matches!(shortener(&store).create(unique()).await?, Created::New(_));
    Ok(())
}

async fn check_counter(location: &Location) -> Result {
    let store = open_named(location, "ahead").await?;
    let [stored] = &store.list("ann", None, 100).await?[..] else {
        panic!("expected one link");
    };
    let before = read_counter(location).await?;
    let new = shortener(&store).create(unique()).await?.code().unwrap();
    let after = read_counter(location).await?;

    assert!(
        AHEAD < before && before < after && after < AHEAD + 1_000_000,
        "{before}, then {after}"
    );
    let listed = store.list("ann", None, 100).await?;
    assert!(listed.iter().map(|link| link.code).eq([new, stored.code]));

    // While the counter is ahead of the clock, the key makes codes of spare numbers.
    let number = Numbering::Scattered(Key::from_bytes(KEY)).number(&new).unwrap();
    assert!((1_000_000_000..30_000_000_000).contains(&number), "{number}");
    Ok(())
}

/// Leaves an alias with imported clicks, and then spare codes before and after another alias. By their numbers, both codes
/// would be listed as the oldest links.
async fn write_spare_codes(location: &Location) -> Result {
    let store = open_named(location, SPARE).await?;
    assert_matches!(
        shortener(&store).create(aliased("ann", ALIAS)).await?,
        Created::New(_)
    );

    let mut batch = first_batch(ENDED_WRITER);
    batch.clicks[0].0.referrer = Referrer::imported();
    store.add(&batch).await?;

    set_counter_ahead(location, SPARE).await?;
    let shortener = shortener(&open_named(location, SPARE).await?);
    for request in [plain("ann"), aliased("ann", REMOVED_ALIAS), unique()] {
        assert_matches!(shortener.create(request).await?, Created::New(_));
    }
    Ok(())
}

async fn check_spare_codes(location: &Location) -> Result {
    let store = open_named(location, SPARE).await?;
    location.assert_recorded("spare-links", &describe(&store).await?)?;
    let counts = store.click_counts(&[code(ALIAS)]).await?[0];
    assert_eq!((counts.people, counts.imported), (9, 2));

    let shortener = shortener(&store);
    let new = shortener.create(unique()).await?.code().unwrap();
    let links = store.list("ann", None, 100).await?;
    let codes: Vec<_> = links.iter().map(|link| link.code).collect();
    let [newest, spare, later_alias, shared, first_alias] = codes[..] else {
        panic!("expected five links: {codes:?}");
    };
    assert_eq!(
        [newest, later_alias, first_alias],
        [new, code(REMOVED_ALIAS), code(ALIAS)]
    );
    assert_eq!(store.list("ann", Some(&spare), 1).await?[0].code, later_alias);
    assert_matches!(shortener.create(plain("ann")).await?, Created::Same(same) if same == shared);

    // A spare code is not taken for an alias, which somebody else could get after its removal.
    for (removed, is_alias) in [(spare, false), (later_alias, true)] {
        assert!(shortener.remove(&removed, "ann").await?);
        assert_eq!(shortener.free(&removed, "ann").await?, is_alias, "{removed}");
    }
    Ok(())
}

async fn read_counter(location: &Location) -> Result<u64> {
    if location.medium == Medium::Redis {
        let mut get = redis::cmd("HGET");
        get.arg("{ahead}:links1").arg("next");
        return Ok(get.query_async(&mut location.redis().connection()?).await?);
    }

    let select = "SELECT next FROM patterns.short_stores1 WHERE name = 'ahead'";
    let connection = location.postgres().connection().await?;
    let counter: i64 = connection.query_one(select, &[]).await?.get(0);
    Ok(counter.cast_unsigned())
}

async fn describe(store: &Links) -> Result<Vec<String>> {
    let mut links = store.list("ann", None, 100).await?;
    links.extend(store.list("bob", None, 100).await?);
    links.extend(store.find(&code(REMOVED_ALIAS)).await?);

    let mut lines = Vec::new();
    for link in links {
        assert_eq!(store.find(&link.code).await?.as_ref(), Some(&link));

        let [created, expires] = [Some(link.created), link.expires].map(|time| time.map(Time::as_nanos));
        let (code, owner, url) = (link.code, &link.owner, &link.url);
        lines.push(format!(
            "{code} of {owner}: {url:?} {created:?} {expires:?} {}",
            link.is_removed
        ));
        for clicks in store.clicks(&code, 0).await? {
            lines.push(format!(
                "  {} {} {}",
                clicks.hour,
                clicks.referrer.label(),
                clicks.clicks
            ));
        }
    }

    let ClickTotals {
        offered,
        counted,
        dropped,
        waiting,
        open_writers,
    } = store.totals().await?;
    lines.push(format!("{offered} {counted} {dropped} {waiting} {open_writers}"));
    Ok(lines)
}
