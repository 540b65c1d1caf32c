//! Measures the *ceiling* of a directory, a throughput to compare the run with: plain inserts into SQLite.

use std::{fs, path::Path};

use anyhow::Context;
use backends::{Disk, rusqlite_0_39::rusqlite::Connection};
use bench::{Config, Label, Rng};
use binkit::{Ceiling, Part, Runtime};

/// Rows of the size of an event. Each write is synchronised separately.
struct Rows(Disk);

impl Part for Rows {
    type Input = ();

    fn input(&self, _: &mut Rng) {}

    async fn op(&self, (): &()) -> bool {
        let insert = |connection: &Connection| {
            connection
                .prepare_cached("INSERT INTO rows (row) VALUES (?1)")?
                .execute([[0_u8; 32]])
        };
        self.0.write("insert", insert).await.is_ok()
    }
}

/// Measures the ceiling of the disk in a temporary directory next to the events.
pub(crate) fn ceiling(runtime: &Runtime, directory: &Path, config: &Config) -> anyhow::Result<Ceiling> {
    let directory = directory.join("ceiling");
    let disk = runtime.block_on(async {
        let disk = Disk::open(&directory).await?;
        disk.migrate(
            "ceiling",
            &["CREATE TABLE rows (id INTEGER PRIMARY KEY, row BLOB NOT NULL) STRICT"],
        )
        .await?;

        Ok::<_, backends::Error>(disk)
    })?;

    // An error of the measurement is returned only after the directory is removed.
    let ceiling = binkit::alone(
        config,
        Label::new("disk", "bare rows in the same folder").shown_as("bare rows in the same directory"),
        Rows(disk.clone()),
    );
    runtime.block_on(disk.close());
    fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
    ceiling
}
