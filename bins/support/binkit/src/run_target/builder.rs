//! Turns the flags of a load test into a connected [`Target`].

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use backends::{Scheme, Storage};
use bench::{Progress, StateDirectory};

use crate::{Backend, Location, Runtime, Target, driver, folder, servers};

/// The flags and settings that choose a [`Target`].
#[derive(Debug)]
#[must_use]
pub struct TargetBuilder {
    pub(crate) command: &'static str,
    pub(crate) location: Location,
    pub(crate) url_flag: &'static str,
    is_exclusive: bool,
    name: String,
    #[allow(dead_code, reason = "only the optional driver for CQL reads it")]
    pub(crate) keyspace: Keyspace,
    timeouts: Vec<(Scheme, Duration)>,
    runtime: Option<Runtime>,
    threads: usize,
    progress: Progress,
}

/// The keyspace of a run on ScyllaDB or Cassandra.
#[derive(Clone, Copy, Debug)]
pub enum Keyspace {
    /// The one in the URL, which must exist.
    Existing,
    /// A new one, which is dropped after the run. The URL must not name one.
    Temporary,
    /// The one in the URL, or else a temporary one.
    ExistingOrTemporary,
    /// The one in the URL, or this one if no URL is given. It is created if it is missing, and stays.
    Permanent(&'static str),
}

impl Target {
    /// Describes the target of `command`.
    pub fn builder(command: &'static str, location: &Location) -> TargetBuilder {
        TargetBuilder {
            command,
            location: location.clone(),
            url_flag: "--url",
            is_exclusive: false,
            name: servers::run_name(command),
            keyspace: Keyspace::Existing,
            timeouts: Vec::new(),
            runtime: None,
            threads: 1,
            progress: Progress::Quiet,
        }
    }
}

impl TargetBuilder {
    /// Replaces the location, for one that the run has prepared itself.
    pub fn at(self, location: Location) -> Self {
        Self { location, ..self }
    }

    /// Sets the flag that errors about the URL name, instead of `--url`.
    pub fn url_flag(self, url_flag: &'static str) -> Self {
        Self { url_flag, ..self }
    }

    /// Waits until no other run uses the directory, and keeps others out of it. Runs that continue with the data
    /// of a directory would mistake each other's records for their own.
    pub fn exclusive(self) -> Self {
        Self {
            is_exclusive: true,
            ..self
        }
    }

    /// Sets the name of the data. The default is the [`run_name`](servers::run_name) of the command.
    pub fn name(self, name: String) -> Self {
        Self { name, ..self }
    }

    /// Chooses the keyspace. The default is [`Keyspace::Existing`].
    pub fn keyspace(self, keyspace: Keyspace) -> Self {
        Self { keyspace, ..self }
    }

    /// Overrides the request timeout of a URL with this scheme.
    pub fn timeout(mut self, scheme: Scheme, timeout: Duration) -> Self {
        self.timeouts.push((scheme, timeout));
        self
    }

    /// Sets the number of threads for connections and tasks. The default is one.
    pub fn threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }

    /// Shares the runtime of another target, instead of starting one.
    pub fn runtime(mut self, runtime: &Runtime) -> Self {
        self.runtime = Some(runtime.clone());
        self
    }

    /// Announces slow steps before and after the run in this style. The default is [`Progress::Quiet`].
    pub fn progress(self, progress: Progress) -> Self {
        Self { progress, ..self }
    }

    /// Connects, calls `body`, and cleans up.
    ///
    /// # Errors
    ///
    /// Returns the first error of these three steps. That of a malformed URL is a [`Usage`](bench::Usage).
    pub fn run<T>(self, body: impl FnOnce(&Target) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let is_on_disk = self.location.kind() == Backend::Disk;
        let path = self.location.directory();
        let _lock = path.filter(|_| self.is_exclusive).map(folder::take).transpose()?;
        let directory = is_on_disk.then(|| StateDirectory::new(path)).transpose()?;

        let mut target = Target {
            command: self.command,
            kind: self.location.kind(),
            name: self.name.clone(),
            backend: Storage::Memory.into(),
            server: None,
            directory,
            temporary_keyspace: None,
            memory_before: Cell::default(),
            clean_ups: RefCell::default(),
            runtime: self
                .runtime
                .clone()
                .map_or_else(|| Runtime::with_threads(self.threads), Ok)?,
        };

        // Some constructors spawn tasks although they are not async.
        let handle = target.runtime.handle().clone();
        let _context = handle.enter();

        let terminal = self.progress.only_in_terminal();
        terminal.announce("connecting to the backend");
        let result = self.open(&mut target).and_then(|()| {
            terminal.announce("preparing the run");
            body(&target)
        });

        // In a log, an error stays the only line.
        let progress = if result.is_ok() { self.progress } else { terminal };
        progress.announce("cleaning up");
        let cleaned_up = target.clean_up();
        progress.end_step();
        result.and_then(|value| cleaned_up.map(|()| value))
    }

    /// The URL of the server: the given one, or the one of `scripts/backends`.
    pub(crate) fn url(&self) -> &str {
        self.location.url().unwrap_or(self.location.kind().url())
    }

    fn open(&self, target: &mut Target) -> anyhow::Result<()> {
        match &target.directory {
            None if self.location.is_memory() => {}
            #[cfg(feature = "disk")]
            Some(directory) => {
                target.backend = target.block_on(backends::Disk::open(directory.path()))?.into();
                let backend = target.backend.clone();
                target.defer(async move { backend.close().await });
            }
            _ => self.connect(target)?,
        }

        // Load tests and operators' commands work on any server.
        target.backend = target.backend.clone().unchecked();
        Ok(())
    }

    fn connect(&self, target: &mut Target) -> anyhow::Result<()> {
        let driver = driver::of(self.location.kind()).ok_or_else(|| target.not_built_in())?;

        let url = driver.url(self, target)?;
        let mut server = servers::config(self.url_flag, &url)?;
        for &(scheme, timeout) in &self.timeouts {
            if scheme == server.scheme() {
                server = server.request_timeout(timeout);
            }
        }

        target.backend = driver.connect(&target.runtime, &server)?.into();
        target.server = Some(server);
        Ok(())
    }
}
