//! Keys at the size limit of an index, before and after the migration from 0.1.0.

use backends::{Config, Postgres, tokio_postgres_0_7::tokio_postgres::types::Type};
use rate_limiter::{Limit, PostgresStore, RateLimiter};
use testkit::{Backend, Failed, Setup, SplitMix64, Suite, Trials, unique};

pub(crate) fn trials() -> Trials {
    let setup = Setup::asynchronous(async |_: &&str, url: &str| long_keys_keep_their_rows(url).await);
    Suite::new(vec!["long_keys_of_0_1_0_keep_their_rows"], |case| case)
        .on(Backend::Postgres, setup)
        .into()
}

async fn long_keys_keep_their_rows(url: &str) -> Result<(), Failed> {
    let schema = unique("limits").replace('-', "_");
    let separator = if url.contains('?') { '&' } else { '?' };
    let postgres = Postgres::connect(&Config::parse(&format!("{url}{separator}schema={schema}"))?).await?;
    let limit = Limit::token_bucket("2/h".parse()?)?;

    // One key just fits, and one fits because it compresses well.
    let mut random = SplitMix64(1);
    let keys = [
        (0..2_600).map(|_| random.bits() as u8).collect(),
        vec![b'a'; 20_000],
    ];

    // The functions of 0.1.0, under a store that takes them for current.
    postgres
        .migrate(
            "rate_limiter",
            &[include_str!("../../src/postgres/limits1.sql"), ""],
        )
        .await?;

    let former = RateLimiter::new(PostgresStore::open(postgres.clone(), "api").await?, limit.clone());
    for key in &keys {
        assert!(former.allow(&key[..]).await?);
    }

    let connection = postgres.connection().await?;
    connection
        .batch_execute(&format!("UPDATE {schema}.format1 SET steps = 1"))
        .await?;
    connection
        .batch_execute(&PostgresStore::migration(&schema))
        .await?;

    let current = RateLimiter::new(PostgresStore::open(postgres.clone(), "api").await?, limit);
    for key in &keys {
        assert!(current.allow(&key[..]).await?);
        assert!(!former.allow(&key[..]).await?);

        let sql = "SELECT FROM patterns.limits1 WHERE key = $1";
        assert_eq!(postgres.query("find", sql, &[(key, Type::BYTEA)]).await?.len(), 1);
    }

    Ok(connection
        .batch_execute(&format!("DROP SCHEMA {schema} CASCADE"))
        .await?)
}
