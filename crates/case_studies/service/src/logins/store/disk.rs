//! Logouts in a directory.

use backends::{
    __private::disk::rusqlite::{self, params},
    BoxFuture, Disk, Result,
};

use super::{Entry, Store, oldest_needed};

/// Released entries never change.
const MIGRATIONS: &[&str] = &["
CREATE TABLE logins (name TEXT NOT NULL, at INTEGER NOT NULL, entry TEXT NOT NULL, PRIMARY KEY (name, at, entry)) STRICT, WITHOUT ROWID;
"];

#[derive(Debug)]
pub(super) struct DiskStore {
    disk: Disk,
    name: String,
}

impl DiskStore {
    pub(super) async fn open(disk: &Disk, name: &str) -> Result<Self> {
        disk.migrate("logins", MIGRATIONS).await?;
        Ok(Self {
            disk: disk.clone(),
            name: name.to_owned(),
        })
    }
}

impl Store for DiskStore {
    fn add(&self, entry: Entry) -> BoxFuture<'_, Result<()>> {
        let name = self.name.clone();
        Box::pin(self.disk.write("store a logout", move |connection| {
            connection.execute(
                "DELETE FROM logins WHERE name = ?1 AND at < ?2",
                params![name, oldest_needed()],
            )?;

            let values = params![name, entry.at.cast_signed(), entry.text()];
            connection.execute("INSERT OR IGNORE INTO logins VALUES (?1, ?2, ?3)", values)?;
            Ok(())
        }))
    }

    fn read(&self, since: u64) -> BoxFuture<'_, Result<Vec<Entry>>> {
        let name = self.name.clone();
        let reading = self.disk.read("read logouts", move |connection| {
            let mut select =
                connection.prepare_cached("SELECT entry FROM logins WHERE name = ?1 AND at >= ?2")?;
            let rows = select.query_map(params![name, since.cast_signed()], |row| row.get(0))?;
            rows.collect::<rusqlite::Result<Vec<String>>>()
        });

        Box::pin(async {
            reading
                .await?
                .iter()
                .map(|text| Entry::parse("disk", text))
                .collect()
        })
    }
}
