//! A source of rows in PostgreSQL. Feature `postgres`.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write},
    marker::PhantomData,
};

use backends::{
    Error, ErrorKind, Postgres, Result, Retry,
    tokio_postgres_0_7::{Value, column, migration, tokio_postgres::types::Type},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value as Json;

use crate::{Floor, Reads, Row, Source, SourceError, Version};

mod changes;

const BACKEND: &str = "postgres";

/// The sequence and the function of the trigger. Released entries never change.
const STEPS: &[&str] = &[
    "
CREATE SEQUENCE patterns.row_versions1;
-- Runs while the row is locked, so the versions of a row rise with its writes, also if it is deleted and inserted again.
CREATE FUNCTION patterns.row_version1() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.row_version := nextval('patterns.row_versions1');
    RETURN NEW;
END $$;
",
    include_str!("postgres/changes1.sql"),
];

/// A source of the rows of an existing table, as values of a type that serde reads and writes. Its fields have the names of columns.
///
/// The table needs a column `row_version`, which a trigger sets. So the writes of other programs have versions, too. Create both by the SQL
/// that [`versions`](Self::versions) returns. It locks the table for a moment, and does not rewrite it:
///
/// ```sql
/// ALTER TABLE users ADD COLUMN row_version bigint NOT NULL DEFAULT 1;
/// CREATE TRIGGER row_version BEFORE INSERT OR UPDATE ON users
///     FOR EACH ROW EXECUTE FUNCTION patterns.row_version1();
/// ```
///
/// ```no_run
/// use cache::{Cache, Memory, PostgresSource};
///
/// #[derive(Clone, serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
///     age: Option<i32>,
/// }
///
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// let config = backends::Config::parse("postgres://10.0.0.1/shop")?;
/// let users = PostgresSource::<i64, User>::open(backends::Postgres::connect(&config).await?, "users", "id").await?;
/// let cache = Cache::builder(users, Memory::builder().capacity(100_000).build()?).build()?;
/// let ann = cache.get(&7).await?;
/// # Ok(())
/// # }
/// ```
///
/// A write changes the columns that the value has, and no others. If another program writes a row, a cached entry stays until it expires, unless
/// [`Cache::follow_changes`](crate::Cache::follow_changes) runs.
pub struct PostgresSource<K, V> {
    postgres: Postgres,
    table: String,
    /// The columns in quotes, by their names.
    columns: BTreeMap<String, String>,
    key: String,
    /// `WHERE` with the key as text, cast to the type of its column, so that an index is used.
    condition: String,
    types: PhantomData<fn(&K) -> V>,
}

impl<K, V> PostgresSource<K, V> {
    /// Uses `table`, with its schema if it is not in the search path, and its column `key`, which has to be unique. Both names are those in SQL
    /// statements: do not take them from a request.
    ///
    /// # Errors
    ///
    /// `Config` if the table, its column `key` or its column `row_version` does not exist; the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn open(postgres: Postgres, table: &str, key: &str) -> Result<Self> {
        postgres.migrate("cache", STEPS).await?;
        let sql = "SELECT attname::text, quote_ident(attname), format_type(atttypid, atttypmod) FROM pg_catalog.pg_attribute
             WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped AND attgenerated = ''";
        let rows = postgres.query("open", sql, &[(&table, Type::TEXT)]).await.map_err(Error::of_read)?;
        let (mut columns, mut condition) = (BTreeMap::new(), None);
        for row in &rows {
            let (name, quoted): (String, String) = (column("open", row, 0)?, column("open", row, 1)?);
            if name == key {
                condition = Some(format!("WHERE {quoted} = $1::text::{}", column::<&str>("open", row, 2)?));
            }
            columns.insert(name, quoted);
        }
        let bad = |text: String| Error::new(ErrorKind::Config, BACKEND, "open", text);
        let condition =
            condition.ok_or_else(|| bad(format!("there is no table {table} with a column {key}")))?;
        if columns.remove("row_version").is_none() {
            return Err(bad(format!(
                "{table} has no column row_version: create it by PostgresSource::versions"
            )));
        }
        Ok(Self { postgres, table: table.into(), columns, key: key.into(), condition, types: PhantomData })
    }

    /// The SQL that creates the sequence of versions and the function of the trigger in `schema`, by default `patterns`, for your own
    /// migrations. [`open`](Self::open) creates them, too.
    #[must_use]
    pub fn migration(schema: &str) -> String {
        migration(schema, "cache", STEPS)
    }

    /// The SQL that adds the column `row_version` and its trigger to a table, after [`migration`](Self::migration). The user has to own the
    /// table.
    #[must_use]
    pub fn versions(schema: &str, table: &str) -> String {
        format!(
            "ALTER TABLE {table} ADD COLUMN row_version bigint NOT NULL DEFAULT 1;\n\
             CREATE TRIGGER row_version BEFORE INSERT OR UPDATE ON {table}\n    \
             FOR EACH ROW EXECUTE FUNCTION {schema}.row_version1();\n"
        )
    }

    /// The SQL that adds the trigger for [`Cache::follow_changes`](crate::Cache::follow_changes) to a table, after [`versions`](Self::versions).
    /// `key` is the column of the key. Each write of a row then writes a small row of `row_changes1`, too.
    #[must_use]
    pub fn changes(schema: &str, table: &str, key: &str) -> String {
        format!(
            "CREATE TRIGGER row_changed AFTER INSERT OR UPDATE OR DELETE ON {table}\n    \
             FOR EACH ROW EXECUTE FUNCTION {schema}.row_changed1('{}');\n",
            key.replace('\'', "''")
        )
    }

    /// Checks that the server responds. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns an error if it does not, and `Closed` after [`close`](Self::close).
    pub async fn health(&self) -> Result<()> {
        self.postgres.health().await
    }

    /// Closes the source's handle on the connection. Later calls fail with `Closed`. Cancel-safe.
    pub async fn close(&self) {
        self.postgres.close().await;
    }

    /// Writes a row, and returns the floor.
    async fn write(&self, sql: &str, values: &[Value<'_>], is_delete: bool) -> Result<Floor, SourceError> {
        match self.postgres.query("store", sql, values).await {
            Ok(rows) => {
                let row = rows.first().ok_or_else(|| Error::unlike(BACKEND, "store"))?;
                let version = version(column("store", row, 0)?)?;
                // The number after a delete belongs to no row.
                Ok(if is_delete { Floor::at(version) } else { Floor::below(version) })
            }
            // If the write took effect, its version is unknown, and every one may be stale until the floor has ended.
            Err(error) => {
                let has_failed = error.retry() != Retry::Ambiguous;
                let floor = if has_failed { Floor::UNKNOWN } else { Floor::at(Version::MAX) };
                Err(SourceError { error, floor })
            }
        }
    }
}

impl<K, V> Source<K, V> for PostgresSource<K, V>
where
    K: Display + Send + Sync + 'static,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    fn table(&self) -> Option<String> {
        Some(self.table.clone())
    }

    async fn load(&self, key: &K) -> Result<Row<V>> {
        let sql = format!("SELECT row_version, to_json(t)::text FROM {} t {}", self.table, self.condition);
        let rows = self.postgres.query("load", &sql, &[(&key.to_string(), Type::TEXT)]).await;
        let rows = rows.map_err(Error::of_read)?;
        let Some(row) = rows.first() else { return Ok(Row::ABSENT) };
        let value = serde_json::from_str(column("load", row, 1)?).map_err(|error| {
            let text = format!("a row of {} does not suit the type: {error}", self.table);
            Error::new(ErrorKind::Corrupt, BACKEND, "load", text)
        })?;
        Ok(Row::new(value, version(column("load", row, 0)?)?))
    }

    async fn store(&self, key: &K, value: Option<&V>) -> Result<Floor, SourceError> {
        let (key, table) = (key.to_string(), &self.table);
        let Some(value) = value else {
            let sql = format!(
                "WITH gone AS (DELETE FROM {table} {} RETURNING 1)
                 SELECT nextval('patterns.row_versions1') FROM (SELECT count(*) FROM gone) gone",
                self.condition
            );
            return self.write(&sql, &[(&key, Type::TEXT)], true).await;
        };
        let invalid = |text: String| Error::new(ErrorKind::Invalid, BACKEND, "store", text);
        let value = serde_json::to_value(value).map_err(|error| invalid(error.to_string()))?;
        let Json::Object(mut fields) = value else {
            return Err(invalid("a row is a struct with a field for each column".into()).into());
        };
        fields.insert(self.key.clone(), Json::String(key));
        // The trigger replaces the version. An identity column could not be set to the value that it has.
        let (mut names, mut changes) = (String::new(), "row_version = 0".to_owned());
        for name in fields.keys() {
            let quoted = self.columns.get(name);
            let quoted = quoted.ok_or_else(|| invalid(format!("{table} has no column {name}")))?;
            let comma = if names.is_empty() { "" } else { ", " };
            // Writing to a string cannot fail.
            let _ = write!(names, "{comma}{quoted}");
            if *name != self.key {
                let _ = write!(changes, ", {quoted} = EXCLUDED.{quoted}");
            }
        }
        let sql = format!(
            "INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE SELECT {names} FROM json_populate_record(NULL::{table}, $1::text::json)
             ON CONFLICT ({}) DO UPDATE SET {changes} RETURNING row_version",
            self.columns[&self.key]
        );
        self.write(&sql, &[(&Json::Object(fields).to_string(), Type::TEXT)], false).await
    }
}

fn version(number: i64) -> Result<Version> {
    let version = u64::try_from(number).ok().and_then(Version::new);
    version.ok_or_else(|| {
        Error::new(ErrorKind::Corrupt, BACKEND, "load", format!("{number} is not a valid version"))
    })
}

backends::impl_debug!(<K, V> PostgresSource { postgres, table });
