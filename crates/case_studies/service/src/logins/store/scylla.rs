//! Logouts in ScyllaDB or Cassandra. Each service has one partition, and logouts expire by a time to live.

use ::scylla::statement::prepared::PreparedStatement;
use backends::{__private::cql::prepare, BoxFuture, Cql, Result};

use super::{Entry, Store};
use crate::logins::RETENTION;

const TABLE: &str = "(name text, at bigint, entry text, PRIMARY KEY (name, at, entry))";
const INSERT: &str = "INSERT INTO logins1 (name, at, entry) VALUES (?, ?, ?) USING TTL ?";
const SELECT: &str = "SELECT entry FROM logins1 WHERE name = ? AND at >= ?";

#[derive(Debug)]
pub(super) struct CqlStore {
    cql: Cql,
    name: String,
    insert: PreparedStatement,
    select: PreparedStatement,
}

impl CqlStore {
    pub(super) async fn open(cql: &Cql, name: &str) -> Result<Self> {
        cql.table("open", "logins1", TABLE).await?;

        let session = cql.session()?;
        Ok(Self {
            cql: cql.clone(),
            name: name.to_owned(),
            insert: prepare(&session, "open", INSERT).await?,
            select: prepare(&session, "open", SELECT).await?,
        })
    }
}

impl Store for CqlStore {
    fn add(&self, entry: Entry) -> BoxFuture<'_, Result<()>> {
        // Zero means for ever.
        let time_to_live = if entry.is_realm() { 0 } else { RETENTION as i32 };
        let values = (&*self.name, entry.at.cast_signed(), entry.text(), time_to_live);
        Box::pin(self.cql.write("store a logout", &self.insert, values))
    }

    fn read(&self, since: u64) -> BoxFuture<'_, Result<Vec<Entry>>> {
        Box::pin(async move {
            let values = (&*self.name, since.cast_signed());
            let rows = self
                .cql
                .rows::<(String,)>("read logouts", &self.select, values)
                .await?;
            rows.iter().map(|(text,)| Entry::parse("scylla", text)).collect()
        })
    }
}
