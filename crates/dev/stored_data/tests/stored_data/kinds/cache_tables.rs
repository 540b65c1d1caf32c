//! A user's table in PostgreSQL, with the triggers through which a cache follows its changes.

use cache::{Cache, Memory, PostgresSource, Source};

use super::cache_entries::Profile;
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::until,
};

type People = PostgresSource<i64, Profile>;

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("cached_table", "f462ecbf", &[Medium::Postgres], check).written_by(write)]
}

async fn write(location: &Location) -> Result {
    let statements = [
        &People::migration("patterns"),
        "CREATE TABLE people (id bigint PRIMARY KEY, name text, age int);",
        "INSERT INTO people VALUES (1, 'Ann', 7);",
        &People::versions("patterns", "people"),
        &People::changes("patterns", "people", "id"),
    ];
    let connection = location.postgres().connection().await?;
    connection.batch_execute(&statements.concat()).await?;

    let people = People::open(location.postgres(), "people", "id").await?;
    let stored = people.store(&2, Some(&Profile::ann(8))).await;
    stored.map_err(|error| format!("{error:?}"))?;
    Ok(())
}

async fn check(location: &Location) -> Result {
    let people = People::open(location.postgres(), "people", "id").await?;
    let cache = Cache::builder(people, Memory::builder().build()?).build()?;
    let rows = async || [cache.get(&1).await.unwrap(), cache.get(&2).await.unwrap()];
    assert_eq!(rows().await, [7, 8].map(|age| Some(Profile::ann(age))));

    let follower = cache.clone();
    let follower = tokio::spawn(async move { follower.follow_changes().await });
    let connection = location.postgres().connection().await?;

    // The update is repeated, because the follower may not have begun yet.
    until("the cache notices an update", async || {
        connection
            .batch_execute("UPDATE people SET age = 9")
            .await
            .unwrap();
        rows().await == [9, 9].map(|age| Some(Profile::ann(age)))
    })
    .await?;

    connection.batch_execute("TRUNCATE people").await?;
    until("the cache notices TRUNCATE", async || rows().await[0].is_none()).await?;
    follower.abort();
    Ok(())
}
