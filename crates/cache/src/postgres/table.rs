//! Reads the description of a table from PostgreSQL's catalogue, and builds the statements that read and
//! write its rows.
//!
//! The table needs a column `row_version`, which a trigger sets from a sequence at each write.

use std::collections::BTreeMap;

use backends::{
    __private::{
        excerpt,
        postgres::{
            column,
            tokio_postgres::{Row, types::Type},
        },
    },
    Error, ErrorKind, Postgres, Result,
};

use super::{BACKEND, key::KeyType};

const OP: &str = "open";
pub(super) const VERSION_COLUMN: &str = "row_version";

// Values of `pg_type.typcategory`.
const STRING_CATEGORY: &str = "S";
const ENUM_CATEGORY: &str = "E";

/// Describes the table `$1`; [`table_field`] names the results.
///
/// `family` is the table and those that inherit from it, except partitions, which get the triggers of their
/// parent. `WITHOUT_TRIGGER` is the first of these that lacks the version trigger, or NULL. That trigger must
/// be enabled, and have neither a condition nor a list of columns. The mask 23 of `tgtype` is ROW (1), BEFORE
/// (2), INSERT (4) and UPDATE (16).
const DESCRIBE_TABLE: &str = "
WITH RECURSIVE family (oid, depth) AS (
    SELECT to_regclass($1)::oid, 0
    UNION
    SELECT inhrelid, depth + 1 FROM family JOIN pg_inherits ON inhparent = family.oid
        JOIN pg_class child ON child.oid = inhrelid AND NOT child.relispartition
)
SELECT c.oid, n.nspname::text, c.relname::text, c.relkind IN ('r', 'p'), pg_is_in_recovery(),
    (SELECT pronamespace::regnamespace::text FROM pg_proc WHERE oid = 'patterns.row_version1'::regproc),
    (SELECT CASE WHEN depth = 0 THEN $1 ELSE family.oid::regclass::text END FROM family WHERE NOT EXISTS (
        SELECT FROM pg_trigger WHERE tgrelid = family.oid AND tgfoid = 'patterns.row_version1'::regproc AND tgenabled IN ('O', 'A')
            AND tgtype & 23 = 23 AND tgqual IS NULL AND cardinality(tgattr::int2[]) = 0
    ) ORDER BY depth, family.oid LIMIT 1),
    c.relkind = 'r' AND NOT c.relrowsecurity
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = to_regclass($1)";

/// Describes each column of the table with the oid `$1`, with domains resolved to their base types;
/// [`column_field`] names the results.
const DESCRIBE_COLUMNS: &str = "
WITH RECURSIVE types (attnum, oid) AS (
    SELECT attnum, atttypid FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
    UNION ALL
    SELECT attnum, typbasetype FROM types JOIN pg_type USING (oid) WHERE typtype = 'd'
)
SELECT a.attname::text, format_type(a.atttypid, a.atttypmod), format_type(t.oid, -1), t.typname::text, t.typcategory::text,
    a.attgenerated <> '', a.attidentity::text,
    coalesce((SELECT collisdeterministic FROM pg_collation WHERE oid = a.attcollation), true),
    (SELECT bool_and(indimmediate) FROM pg_index
     WHERE indrelid = $1 AND indisunique AND indisvalid AND indnkeyatts = 1 AND indkey[0] = a.attnum AND indpred IS NULL)
FROM types JOIN pg_type t ON t.oid = types.oid AND t.typtype <> 'd' JOIN pg_attribute a ON a.attrelid = $1 AND a.attnum = types.attnum";

/// The indices of the results of [`DESCRIBE_TABLE`].
mod table_field {
    pub(super) const OID: usize = 0;
    pub(super) const SCHEMA: usize = 1;
    pub(super) const NAME: usize = 2;
    pub(super) const IS_TABLE: usize = 3;
    pub(super) const IS_ON_STANDBY: usize = 4;
    pub(super) const FUNCTION_SCHEMA: usize = 5;
    pub(super) const WITHOUT_TRIGGER: usize = 6;
    pub(super) const IS_PLAIN: usize = 7;
}

/// The indices of the results of [`DESCRIBE_COLUMNS`].
mod column_field {
    pub(super) const NAME: usize = 0;
    pub(super) const DECLARED_TYPE: usize = 1;
    pub(super) const BASE_TYPE: usize = 2;
    pub(super) const TYPE_NAME: usize = 3;
    pub(super) const TYPE_CATEGORY: usize = 4;
    pub(super) const IS_GENERATED: usize = 5;
    /// `a` for `GENERATED ALWAYS`, `d` for `BY DEFAULT`, and empty for other columns.
    pub(super) const IDENTITY: usize = 6;
    pub(super) const HAS_EXACT_COLLATION: usize = 7;
    /// NULL unless the column alone is unique.
    pub(super) const IS_IMMEDIATE: usize = 8;
}

/// A table or a view. In its statements, `$1` is the key as text.
pub(super) struct Table {
    /// The name with its schema, both in quotes.
    pub(super) name: String,
    /// The schema of the functions of this crate, quoted if SQL needs that.
    pub(super) function_schema: String,
    pub(super) is_on_standby: bool,
    /// Whether it is an ordinary table, without partitions or row security.
    pub(super) is_plain: bool,
    pub(super) columns: BTreeMap<String, Column>,
    /// The name of the key column.
    pub(super) key: String,
    pub(super) key_type: KeyType,
    /// The SQL expression that casts `$1` to the base type of the key. A cast to the declared type, such as
    /// `varchar(5)`, would cut or round it to the key of another row.
    key_parameter: String,
    /// Whether `ON CONFLICT` can be used, which a deferrable constraint rules out.
    supports_on_conflict: bool,
}

pub(super) struct Column {
    /// The type with its modifiers, as in `CREATE TABLE`.
    declared_type: String,
    base_type: String,
    key_type: KeyType,
    pub(super) kind: ColumnKind,
    pub(super) set_by: SetBy,
    uniqueness: Uniqueness,
}

/// Whether a column alone is unique, and when that is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Uniqueness {
    NotUnique,
    Immediate,
    Deferrable,
}

/// The types for which JSON needs care.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnKind {
    Bytes,
    ArrayOfBytes,
    Text,
    Other,
}

/// Who sets a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetBy {
    Writer,
    /// The database, unless an insert has a value.
    Identity {
        /// If so, no update may set it.
        is_generated_always: bool,
    },
    Database,
}

impl Table {
    /// Reads the catalogue, and refuses a table whose rows could not be served correctly.
    pub(super) async fn inspect(postgres: &Postgres, name: &str, key: &str) -> Result<Self> {
        let relations = postgres
            .query(OP, DESCRIBE_TABLE, &[(&name, Type::TEXT)])
            .await
            .map_err(Error::mark_idempotent)?;
        let relation = relations
            .first()
            .ok_or_else(|| config_error(format!("there is no table {}", excerpt(name))))?;
        let oid: u32 = column(OP, relation, table_field::OID)?;

        let function_schema: String = column(OP, relation, table_field::FUNCTION_SCHEMA)?;
        let table_without_trigger: Option<&str> = column(OP, relation, table_field::WITHOUT_TRIGGER)?;

        // A view has neither indexes nor triggers of its own, so the checks for them below apply only to a
        // table.
        let is_table: bool = column(OP, relation, table_field::IS_TABLE)?;

        let columns = read_columns(postgres, oid).await?;
        let Some(key_column) = columns.get(key).filter(|column| column.set_by != SetBy::Database) else {
            return Err(config_error(format!(
                "invalid key column: {name} has no column {} that can be written",
                excerpt(key)
            )));
        };

        if is_table && key_column.uniqueness == Uniqueness::NotUnique {
            let remedy = format!("CREATE UNIQUE INDEX ON {name} ({})", quote(key));
            return Err(config_error(format!(
                "the key column {key} alone is not unique in {name}; choose another key, or run: {remedy}"
            )));
        }

        let table_without_trigger = if is_table { table_without_trigger } else { None };
        check_versions(
            name,
            &function_schema,
            columns.get(VERSION_COLUMN),
            table_without_trigger,
        )?;

        // An integer key is cast to `bigint`. One that is too large for its column then matches no row,
        // instead of failing the cast.
        let key_type = key_column.key_type;
        let cast = if key_type == KeyType::Integer {
            "bigint"
        } else {
            &key_column.base_type
        };

        Ok(Self {
            name: format!(
                "{}.{}",
                quote(column(OP, relation, table_field::SCHEMA)?),
                quote(column(OP, relation, table_field::NAME)?)
            ),
            function_schema,
            is_on_standby: column(OP, relation, table_field::IS_ON_STANDBY)?,
            is_plain: column(OP, relation, table_field::IS_PLAIN)?,
            key: key.to_owned(),
            key_type,
            key_parameter: format!("$1::text::{cast}"),
            supports_on_conflict: key_column.uniqueness != Uniqueness::Deferrable,
            columns,
        })
    }

    /// Returns the statement that reads the version and the JSON of a row. `LIMIT 2` reveals a key that is
    /// not unique.
    pub(super) fn select(&self) -> String {
        let Self {
            name, key_parameter, ..
        } = self;
        format!(
            "SELECT t.{VERSION_COLUMN}, to_json(t.*)::text FROM {name} t WHERE t.{} = {key_parameter} LIMIT 2",
            quote(&self.key)
        )
    }

    /// Returns the statement that reads how the key is spelled in its row, or would be in a new one. The log
    /// of changes uses the same spelling.
    pub(super) fn select_spelling(&self) -> String {
        format!(
            "SELECT to_jsonb(coalesce({}, {})) #>> '{{}}'",
            self.stored_key_query(),
            self.key_parameter
        )
    }

    /// Returns the statement that deletes a row, and then draws a new version, which is above that of the
    /// row. The `count(*)` makes the delete run first, and gives one result even if there was no row.
    pub(super) fn delete(&self) -> String {
        format!(
            "WITH gone AS (DELETE FROM {} t WHERE t.{} = {} RETURNING 1)
             SELECT nextval('patterns.row_versions1') FROM (SELECT count(*) FROM gone) gone",
            self.name,
            quote(&self.key),
            self.stored_key_query()
        )
    }

    /// Returns the statement that writes a row from the JSON object `$2`. It sets the columns for which
    /// `has_column` is true, which include the key. Its result is the new version, or no row if the key does
    /// not fit into its column.
    ///
    /// The update comes first, since an insert checks `NOT NULL` of the other columns even if it ends as an
    /// update.
    pub(super) fn upsert(&self, has_column: impl Fn(&str) -> bool) -> String {
        // The statement has three parts: `given` is the JSON as a row, `updated` changes the existing row,
        // and `inserted` adds one if there was none. `definitions` are the columns of `given` with their
        // types.
        let mut definitions = Vec::new();
        let mut column_names = Vec::new();

        // The assignments for the update, and for the `ON CONFLICT` clause of the insert. Both begin with one
        // that changes nothing, which keeps `SET` from being empty. The trigger then replaces the version.
        let mut updates = vec![format!("{VERSION_COLUMN} = t.{VERSION_COLUMN}")];
        let mut conflict_updates = updates.clone();

        for (name, column) in self.columns.iter().filter(|(name, _)| has_column(name)) {
            let quoted = quote(name);
            definitions.push(format!("{quoted} {}", column.declared_type));

            let is_read_only = matches!(
                column.set_by,
                SetBy::Identity {
                    is_generated_always: true
                }
            );
            if *name != self.key && !is_read_only {
                updates.push(format!("{quoted} = given.{quoted}"));
                conflict_updates.push(format!("{quoted} = EXCLUDED.{quoted}"));
            }
            column_names.push(quoted);
        }

        let Self {
            name, key_parameter, ..
        } = self;
        let key = quote(&self.key);
        let stored_key_query = self.stored_key_query();
        let definitions = definitions.join(", ");
        let column_names = column_names.join(", ");
        let updates = updates.join(", ");

        // Another writer may insert the row between the update and the insert.
        let on_conflict = if self.supports_on_conflict {
            format!(
                "ON CONFLICT ({key}) DO UPDATE SET {}",
                conflict_updates.join(", ")
            )
        } else {
            String::new()
        };

        format!(
            "WITH given AS (SELECT * FROM json_to_record($2::text::json) AS given ({definitions})),
             updated AS (UPDATE {name} t SET {updates} FROM given WHERE t.{key} = {stored_key_query} RETURNING t.{VERSION_COLUMN}),
             inserted AS (
                 INSERT INTO {name} AS t ({column_names}) OVERRIDING SYSTEM VALUE SELECT {column_names} FROM given
                 WHERE given.{key} = {key_parameter} AND NOT EXISTS (SELECT FROM updated)
                 {on_conflict} RETURNING t.{VERSION_COLUMN}
             )
             TABLE updated UNION ALL TABLE inserted"
        )
    }

    /// Returns a subquery for the key of the row. It fails if several rows match, which no index rules out in
    /// a view, or across tables that inherit.
    fn stored_key_query(&self) -> String {
        let key = quote(&self.key);
        format!(
            "(SELECT s.{key} FROM {} s WHERE s.{key} = {})",
            self.name, self.key_parameter
        )
    }
}

impl Column {
    fn read(row: &Row) -> Result<Self> {
        let type_name: &str = column(OP, row, column_field::TYPE_NAME)?;
        let category: &str = column(OP, row, column_field::TYPE_CATEGORY)?;
        let kind = match (type_name, category) {
            ("bytea", _) => ColumnKind::Bytes,
            // The name of an array type begins with an underscore.
            ("_bytea", _) => ColumnKind::ArrayOfBytes,
            (_, STRING_CATEGORY) => ColumnKind::Text,
            _ => ColumnKind::Other,
        };

        let base_type: &str = column(OP, row, column_field::BASE_TYPE)?;
        let has_exact_collation: bool = column(OP, row, column_field::HAS_EXACT_COLLATION)?;

        // `format_type` adds the schema if `citext` is outside the search path. `=` then compares it as text.
        let is_citext_outside_path = type_name == "citext" && base_type != type_name;
        // The key type says which spellings are the same key. With `Other`, only the database knows that, as
        // under a collation that ignores case.
        let key_type = if !has_exact_collation {
            KeyType::Other
        } else if category == ENUM_CATEGORY {
            KeyType::Text
        } else if is_citext_outside_path {
            KeyType::Other
        } else {
            KeyType::from_type_name(type_name)
        };

        // The version column counts as generated, since the trigger sets it.
        let is_generated = column::<bool>(OP, row, column_field::IS_GENERATED)?
            || column::<&str>(OP, row, column_field::NAME)? == VERSION_COLUMN;
        let set_by = match column::<&str>(OP, row, column_field::IDENTITY)? {
            _ if is_generated => SetBy::Database,
            "" => SetBy::Writer,
            identity => SetBy::Identity {
                is_generated_always: identity == "a",
            },
        };

        Ok(Self {
            declared_type: column(OP, row, column_field::DECLARED_TYPE)?,
            base_type: base_type.to_owned(),
            key_type,
            kind,
            set_by,
            uniqueness: match column(OP, row, column_field::IS_IMMEDIATE)? {
                None => Uniqueness::NotUnique,
                Some(true) => Uniqueness::Immediate,
                Some(false) => Uniqueness::Deferrable,
            },
        })
    }

    pub(super) fn is_binary(&self) -> bool {
        matches!(self.kind, ColumnKind::Bytes | ColumnKind::ArrayOfBytes)
    }
}

/// Returns the columns of the table with this `oid`, by name.
async fn read_columns(postgres: &Postgres, oid: u32) -> Result<BTreeMap<String, Column>> {
    let rows = postgres
        .query(OP, DESCRIBE_COLUMNS, &[(&oid, Type::OID)])
        .await
        .map_err(Error::mark_idempotent)?;

    let mut columns = BTreeMap::new();
    for row in rows {
        let name: String = column(OP, &row, column_field::NAME)?;
        columns.insert(name, Column::read(&row)?);
    }
    Ok(columns)
}

/// The statement that adds the column of versions.
pub(super) fn add_version_column(table: &str) -> String {
    format!("ALTER TABLE {table} ADD COLUMN {VERSION_COLUMN} bigint NOT NULL DEFAULT 1;")
}

/// The statement that adds the trigger which sets versions.
pub(super) fn add_version_trigger(schema: &str, table: &str) -> String {
    format!(
        "CREATE OR REPLACE TRIGGER {VERSION_COLUMN} BEFORE INSERT OR UPDATE ON {table} FOR EACH ROW EXECUTE FUNCTION {schema}.row_version1();"
    )
}

/// Checks the column of `versions` and its trigger. `table_without_trigger` names a table that lacks the
/// trigger. The error contains the SQL that repairs the table.
fn check_versions(
    table: &str,
    schema: &str,
    versions: Option<&Column>,
    table_without_trigger: Option<&str>,
) -> Result<()> {
    let trigger = add_version_trigger(schema, table_without_trigger.unwrap_or(table));
    let text = match (versions, table_without_trigger) {
        (None, _) => format!(
            "{table} has no column {VERSION_COLUMN}; run: {} {trigger}",
            add_version_column(table)
        ),
        (_, Some(table)) => format!(
            "no trigger sets {VERSION_COLUMN} in {table} for the cache; rename the column if another program uses it; otherwise, run: {trigger}"
        ),
        (Some(column), None) if column.base_type != "bigint" => {
            format!(
                "{VERSION_COLUMN} in {table} is not a bigint; run: ALTER TABLE {table} ALTER {VERSION_COLUMN} TYPE bigint;"
            )
        }
        (Some(_), None) => return Ok(()),
    };

    Err(config_error(text))
}

fn config_error(text: String) -> Error {
    Error::new(ErrorKind::Config, BACKEND, OP, text)
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
