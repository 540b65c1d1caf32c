use backends::{
    __private::cql::{cql_error, prepare},
    Cql,
};
use cache::{Floor, Reads, Result, Row, Source, SourceError, Version, scylla::Timestamps};
use scylla::statement::prepared::PreparedStatement;

/// A source that reads and writes the `name` column of the table
/// `users (id bigint PRIMARY KEY, name text, mail text)`. The timestamp of a write is the version of the name.
#[derive(Debug)]
pub struct Names {
    cql: Cql,
    select: PreparedStatement,
    update: PreparedStatement,
    timestamps: Timestamps,
}

impl Names {
    pub async fn new(cql: Cql) -> Result<Self> {
        let select = "SELECT name, WRITETIME(name) FROM users WHERE id = ?";
        let update = "UPDATE users USING TIMESTAMP ? SET name = ? WHERE id = ?";

        let session = cql.session()?;
        let select = prepare(&session, "prepare", select).await?;
        let update = prepare(&session, "prepare", update).await?;

        Ok(Self {
            cql,
            select,
            update,
            timestamps: Timestamps::new(),
        })
    }
}

impl Source<i64, String> for Names {
    fn reads(&self) -> Reads {
        Reads::Latest // quorum reads and quorum writes
    }

    fn is_shared(&self) -> bool {
        true
    }

    async fn load(&self, id: &i64) -> Result<Row<String>> {
        let corrupt = || backends::Error::new(backends::ErrorKind::Corrupt, "scylla", "load", "no name");
        let rows = self.cql.session()?.execute_unpaged(&self.select, (id,)).await;
        let rows = rows
            .map_err(|error| cql_error("load", error))?
            .into_rows_result()
            .map_err(|_| corrupt())?;
        let row = rows
            .maybe_first_row::<(Option<String>, Option<i64>)>()
            .map_err(|_| corrupt())?;

        let Some((Some(name), Some(timestamp))) = row else {
            return Ok(Row::ABSENT);
        };

        let version = u64::try_from(timestamp)
            .ok()
            .and_then(Version::new)
            .ok_or_else(corrupt)?;
        Ok(Row::new(name, version))
    }

    /// Writes the name, and returns the floor: the highest version that may now be stale. `None` clears the name,
    /// but keeps the user in the table.
    async fn store(&self, id: &i64, name: Option<&String>) -> Result<Floor, SourceError> {
        let session = self.cql.session()?;
        let timestamp = self.timestamps.next()?;
        let floor = self.timestamps.floor(timestamp);

        match session
            .execute_unpaged(&self.update, (timestamp.get() as i64, name, id))
            .await
        {
            Ok(_) => Ok(floor),
            Err(error) => Err(SourceError {
                error: cql_error("store", error),
                floor,
            }),
        }
    }
}
