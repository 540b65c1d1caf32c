//! Entries of a cache on Redis in every state: values, absent rows, stale values, leases and floors.
//!
//! Each key of the default store is named after its state.

use std::{assert_matches, time::Duration};

use backends::Ack;
use cache::{
    Cache, Floor, Json, Reads, RedisStore, Row, Source, SourceError, Store, Version,
    backend::{Entry, Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Refusal},
};
use serde::{Deserialize, Serialize};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{HOUR, MILLENNIUM},
};

/// The tokens of the leases that the writer and the check take.
const OLD_TOKEN: u64 = 77;
const NEW_TOKEN: u64 = 78;

/// A value that is stored as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Profile {
    name: String,
    age: u8,
}

impl Profile {
    pub(super) fn ann(age: u8) -> Self {
        Self {
            name: "Ann".to_owned(),
            age,
        }
    }
}

type Texts = RedisStore<String, String>;

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("cache_entries", "760baa3", &[Medium::Redis], check).written_by(write)]
}

fn key(name: &str) -> String {
    name.to_owned()
}

fn version(number: u64) -> Version {
    Version::new(number).unwrap()
}

fn token(number: u64) -> LeaseToken {
    LeaseToken(number.try_into().unwrap())
}

fn profiles(location: &Location) -> RedisStore<String, Profile, Json> {
    Texts::builder()
        .prefix("profiles")
        .codec(Json::named("profile", 1))
        .build(location.redis())
}

/// A row of version 7, or an absent one.
fn row<V>(value: Option<V>, fresh: Duration) -> Fill<V> {
    Fill {
        version: value.as_ref().map_or(Version::ABSENT, |_| version(7)),
        value,
        fresh,
        keep: MILLENNIUM,
        load_time: Duration::from_millis(5),
    }
}

/// Asks for the lease of a key, as a reader does that has seen its present entry.
async fn lease(store: &Texts, name: &str, number: u64) -> Result<LeaseResponse<Entry<String>>> {
    let request = LeaseRequest {
        token: token(number),
        ttl: MILLENNIUM,
        seen: store.get(&key(name)).await?.map(|entry| entry.fresh_until),
    };
    Ok(store.lease(&key(name), request).await?)
}

/// Offers the value `new` in this version.
async fn fill(store: &Texts, name: &str, lease: u64, number: u64) -> Result<FillResponse> {
    let fill = Fill {
        version: version(number),
        ..row(Some("new".to_owned()), HOUR)
    };
    Ok(store.fill(&key(name), token(lease), fill).await?)
}

async fn entry(store: &Texts, name: &str) -> Result<Entry<String>> {
    let entry = store.get(&key(name)).await?;
    Ok(entry.ok_or_else(|| format!("the entry {name:?} is missing"))?)
}

async fn write(location: &Location) -> Result {
    let store = Texts::new(location.redis());
    for (name, value, fresh) in [
        ("value", Some("Ann"), MILLENNIUM),
        ("absent", None, MILLENNIUM),
        ("stale", Some("old"), Duration::ZERO),
        ("stale-leased", Some("old"), Duration::ZERO),
    ] {
        store
            .put(&key(name), row(value.map(str::to_owned), fresh))
            .await?;
    }
    for name in ["floor", "floor-leased"] {
        let floor = Floor::at(version(9));
        store.invalidate(&key(name), floor, MILLENNIUM, Ack::None).await?;
    }
    for name in ["leased", "stale-leased", "floor-leased"] {
        assert_eq!(lease(&store, name, OLD_TOKEN).await?, LeaseResponse::Granted);
    }

    let bytes = RedisStore::<u64, Vec<u8>>::new(location.redis());
    bytes.put(&7, row(Some(vec![0, 255]), MILLENNIUM)).await?;
    let ann = row(Some(Profile::ann(7)), MILLENNIUM);
    profiles(location).put(&key("ann"), ann).await?;
    Ok(())
}

async fn check(location: &Location) -> Result {
    let store = Texts::new(location.redis());
    check_values(&store).await?;
    check_leases(&store).await?;
    check_floors(&store).await?;
    assert_eq!(store.stats().undecodable, 0);

    let cache = Cache::builder(UnusedSource, store).build()?;
    assert_eq!(cache.get(&key("absent")).await?, None);
    assert_eq!(cache.get(&key("stale")).await?.as_deref(), Some("new"));

    let bytes = RedisStore::<u64, Vec<u8>>::new(location.redis()).get(&7).await?;
    assert_eq!(bytes.and_then(|entry| entry.value), Some(vec![0, 255]));
    let ann = profiles(location).get(&key("ann")).await?;
    assert_eq!(ann.and_then(|entry| entry.value), Some(Profile::ann(7)));
    Ok(())
}

async fn check_values(store: &Texts) -> Result {
    let value = entry(store, "value").await?;
    assert_eq!(value.value.as_deref(), Some("Ann"));
    assert_eq!((value.version, value.load_ms), (version(7), 5));
    assert!(value.fresh_ms > 1_000_000_000 && value.expires_ms > 1_000_000_000);

    let floor = Floor::below(version(8));
    store.invalidate(&key("value"), floor, HOUR, Ack::None).await?;
    assert_eq!(store.get(&key("value")).await?, None);

    let absent = entry(store, "absent").await?;
    assert_eq!((absent.value, absent.version), (None, Version::ABSENT));

    let stale = entry(store, "stale").await?;
    assert_eq!(stale.value.as_deref(), Some("old"));
    assert!(stale.fresh_ms <= 0);
    assert_eq!(lease(store, "stale", NEW_TOKEN).await?, LeaseResponse::Granted);
    assert_eq!(fill(store, "stale", NEW_TOKEN, 8).await?, FillResponse::Stored);
    Ok(())
}

async fn check_leases(store: &Texts) -> Result {
    assert_eq!(entry(store, "stale-leased").await?.value.as_deref(), Some("old"));
    for name in ["stale-leased", "leased"] {
        let response = lease(store, name, NEW_TOKEN).await?;
        assert_matches!(response, LeaseResponse::Held { .. }, "{name}: {response:?}");
    }

    let revoked = FillResponse::Refused(Refusal::Revoked);
    assert_eq!(fill(store, "leased", NEW_TOKEN, 8).await?, revoked);
    assert_eq!(fill(store, "leased", OLD_TOKEN, 8).await?, FillResponse::Stored);
    Ok(())
}

async fn check_floors(store: &Texts) -> Result {
    let [older, tie] = [Refusal::Older, Refusal::Tie].map(FillResponse::Refused);
    assert_eq!(fill(store, "floor-leased", OLD_TOKEN, 9).await?, tie);

    assert_eq!(store.get(&key("floor")).await?, None);
    for (number, expected) in [(8, older), (9, tie), (10, FillResponse::Stored)] {
        assert_eq!(lease(store, "floor", NEW_TOKEN).await?, LeaseResponse::Granted);
        assert_eq!(fill(store, "floor", NEW_TOKEN, number).await?, expected);
    }
    Ok(())
}

/// A database that the cache must not call.
#[derive(Debug)]
struct UnusedSource;

impl Source<String, String> for UnusedSource {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, key: &String) -> cache::Result<Row<String>> {
        panic!("{key} was loaded")
    }

    async fn store(&self, key: &String, _value: Option<&String>) -> std::result::Result<Floor, SourceError> {
        panic!("{key} was written")
    }
}
