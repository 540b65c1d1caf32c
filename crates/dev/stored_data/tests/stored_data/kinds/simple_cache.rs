//! Entries of `SimpleCache` on Redis: values, composite keys, the lease of a load, a stale value, and omitted fields.

use std::{future::pending, time::Duration};

use cache::{Json, JsonKey, SimpleCache};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::cache_entries::Profile;
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, MILLENNIUM, QUIET_PERIOD, SECOND, YEAR},
};

/// A value of [`rates`] that does not expire.
const LASTING: u64 = MILLENNIUM.as_secs() * 1_000;

#[derive(Clone, Debug, Hash, PartialEq, Serialize, Deserialize)]
struct Search {
    text: String,
    page: u32,
}

pub(super) fn kinds() -> Vec<Kind> {
    let redis = &[Medium::Redis];
    vec![
        Kind::new("simple_cache_values", "f462ecbf", redis, check_values).written_by(write_values),
        Kind::new("simple_cache_keys", "fb6b33f9", redis, check_keys).written_by(write_keys),
        Kind::new("simple_cache_lease", "fb6b33f9", redis, check_lease).written_by(write_lease),
        // The cache keeps a stale value for at most a year, whatever `stale_if_error` says.
        Kind::new("simple_cache_stale_value", "fb6b33f9", redis, check_stale)
            .written_by(write_stale)
            .expires(|written| written + YEAR.as_secs()),
        Kind::new("simple_cache_skipped_field", "de6869ea", redis, check_skipped).written_by(write_skipped),
    ]
}

async fn squares(location: &Location) -> Result<SimpleCache<u64, u64>> {
    let builder = SimpleCache::builder().time_to_live(MILLENNIUM);
    Ok(builder.open(&location.backend, "squares").await?)
}

async fn people(location: &Location) -> Result<SimpleCache<String, Option<Profile>>> {
    let builder = SimpleCache::builder()
        .time_to_live(MILLENNIUM)
        .time_to_idle(CENTURY);
    let codec = Json::named("profile", 1);
    Ok(builder.open_with(&location.backend, "people", codec).await?)
}

async fn write_values(location: &Location) -> Result {
    let squares = squares(location).await?;
    squares.insert(7, 49).await?;
    squares.insert(8, 64).await?;
    squares.invalidate(&8).await?;

    let people = people(location).await?;
    people
        .get_or_insert_with("ann", async { Some(Profile::ann(7)) })
        .await;
    people.get_or_insert_with("nobody", async { None }).await;
    Ok(())
}

async fn check_values(location: &Location) -> Result {
    let squares = squares(location).await?;
    assert_eq!(squares.get(&7).await, Some(49));
    assert_eq!(squares.get(&8).await, None);

    let people = people(location).await?;
    assert_eq!(people.get("ann").await, Some(Some(Profile::ann(7))));
    assert_eq!(people.get("nobody").await, Some(None));

    people.invalidate("ann").await?;
    let loaded = people.get_or_insert_with("ann", async { Some(Profile::ann(8)) });
    assert_eq!(loaded.await, Some(Profile::ann(8)));
    Ok(())
}

/// A cache whose keys are JSON, and its one key.
async fn searches(location: &Location) -> Result<(SimpleCache<JsonKey<Search>, u64>, JsonKey<Search>)> {
    let key = JsonKey::new(Search {
        text: "tea: \"grün\"".to_owned(),
        page: 2,
    })?;
    let builder = SimpleCache::builder().time_to_live(MILLENNIUM);
    Ok((builder.open(&location.backend, "searches").await?, key))
}

/// A cache whose keys are tuples, and its one key.
async fn seats(location: &Location) -> Result<(SimpleCache<(usize, String), u64>, (usize, String))> {
    let key = (7, "a,b:c%".to_owned());
    let builder = SimpleCache::builder().time_to_live(MILLENNIUM);
    Ok((builder.open(&location.backend, "seats").await?, key))
}

async fn write_keys(location: &Location) -> Result {
    let (searches, search) = searches(location).await?;
    searches.insert(search, 1).await?;

    let (seats, seat) = seats(location).await?;
    Ok(seats.insert(seat, 2).await?)
}

async fn check_keys(location: &Location) -> Result {
    let (searches, search) = searches(location).await?;
    assert_eq!(searches.get(&search).await, Some(1));

    let (seats, seat) = seats(location).await?;
    assert_eq!(seats.get(&seat).await, Some(2));
    Ok(())
}

/// A cache in which each value is its own lifetime in milliseconds.
async fn rates(location: &Location) -> Result<SimpleCache<u64, u64>> {
    let builder = SimpleCache::builder()
        .expire_after(|_, millis| Duration::from_millis(*millis))
        .stale_if_error(MILLENNIUM);
    Ok(builder.open(&location.backend, "rates").await?)
}

#[expect(clippy::mem_forget, reason = "a load that is dropped releases its lease")]
async fn write_lease(location: &Location) -> Result {
    let rates = rates(location).await?;
    rates.insert(1, LASTING).await?;

    let mut load = Box::pin(async move { rates.get_or_insert_with(&3, pending()).await });
    assert!(timeout(SECOND / 2, &mut load).await.is_err());
    std::mem::forget(load);
    location.keep_forever(b"rates/cache:3").await
}

async fn check_lease(location: &Location) -> Result {
    let rates = rates(location).await?;
    assert_eq!(rates.get(&1).await, Some(LASTING));

    let load = || rates.get_or_insert_with(&3, async { LASTING });
    assert!(
        timeout(QUIET_PERIOD, load()).await.is_err(),
        "the stored lease was ignored"
    );
    rates.invalidate(&3).await?;
    assert_eq!(load().await, LASTING);
    Ok(())
}

async fn write_stale(location: &Location) -> Result {
    Ok(rates(location).await?.insert(2, 1).await?)
}

async fn check_stale(location: &Location) -> Result {
    let rates = rates(location).await?;
    assert_eq!(rates.get(&2).await, None);
    assert_eq!(
        rates.get_with(&2, async { Err("the database is down") }).await,
        Ok(1)
    );
    Ok(())
}

/// Its entry has a mark for each field that it omits, which says that the writer knew it. A mark depends on the
/// field's name, on the field or variant that holds its struct, and on the position in a tuple.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account {
    #[serde(skip_serializing_if = "Option::is_none")]
    locked_until: Option<u64>,
    cards: (Card, Card),
    payments: Vec<Payment>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Card {
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Payment {
    ByCard(Card),
}

/// A later form of [`Account`], with a field that the writer did not know.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct LaterAccount {
    #[serde(skip_serializing_if = "Option::is_none")]
    closed_at: Option<u64>,
}

fn account() -> Account {
    Account {
        payments: vec![Payment::ByCard(Card::default())],
        ..Account::default()
    }
}

async fn accounts<V>(location: &Location) -> Result<SimpleCache<u64, V>>
where
    V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let builder = SimpleCache::builder().time_to_live(MILLENNIUM);
    let codec = Json::named("account", 1);
    Ok(builder.open_with(&location.backend, "accounts", codec).await?)
}

async fn write_skipped(location: &Location) -> Result {
    Ok(accounts(location).await?.insert(7, account()).await?)
}

async fn check_skipped(location: &Location) -> Result {
    assert_eq!(accounts(location).await?.get(&7).await, Some(account()));

    let later = accounts(location).await?;
    let closed = LaterAccount { closed_at: Some(1) };
    assert_eq!(
        later.get_or_insert_with(&7, async { closed.clone() }).await,
        closed
    );
    Ok(())
}
