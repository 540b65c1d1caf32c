//! Gives a writer or a check its data.
//!
//! A *site* is one medium with the data of one release, and owns the server or the directory that holds them. A
//! *place* is a site that has been opened for one writer or check.

use std::{any::Any, fs, path::PathBuf};

use backends::{Backend, Disk, Postgres, Redis, Storage};
use stored_data::{Release, copy_directory};
use testkit::{Scratch, block_on_threads};

use crate::{
    Result,
    kind::{Medium, Step},
    servers::{self, Databases},
};

pub(crate) struct Site {
    release: Release,
    medium: Medium,
    address: String,
    is_recording: bool,
    /// Removes the copy of the data when it is dropped.
    _copy: Box<dyn Any>,
}

pub(crate) struct Location {
    pub(crate) release: Release,
    pub(crate) medium: Medium,
    pub(crate) backend: Backend,
    address: String,
    is_recording: bool,
}

impl Site {
    /// The data at `address`, which the caller owns.
    pub(crate) fn at(release: &Release, medium: Medium, address: &str) -> Self {
        Self::owning(release, medium, address.to_owned(), ())
    }

    pub(crate) fn in_files(release: &Release) -> Self {
        Self::at(release, Medium::Files, "memory:")
    }

    pub(crate) fn on_copy_of_disk(release: &Release) -> Result<Self> {
        let copy = Scratch::new()?;
        copy_directory(&release.directory.join("disk"), copy.path())?;

        let address = copy.path().display().to_string();
        Ok(Self::owning(release, Medium::Disk, address, copy))
    }

    pub(crate) fn on_copy_of_redis(release: &Release, program: &str) -> Result<Self> {
        let server = servers::restore_redis(program, &release.directory.join("redis.aof"))?;
        Ok(Self::owning(release, Medium::Redis, server.url(), server))
    }

    pub(crate) fn on_copy_of_postgres(release: &Release, databases: &Databases) -> Result<Self> {
        let database = databases.restore(&release.directory.join("postgres.sql"))?;
        Ok(Self::owning(release, Medium::Postgres, database.url(), database))
    }

    /// Makes [`Location::assert_recorded`] record its lines, for a new archive.
    pub(crate) fn recording(mut self) -> Self {
        self.is_recording = true;
        self
    }

    /// Runs a step on a runtime of its own, so that its tasks end with it, as they would with a process.
    pub(crate) fn run(&self, step: &Step) -> Result {
        block_on_threads(2, async {
            let location = Location {
                release: self.release.clone(),
                medium: self.medium,
                backend: Backend::open(&self.address).await?,
                address: self.address.clone(),
                is_recording: self.is_recording,
            };

            step(&location).await?;
            Ok(location.backend.close().await?)
        })
    }

    fn owning(release: &Release, medium: Medium, address: String, copy: impl Any) -> Self {
        Self {
            release: release.clone(),
            medium,
            address,
            is_recording: false,
            _copy: Box::new(copy),
        }
    }
}

impl Location {
    /// Returns the path of a file of the archive. A check must not change it, because all trials share it.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.release.directory.join(name)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>> {
        Ok(fs::read(self.path(name)).map_err(|error| format!("{name}: {error}"))?)
    }

    pub(crate) fn read_text(&self, name: &str) -> Result<String> {
        Ok(String::from_utf8(self.read(name)?)?)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap())?;
        Ok(fs::write(path, content)?)
    }

    /// Asserts that `lines` describe the data exactly as the release that wrote them did. Its description is in
    /// the directory `told` of the archive, so the format of the lines cannot change.
    pub(crate) fn assert_recorded(&self, name: &str, lines: &[String]) -> Result {
        let file = match self.medium {
            Medium::Files => format!("told/{name}"),
            medium => format!("told/{name}-on-{}", medium.name()),
        };
        if self.is_recording {
            return self.write(&file, lines.join("\n") + "\n");
        }

        let recorded = self.read_text(&file)?;
        for (number, (line, recorded)) in (1..).zip(lines.iter().zip(recorded.lines())) {
            assert_eq!(line, recorded, "line {number} of {file}");
        }
        assert_eq!(lines.len(), recorded.lines().count(), "the lines of {file}");
        Ok(())
    }

    /// Runs `step` here, but on disk in the subdirectory `name`. A directory has only one store of links, and one queue of
    /// notifications.
    pub(crate) async fn apart(&self, name: &str, step: impl AsyncFn(&Self) -> Result) -> Result {
        if self.medium != Medium::Disk {
            return step(self).await;
        }

        let address = format!("{}/{name}", self.address);
        let subdirectory = Self {
            release: self.release.clone(),
            backend: Backend::open(&address).await?,
            address,
            ..*self
        };
        step(&subdirectory).await?;
        Ok(subdirectory.backend.close().await?)
    }

    pub(crate) fn storage(&self) -> Storage {
        self.backend.storages()[0].clone()
    }

    pub(crate) fn disk(&self) -> Disk {
        match self.storage() {
            Storage::Disk(disk) => disk,
            other => panic!("{other:?} is not a directory"),
        }
    }

    pub(crate) fn redis(&self) -> Redis {
        match self.storage() {
            Storage::Redis(redis) => redis,
            other => panic!("{other:?} is not Redis"),
        }
    }

    pub(crate) fn postgres(&self) -> Postgres {
        match self.storage() {
            Storage::Postgres(postgres) => postgres,
            other => panic!("{other:?} is not PostgreSQL"),
        }
    }

    /// Removes the expiry of a string on Redis. `PERSIST` would not do, because the replay of the earlier `SET`
    /// deletes a key whose time has passed.
    pub(crate) async fn keep_forever(&self, key: &[u8]) -> Result {
        let mut connection = self.redis().connection()?;
        let value: Option<Vec<u8>> = redis::cmd("GET").arg(key).query_async(&mut connection).await?;
        let value = value.ok_or_else(|| format!("{} has expired", key.escape_ascii()))?;

        let mut set = redis::cmd("SET");
        Ok(set.arg(key).arg(value).exec_async(&mut connection).await?)
    }
}
