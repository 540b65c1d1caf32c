//! Tables as other programs have designed them.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use backends::{__private::postgres::column, Config, Postgres};
use cache::{Cache, ErrorKind, Key, Memory, PostgresSource, Source as _, WriteError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use testkit::{Backend, Failed, PostgresServer, Setup, Suite, Trials, unique};
use tokio::time::timeout;

type Rows<K, V> = Cache<K, V, PostgresSource<K, V>, Memory<K, V>>;
type Sql = PostgresSource<i64, Named>;

const DEADLINE: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Named {
    name: String,
}

fn named(name: &str) -> Named {
    Named { name: name.into() }
}

pub(crate) fn trials() -> Trials {
    let cases = vec![
        "a_key_reaches_only_its_own_row",
        "spellings_of_a_key_share_an_entry",
        "columns_of_any_kind_are_written_back",
        "a_refusal_has_the_statement_that_mends_it",
        "tables_that_inherit_need_the_trigger",
        "a_key_out_of_range_does_not_end_following",
        "loads_follow_an_altered_table_and_leave_settings_alone",
        "bulk_writes_and_truncate_are_followed",
    ];

    let setup = Setup::asynchronous(async |case: &&str, url: &str| {
        let shop = Shop::create(url).await?;
        match *case {
            "a_key_reaches_only_its_own_row" => own_row(&shop).await?,
            "spellings_of_a_key_share_an_entry" => spellings(&shop).await?,
            "columns_of_any_kind_are_written_back" => columns(&shop).await?,
            "a_refusal_has_the_statement_that_mends_it" => refusals(&shop).await?,
            "tables_that_inherit_need_the_trigger" => inheritance(&shop).await?,
            "a_key_out_of_range_does_not_end_following" => key_out_of_range(&shop).await?,
            "loads_follow_an_altered_table_and_leave_settings_alone" => altered(&shop).await?,
            _ => bulk_writes(&shop).await?,
        }

        shop.run(&format!("DROP SCHEMA {}, {} CASCADE", shop.tables, shop.schema))
            .await
    });

    // Roles and publications concern a whole server.
    let own = Setup::asynchronous(async |_: &&str, program: &str| {
        let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
        let shop = Shop::create(&server.url()).await?;
        missing_right(&shop).await?;
        publication(&shop).await
    });

    let own = Suite::new(vec!["changes_need_a_right_and_may_be_published"], |case| case)
        .on(Backend::Postgres, own.at(PostgresServer::find()));

    Suite::new(cases, |case| case)
        .on(Backend::Postgres, setup)
        .and(own)
        .into()
}

/// A schema for our functions, and one for the user's tables whose name ends in `patterns`.
struct Shop {
    url: String,
    postgres: Postgres,
    schema: String,
    tables: String,
}

impl Shop {
    async fn create(url: &str) -> Result<Self, Failed> {
        let schema = unique("shop").replace('-', "_");
        let tables = format!("{schema}_patterns");
        let url = format!("{url}?schema={schema}");
        let postgres = Postgres::connect(&Config::parse(&url)?).await?;

        let shop = Self {
            url,
            postgres,
            schema,
            tables,
        };

        shop.run(&format!(
            "CREATE SCHEMA {}; {}",
            shop.tables,
            Sql::migration(&shop.schema)
        ))
        .await?;

        Ok(shop)
    }

    fn table(&self, name: &str) -> String {
        format!("{}.{name}", self.tables)
    }

    /// Runs statements as another program, in the schema of the tables.
    async fn run(&self, sql: &str) -> Result<(), Failed> {
        let script = format!("SET LOCAL search_path = {}; {sql}", self.tables);
        Ok(self.postgres.connection().await?.batch_execute(&script).await?)
    }

    async fn text(&self, expression: &str, table: &str) -> Result<String, Failed> {
        let sql = format!("SELECT ({expression})::text FROM {}", self.table(table));
        Ok(column(
            "read",
            &self.postgres.query("read", &sql, &[]).await?[0],
            0,
        )?)
    }

    /// Creates a table by `sql`, adds the triggers, and opens a cache of it by its column `id`.
    async fn cache<K, V>(&self, table: &str, sql: &str) -> Result<Rows<K, V>, Failed>
    where
        K: Key + Display,
        V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        let triggers = Sql::versions(&self.schema, table) + &Sql::changes(&self.schema, table, "id");
        self.run(&format!("{sql}; {triggers}")).await?;
        self.open(table).await
    }

    async fn open<K, V>(&self, table: &str) -> Result<Rows<K, V>, Failed>
    where
        K: Key + Display,
        V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        let source = PostgresSource::open(self.postgres.clone(), &self.table(table), "id").await?;
        Ok(Cache::builder(source, Memory::builder().max_capacity(100_000).build()?).build()?)
    }
}

fn is_invalid<T>(written: &Result<T, WriteError>) -> bool {
    matches!(written, Err(WriteError::Source(error)) if error.kind() == ErrorKind::Invalid)
}

async fn own_row(shop: &Shop) -> Result<(), Failed> {
    shop.run("CREATE DOMAIN login AS varchar(3)").await?;

    for (table, key_type, key, other) in [
        ("a", "varchar(8)", "annsmith", "annsmithson"),
        ("b", "char(2)", "AU", "AUT"),
        ("c", "login", "ann", "ann "),
        ("d", "numeric(5, 0)", "2", "1.5"),
        ("e", "int", "0", "4294967296"),
        ("f", "uuid", "00000000-0000-0000-0000-000000000000", "nonsense"),
    ] {
        let sql = format!(
            "CREATE TABLE {table} (id {key_type} PRIMARY KEY, name text); INSERT INTO {table} VALUES ('{key}', 'ann')"
        );
        let cache: Rows<String, Named> = shop.cache(table, &sql).await?;
        let other = other.to_owned();

        assert_eq!(cache.get(&other).await?, None, "{key_type}");
        assert!(is_invalid(&cache.write(&other, named("eve")).await), "{key_type}");
        cache.delete(&other).await?;

        assert_eq!(
            cache.get(&key.to_owned()).await?,
            Some(named("ann")),
            "{key_type}"
        );
    }

    // No index tells whether the key of a view is unique.
    shop.run("CREATE VIEW v AS SELECT length(id) AS id, name, row_version FROM a; INSERT INTO a VALUES ('bobsmith', 'bob')").await?;
    let cache: Rows<i64, Named> = shop.open("v").await?;
    assert_eq!(cache.get(&8).await.unwrap_err().kind(), ErrorKind::Corrupt);
    assert!(is_invalid(&cache.delete(&8).await));
    assert_eq!(shop.text("count(*)", "a").await?, "2");
    Ok(())
}

async fn spellings(shop: &Shop) -> Result<(), Failed> {
    for (table, key_type, keys) in [
        (
            "a",
            "uuid",
            [
                "0b0e7a52-6c1f-4d0a-9a55-3f6f1f0c9e11",
                "0B0E7A52-6C1F-4D0A-9A55-3F6F1F0C9E11",
                "{0b0e7a526c1f4d0a9a553f6f1f0c9e11}",
            ],
        ),
        ("b", "bigint", ["7", "007", " +7"]),
        ("c", "char(4)", ["AU", "AU ", "AU  "]),
    ] {
        let sql = format!("CREATE TABLE {table} (id {key_type} PRIMARY KEY, name text)");
        let cache: Rows<String, Named> = shop.cache(table, &sql).await?;

        let keys = keys.map(str::to_owned);

        for written in &keys {
            cache.write(written, named(written)).await?;
            for read in &keys {
                assert_eq!(cache.get(read).await?, Some(named(written)), "{read:?}");
            }

            for value in cache.get_many(&keys).await {
                assert_eq!(value?, Some(named(written)));
            }
        }
    }

    let sql = "CREATE TABLE d (id numeric PRIMARY KEY, name text); INSERT INTO d VALUES (1.5, 'ann')";
    let cache: Rows<String, Named> = shop.cache("d", sql).await?;

    assert!(
        cache
            .get(&"1.50".into())
            .await
            .unwrap_err()
            .to_string()
            .contains("\"1.5\"")
    );

    assert!(is_invalid(&cache.write(&"1.50".into(), named("eve")).await));
    assert_eq!(cache.get(&"1.5".into()).await?, Some(named("ann")));
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Account {
    number: Option<i64>,
    name: String,
    upper: String,
    t: i32,
    photo: Vec<u8>,
    digest: Option<[u8; 2]>,
    keys: Vec<Vec<u8>>,
    hex: Option<String>,
}

async fn columns(shop: &Shop) -> Result<(), Failed> {
    let sql = "CREATE TABLE a (
            id text UNIQUE, number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text, password text NOT NULL,
            upper text GENERATED ALWAYS AS (upper(name)) STORED, t int DEFAULT 7, photo bytea DEFAULT '', digest bytea,
            keys bytea[] DEFAULT '{}', hex bytea, body json
        );
        INSERT INTO a (id, name, password) VALUES ('ann', 'ann', 'hush')";

    let cache: Rows<String, Account> = shop.cache("a", sql).await?;
    let ann = "ann".to_owned();

    let read = cache.get(&ann).await?.unwrap();
    let changed = Account {
        name: "anne".into(),
        photo: vec![1, 2, 255],
        digest: Some([0, 9]),
        keys: vec![vec![1], vec![2, 3]],
        hex: Some("\\x0a".into()),
        ..read
    };

    cache.write(&ann, changed.clone()).await?;

    assert_eq!(
        cache.get(&ann).await?,
        Some(Account {
            upper: "ANNE".into(),
            t: 7,
            ..changed.clone()
        })
    );

    assert_eq!(
        shop.text("concat_ws(' ', password, photo, keys[2], hex)", "a")
            .await?,
        "hush \\x0102ff \\x0203 \\x0a"
    );

    // A new row needs every column that has no default.
    let bob = Account {
        number: None,
        ..changed
    };

    assert!(
        cache
            .write(&"bob".into(), bob.clone())
            .await
            .unwrap_err()
            .to_string()
            .contains("password")
    );

    shop.run("ALTER TABLE a ALTER password SET DEFAULT ''").await?;
    cache.write(&"bob".into(), bob).await?;
    assert!(cache.get(&"bob".into()).await?.unwrap().number > Some(1));

    // JSON would turn these numbers into NULL.
    let sql = "CREATE TABLE b (id text PRIMARY KEY, ratio float8)";
    let ratios: Rows<String, BTreeMap<String, f64>> = shop.cache("b", sql).await?;
    for ratio in [f64::NAN, f64::INFINITY] {
        let refused = ratios
            .write(&ann, [("ratio".to_owned(), ratio)].into())
            .await
            .unwrap_err();
        assert!(refused.to_string().contains("json has no number"), "{refused}");
    }

    // The triggers refuse nothing that the table took without them.
    let changes = format!("SELECT count(*) FROM {}.row_changes1", shop.schema);
    let before: i64 = shop.text(&changes, "a").await?.parse()?;
    shop.run(r#"INSERT INTO a (id, body) VALUES ('cy', '"\u0000"'); UPDATE a SET id = 'dan' WHERE id = 'cy'; DELETE FROM a WHERE id = 'dan'"#).await?;
    assert_eq!(shop.text(&changes, "a").await?.parse(), Ok(before + 4));
    Ok(())
}

async fn refusals(shop: &Shop) -> Result<(), Failed> {
    shop.run(
        "CREATE TABLE tenants (tenant int, id bigint, name text, PRIMARY KEY (id, tenant));
         CREATE UNIQUE INDEX ON tenants (id) WHERE tenant = 1;
         CREATE TABLE orm (id bigint PRIMARY KEY DEFERRABLE, name text, row_version int NOT NULL DEFAULT 41)",
    )
    .await?;

    for (table, causes) in [
        ("tenants", ["not unique", "no column row_version"]),
        ("orm", ["no trigger", "not a bigint"]),
    ] {
        for cause in causes {
            let error = Sql::open(shop.postgres.clone(), &shop.table(table), "id")
                .await
                .unwrap_err();
            shop.run(remedy(&error, cause)?.as_str()).await?;
        }

        let cache: Rows<i64, Named> = shop.open(table).await?;
        let error = timeout(DEADLINE, cache.follow_changes()).await?.unwrap_err();
        shop.run(remedy(&error, "no trigger records writes")?.as_str())
            .await?;
    }

    let cache: Rows<i64, Named> = shop.open("orm").await?;
    cache.write(&1, named("ann")).await?;
    assert_eq!(shop.text("count(*)", "orm").await?, "1");
    Ok(())
}

/// The statement in the message of an error with this cause.
fn remedy(error: &cache::Error, cause: &str) -> Result<String, Failed> {
    let text = error.to_string();
    let statement = text
        .split_once("run: ")
        .and_then(|(_, rest)| rest.strip_suffix(" (config)"));
    Ok(statement
        .filter(|_| text.contains(cause))
        .ok_or_else(|| format!("not {cause}: {text}"))?
        .to_owned())
}

async fn inheritance(shop: &Shop) -> Result<(), Failed> {
    let _: Rows<i64, Named> = shop
        .cache("a", "CREATE TABLE a (id bigint PRIMARY KEY, name text)")
        .await?;
    shop.run(
        "CREATE TABLE b () INHERITS (a); CREATE TABLE c () INHERITS (b); INSERT INTO c VALUES (1, 'ann')",
    )
    .await?;

    for child in ["b", "c"] {
        let error = Sql::open(shop.postgres.clone(), &shop.table("a"), "id")
            .await
            .unwrap_err();
        shop.run(&remedy(&error, &format!("row_version in {}", shop.table(child)))?)
            .await?;
    }

    let cache: Rows<i64, Named> = shop.open("a").await?;
    assert_eq!(cache.get(&1).await?, Some(named("ann")));
    cache.write(&1, named("eve")).await?;
    assert_eq!(cache.get(&1).await?, Some(named("eve")));

    let error = timeout(DEADLINE, cache.follow_changes()).await?.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Config && error.to_string().contains("inherit"),
        "{error}"
    );
    Ok(())
}

async fn key_out_of_range(shop: &Shop) -> Result<(), Failed> {
    let cache: Rows<u32, Named> = shop
        .cache("a", "CREATE TABLE a (id bigint PRIMARY KEY, name text)")
        .await?;
    assert_eq!(cache.get(&1).await?, None);
    shop.run("INSERT INTO a VALUES (-1, 'nobody'), (4294967296, 'bob'), (1, 'ann')")
        .await?;

    let caught_up = async {
        while cache.stats().invalidations == 0 {
            shop.postgres.health().await?;
        }
        Ok::<_, Failed>(())
    };

    tokio::select! {
        ended = cache.follow_changes() => return Err(format!("following ended: {ended:?}").into()),
        caught_up = timeout(DEADLINE, caught_up) => caught_up??,
    }
    assert_eq!(cache.get(&1).await?, Some(named("ann")));

    // In a column of text, the type of the key may be the wrong one.
    let unsuitable: Rows<u32, Named> = shop
        .cache("b", "CREATE TABLE b (id text PRIMARY KEY, name text)")
        .await?;
    shop.run("INSERT INTO b VALUES ('ann', 'ann')").await?;

    assert_eq!(
        timeout(DEADLINE, unsuitable.follow_changes())
            .await?
            .unwrap_err()
            .kind(),
        ErrorKind::Corrupt
    );

    Ok(())
}

async fn bulk_writes(shop: &Shop) -> Result<(), Failed> {
    // More rows than a page of changes has.
    let sql = "CREATE TABLE a (id bigint PRIMARY KEY, name text) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF a FOR VALUES FROM (0) TO (10);
        CREATE TABLE high PARTITION OF a DEFAULT;
        INSERT INTO a SELECT n, 'old' FROM generate_series(1, 4500) n";
    let cache: Rows<i64, Named> = shop.cache("a", sql).await?;
    let follower = tokio::spawn({
        let cache = cache.clone();
        async move { cache.follow_changes().await }
    });

    let keys = [1, 2_000, 2_001, 4_500];
    for (write, names, invalidations) in [
        ("", [Some("old"); 4], 0),
        ("UPDATE a SET name = 'new'", [Some("new"); 4], 4_500),
        (
            "TRUNCATE low",
            [None, Some("new"), Some("new"), Some("new")],
            4_509,
        ),
    ] {
        shop.run(write).await?;

        let caught_up = async {
            while cache.stats().invalidations < invalidations {
                shop.postgres.health().await?;
            }
            Ok::<_, Failed>(())
        };

        timeout(DEADLINE, caught_up).await??;

        assert_eq!(
            cache.stats().invalidations,
            invalidations,
            "each change is handled once"
        );

        for (key, name) in keys.iter().zip(names) {
            assert_eq!(cache.get(key).await?, name.map(named), "{key} after {write}");
        }
    }

    cache.close().await?;
    Ok(follower.await??)
}

async fn missing_right(shop: &Shop) -> Result<(), Failed> {
    let _: Rows<i64, Named> = shop
        .cache(
            "a",
            "CREATE TABLE a (id bigint PRIMARY KEY, name text); INSERT INTO a VALUES (1, 'ann')",
        )
        .await?;

    let Shop { schema, tables, .. } = shop;
    shop.run(&format!(
        "CREATE ROLE reader LOGIN;
         GRANT USAGE ON SCHEMA {schema}, {tables} TO reader;
         GRANT SELECT ON {schema}.format1, a TO reader"
    ))
    .await?;

    let url = format!("{}&user=reader&dbname=postgres", shop.url);
    let postgres = Postgres::connect(&Config::parse(&url)?).await?;
    let source = Sql::open(postgres, &shop.table("a"), "id").await?;
    let cache = Cache::builder(source, Memory::builder().max_capacity(10).build()?).build()?;
    let error = timeout(DEADLINE, cache.follow_changes()).await?.unwrap_err();

    assert!(
        error.kind() == ErrorKind::Config && error.to_string().contains("row_changes1"),
        "{error}"
    );
    Ok(())
}

/// Debezium publishes all tables, and the server refuses to delete from a published one without a replica
/// identity.
async fn publication(shop: &Shop) -> Result<(), Failed> {
    shop.run("CREATE PUBLICATION everything FOR ALL TABLES; UPDATE a SET name = 'eve'")
        .await?;
    let deleted = shop
        .postgres
        .query("trim", "DELETE FROM patterns.row_changes1 RETURNING 1", &[])
        .await?;

    assert_eq!(deleted.len(), 1);
    Ok(())
}

async fn altered(shop: &Shop) -> Result<(), Failed> {
    let create =
        "CREATE TABLE t (id int PRIMARY KEY, name text CHECK (current_setting('enable_seqscan') = 'on'))";
    shop.cache::<i64, Named>("t", create).await?;
    let postgres = Postgres::connect(&Config::parse(&format!("{}&max_connections=1", shop.url))?).await?;
    let table = Sql::open(postgres.clone(), &shop.table("t"), "id").await?;

    assert_eq!(table.load(&1).await?.value, None);
    table.store(&1, Some(&named("ann"))).await.unwrap();
    for _ in 0..8 {
        assert_eq!(table.load(&1).await?.value, Some(named("ann")));
    }

    shop.run("ALTER TABLE t ALTER id TYPE bigint, DROP name, ADD name varchar DEFAULT 'bob'")
        .await?;
    assert_eq!(table.load(&1).await?.value, Some(named("bob")));

    shop.run("CREATE VIEW v AS SELECT id, row_version, current_setting('enable_seqscan') AS name FROM t")
        .await?;
    let view = Sql::open(postgres, &shop.table("v"), "id").await?;
    assert_eq!(view.load(&1).await?.value, Some(named("on")));
    Ok(())
}
