//! A source of rows in PostgreSQL. Feature `postgres`.
//!
//! Rows travel as JSON. A trigger gives each written row a new *version* from a sequence. A write returns a
//! *floor*: the highest version of the row that it has made stale, which the cache then refuses.

use std::{
    any::{Any, TypeId},
    fmt::Display,
    marker::PhantomData,
};

use backends::{
    __private::{
        excerpt, json,
        postgres::{
            Value, catch_up_sequence, column, migration, query_prepared, tokio_postgres::types::Type,
        },
        quote,
    },
    Error, ErrorKind, Postgres, Result, Retry,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value as Json};

use crate::{Floor, Reads, Row, Source, SourceError, Version};

mod changes;
mod key;
mod row;
mod snapshot;
mod table;

use table::{SetBy, Table};

const BACKEND: &str = "postgres";

/// The steps that create the sequence of versions and the functions of the triggers. Released steps never
/// change.
const MIGRATIONS: &[&str] = &[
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
    include_str!("postgres/changes2.sql"),
];

/// A source that reads and writes the rows of an existing PostgreSQL table. Each row maps to a serde type whose
/// field names match the column names.
///
/// The table needs a `row_version` column and a trigger that sets it, so that writes by other programs also get a
/// version. Create both with the SQL that [`versions`](Self::versions) returns. It locks the table briefly, but
/// does not rewrite it:
///
/// ```sql
/// ALTER TABLE users ADD COLUMN row_version bigint NOT NULL DEFAULT 1;
/// CREATE OR REPLACE TRIGGER row_version BEFORE INSERT OR UPDATE ON users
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
/// let cache = Cache::builder(users, Memory::builder().max_capacity(100_000).build()?).build()?;
/// let ann = cache.get(&7).await?;
/// # Ok(())
/// # }
/// ```
///
/// If another program writes a row, the old entry stays cached until it expires, unless you run
/// [`Cache::follow_changes`](crate::Cache::follow_changes).
///
/// # Columns
///
/// A write changes only the columns that appear in the value. It skips generated columns and `row_version`, and
/// never updates a `GENERATED ALWAYS AS IDENTITY` column. To insert a new row, every `NOT NULL` column needs a
/// value or a default.
///
/// Columns use the format of PostgreSQL's `to_json`. A `bytea` column maps to a `Vec<u8>`, a byte array, or a
/// string such as `\x0102`. Writing NaN or infinity fails with [`Invalid`](ErrorKind::Invalid).
///
/// # Keys
///
/// Keys are sent as their `Display` output. A key that is too long or too large for its column is treated as not
/// found.
///
/// A `String` key can have several spellings, such as a UUID in upper or lower case. If the key column is a `uuid`,
/// an integer, a `char(n)` or a `citext`, all spellings share one entry. For other column types and
/// case-insensitive collations, spell the key exactly as `to_json` does, or the call fails with
/// [`Invalid`](ErrorKind::Invalid). If you use your own key type, equal keys must display as the same string.
///
/// The spelling of a `timestamptz` depends on the session's time zone. With such a key, `follow_changes` works only
/// if all writers use the same time zone as the cache.
///
/// # Replicas
///
/// Each write has its own version, even within one microsecond. On a primary, loads read the latest row. On a
/// standby, they may lag, and `Cache::stale_risks` reports `StaleRisk::ReplicaLag`.
pub struct PostgresSource<K, V> {
    postgres: Postgres,
    /// The table as the user has named it.
    name: String,
    table: Table,
    types: PhantomData<fn(&K) -> V>,
}

impl<K, V> PostgresSource<K, V> {
    /// Opens a source for `table`, with `key` as its key column.
    ///
    /// Write `table` as you would in SQL, including its schema if that is not in the search path. Write `key`
    /// without quotes. The list of columns is read only once, so reopen the source to write to a column that you
    /// add later.
    ///
    /// `table` can also be a view that includes `row_version`. For a view, this method cannot check that `key` is
    /// unique or that the trigger exists. Instead, a later call fails if its key matches several rows.
    ///
    /// # Errors
    ///
    /// Returns connection errors, or [`Config`](ErrorKind::Config) if:
    ///
    /// - the table or its `key` column does not exist,
    /// - `key` is not unique on its own, or
    /// - the `row_version` column or its trigger is missing from the table, or from a table that inherits from it.
    ///   The error message includes the SQL that adds it.
    ///
    /// It also returns `Config`, with the SQL to run, if the version sequence is behind the table's versions and the
    /// role may not advance it.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn open(postgres: Postgres, table: &str, key: &str) -> Result<Self> {
        postgres.migrate("cache", MIGRATIONS).await?;
        let inspected = Table::inspect(&postgres, table, key).await?;
        let versions = Some("patterns.row_versions1");
        catch_up_sequence(&postgres, &inspected.name, table::VERSION_COLUMN, versions).await?;

        Ok(Self {
            postgres,
            name: table.into(),
            table: inspected,
            types: PhantomData,
        })
    }

    /// Returns the SQL that creates the version sequence and the trigger function in `schema` (normally
    /// `patterns`). You only need this if you run your own migrations, because [`open`](Self::open) also creates
    /// the sequence and the function.
    #[must_use]
    pub fn migration(schema: &str) -> String {
        migration(schema, "cache", MIGRATIONS)
    }

    /// Returns the SQL that adds the `row_version` column and its trigger to a table. Run it as the table's owner,
    /// after the SQL from [`migration`](Self::migration).
    #[must_use]
    pub fn versions(schema: &str, table: &str) -> String {
        format!(
            "{}\n{}\n",
            table::add_version_column(table),
            table::add_version_trigger(&quote_schema(schema), table)
        )
    }

    /// Returns the SQL that adds the triggers for [`Cache::follow_changes`](crate::Cache::follow_changes) to a
    /// table whose key column is `key`. Run it after the SQL from [`versions`](Self::versions).
    ///
    /// The triggers add a small record to the change log table, `row_changes1`, for every row that is written. They
    /// also add a record for every row that `TRUNCATE` removes, so truncating requires the `SELECT` privilege on
    /// the table.
    ///
    /// It is safe to run the SQL again. Do so after you add a partition that may be truncated on its own. The
    /// triggers do not detect when a partition is dropped or detached.
    #[must_use]
    pub fn changes(schema: &str, table: &str, key: &str) -> String {
        let schema = quote_schema(schema);
        let relation = format!("'{}'::regclass", table.replace('\'', "''"));
        let key = format!("'{}'", key.replace('\'', "''"));

        format!(
            "DO $changes$ DECLARE _table regclass; BEGIN
    CREATE OR REPLACE TRIGGER row_changed AFTER INSERT OR UPDATE OR DELETE ON {table}
        FOR EACH ROW EXECUTE FUNCTION {schema}.row_changed1({key});
    FOR _table IN SELECT {relation} UNION SELECT relid FROM pg_partition_tree({relation}) LOOP
        EXECUTE format('CREATE OR REPLACE TRIGGER rows_truncated BEFORE TRUNCATE ON %s
            EXECUTE FUNCTION {schema}.rows_truncated1(%L)', _table, {key});
    END LOOP;
END $changes$;
"
        )
    }

    /// Checks that the server responds. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not respond, and [`Closed`](ErrorKind::Closed) after
    /// [`close`](Self::close).
    pub async fn health(&self) -> Result<()> {
        self.postgres.health().await
    }

    /// Closes this source's PostgreSQL handle. Later calls fail with [`Closed`](ErrorKind::Closed). Cancel-safe.
    pub async fn close(&self) {
        self.postgres.close().await;
    }

    /// Refuses a spelling that would give a row a second entry, which no write of the row invalidates.
    async fn check_spelling(&self, op: &'static str, key: &str) -> Result<()> {
        // The server returns the key as it spells it.
        let rows = self
            .postgres
            .query(op, &self.table.select_spelling(), &[(&key, Type::TEXT)])
            .await;
        let rows = rows.map_err(Error::mark_idempotent)?;
        let row = rows.first().ok_or_else(|| Error::unexpected_reply(BACKEND, op))?;
        let stored: &str = column(op, row, 0)?;

        let cached_as = |key: &str| {
            self.table
                .key_type
                .canonical(key)
                .unwrap_or_else(|| key.to_owned())
        };
        if cached_as(stored) == cached_as(key) {
            return Ok(());
        }

        Err(invalid(
            op,
            format!(
                "the key {} has to be spelled {}, as it is stored in {}",
                quote(key),
                quote(stored),
                self.name
            ),
        ))
    }

    /// Returns the columns that a write of `value` sets, with their values as JSON.
    fn columns_to_write(
        &self,
        key: &str,
        value: &(impl Serialize + DeserializeOwned),
    ) -> Result<Map<String, Json>> {
        let value = to_json(value)
            .map_err(|error| invalid("store", format!("the row cannot be written: {}", excerpt(error))))?;
        let Json::Object(all_fields) = value else {
            return Err(invalid(
                "store",
                "a row must be a struct whose fields match the columns".into(),
            ));
        };

        let mut fields = Map::new();
        for (name, value) in all_fields {
            let Some(column) = self.table.columns.get(&name) else {
                let message = format!("{} has no column {}", self.name, excerpt(name));
                return Err(invalid("store", message));
            };

            match column.set_by {
                // The database provides these values.
                SetBy::Database => {}
                SetBy::Identity { .. } if value.is_null() => {}
                SetBy::Writer | SetBy::Identity { .. } => {
                    let type_mismatch = || {
                        invalid(
                            "store",
                            format!("the field {name} does not match the type of its column"),
                        )
                    };

                    let value = row::encode(value, column.kind).ok_or_else(type_mismatch)?;
                    fields.insert(name, value);
                }
            }
        }

        // The key of the call replaces a field of the value with the same name.
        fields.insert(self.table.key.clone(), key.into());
        Ok(fields)
    }

    /// Inserts or updates a row, and returns the floor.
    async fn upsert(&self, key: &str, fields: Map<String, Json>) -> Result<Floor, SourceError> {
        let sql = self.table.upsert(|name| fields.contains_key(name));
        let json = Json::Object(fields).to_string();
        let version = self
            .write(&sql, &[(&key, Type::TEXT), (&json, Type::TEXT)])
            .await?;
        Ok(Floor::below(version))
    }

    /// Deletes a row, and returns the floor.
    async fn delete(&self, key: &str) -> Result<Floor, SourceError> {
        let version = self.write(&self.table.delete(), &[(&key, Type::TEXT)]).await?;

        // A delete draws a version that no row has, so that version is stale as well.
        Ok(Floor::at(version))
    }

    /// Executes a statement that writes a row, and returns the version of the write.
    async fn write(&self, sql: &str, values: &[Value<'_>]) -> Result<Version, SourceError> {
        let rows = self
            .postgres
            .query("store", sql, values)
            .await
            .map_err(failed_write)?;

        let Some(row) = rows.first() else {
            let message = format!(
                "no row was written to {}: the key does not fit its column, or a trigger skipped the write",
                self.name
            );
            return Err(invalid("store", message).into());
        };

        Ok(to_version(column("store", row, 0)?)?)
    }
}

impl<K: Display + 'static, V> PostgresSource<K, V> {
    /// The key as statements take it, or `None` if no row can have it.
    async fn key_literal(&self, op: &'static str, key: String) -> Result<Option<String>> {
        let key_type = self.table.key_type;
        let Some(literal) = key_type.literal(&key) else {
            return Ok(None);
        };

        // Only a `String` can spell one key in several ways.
        let is_string_key = TypeId::of::<K>() == TypeId::of::<String>();
        if is_string_key && key_type.has_unknown_spellings(&literal) {
            self.check_spelling(op, &literal).await?;
        }
        Ok(Some(literal.into_owned()))
    }
}

impl<K, V> Source<K, V> for PostgresSource<K, V>
where
    K: Display + Send + Sync + 'static,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    fn reads(&self) -> Reads {
        if self.table.is_on_standby {
            Reads::MayLag
        } else {
            Reads::Latest
        }
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn table(&self) -> Option<String> {
        Some(self.name.clone())
    }

    fn canonical_key(&self, key: &K) -> Option<K> {
        // Only `String` keys have several spellings. The casts through `Any` test whether `K` is `String`.
        let text: &String = (key as &dyn Any).downcast_ref()?;
        let canonical: Box<dyn Any> = Box::new(self.table.key_type.canonical(text)?);
        canonical.downcast().ok().map(|key| *key)
    }

    async fn load(&self, key: &K) -> Result<Row<V>> {
        let Some(key) = self.key_literal("load", key.to_string()).await? else {
            return Ok(Row::ABSENT);
        };

        // Views and policies are the user's SQL, like the triggers of a write, and keep the user's settings.
        let sql = self.table.select();
        let values: [Value<'_>; 1] = [(&key, Type::TEXT)];
        let rows = if self.table.is_plain {
            query_prepared(&self.postgres, "load", &sql, &values).await
        } else {
            self.postgres.query("load", &sql, &values).await
        };

        let corrupt = |text: String| Error::new(ErrorKind::Corrupt, BACKEND, "load", text);
        match &rows.map_err(Error::mark_idempotent)?[..] {
            [] => Ok(Row::ABSENT),
            [row] => {
                // The columns are the version, and the row as JSON.
                let value = row::decode(column("load", row, 1)?, &self.table.columns);
                let value = value.map_err(|error| {
                    corrupt(format!(
                        "a row of {} does not match the value type: {}",
                        self.name,
                        excerpt(error)
                    ))
                })?;
                Ok(Row::new(value, to_version(column("load", row, 0)?)?))
            }
            _ => Err(corrupt(format!(
                "{} has several rows with the same key",
                self.name
            ))),
        }
    }

    async fn store(&self, key: &K, value: Option<&V>) -> Result<Floor, SourceError> {
        let Some(key) = self.key_literal("store", key.to_string()).await? else {
            // No row can have this key, so there is nothing to delete.
            if value.is_none() {
                return Ok(Floor::UNKNOWN);
            }

            let message = format!("the key does not fit its column in {}", self.name);
            return Err(invalid("store", message).into());
        };

        match value {
            Some(value) => self.upsert(&key, self.columns_to_write(&key, value)?).await,
            None => self.delete(&key).await,
        }
    }
}

/// Quotes a plain lower-case name, because it may be a keyword. The default `patterns` needs no quotes. Any
/// other name must already be valid SQL, and is left as it is.
fn quote_schema(schema: &str) -> String {
    let is_plain = schema
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');

    if is_plain && schema != "patterns" {
        format!("\"{schema}\"")
    } else {
        schema.to_owned()
    }
}

/// Adds the floor to the error of a write.
fn failed_write(error: Error) -> SourceError {
    // If the write may have taken effect, its version is unknown, so every version counts as stale. Otherwise
    // no version does: `Floor::UNKNOWN` casts doubt only on the absence of the row.
    let may_have_applied = error.retry() == Retry::Ambiguous;
    let floor = if may_have_applied {
        Floor::at(Version::MAX)
    } else {
        Floor::UNKNOWN
    };

    SourceError { error, floor }
}

fn invalid(op: &'static str, text: String) -> Error {
    Error::new(ErrorKind::Invalid, BACKEND, op, text)
}

fn to_version(number: i64) -> Result<Version> {
    let version = u64::try_from(number).ok().and_then(Version::new);
    version.ok_or_else(|| {
        Error::new(
            ErrorKind::Corrupt,
            BACKEND,
            "load",
            format!("the row_version {number} is not a valid version: it must be from 0 to 2^53 - 1"),
        )
    })
}

backends::impl_debug!(<K, V> PostgresSource { postgres, name });

/// Returns a row as JSON, unless that would turn a value of it into `null`.
fn to_json<V: Serialize + DeserializeOwned>(row: &V) -> Result<Json, json::Error> {
    // A row may omit fields that the database fills in, and then cannot be read back from its own JSON.
    if json::from_slice::<V>(&json::to_vec(row)?).is_ok() {
        json::to_vec_checked(row)?;
    }
    serde_json::to_value(row)
}
